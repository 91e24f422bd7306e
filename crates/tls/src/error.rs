//! Errors of TLS files, whose messages name the file, and the kinds of failed handshakes.

use std::io;
use std::path::PathBuf;

use rustls::{AlertDescription, CertificateError, InvalidMessage};

/// Why TLS cannot be set up. Messages begin with etcd's text where it has one.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("open {}: {source}", .path.display())]
    Read {
        /// The path.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// A file cannot be written.
    #[error("cannot write {}: {source}", .path.display())]
    Write {
        /// The path.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// A file contains no certificate.
    #[error("{} contains no certificate in PEM format (\"-----BEGIN CERTIFICATE-----\"){reason}", .path.display())]
    NoCertificate {
        /// The path.
        path: PathBuf,
        /// Details, or empty.
        reason: String,
    },
    /// A file contains no private key.
    #[error(
        "{} contains no private key in PEM format (PKCS#1, SEC1 or PKCS#8, not encrypted){reason}", .path.display()
    )]
    NoKey {
        /// The path.
        path: PathBuf,
        /// Details, or empty.
        reason: String,
    },
    /// The type of the private key is not supported.
    #[error("the private key in {} cannot be used: {reason}", .path.display())]
    Key {
        /// The path.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The certificate and the key do not match.
    #[error(
        "tls: private key does not match public key: {} is not the key of the first certificate in {}", .key.display(),
        .cert.display()
    )]
    Mismatch {
        /// The file of the certificate.
        cert: PathBuf,
        /// The file of the key.
        key: PathBuf,
    },
    /// A certificate is malformed.
    #[error("a certificate in {} cannot be used: {reason}", .path.display())]
    Certificate {
        /// The path.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// A revocation list is malformed.
    #[error("{} is not a certificate revocation list (CRL) in DER or PEM format: {reason}", .path.display())]
    Crl {
        /// The path.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The CAs of the system cannot be read.
    #[error("no CA file is set, and the CAs of the system cannot be read: {0}")]
    SystemRoots(String),
    /// An error of rustls.
    #[error("tls: {0}")]
    Setup(#[from] rustls::Error),
}

/// Why TLS has ended a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionKind {
    /// The other side does not speak TLS.
    NotTls,
    /// No trusted CA has signed the other side's certificate.
    UnknownAuthority,
    /// The other side requires a certificate, and got none.
    CertificateRequired,
    /// The other side does not accept the certificate that it got.
    CertificateRejected,
    /// The other side has sent another alert.
    Alert,
    /// Any other reason.
    Other,
}

impl RejectionKind {
    /// Classifies an error of a handshake, or of a stream after it.
    pub fn of(error: &io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => Self::NotTls,
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                Self::UnknownAuthority
            }
            Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) => {
                Self::CertificateRequired
            }
            Some(rustls::Error::AlertReceived(
                AlertDescription::BadCertificate
                | AlertDescription::UnknownCA
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnsupportedCertificate,
            )) => Self::CertificateRejected,
            Some(rustls::Error::AlertReceived(_)) => Self::Alert,
            _ => Self::Other,
        }
    }
}

/// Whether the cause of a failed connection is that one side has rejected the other's certificate or protocol. It takes a text,
/// because members report their causes to each other as texts. Each marker has a space, so no host name matches.
pub fn is_rejection(cause: &str) -> bool {
    [" tls: ", " certificate ", " TLS for peer "].iter().any(|marker| cause.contains(marker))
}
