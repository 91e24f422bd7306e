//! The routes of the peer port, and which of them answer anybody.
//!
//! INVARIANT: a request reaches a handler only as one of [`Route::ALL`].

use http::Method;

use crate::Channel;

/// The path at which members that start on etcd's data find out whether it was converted.
pub const CONVERSION_PATH: &str = "/kvorum/conversion";
/// The path at which every process says who it is, and what data it has.
pub const STATUS_PATH: &str = "/kvorum/status";

/// What a request at the peer port asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The version, as in etcd.
    Version,
    /// The member list, as in etcd.
    Members,
    /// What the decision about a start needs to know.
    Status,
    /// The same, in exchange for the status of a member of another history.
    Announcement,
    /// Whether the data was converted from etcd's, and who is awaited.
    Conversion,
    /// A new identity for a member without data.
    Join,
    /// A stream of frames, over HTTP/2.
    Stream(Channel),
    /// The leader's response to the inquiry in the body.
    Leases,
    /// The page of the hashes of simple tokens that the query names.
    Tokens,
    /// The fingerprint at the query's `index`, as a decimal number.
    Fingerprint,
    /// The same for the content hash.
    ContentHash,
    /// `ID` is the manifest of a snapshot. `ID/FILE?offset=N` is a file from that offset on, in frames.
    Snapshot,
}

impl Route {
    /// Every route.
    pub const ALL: [Self; 13] = [
        Self::Version,
        Self::Members,
        Self::Status,
        Self::Announcement,
        Self::Conversion,
        Self::Join,
        Self::Stream(Channel::Vital),
        Self::Stream(Channel::Bulk),
        Self::Leases,
        Self::Tokens,
        Self::Fingerprint,
        Self::ContentHash,
        Self::Snapshot,
    ];

    /// Its path. One that ends with a slash is a prefix.
    pub fn path(self) -> &'static str {
        match self {
            Self::Version => "/version",
            Self::Members => "/members",
            Self::Status | Self::Announcement => STATUS_PATH,
            Self::Conversion => CONVERSION_PATH,
            Self::Join => "/kvorum/join",
            Self::Stream(Channel::Vital) => "/kvorum/stream/vital",
            Self::Stream(Channel::Bulk) => "/kvorum/stream/bulk",
            Self::Leases => "/kvorum/leases",
            Self::Tokens => "/kvorum/tokens",
            Self::Fingerprint => "/kvorum/fingerprint",
            Self::ContentHash => "/kvorum/hash",
            Self::Snapshot => "/kvorum/snapshot/",
        }
    }

    /// Its method.
    pub fn method(self) -> Method {
        match self {
            Self::Announcement | Self::Join | Self::Stream(_) | Self::Leases => Method::POST,
            _ => Method::GET,
        }
    }

    pub(crate) fn find(method: &Method, path: &str) -> Option<Self> {
        let has_path = |own: &str| path == own || own.ends_with('/') && path.starts_with(own);
        Self::ALL.into_iter().find(|route| route.method() == method && has_path(route.path()))
    }
}
