//! The server side: performs TLS handshakes on incoming connections, and logs rejected ones.
//!
//! INVARIANT: a resumed session cannot bypass the current rules: where client certificates are required, sessions are
//! not resumed.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use rustls::{AlertDescription, ServerConfig};
use telemetry::Registry;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use crate::certificate::Certificate;
use crate::expiry::CertExpiry;
use crate::handshake_limit::HandshakeLimit;
use crate::metrics::HandshakeMetrics;
use crate::reject_log::RejectLog;
use crate::reload::{ConfigSource, FileContents, Reloadable, Watched, WatchedFiles};
use crate::settings::{ServerSettings, Trust};
use crate::trust::CertUsage;
use crate::verifiers::ClientVerifier;
use crate::{TlsError, files, reject_reason, san_check};

/// An incoming TLS connection.
pub type ServerStream<S = TcpStream> = tokio_rustls::server::TlsStream<S>;

/// The type of the first record of a handshake.
const HANDSHAKE_RECORD_TYPE: u8 = 0x16;
/// Maximum number of bytes that are read from a client that does not use TLS, before the connection is closed.
const DRAIN_BYTES_MAX: usize = 4096;

/// A connection after its handshake.
#[derive(Debug)]
pub struct Session<S = TcpStream> {
    /// The encrypted stream.
    pub stream: ServerStream<S>,
    /// The common name of the verified client certificate, if it identifies the user.
    pub peer_name: Option<Arc<str>>,
}

/// The TLS configuration of a listener. Several listeners can share it.
pub struct Server {
    loaded: Reloadable<ServerConfigSource>,
    handshake_limit: HandshakeLimit,
    reject_log: RejectLog,
    metrics: HandshakeMetrics,
    registry: Registry,
}

struct ServerConfigSource(ServerSettings);

/// The values that are built from the files.
struct LoadedConfig {
    config: Arc<ServerConfig>,
    expiries: Vec<CertExpiry>,
}

/// Why a handshake failed.
enum HandshakeError {
    /// The other side closed the connection.
    Closed,
    /// One side rejected the other.
    Refused { server_name: String, error: String },
    /// It exceeded the time limit.
    TimedOut,
    /// It was dropped because of newer handshakes.
    Evicted,
}

impl Server {
    /// Reads the files, and fails if they are not valid.
    pub fn new(settings: ServerSettings, registry: &Registry) -> Result<Arc<Self>, TlsError> {
        files::warn_if_world_readable(&settings.pair.key);
        let (side, suites) = (settings.side, settings.protocol.unsupported_suites());
        if !suites.is_empty() {
            tracing::warn!(
                listener = ?side, { "cipher-suites" } = suites.join(","),
                "ignoring cipher suites without forward secrecy or AEAD"
            );
        }
        let rules = settings.rules.as_ref();
        let watched = WatchedFiles {
            own: Some(Watched::pair(&settings.pair)?),
            revoked: rules.and_then(|rules| rules.crl.as_deref()).map(Watched::crl).transpose()?,
            roots: rules.map(|rules| Watched::roots(&rules.trust)).transpose()?,
        };
        let server = Self {
            handshake_limit: HandshakeLimit::new(settings.handshakes_max),
            reject_log: RejectLog::new(side),
            metrics: HandshakeMetrics::register(registry, side),
            registry: registry.clone(),
            loaded: Reloadable::new(ServerConfigSource(settings), watched)?,
        };
        server.check_expiry();
        Ok(Arc::new(server))
    }

    /// Updates the metrics for the expiry of certificates, and warns about those that expire soon. Should be called
    /// once a day.
    pub fn check_expiry(&self) {
        let current = self.loaded.current();
        for expiry in &current.expiries {
            expiry.update_metric(&self.registry, self.settings().side.label());
            expiry.warn_if_expiring();
        }
    }

    /// Reloads changed files, and returns the label of the listener and its certificates.
    pub(crate) fn expiries(&self) -> (&'static str, Vec<CertExpiry>) {
        (self.settings().side.label(), self.current_config().expiries.clone())
    }

    /// Completes when the client's certificate is revoked, or its CA is removed. The connection should be closed then.
    pub fn wait_revoked<S>(&self, stream: &ServerStream<S>) -> impl Future<Output = ()> + use<S> {
        self.loaded.wait_revoked(stream.get_ref().1.peer_certificates(), CertUsage::Client)
    }

    /// Performs the handshake on a new socket. A rejected client gets an alert, and the reason is logged.
    pub async fn accept(&self, socket: TcpStream) -> Option<Session> {
        self.accept_wrapped(socket, |socket| socket).await
    }

    /// Like [`Self::accept`], with a layer between the socket and TLS.
    pub async fn accept_wrapped<S>(
        &self,
        socket: TcpStream,
        wrap: impl FnOnce(TcpStream) -> S,
    ) -> Option<Session<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let Ok(remote) = socket.peer_addr() else {
            self.metrics.gone.increment(1);
            return None;
        };
        // A listener for IPv6 also gets clients that use IPv4.
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        let handshake = async {
            check_first_bytes_are_tls(&socket).await?;
            self.handshake(wrap(socket), remote).await
        };
        self.handshake_with_limits(remote, Box::pin(handshake)).await
    }

    /// Like [`Self::accept`] for a Unix socket. Its client counts as one on the loopback address.
    pub async fn accept_unix(&self, socket: UnixStream) -> Option<Session<UnixStream>> {
        self.accept_stream(socket, (Ipv4Addr::LOCALHOST, 0).into()).await
    }

    /// Like [`Self::accept`], for streams other than TCP. `remote` is the address for the log and the checks.
    pub async fn accept_stream<S>(&self, stream: S, remote: SocketAddr) -> Option<Session<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.handshake_with_limits(remote, Box::pin(self.handshake(stream, remote))).await
    }

    /// Runs a handshake within its limits, and records its outcome.
    async fn handshake_with_limits<S>(
        &self,
        remote: SocketAddr,
        handshake: impl Future<Output = Result<Session<S>, HandshakeError>>,
    ) -> Option<Session<S>> {
        let slot = self.handshake_limit.acquire();
        let handshake = async {
            let timed = timeout(self.settings().handshake_time_max, handshake).await;
            timed.unwrap_or(Err(HandshakeError::TimedOut))
        };
        let outcome = tokio::select! {
            outcome = handshake => outcome,
            () = slot.wait_evicted() => Err(HandshakeError::Evicted),
        };
        drop(slot);
        match outcome {
            Ok(session) => {
                self.metrics.done.increment(1);
                return Some(session);
            }
            Err(HandshakeError::Closed) => self.metrics.gone.increment(1),
            Err(HandshakeError::Refused { server_name, error }) => {
                self.metrics.refused.increment(1);
                self.reject_log.log(remote, &server_name, &error);
            }
            Err(HandshakeError::TimedOut) => {
                self.metrics.late.increment(1);
                let time_max = self.settings().handshake_time_max;
                self.reject_log.log(
                    remote,
                    "",
                    &format!("tls: the handshake was not completed within {time_max:?}"),
                );
            }
            Err(HandshakeError::Evicted) => {
                self.metrics.crowded.increment(1);
                let places_max = self.settings().handshakes_max;
                self.reject_log.log(
                    remote,
                    "",
                    &format!(
                        "tls: dropped the oldest of too many concurrent handshakes (limit: {places_max})"
                    ),
                );
            }
        }
        None
    }

    fn settings(&self) -> &ServerSettings {
        &self.loaded.source().0
    }

    async fn handshake<S>(&self, stream: S, remote: SocketAddr) -> Result<Session<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await;
        let start = start.map_err(|error| {
            handshake_failure_text(&error, None)
                .map_or(HandshakeError::Closed, |text| refused_error("", text))
        })?;
        let server_name = start.client_hello().server_name().unwrap_or_default().to_owned();
        let ready = self.current_config();
        let (done, reason) =
            reject_reason::capture_reject_reason(start.into_stream(Arc::clone(&ready.config))).await;
        let stream = done.map_err(|error| {
            handshake_failure_text(&error, reason)
                .map_or(HandshakeError::Closed, |text| refused_error(&server_name, text))
        })?;
        let Some(rules) = &self.settings().rules else { return Ok(Session { stream, peer_name: None }) };
        let parsed = stream.get_ref().1.peer_certificates().and_then(<[CertificateDer<'_>]>::first);
        let Some(parsed) = parsed.map(|leaf| Certificate::parse(leaf)) else {
            return Err(refused_error(&server_name, "tls: client didn't provide a certificate".to_owned()));
        };
        let parsed = parsed.map_err(|error| refused_error(&server_name, error))?;
        if rules.from_own_address {
            let checked = san_check::check_remote_address(&parsed, remote.ip()).await;
            checked.map_err(|error| refused_error(&server_name, format!("{error} ({parsed})")))?;
        }
        let peer_name = parsed.common_name.filter(|_| rules.names_callers).map(Arc::from);
        Ok(Session { stream, peer_name })
    }

    fn current_config(&self) -> Arc<LoadedConfig> {
        let (ready, is_new) = self.loaded.refresh();
        if is_new {
            for expiry in &ready.expiries {
                expiry.update_metric(&self.registry, self.settings().side.label());
            }
        }
        ready
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("settings", self.settings()).finish_non_exhaustive()
    }
}

impl ConfigSource for ServerConfigSource {
    type Config = LoadedConfig;

    fn build(&self, FileContents { own, roots, revoked }: FileContents) -> Result<LoadedConfig, TlsError> {
        let settings = &self.0;
        let provider = settings.protocol.crypto_provider();
        let algorithms = provider.signature_verification_algorithms;
        let builder = ServerConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(&settings.protocol.versions())?;
        let own = own.expect("a server has a certificate");
        let mut expiries = vec![CertExpiry::from_chain(&settings.pair.cert, &own.chain)];
        let builder = match &settings.rules {
            None => builder.with_no_client_auth(),
            Some(rules) => {
                let roots = roots.expect("rules have CAs");
                if let Trust::File(path) = &rules.trust {
                    expiries.push(CertExpiry::from_roots(path, roots.certificates(), &own.chain));
                }
                builder.with_client_cert_verifier(Arc::new(ClientVerifier {
                    hints: roots.subjects(),
                    roots,
                    revoked,
                    allowed: rules.allowed.clone(),
                    algorithms,
                }))
            }
        };
        let mut config = builder.with_cert_resolver(Arc::<SingleCertAndKey>::clone(&own.resolver));
        config.alpn_protocols = settings.inside.iter().map(|name| name.as_bytes().to_vec()).collect();
        if settings.rules.is_some() {
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(LoadedConfig { config: Arc::new(config), expiries })
    }
}

/// Checks that the connection begins with a handshake, without consuming any data.
async fn check_first_bytes_are_tls(socket: &TcpStream) -> Result<(), HandshakeError> {
    let mut first = [0];
    match socket.peek(&mut first).await {
        Ok(1..) if first[0] == HANDSHAKE_RECORD_TYPE => Ok(()),
        Ok(1..) => {
            // As in etcd, the connection is closed without a response, because the client's protocol is unknown. The
            // data is read first, because closing a socket with unread data would send a reset.
            let _ = socket.try_read(&mut [0; DRAIN_BYTES_MAX]);
            Err(refused_error("", "tls: first record does not look like a TLS handshake".to_owned()))
        }
        Ok(0) | Err(_) => Err(HandshakeError::Closed),
    }
}

fn refused_error(server_name: &str, error: String) -> HandshakeError {
    HandshakeError::Refused { server_name: server_name.to_owned(), error }
}

/// Gives an error of an established connection the text that Go has for it. In TLS 1.3, a client learns only then that its
/// certificate was rejected.
pub fn with_go_error_message(error: io::Error) -> io::Error {
    let is_of_tls = error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<rustls::Error>);
    match handshake_failure_text(&error, None).filter(|_| is_of_tls) {
        Some(text) => {
            io::Error::new(error.kind(), crate::ConnectError::Refused(text, crate::RejectionKind::of(&error)))
        }
        None => error,
    }
}

/// Explains why a handshake failed. `None` if the other side only closed the connection. `reason` is the reason that a
/// verifier reported.
pub(crate) fn handshake_failure_text(error: &io::Error, reason: Option<String>) -> Option<String> {
    if reason.is_some() {
        return reason;
    }
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::NoCertificatesPresented) => {
            Some("tls: client didn't provide a certificate".to_owned())
        }
        Some(rustls::Error::AlertReceived(alert)) => {
            Some(format!("remote error: tls: {}", alert_text(*alert)))
        }
        Some(rustls::Error::PeerIncompatible(reason)) => {
            Some(format!("tls: no common version, cipher suite or signature scheme: {reason:?}"))
        }
        Some(other) => Some(format!("tls: {other}")),
        None => match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => None,
            _ => Some(error.to_string()),
        },
    }
}

/// The text of an alert in Go.
fn alert_text(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::BadCertificate => "bad certificate".to_owned(),
        AlertDescription::UnknownCA => "unknown certificate authority".to_owned(),
        AlertDescription::CertificateExpired => "expired certificate".to_owned(),
        AlertDescription::CertificateRevoked => "revoked certificate".to_owned(),
        AlertDescription::CertificateUnknown => "unknown certificate".to_owned(),
        AlertDescription::CertificateRequired => "certificate required".to_owned(),
        AlertDescription::UnsupportedCertificate => "unsupported certificate".to_owned(),
        AlertDescription::AccessDenied => "access denied".to_owned(),
        AlertDescription::HandshakeFailure => "handshake failure".to_owned(),
        AlertDescription::ProtocolVersion => "protocol version not supported".to_owned(),
        other => format!("{other:?}"),
    }
}
