//! Generates a self-signed certificate for `--auto-tls`. It provides encryption, but no authentication.

use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, SanType,
};
use time::OffsetDateTime;

use crate::TlsError;
use crate::certificate::Certificate;
use crate::files;
use crate::settings::CertPair;

/// Returns the pair in `dir`, with etcd's file names `cert.pem` and `key.pem`. Generates it for `hosts` if it does
/// not exist or has expired.
pub fn load_or_create_self_signed(
    dir: &Path,
    hosts: &[String],
    validity: Duration,
) -> Result<CertPair, TlsError> {
    let pair = CertPair { cert: dir.join("cert.pem"), key: dir.join("key.pem") };
    let now = OffsetDateTime::now_utc();
    if pair.cert.exists() && pair.key.exists() {
        let first = files::read_certificates(&pair.cert)?.into_iter().next();
        let not_after = first.and_then(|der| Certificate::parse(&der).ok()).map(|parsed| parsed.not_after);
        if not_after.is_some_and(|not_after| not_after > now.unix_timestamp()) {
            return Ok(pair);
        }
        tracing::warn!(path = %pair.cert.display(), "the self-signed certificate has expired; generating a new one");
    }
    let refused = |error: rcgen::Error| TlsError::Key { path: pair.key.clone(), reason: error.to_string() };
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).map_err(refused)?;
    let params = cert_params(hosts, now, validity).map_err(refused)?;
    let certificate = params.self_signed(&key).map_err(refused)?;
    let failed = |path: &Path, source| TlsError::Write { path: path.to_owned(), source };
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|source| failed(dir, source))?;
    write_atomically(&pair.key, 0o600, &key.serialize_pem()).map_err(|source| failed(&pair.key, source))?;
    write_atomically(&pair.cert, 0o644, &certificate.pem()).map_err(|source| failed(&pair.cert, source))?;
    Ok(pair)
}

fn cert_params(
    hosts: &[String],
    now: OffsetDateTime,
    validity: Duration,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.not_before = now;
    params.not_after = now.saturating_add(time::Duration::seconds(validity.as_secs() as i64));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    for host in hosts {
        params.subject_alt_names.push(match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into()?),
        });
    }
    Ok(params)
}

/// Writes a file atomically, and never with wider permissions than `mode`.
fn write_atomically(path: &Path, mode: u32, text: &str) -> std::io::Result<()> {
    stdx::write_atomic(&path.with_extension("pem.new"), path, mode, |file| file.write_all(text.as_bytes()))
}
