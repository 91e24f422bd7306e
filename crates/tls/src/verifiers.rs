//! The certificate verifiers for rustls. They use the rules in [`crate::trust`], and report the reason of a rejection
//! through [`crate::reject_reason`].

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::certificate::Certificate;
use crate::reject_reason::report_reject_reason;
use crate::revocation::RevokedSerials;
use crate::settings::AllowedNames;
use crate::trust::{CertRejection, CertUsage, TrustedCas};

/// Verifies client certificates.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) roots: Arc<TrustedCas>,
    pub(crate) revoked: Option<Arc<RevokedSerials>>,
    pub(crate) allowed: AllowedNames,
    pub(crate) hints: Vec<DistinguishedName>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// Verifies server certificates.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    /// The trusted CAs, or `None` to accept every certificate.
    pub(crate) roots: Option<Arc<TrustedCas>>,
    pub(crate) revoked: Option<Arc<RevokedSerials>>,
    pub(crate) allowed: AllowedNames,
    /// The name that must be in the certificate, if not the host of the connection.
    pub(crate) host: Option<String>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertRejection> {
        let certificate =
            self.roots.verify(leaf, intermediates, now, CertUsage::Client).map_err(|rejection| {
                CertRejection {
                    message: format!("tls: failed to verify client certificate: {}", rejection.message),
                    ..rejection
                }
            })?;
        if let Some(revoked) = &self.revoked {
            revoked.check(leaf, intermediates)?;
        }
        check_allowed_names(&self.allowed, &certificate, "client")
    }
}

impl ServerVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        called: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), CertRejection> {
        if let Some(revoked) = &self.revoked {
            revoked.check(leaf, intermediates)?;
        }
        let Some(roots) = &self.roots else { return Ok(()) };
        let failed = |message: String| format!("tls: failed to verify certificate: {message}");
        let certificate = roots
            .verify(leaf, intermediates, now, CertUsage::Server)
            .map_err(|rejection| CertRejection { message: failed(rejection.message), ..rejection })?;
        let called = self.host.clone().unwrap_or_else(|| called.to_str().into_owned());
        certificate.check_host(&called).map_err(|why| CertRejection {
            kind: CertificateError::NotValidForName,
            message: failed(format!("{why} ({certificate})")),
        })?;
        check_allowed_names(&self.allowed, &certificate, "server")
    }
}

fn check_allowed_names(
    allowed: &AllowedNames,
    certificate: &Certificate,
    whose: &str,
) -> Result<(), CertRejection> {
    let wanted = match allowed {
        AllowedNames::All => return Ok(()),
        AllowedNames::CommonNames(names) => {
            if names.iter().any(|name| certificate.common_name.as_ref() == Some(name)) {
                return Ok(());
            }
            format!("the common name must be {}", names.join(" or "))
        }
        AllowedNames::Hosts(hosts) => {
            if hosts.iter().any(|host| certificate.check_host(host).is_ok()) {
                return Ok(());
            }
            format!("it must be valid for {}", hosts.join(" or "))
        }
    };
    Err(CertRejection {
        // Its alert is "bad certificate", as in Go.
        kind: CertificateError::NotValidForName,
        message: format!("{whose} certificate authentication failed: {wanted} ({certificate})"),
    })
}

/// rustls's own functions for signatures would refuse a certificate of version 1.
fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    Ok(Certificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?.public_key.into())
}

fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = public_key(certificate)?;
    let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    // In TLS 1.2, a scheme does not name the curve.
    let of_scheme = supported.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
    if algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

fn report_rejection(rejection: CertRejection) -> Error {
    report_reject_reason(rejection.message);
    Error::InvalidCertificate(rejection.kind)
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now).map_err(report_rejection)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(cert)?, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, server_name, now).map_err(report_rejection)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(cert)?, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
