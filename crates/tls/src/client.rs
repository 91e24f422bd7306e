//! The client side: performs TLS handshakes on outgoing connections.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use telemetry::Registry;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::expiry::CertExpiry;
use crate::reload::{FileSource, Reloadable};
use crate::revocation::{CurrentCrls, RevokedSerials};
use crate::server::{handshake_failure_text, load_certified_key, load_roots};
use crate::settings::{ClientSettings, Trust};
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
    crl: Option<PathBuf>,
    crls: CurrentCrls,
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
        crl: Option<PathBuf>,
        registry: &Registry,
    ) -> Result<Arc<Self>, TlsError> {
        let loaded =
            Arc::new(Reloadable::new(ClientConfigSource { settings, crl, crls: CurrentCrls::default() })?);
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

    /// Completes when the server's certificate is revoked. The connection should be closed then.
    pub fn wait_revoked<S>(&self, stream: &ClientStream<S>) -> impl Future<Output = ()> + use<S> {
        self.loaded.source().crls.wait_revoked(stream.get_ref().1.peer_certificates())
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

impl FileSource for ClientConfigSource {
    type Value = LoadedConfig;

    fn files(&self) -> Vec<PathBuf> {
        let mut files: Vec<PathBuf> =
            self.settings.pair.iter().flat_map(|pair| [pair.cert.clone(), pair.key.clone()]).collect();
        if let Trust::File(path) = &self.settings.trust {
            files.push(path.clone());
        }
        files.extend(self.crl.clone());
        files
    }

    fn load(&self) -> Result<LoadedConfig, TlsError> {
        let settings = &self.settings;
        let provider = settings.protocol.crypto_provider();
        let algorithms = provider.signature_verification_algorithms;
        let roots = if settings.trust == Trust::Blindly { None } else { Some(load_roots(&settings.trust)?) };
        let revoked = self.crl.as_deref().map(RevokedSerials::read).transpose()?;
        let (own, chain) = settings.pair.as_ref().map(load_certified_key).transpose()?.unzip();
        let chain = chain.unwrap_or_default();
        let mut expiries: Vec<_> =
            settings.pair.iter().map(|pair| CertExpiry::from_chain(&pair.cert, &chain)).collect();
        if let (Trust::File(path), Some(roots)) = (&settings.trust, &roots) {
            expiries.push(CertExpiry::from_roots(path, roots.certificates(), &chain));
        }
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(&settings.protocol.versions())?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(ServerVerifier {
            roots,
            revoked: revoked.clone(),
            allowed: settings.allowed.clone(),
            host: settings.server_name.clone(),
            algorithms,
        }));
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some(own) => builder.with_client_cert_resolver(own),
        };
        config.alpn_protocols = settings.inside.iter().map(|name| name.as_bytes().to_vec()).collect();
        self.crls.set(revoked);
        Ok(LoadedConfig { config: Arc::new(config), expiries })
    }
}
