//! Reads certificates and keys from files, and detects changes of these files.
//!
//! The files are small, so they are read wherever they are needed. A handshake costs more than reading all of them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::TlsError;
use crate::certificate::Certificate;
use crate::settings::CertPair;

/// Maximum size of a file, in bytes.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Identifies the state of some files. It changes when one of them is modified or replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileMetadataSnapshot(Vec<Option<[i64; 6]>>);

impl FileMetadataSnapshot {
    /// Reads the metadata of the files, not their content.
    pub(crate) fn read(paths: &[PathBuf]) -> Self {
        let stamp = |path: &PathBuf| {
            let meta = fs::metadata(path).ok()?;
            let (inode, size) = (meta.ino() as i64, meta.size() as i64);
            Some([inode, size, meta.mtime(), meta.mtime_nsec(), meta.ctime(), meta.ctime_nsec()])
        };
        Self(paths.iter().map(stamp).collect())
    }
}

/// The key of a pair with its certificates.
pub(crate) struct OwnCertificate {
    pub(crate) resolver: Arc<SingleCertAndKey>,
    pub(crate) chain: Vec<Certificate>,
}

impl OwnCertificate {
    /// Fails if the key is not that of the first certificate. rustls's own check of a pair refuses version 1.
    pub(crate) fn read(pair: &CertPair) -> Result<Self, TlsError> {
        let encoded = read_certificates(&pair.cert)?;
        let refused = |reason| TlsError::Certificate { path: pair.cert.clone(), reason };
        let chain: Vec<_> =
            encoded.iter().map(|der| Certificate::parse(der).map_err(refused)).collect::<Result<_, _>>()?;
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&read_key(&pair.key)?);
        let key = key.map_err(|error| TlsError::Key {
            path: pair.key.clone(),
            reason: format!("{error}; an RSA key must have 2048 to 8192 bits"),
        })?;
        if key.public_key().zip(chain.first()).is_some_and(|(public, leaf)| *public != leaf.public_key[..]) {
            return Err(TlsError::Mismatch { cert: pair.cert.clone(), key: pair.key.clone() });
        }
        Ok(Self { resolver: Arc::new(CertifiedKey::new(encoded, key).into()), chain })
    }
}

/// All certificates in a file. There is at least one.
pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read_pem(path)?;
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let (certificates, reason) = match parsed {
        Ok(certificates) => (certificates, String::new()),
        Err(error) => (Vec::new(), format!(": {error}")),
    };
    if certificates.is_empty() {
        return Err(TlsError::NoCertificate { path: path.to_owned(), reason });
    }
    Ok(certificates)
}

/// The first private key in a file. Other items before it, such as curve parameters, are skipped.
pub(crate) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = read_pem(path)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        let reason = match error {
            rustls::pki_types::pem::Error::NoItemsFound => String::new(),
            // These errors tell the position, and nothing of the content.
            other => format!(": {other}"),
        };
        TlsError::NoKey { path: path.to_owned(), reason }
    })
}

/// Warns if other users can read a private key.
pub(crate) fn warn_if_world_readable(path: &Path) {
    const OTHERS: u32 = 0o007;
    if let Ok(meta) = fs::metadata(path)
        && meta.mode() & OTHERS != 0
    {
        let mode = format!("{:04o}", meta.mode() & 0o7777);
        let path = path.display();
        tracing::warn!(%path, mode, "all users of this machine can read this private key; run `chmod 600` on it");
    }
}

/// The text of a PEM file.
pub(crate) fn read_pem(path: &Path) -> Result<String, TlsError> {
    stdx::decode_pem(&read(path)?).map_err(|source| TlsError::Read { path: path.to_owned(), source })
}

/// The content of a file that is not too large.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let refused = |source| TlsError::Read { path: path.to_owned(), source };
    let size = fs::metadata(path).map_err(refused)?.len();
    if size > FILE_BYTES_MAX {
        return Err(refused(std::io::Error::other(format!("larger than {FILE_BYTES_MAX} bytes"))));
    }
    fs::read(path).map_err(refused)
}
