//! Checks certificate files for mistakes in the configuration, before any handshake.

use std::path::Path;

use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use x509_parser::asn1_rs::FromDer as _;
use x509_parser::certificate::X509Certificate;

use crate::files::read_certificates;
use crate::x509_v1::is_signed_by;

/// Whether the first certificate in the file can be read, and is not valid for `host`.
pub fn lacks_host(certificate: &Path, host: &str) -> bool {
    let chain = read_certificates(certificate).unwrap_or_default();
    let parsed = chain.first().and_then(|der| ParsedCertificate::try_from(der).ok());
    let name = ServerName::try_from(host.trim_matches(['[', ']'])).ok();
    parsed.zip(name).is_some_and(|(parsed, name)| rustls::client::verify_server_name(&parsed, &name).is_err())
}

/// Whether no certificate from a CA in the file `other` can have a chain to a CA in `own`. `chains` may have further issuers.
/// A chain that cannot be followed to its end counts as one that does, and so does a file that cannot be read.
pub fn excludes_certificates_of(own: &Path, other: &Path, chains: &[&Path]) -> bool {
    let (Ok(own), Ok(other)) = (read_certificates(own), read_certificates(other)) else { return false };
    let further: Vec<_> =
        chains.iter().flat_map(|path| read_certificates(path).unwrap_or_default()).collect();
    let parse = |der| X509Certificate::from_der(der).ok().map(|(_, parsed)| parsed);
    let trusted: Vec<_> = own.iter().filter_map(|der| parse(der)).collect();
    let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms.all;
    let (mut pending, mut seen) = (Vec::from_iter(&other), Vec::new());
    while let Some(der) = pending.pop() {
        let Some(current) = parse(der) else { return false };
        let known = own.iter().chain(&other).chain(&further);
        let issuers: Vec<_> =
            known.filter(|issuer| is_signed_by(issuer, der, algorithms) == Some(true)).collect();
        let is_sibling = |ca: &X509Certificate<'_>| ca.issuer() == current.issuer();
        let is_end = current.issuer() == current.subject() || trusted.iter().all(is_sibling);
        if trusted.iter().any(|ca| ca.public_key() == current.public_key()) || issuers.is_empty() && !is_end {
            return false;
        }
        seen.push(der);
        pending.extend(issuers.into_iter().filter(|issuer| !seen.contains(issuer)));
    }
    true
}
