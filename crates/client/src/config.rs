//! The configuration of a client.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use telemetry::Registry;
use tls::{AllowedNames, CertPair, ClientSettings, PortKind, Protocol, TlsError, Trust};

use crate::Endpoint;

/// User name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user.
    pub name: String,
    /// The password. It is omitted from debug output.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Credentials").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The TLS configuration, for gRPC and for plain HTTP.
#[derive(Clone, Debug)]
pub struct Tls {
    pub(crate) grpc: Arc<tls::Client>,
    pub(crate) http1: Arc<tls::Client>,
}

/// The certificates to use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The trusted CA certificates; `None` for those of the system.
    pub cacert: Option<PathBuf>,
    /// The client certificate and its key.
    pub pair: Option<(PathBuf, PathBuf)>,
    /// Accept any server certificate.
    pub blindly: bool,
    /// The name that must be in the certificates of the servers; `None` for that of the endpoint.
    pub server_name: Option<String>,
}

impl Tls {
    /// Reads the files. Fails if they are invalid.
    pub fn new(files: &TlsFiles) -> Result<Self, TlsError> {
        let trust = match &files.cacert {
            _ if files.blindly => Trust::Blindly,
            Some(file) => Trust::File(file.clone()),
            None => Trust::System,
        };
        let pair = files.pair.clone().map(|(cert, key)| CertPair { cert, key });
        let client = |inside: &'static str| {
            let settings = ClientSettings {
                side: PortKind::Client,
                pair: pair.clone(),
                trust: trust.clone(),
                allowed: AllowedNames::All,
                server_name: files.server_name.clone(),
                protocol: Protocol::default(),
                inside: vec![inside],
            };
            tls::Client::new(settings, &Registry::new())
        };
        Ok(Self { grpc: client("h2")?, http1: client("http/1.1")? })
    }

    /// The configuration for gRPC. That for HTTP/1 has the same files.
    pub fn grpc_client(&self) -> &Arc<tls::Client> {
        &self.grpc
    }

    /// Uses a configuration that offers no ALPN protocol, and is therefore only good for plain HTTP.
    pub fn from_client(client: Arc<tls::Client>) -> Self {
        Self { grpc: Arc::clone(&client), http1: client }
    }
}

/// The configuration of a client.
#[derive(Clone, Debug)]
pub struct Config {
    /// The endpoints; at least one.
    pub endpoints: Vec<Endpoint>,
    /// The timeout for each step of opening a connection: TCP, TLS, and the member's first frame.
    pub dial_timeout: Duration,
    /// The interval of keepalive pings on a connection without traffic. Zero disables them.
    pub keepalive_time: Duration,
    /// The timeout for the response to a ping. It begins anew whenever data moves.
    pub keepalive_timeout: Duration,
    /// The TLS configuration. Without it, `https` endpoints cannot be used.
    pub tls: Option<Tls>,
    /// Whether TLS is used for endpoints without a scheme.
    pub prefers_tls: bool,
    /// The credentials, if any.
    pub credentials: Option<Credentials>,
    /// A token signed by a third party, instead of credentials.
    pub token: Option<String>,
    /// The maximum size of a request in bytes.
    pub request_bytes_max: usize,
    /// The maximum size of a response in bytes.
    pub reply_bytes_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            dial_timeout: Duration::from_secs(2),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            tls: None,
            prefers_tls: false,
            credentials: None,
            token: None,
            request_bytes_max: 2 * 1024 * 1024,
            reply_bytes_max: i32::MAX as usize,
        }
    }
}
