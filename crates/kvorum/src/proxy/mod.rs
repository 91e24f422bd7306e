//! Starts the proxies: converts flags to the settings of the crate `proxy`, and binds their ports.

pub(crate) mod flags;
pub(crate) mod grpc;
pub(crate) mod tcp;
pub(crate) mod v2;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, thread};

use ::flags::values::parse_urls;
use ::proxy::{ClusterFileError, Endpoints, EndpointsError, Port, Server};
use client::{Endpoint, EndpointError};
use telemetry::Registry;
use tokio::net::TcpListener;

use crate::config::parse_cors;
use crate::config::tls::{SecurityError, TlsFlagError};
use crate::proxy::flags::Options;
use crate::runtime::listen::{ListenError, listen};
use crate::runtime::rlimit;
use crate::runtime::workers::Workers;

/// Maximum number of threads that serve clients.
const WORKERS_MAX: usize = 8;

/// Why a proxy does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("invalid value {value:?} for --{flag}: {reason}")]
    Value { flag: &'static str, value: String, reason: String },
    #[error(
        "cert has non empty Common Name ({name}): {}; members would take that name for the user of every caller \
         without a token, so give the proxy a certificate without one", file.display()
    )]
    CommonName { name: String, file: PathBuf },
    #[error("invalid datadir; both member and proxy directories exist in {}; remove the one that is not needed", .0.display())]
    BothRoles(PathBuf),
    #[error("a proxy needs the peer URLs of members: set --initial-cluster, --discovery or --discovery-srv")]
    NoMembers,
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Endpoints(#[from] EndpointsError),
    #[error(transparent)]
    Srv(#[from] client::DiscoveryError),
    #[error(transparent)]
    Discovery(#[from] lifecycle::DiscoveryError),
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error(transparent)]
    SecurityFlags(#[from] TlsFlagError),
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A proxy with its threads. Dropping it closes its connections.
pub(crate) struct RunningProxy {
    pub(crate) server: Server,
    _workers: Workers,
}

impl RunningProxy {
    fn new(registry: &Registry, limits: &gateway::Limits) -> io::Result<Self> {
        let count = thread::available_parallelism().map_or(2, usize::from).min(WORKERS_MAX);
        let workers = Workers::start((0..count).map(|number| format!("worker-{number}")))?;
        // A client may need a second descriptor, for its connection to a member.
        let connections_max = limits.connections_max.min(rlimit::client_connections_max() / 2);
        // A member's windows are made for its queue of uploads, which a proxy does not have.
        let (stream_window_bytes, connection_window_bytes) = (1 << 20, 16 << 20);
        let limits =
            gateway::Limits { connections_max, stream_window_bytes, connection_window_bytes, ..*limits };
        let server = Server::new(workers.handles(), registry, limits);
        Ok(Self { server, _workers: workers })
    }
}

impl Options {
    fn value_error(&self, flag: &'static str, reason: &(impl ToString + ?Sized)) -> StartError {
        StartError::Value { flag, value: self.text_value(flag).to_owned(), reason: reason.to_string() }
    }

    /// Parses `host:port`, where an empty host means all addresses.
    fn listen_urls(&self, flag: &'static str, address: &str) -> Result<Vec<types::MemberUrl>, StartError> {
        let all = if address.starts_with(':') { "0.0.0.0" } else { "" };
        parse_urls(&format!("http://{all}{address}")).map_err(|error| self.value_error(flag, &error))
    }

    /// Binds `host:port`.
    async fn bind_listener(&self, flag: &'static str, address: &str) -> Result<TcpListener, StartError> {
        let mut listening = listen(&self.listen_urls(flag, address)?, flag, false).await?;
        Ok(listening.pop().ok_or_else(|| self.value_error(flag, "it must be host:port"))?.listener)
    }

    /// The port of `--metrics-addr`, if it is set.
    async fn metrics_port(&self, tls: Option<&Arc<tls::Server>>) -> Result<Option<Port>, StartError> {
        const FLAG: &str = "metrics-addr";
        let (tls, address) = match (self.text_value(FLAG).split_once("://"), tls) {
            _ if self.text_value(FLAG).is_empty() => return Ok(None),
            (Some(("http", address)), _) => (None, address),
            (Some(("https", address)), Some(tls)) => (Some(Arc::clone(tls)), address),
            _ => {
                return Err(self.value_error(
                    FLAG,
                    "it must be an http URL, or an https URL if the proxy has a certificate",
                ));
            }
        };
        let listener = self.bind_listener(FLAG, address.trim_end_matches('/')).await?;
        Ok(Some(Port::new(listener, tls).with_cors(&self.cors_config()?)))
    }

    /// The rules for browsers at the routes that the proxy answers itself.
    fn cors_config(&self) -> Result<cors::CorsConfig, StartError> {
        let list = |flag| self.list_value(flag).map(str::to_owned).collect();
        let config = parse_cors(list("host-whitelist"), list("cors"))
            .or(Err(self.value_error("cors", "an origin is of the form https://host:port")))?;
        Ok(config.with_own_urls(
            ["listen-addr", "metrics-addr", "advertise-client-url"].map(|flag| self.text_value(flag)),
        ))
    }

    fn endpoints(&self, own: SocketAddr) -> Result<Endpoints, StartError> {
        let given = self.list_value("endpoints").map(Endpoint::parse).collect::<Result<_, _>>()?;
        let mut endpoints = Endpoints::new(given, own);
        let (domain, suffix) = (self.text_value("discovery-srv"), self.text_value("discovery-srv-name"));
        endpoints.srv = (!domain.is_empty()).then(|| (domain.to_owned(), suffix.to_owned()));
        endpoints.accepts_insecure = self.is_true("insecure-discovery");
        if domain.is_empty() {
            self.warn_if_set(&["discovery-srv-name", "insecure-discovery"], "--discovery-srv is not set");
        }
        Ok(endpoints)
    }
}

/// The common name of the first certificate in a file, unless it has none.
fn cert_common_name(file: &Path) -> Result<Option<String>, tls::TlsError> {
    let subject = tls::not_after(file)?.into_iter().next().map_or_default(|(subject, _)| subject);
    let mut names = subject.split(", ").filter_map(|attribute| attribute.strip_prefix("CN="));
    Ok(names.find(|name| !name.is_empty()).map(str::to_owned))
}
