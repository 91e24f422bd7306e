//! The client side: performs TLS handshakes on outgoing connections.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use telemetry::Registry;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::expiry::CertExpiry;
use crate::reload::{ConfigSource, FileContents, Reloadable, Watched, WatchedFiles};
use crate::server::handshake_failure_text;
use crate::settings::{ClientSettings, Trust};
use crate::trust::CertUsage;
use crate::verifiers::ServerVerifier;
use crate::{RejectionKind, TlsError, reject_reason};

/// An outgoing TLS connection.
pub type ClientStream<S = TcpStream> = tokio_rustls::client::TlsStream<S>;

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The host is not a valid name.
    #[error("{0:?} is not a valid host name or address")]
    Host(String),
    /// One side rejected the certificate of the other, or they have no common protocol.
    #[error("{0}")]
    Refused(String, RejectionKind),
    /// The connection was lost.
    #[error("the connection was closed during the TLS handshake")]
    Broken(#[source] io::Error),
}

impl From<ConnectError> for io::Error {
    fn from(error: ConnectError) -> Self {
        Self::other(error)
    }
}

/// The client's own certificate, and the rules for the certificates of servers.
#[derive(Clone)]
pub struct Client {
    loaded: Arc<Reloadable<ClientConfigSource>>,
    registry: Registry,
}

struct ClientConfigSource {
    settings: ClientSettings,
    has_had_common_name: AtomicBool,
}

struct LoadedConfig {
    config: Arc<ClientConfig>,
    expiries: Vec<CertExpiry>,
}

impl Client {
    /// Reads the files, and fails if they are not valid.
    pub fn new(settings: ClientSettings, registry: &Registry) -> Result<Arc<Self>, TlsError> {
        Self::with_crl(settings, None, registry)
    }

    /// Like [`Self::new`], and rejects servers whose certificates are in the revocation lists of the file `crl`.
    pub fn with_crl(
        settings: ClientSettings,
        crl: Option<&Path>,
        registry: &Registry,
    ) -> Result<Arc<Self>, TlsError> {
        let verifies = settings.trust != Trust::Blindly;
        let watched = WatchedFiles {
            roots: verifies.then(|| Watched::roots(&settings.trust)).transpose()?,
            revoked: crl.map(Watched::crl).transpose()?,
            own: settings.pair.as_ref().map(Watched::pair).transpose()?,
        };
        let source = ClientConfigSource { settings, has_had_common_name: AtomicBool::new(false) };
        let loaded = Arc::new(Reloadable::new(source, watched)?);
        Ok(Arc::new(Self { loaded, registry: registry.clone() }))
    }

    /// Reloads changed files, and returns their certificates.
    pub(crate) fn expiries(&self) -> Vec<CertExpiry> {
        self.loaded.current().expiries.clone()
    }

    /// Updates the metric for the expiry of the client's certificate, unless a server uses the same certificate.
    pub fn update_expiry_metric(&self) {
        for expiry in &self.loaded.current().expiries {
            expiry.update_metric(&self.registry, self.loaded.source().settings.side.label());
        }
    }

    /// Completes when the server's certificate is revoked, or its CA is removed. The connection should be closed then.
    pub fn wait_revoked<S>(&self, stream: &ClientStream<S>) -> impl Future<Output = ()> + use<S> {
        self.loaded.wait_revoked(stream.get_ref().1.peer_certificates(), CertUsage::Server)
    }

    /// Whether a server may take one of its open connections for a user's, because a certificate that it has loaded so far has a
    /// common name.
    pub fn may_name_user(&self) -> bool {
        self.loaded.source().has_had_common_name.load(Ordering::SeqCst)
    }

    /// Updates the metric for the expiry of the client's certificate, and warns if it expires soon. Should be called
    /// once a day, unless a server uses the same certificate.
    pub fn check_expiry(&self) {
        self.update_expiry_metric();
        self.loaded.current().expiries.iter().for_each(CertExpiry::warn_if_expiring);
    }

    /// Its current settings, for a library that performs handshakes itself.
    pub fn to_rustls_config(&self) -> ClientConfig {
        ClientConfig::clone(&self.loaded.current().config)
    }

    /// Performs the handshake on a socket that is connected to `host`. The caller must limit the time.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> Result<ClientStream, ConnectError> {
        self.connect_stream(host, socket).await
    }

    /// Like [`Self::connect`], for streams other than TCP.
    pub async fn connect_stream<S>(&self, host: &str, socket: S) -> Result<ClientStream<S>, ConnectError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let name = ServerName::try_from(bare.to_owned()).map_err(|_| ConnectError::Host(host.to_owned()))?;
        let config = Arc::clone(&self.loaded.current().config);
        let (done, reason) =
            reject_reason::capture_reject_reason(TlsConnector::from(config).connect(name, socket)).await;
        done.map_err(|error| match handshake_failure_text(&error, reason) {
            Some(text) => ConnectError::Refused(text, RejectionKind::of(&error)),
            None => ConnectError::Broken(error),
        })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("settings", &self.loaded.source().settings).finish_non_exhaustive()
    }
}

impl ConfigSource for ClientConfigSource {
    type Config = LoadedConfig;

    fn build(&self, FileContents { own, roots, revoked }: FileContents) -> Result<LoadedConfig, TlsError> {
        let settings = &self.settings;
        let provider = settings.protocol.crypto_provider();
        let algorithms = provider.signature_verification_algorithms;
        let chain = own.as_ref().map_or(&[][..], |own| &own.chain);
        let has_common_name = chain.first().is_some_and(|leaf| leaf.common_name.is_some());
        self.has_had_common_name.fetch_or(has_common_name, Ordering::SeqCst);
        let mut expiries: Vec<_> =
            settings.pair.iter().map(|pair| CertExpiry::from_chain(&pair.cert, chain)).collect();
        if let (Trust::File(path), Some(roots)) = (&settings.trust, &roots) {
            expiries.push(CertExpiry::from_roots(path, roots.certificates(), chain));
        }
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(&settings.protocol.versions())?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(ServerVerifier {
            roots,
            revoked,
            allowed: settings.allowed.clone(),
            host: settings.server_name.clone(),
            algorithms,
        }));
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some(own) => builder.with_client_cert_resolver(Arc::<SingleCertAndKey>::clone(&own.resolver)),
        };
        config.alpn_protocols = settings.inside.iter().map(|name| name.as_bytes().to_vec()).collect();
        Ok(LoadedConfig { config: Arc::new(config), expiries })
    }
}
