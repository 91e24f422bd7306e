//! The headers by which a member identifies itself on another member's peer port, and their verification.
//!
//! The headers are those of etcd, so that members of etcd and Kvorum understand each other's errors. The streams have
//! their own format, whose version is in an additional header.
//!
//! INVARIANT: requests from other clusters and from removed members are rejected here.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::{StatusCode, request};
use types::{ClusterId, HistoryState, MemberId};

use crate::{Config, PeerApi, Statement};

pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
const SENDER: HeaderName = HeaderName::from_static("x-server-from");
const VERSION: HeaderName = HeaderName::from_static("x-server-version");
const VERSION_MIN: HeaderName = HeaderName::from_static("x-min-cluster-version");
const RECEIVER: HeaderName = HeaderName::from_static("x-raft-to");
pub(crate) const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
const PROTOCOL: HeaderName = HeaderName::from_static("x-kvorum-form");
/// In responses to members: the wall clock, in milliseconds since 1970.
pub(crate) const TIME: HeaderName = HeaderName::from_static("x-kvorum-time");
const LEVEL: HeaderName = HeaderName::from_static("x-kvorum-level");
pub(crate) const RESTORE_HASH: HeaderName = HeaderName::from_static("x-kvorum-restore-hash");
const HISTORY: HeaderName = HeaderName::from_static("x-kvorum-history");
const HANDSHAKE: HeaderName = HeaderName::from_static("x-kvorum-handshake");
/// In refusals: the number that a member has to sign for this process.
pub(crate) const CHALLENGE: HeaderName = HeaderName::from_static("x-kvorum-challenge");
/// That number, a colon, and the signature.
pub(crate) const PROOF: HeaderName = HeaderName::from_static("x-kvorum-proof");

/// The version of the stream format.
const PROTOCOL_VERSION: &str = "1";
/// The oldest compatible server version, in etcd's numbering.
const VERSION_OLDEST: &str = "3.0.0";
/// Maximum number of URLs that are read from a request.
const PEER_URLS_MAX: usize = 16;

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerIdentity {
    pub(crate) member: MemberId,
    /// The peer URLs that it reports.
    pub(crate) peer_urls: Vec<String>,
}

/// Why a request is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The sender belongs to another cluster.
    #[error("request cluster ID mismatch (got {got} want {want})")]
    Cluster {
        /// The sender's cluster.
        got: String,
        /// This member's cluster.
        want: ClusterId,
    },
    /// The sender was removed from the cluster.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The request is meant for another member.
    #[error("request member ID mismatch (got {got} want {want}): the sender uses the wrong peer URL")]
    Receiver {
        /// The intended receiver.
        got: String,
        /// This member.
        want: MemberId,
    },
    /// The sender has the id of this member.
    #[error("the request comes from member {0}, which is this member itself: is it running twice?")]
    Mirror(MemberId),
    /// The id of the sender is missing or invalid.
    #[error("the request does not name its sender")]
    Nameless,
    /// The proof is meant for another process. The sender repeats the request with a new one.
    #[error("the request does not answer the challenge of this process")]
    OldChallenge,
    /// The sender has not proven the key that this member knows for its id.
    #[error(
        "the request does not prove that it comes from member {0}. If it does, check that this member reaches that one at its peer URL, \
         and that its --initial-cluster has the current members"
    )]
    Unproven(MemberId),
    /// The sender is too old or too new.
    #[error(
        "request version incompatible (server {server}, minimum {least}; protocol {form}, here {PROTOCOL_VERSION})"
    )]
    Version {
        /// The sender's version.
        server: String,
        /// The oldest version that it accepts.
        least: String,
        /// The version of its stream format.
        form: String,
    },
}

impl HandshakeError {
    /// The HTTP status.
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Removed => StatusCode::GONE,
            Self::Nameless => StatusCode::BAD_REQUEST,
            Self::OldChallenge => StatusCode::UNAUTHORIZED,
            Self::Unproven(_) => StatusCode::FORBIDDEN,
            _ => StatusCode::PRECONDITION_FAILED,
        }
    }
}

/// The headers for requests from `config`'s member to `receiver`.
pub(crate) fn build(config: &Config, receiver: MemberId) -> HeaderMap {
    let text = |text: &str| HeaderValue::from_str(text).expect("ids, versions and URLs are printable");
    HeaderMap::from_iter([
        (CLUSTER, text(&config.cluster.to_string())),
        (SENDER, text(&config.member.to_string())),
        (VERSION, text(&config.version)),
        (VERSION_MIN, HeaderValue::from_static(VERSION_OLDEST)),
        (RECEIVER, text(&receiver.to_string())),
        (
            PEER_URLS,
            HeaderValue::from_str(&config.peer_urls.join(",")).unwrap_or(HeaderValue::from_static("")),
        ),
        (PROTOCOL, HeaderValue::from_static(PROTOCOL_VERSION)),
        (LEVEL, HeaderValue::from(types::LEVEL)),
    ])
}

/// The value of [`PROOF`] for the process of `receiver` that has this challenge.
pub(crate) fn build_proof(config: &Config, receiver: MemberId, challenge: u64) -> HeaderValue {
    let statement =
        Statement::Request { cluster: config.cluster, sender: config.member, receiver, challenge };
    format!("{challenge}:{}", config.key.sign(statement)).try_into().expect("digits are printable")
}

/// The challenge and the signature in a request.
pub(crate) fn proof(headers: &HeaderMap) -> Option<(u64, &str)> {
    let (challenge, signature) = headers.get(&PROOF)?.to_str().ok()?.split_once(':')?;
    Some((challenge.parse().ok()?, signature))
}

/// The challenge in a response, if that comes from the member that was meant. A removed member answers it too, so that its
/// handshake is believed.
pub(crate) fn challenge(status: StatusCode, headers: &HeaderMap) -> Option<u64> {
    let header =
        headers.get(&CHALLENGE).filter(|_| matches!(status, StatusCode::UNAUTHORIZED | StatusCode::GONE));
    header?.to_str().ok()?.parse().ok()
}

/// Checks the versions and the ids in a request. `is_removed` tells whether an id belongs to a removed member.
pub(crate) fn check(
    request: &request::Parts,
    config: &Config,
    is_removed: impl Fn(MemberId) -> bool,
) -> Result<PeerIdentity, HandshakeError> {
    let header = |name: &HeaderName| {
        request.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().trim()
    };
    // As in etcd, the version is checked first, because other versions may have a different cluster header.
    let (server, least, form) = (header(&VERSION), header(&VERSION_MIN), header(&PROTOCOL));
    let fits = major_minor(server) >= major_minor(VERSION_OLDEST)
        && major_minor(least) <= major_minor(&config.version)
        && form == PROTOCOL_VERSION;
    if !fits {
        let (server, least, form) = (server.to_owned(), least.to_owned(), form.to_owned());
        return Err(HandshakeError::Version { server, least, form });
    }
    if header(&CLUSTER) != config.cluster.to_string() {
        return Err(HandshakeError::Cluster { got: header(&CLUSTER).to_owned(), want: config.cluster });
    }
    let member = sender_id(&request.headers).ok_or(HandshakeError::Nameless)?;
    if is_removed(member) {
        return Err(HandshakeError::Removed);
    }
    if header(&RECEIVER) != config.member.to_string() {
        return Err(HandshakeError::Receiver { got: header(&RECEIVER).to_owned(), want: config.member });
    }
    if member == config.member {
        return Err(HandshakeError::Mirror(member));
    }
    let urls = header(&PEER_URLS).split(',').map(str::trim).filter(|url| !url.is_empty());
    Ok(PeerIdentity { member, peer_urls: urls.take(PEER_URLS_MAX).map(str::to_owned).collect() })
}

/// Fails if the sender does not support the cluster's level, so that it could not apply the log or read a snapshot.
pub(crate) fn check_cluster_level_supported(
    headers: &HeaderMap,
    cluster_level: u32,
) -> Result<(), HandshakeError> {
    let level =
        headers.get(&LEVEL).and_then(|level| level.to_str().ok()?.parse().ok()).unwrap_or(types::FIRST_LEVEL);
    if level >= cluster_level {
        return Ok(());
    }
    let (server, least) =
        (format!("of Kvorum level {level}"), format!("level {cluster_level}: upgrade the sender"));
    Err(HandshakeError::Version { server, least, form: PROTOCOL_VERSION.to_owned() })
}

/// Fails if the sender was restored from other data than this member. Raft would take their logs for the same one.
pub(crate) fn check_restore_hash(
    headers: &HeaderMap,
    config: &Config,
    own: Option<u64>,
) -> Result<(), HandshakeError> {
    let theirs = headers.get(&RESTORE_HASH).and_then(|hash| hash.to_str().ok()?.parse::<u64>().ok());
    if theirs.zip(own).is_none_or(|(theirs, own)| theirs == own) {
        return Ok(());
    }
    let got = format!("{}, but not restored from the same data,", config.cluster);
    Err(HandshakeError::Cluster { got, want: config.cluster })
}

/// The header with this member's history.
pub(crate) fn history_header(api: &dyn PeerApi) -> Option<(HeaderName, HeaderValue)> {
    Some((HISTORY, api.history()?.to_string().try_into().ok()?))
}

/// The header with [`PeerApi::handshake`].
pub(crate) fn handshake_header(api: &dyn PeerApi) -> Option<(HeaderName, HeaderValue)> {
    Some((HANDSHAKE, api.handshake()?.try_into().ok()?))
}

pub(crate) fn handshake(headers: &HeaderMap) -> Option<&str> {
    headers.get(&HANDSHAKE)?.to_str().ok()
}

/// Fails if the member does not admit a stream whose other end, `peer`, has sent these headers.
pub(crate) fn check_handshake(
    headers: &HeaderMap,
    peer: MemberId,
    config: &Config,
    api: &dyn PeerApi,
) -> Result<(), HandshakeError> {
    api.admit_stream(peer, PeerHistory::from_headers(headers).0, handshake(headers)).map_err(|why| {
        HandshakeError::Cluster { got: format!("{}, but {why},", config.cluster), want: config.cluster }
    })
}

/// The history of the other end of a stream, for as long as it may still turn out to conflict with this member's.
pub(crate) struct PeerHistory(Option<HistoryState>);

impl PeerHistory {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        Self(headers.get(&HISTORY).and_then(|value| HistoryState::parse(value.to_str().ok()?)))
    }

    /// Fails if the cluster was founded or restored again with the same ids, between the peer's data and this member's.
    pub(crate) fn check(&mut self, config: &Config, api: &dyn PeerApi) -> Result<(), HandshakeError> {
        let Some((theirs, own)) = self.0.and_then(|theirs| Some((theirs, api.history()?))) else {
            return Ok(());
        };
        if theirs.conflicts_with(own) {
            let got = format!("{}, but with the history {theirs} in place of {own},", config.cluster);
            return Err(HandshakeError::Cluster { got, want: config.cluster });
        }
        // A peer without an id makes this check itself, as it goes on.
        if !matches!((theirs, own), (HistoryState::Named(..), HistoryState::Unnamed(_))) {
            self.0 = None;
        }
        Ok(())
    }
}

/// The id that the sender claims to have.
pub(crate) fn sender_id(headers: &HeaderMap) -> Option<MemberId> {
    u64::from_str_radix(headers.get(&SENDER)?.to_str().ok()?.trim(), 16).ok().map(MemberId)
}

/// The same as text, for the log.
pub(crate) fn unverified_sender_id(headers: &HeaderMap) -> String {
    headers.get(&SENDER).and_then(|id| id.to_str().ok()).unwrap_or("unknown").chars().take(16).collect()
}

/// The cluster id in a response.
pub(crate) fn cluster_id(headers: &HeaderMap) -> Option<ClusterId> {
    let text = headers.get(&CLUSTER)?.to_str().ok()?;
    u64::from_str_radix(text, 16).ok().map(ClusterId)
}

/// The major and minor version. An invalid version counts as older than all others.
fn major_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;
    use crate::tests::config;

    fn check_modified_headers(change: impl Fn(&mut HeaderMap)) -> String {
        let (sender, receiver) = (config(1), config(2));
        let mut headers = build(&sender, receiver.member);
        change(&mut headers);
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.headers = headers;
        match check(&parts, &receiver, |member| member == MemberId(9)) {
            Ok(identity) => format!("welcome {} {:?}", identity.member, identity.peer_urls),
            Err(error) => format!("{} {error}", error.status().as_u16()),
        }
    }

    #[test]
    fn check_accepts_members_and_explains_rejections() {
        let set = |name: &HeaderName, value: &'static str| {
            check_modified_headers(|headers| drop(headers.insert(name, HeaderValue::from_static(value))))
        };
        assert_eq!(set(&PEER_URLS, "http://a:1,http://b:2"), r#"welcome 1 ["http://a:1", "http://b:2"]"#);
        assert_eq!(set(&CLUSTER, "cd"), "412 request cluster ID mismatch (got cd want abc)");
        assert_eq!(set(&SENDER, "9"), "410 the member has been permanently removed from the cluster");
        assert!(set(&SENDER, "x").starts_with("400 "));
        assert!(set(&SENDER, "2").starts_with("412 the request comes from member 2"));
        assert!(set(&RECEIVER, "3").starts_with("412 request member ID mismatch (got 3 want 2)"));
        for (name, value) in [(&VERSION, "2.3.8"), (&VERSION, ""), (&VERSION_MIN, "3.9.0"), (&PROTOCOL, "2")]
        {
            assert!(set(name, value).starts_with("412 request version incompatible"), "{name} {value}");
        }
        assert_eq!(set(&VERSION_MIN, "3.4.0"), "welcome 1 []");
    }
}
