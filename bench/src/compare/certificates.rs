//! Certificates for mutual TLS on loopback: one CA, and one certificate that all members and clients share.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

/// The files for servers, and the matching settings for clients.
pub(super) struct Certificates {
    dir: PathBuf,
    /// Connects with the client certificate, for HTTP/2.
    pub(super) connector: TlsConnector,
}

impl Certificates {
    /// Creates new keys, and writes the files to `dir`.
    pub(super) fn create(dir: &Path) -> Result<Self> {
        let ca_key = KeyPair::generate()?;
        let mut ca_params = CertificateParams::default();
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca_params.distinguished_name.push(DnType::CommonName, "bench CA");
        let ca = ca_params.self_signed(&ca_key)?;

        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, "bench");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &Issuer::new(ca_params, ca_key))?;
        std::fs::write(dir.join("ca.pem"), ca.pem())?;
        std::fs::write(dir.join("cert.pem"), certificate.pem())?;
        std::fs::write(dir.join("key.pem"), key.serialize_pem())?;

        let mut roots = RootCertStore::empty();
        roots.add(ca.der().clone())?;
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let mut config =
            ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_client_auth_cert(vec![certificate.der().clone()], key.into())?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { dir: dir.to_owned(), connector: Arc::new(config).into() })
    }

    /// Connects for the ALPN `protocol`, and never resumes a session, like curl and Go's clients.
    pub(super) fn full_handshake_connector(&self, protocol: &str) -> TlsConnector {
        let mut config = ClientConfig::clone(self.connector.config());
        config.alpn_protocols = vec![protocol.into()];
        config.resumption = Resumption::disabled();
        Arc::new(config).into()
    }

    /// The flags with which a member requires certificates from clients and peers.
    pub(super) fn server_flags(&self) -> Vec<String> {
        let dir = self.dir.display();
        let flags = |prefix| {
            [
                format!("{prefix}cert-file={dir}/cert.pem"),
                format!("{prefix}key-file={dir}/key.pem"),
                format!("{prefix}trusted-ca-file={dir}/ca.pem"),
                format!("{prefix}client-cert-auth=true"),
            ]
        };
        ["--", "--peer-"].map(flags).concat()
    }
}
