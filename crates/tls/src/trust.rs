//! Verifies certificates by the rules of Go: chain, dates and key usage.
//!
//! There are four differences to rustls. A certificate that is itself trusted is accepted, even if it is a CA
//! certificate (the output of `openssl req -x509`). Expired CAs are not trusted. A certificate for any extended key
//! usage is accepted, and so is one of X.509 version 1.

use std::path::Path;

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName};
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage,
    RequiredEkuNotFoundContext,
};

use crate::certificate::{Certificate, format_rfc3339};
use crate::x509_v1::ChainVerifier;
use crate::{TlsError, files};

/// Maximum number of CAs that an error message lists.
const LISTED_CAS_MAX: usize = 8;

/// The OIDs of extended key usages: server and client authentication (1.3.6.1.5.5.7.3.1 and .2), and any (2.5.29.37.0).
const SERVER_AUTH_OID: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH_OID: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const ANY_USAGE_OID: &[u8] = &[0x55, 0x1d, 0x25, 0];

/// What a certificate is used for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CertUsage {
    /// To authenticate a server.
    Server,
    /// To authenticate a client.
    Client,
}

/// Why a certificate is rejected.
#[derive(Debug)]
pub(crate) struct CertRejection {
    /// The error that the other side sees.
    pub(crate) kind: CertificateError,
    /// The text for the log.
    pub(crate) message: String,
}

/// Trusted CAs.
#[derive(Debug)]
pub(crate) struct TrustedCas {
    all: Vec<TrustedCa>,
    /// Where they come from, for error messages.
    source: String,
    /// Whether their names are sent to clients.
    send_hints: bool,
}

#[derive(Debug)]
struct TrustedCa {
    der: CertificateDer<'static>,
    anchor: TrustAnchor<'static>,
    certificate: Certificate,
}

impl TrustedCas {
    /// Reads the CAs from a file.
    pub(crate) fn read(path: &Path) -> Result<Self, TlsError> {
        let refused = |reason: String| TlsError::Certificate { path: path.to_owned(), reason };
        let mut roots = Vec::new();
        for der in files::read_certificates(path)? {
            roots.push(TrustedCa::new(der).map_err(refused)?);
        }
        Ok(Self { all: roots, source: path.display().to_string(), send_hints: true })
    }

    /// Reads the CAs of the system.
    pub(crate) fn from_system() -> Result<Self, TlsError> {
        let found = rustls_native_certs::load_native_certs();
        // As usual, invalid certificates are ignored.
        let roots: Vec<TrustedCa> =
            found.certs.into_iter().filter_map(|der| TrustedCa::new(der).ok()).collect();
        if roots.is_empty() {
            let reasons: Vec<String> = found.errors.iter().map(ToString::to_string).collect();
            return Err(TlsError::SystemRoots(reasons.join("; ")));
        }
        Ok(Self { all: roots, source: "the system".to_owned(), send_hints: false })
    }

    /// The names of the CAs, by which clients can select a certificate.
    pub(crate) fn subjects(&self) -> Vec<DistinguishedName> {
        let hinted = self.all.iter().filter(|_| self.send_hints);
        hinted.map(|root| DistinguishedName::in_sequence(root.anchor.subject.as_ref())).collect()
    }

    /// Whether it has every CA of `other`.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.all.iter().all(|wanted| self.all.iter().any(|root| root.der == wanted.der))
    }

    /// The parsed certificates of the CAs.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.all.iter().map(|root| &root.certificate)
    }

    /// Verifies a certificate.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: CertUsage,
    ) -> Result<Certificate, CertRejection> {
        let certificate = Certificate::parse(leaf).map_err(|reason| CertRejection {
            kind: CertificateError::BadEncoding,
            message: format!("x509: malformed certificate: {reason}"),
        })?;
        let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if let Some(message) = validity_error(&certificate, seconds) {
            return Err(CertRejection {
                kind: CertificateError::Expired,
                message: format!("{message} ({certificate})"),
            });
        }
        let parsed = (!certificate.is_v1).then(|| EndEntityCert::try_from(leaf)).transpose();
        let parsed = parsed.map_err(|error| self.to_cert_rejection(&certificate, &error))?;
        let is_root = self.all.iter().any(|root| root.der == *leaf);
        if is_root {
            return Ok(certificate);
        }
        let valid = self.all.iter().filter(|root| validity_error(&root.certificate, seconds).is_none());
        let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms.all;
        let verified = if let Some(parsed) = parsed {
            let anchors: Vec<TrustAnchor<'_>> = valid.map(|root| root.anchor.clone()).collect();
            parsed.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, None).map(drop)
        } else {
            let roots = valid.map(|root| &root.der).collect();
            let chain = ChainVerifier { roots, intermediates, now: seconds, usage, algorithms };
            chain.is_trusted(leaf).then_some(()).ok_or(webpki::Error::UnknownIssuer)
        };
        match verified {
            Ok(()) => Ok(certificate),
            Err(error) => Err(self.to_cert_rejection(&certificate, &error)),
        }
    }

    fn to_cert_rejection(&self, certificate: &Certificate, error: &webpki::Error) -> CertRejection {
        use webpki::Error as E;
        let (kind, why) = match error {
            // The second is a CA with the same name and another key.
            E::UnknownIssuer | E::InvalidSignatureForPublicKey => (CertificateError::UnknownIssuer, self.unknown_authority_text()),
            E::CertExpired { .. } | E::CertNotValidYet { .. } => (
                CertificateError::Expired,
                "x509: certificate has expired or is not yet valid: an intermediate certificate".to_owned(),
            ),
            E::RequiredEkuNotFoundContext(_) => (
                CertificateError::InvalidPurpose,
                "x509: certificate specifies an incompatible key usage".to_owned(),
            ),
            E::CaUsedAsEndEntity => (
                CertificateError::InvalidPurpose,
                "x509: the certificate is a CA certificate (CA:TRUE), which is accepted only if it is itself in the \
                 CA file"
                    .to_owned(),
            ),
            other => (CertificateError::BadSignature, format!("x509: {other:?}")),
        };
        CertRejection { kind, message: format!("{why} ({certificate})") }
    }

    fn unknown_authority_text(&self) -> String {
        let mut names: Vec<String> =
            self.certificates().take(LISTED_CAS_MAX).map(|root| format!("{:?}", root.subject)).collect();
        if self.all.len() > LISTED_CAS_MAX {
            names.push(format!("and {} more", self.all.len() - LISTED_CAS_MAX));
        }
        let source = &self.source;
        format!(
            "x509: certificate signed by unknown authority; trusted CAs from {source}: {}",
            names.join(", ")
        )
    }
}

impl TrustedCa {
    fn new(der: CertificateDer<'static>) -> Result<Self, String> {
        let anchor = webpki::anchor_from_trusted_cert(&der).map_err(|error| error.to_string())?.to_owned();
        let certificate = Certificate::parse(&der)?;
        Ok(Self { der, anchor, certificate })
    }
}

fn validity_error(certificate: &Certificate, now: i64) -> Option<String> {
    let (relation, bound) = if now > certificate.not_after {
        ("after", certificate.not_after)
    } else if now < certificate.not_before {
        ("before", certificate.not_before)
    } else {
        return None;
    };
    Some(format!(
        "x509: certificate has expired or is not yet valid: current time {} is {relation} {}",
        format_rfc3339(now),
        format_rfc3339(bound)
    ))
}

impl ExtendedKeyUsageValidator for CertUsage {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let wanted = KeyPurposeId::new(match self {
            Self::Server => SERVER_AUTH_OID,
            Self::Client => CLIENT_AUTH_OID,
        });
        let mut is_restricted = false;
        for purpose in purposes {
            let purpose = purpose?;
            if purpose == wanted || purpose == KeyPurposeId::new(ANY_USAGE_OID) {
                return Ok(());
            }
            is_restricted = true;
        }
        if !is_restricted {
            return Ok(());
        }
        let required = match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        };
        let context = RequiredEkuNotFoundContext { required, present: Vec::new() };
        Err(webpki::Error::RequiredEkuNotFoundContext(context))
    }
}
