//! The settings of TLS servers and clients.

use std::path::PathBuf;
use std::time::Duration;

use crate::Protocol;

/// The kind of connection, for metrics and the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// Between clients and members.
    Client,
    /// Between members.
    Peer,
}

impl PortKind {
    /// The value of the label in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
        }
    }
}

/// A certificate with its chain, and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertPair {
    /// The certificates, in PEM.
    pub cert: PathBuf,
    /// The private key, in PEM: PKCS#1, SEC1 or PKCS#8.
    pub key: PathBuf,
}

/// Which CAs are trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The CAs in a file.
    File(PathBuf),
    /// The CAs of the system.
    System,
    /// No verification: every certificate is accepted. For the certificates that members generate themselves.
    Blindly,
}

/// Which certificates are accepted, of those that are signed by a trusted CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllowedNames {
    /// All.
    All,
    /// Those with one of these common names.
    CommonNames(Vec<String>),
    /// Those that are valid for one of these hosts.
    Hosts(Vec<String>),
}

/// The requirements for client certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertPolicy {
    /// The CAs that may have signed them.
    pub trust: Trust,
    /// The file with revoked certificates.
    pub crl: Option<PathBuf>,
    /// Which of them are accepted.
    pub allowed: AllowedNames,
    /// Whether the client's address must match the certificate, if that has alternative names.
    pub from_own_address: bool,
    /// Whether the common name is the user name.
    pub names_callers: bool,
}

/// The settings of a server.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// The kind of its clients.
    pub side: PortKind,
    /// Its certificate.
    pub pair: CertPair,
    /// The requirements for client certificates. They are not required if `None`.
    pub rules: Option<ClientCertPolicy>,
    /// Versions and cipher suites.
    pub protocol: Protocol,
    /// The ALPN protocols, in order of preference. If empty, ALPN is not used.
    pub inside: Vec<&'static str>,
    /// Maximum number of concurrent handshakes. Above it, the oldest is dropped, so that fast ones still complete.
    pub handshakes_max: usize,
    /// Time limit of a handshake.
    pub handshake_time_max: Duration,
}

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// The kind of the server.
    pub side: PortKind,
    /// Its certificate, if the server requires one.
    pub pair: Option<CertPair>,
    /// The CAs that may have signed the server's certificate.
    pub trust: Trust,
    /// Which server certificates are accepted.
    pub allowed: AllowedNames,
    /// The name that the server's certificate must have, if not the host of the connection.
    pub server_name: Option<String>,
    /// Versions and cipher suites.
    pub protocol: Protocol,
    /// The ALPN protocols, in order of preference. If empty, ALPN is not used.
    pub inside: Vec<&'static str>,
}
