//! Generates certificates for users without a PKI: a CA, and certificates for members and clients.
//!
//! INVARIANT: existing files are never overwritten. The results of an earlier run are reused.
//! INVARIANT: a private key is never readable by other users, not even briefly.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use time::OffsetDateTime;

use crate::TlsError;
use crate::certificate::Certificate;
use crate::files;
use crate::settings::CertPair;

/// The common name of the CA. The CA is identified by its key, not by this name.
const CA_COMMON_NAME: &str = "Kvorum CA";
/// Certificates are backdated by this much, for machines whose clocks are behind.
const BACKDATE: time::Duration = time::Duration::minutes(5);

/// What to generate.
#[derive(Clone, Debug)]
pub struct CertRequest {
    /// The directory. It is created if it does not exist.
    pub folder: PathBuf,
    /// All names and addresses by which members are reached.
    pub hosts: Vec<String>,
    /// The common name of the client certificate.
    pub client: String,
    /// The validity of certificates.
    pub validity: Duration,
    /// The validity of the CA.
    pub authority_validity: Duration,
}

/// The content of the directory afterwards.
#[derive(Clone, Debug)]
pub struct CertFiles {
    /// The CA.
    pub authority: GeneratedCertPair,
    /// For the client port.
    pub server: GeneratedCertPair,
    /// For the peer port, and for connections to it.
    pub peer: GeneratedCertPair,
    /// For clients.
    pub client: GeneratedCertPair,
}

/// A certificate with its key.
#[derive(Clone, Debug)]
pub struct GeneratedCertPair {
    /// The files.
    pub pair: CertPair,
    /// Whether it already existed.
    pub is_old: bool,
}

/// What a certificate is for.
#[derive(Clone, Copy)]
enum CertPurpose {
    Server,
    Peer,
    Client,
}

/// Generates the missing files in the directory. Fails if only one file of a pair exists, or if the existing CA was not
/// created by this function.
pub fn generate_certs(request: &CertRequest) -> Result<CertFiles, TlsError> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&request.folder);
    made.map_err(|source| TlsError::Write { path: request.folder.clone(), source })?;
    let locate = |name: &str| find_cert_pair_files(&request.folder, name);
    let (authority, server, peer, client) =
        (locate("ca")?, locate("server")?, locate("peer")?, locate("client")?);
    let issuer = if authority.is_old {
        Issuer::new(ca_params(request.authority_validity), load_ca_key(&authority.pair)?)
    } else {
        create_ca(&authority.pair, request)?
    };
    let work = [(&server, CertPurpose::Server), (&peer, CertPurpose::Peer), (&client, CertPurpose::Client)];
    for (made, purpose) in work.into_iter().filter(|(made, _)| !made.is_old) {
        let refused = key_error(&made.pair);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(refused)?;
        let params = leaf_params(request, purpose).map_err(refused)?;
        let signed = params.signed_by(&key, &issuer).map_err(refused)?;
        write_cert_and_key(&made.pair, &key, &signed.pem())?;
    }
    Ok(CertFiles { authority, server, peer, client })
}

/// The text of `pair.cert`, with a new certificate in place of the CA's. Further CAs in the file stay. The key and the
/// subject are the same, so the old and the new certificate both verify all that the CA has signed or will sign.
pub fn reissue_ca(pair: &CertPair, validity: Duration) -> Result<String, TlsError> {
    let key = load_ca_key(pair)?;
    let mut params = ca_params(validity);
    // The default follows from the key, and browsers refuse two certificates with one issuer and serial number.
    params.serial_number = Some(params.not_after.unix_timestamp().unsigned_abs().into());
    let certificate = params.self_signed(&key).map_err(key_error(pair))?;
    let old = files::read_pem(&pair.cert)?;
    let others = old.split_once("-----END CERTIFICATE-----").map_or("", |(_, rest)| rest.trim_start());
    Ok(certificate.pem() + others)
}

/// The paths of a pair, and whether it exists. It is an error if only one of the files exists.
fn find_cert_pair_files(folder: &Path, name: &str) -> Result<GeneratedCertPair, TlsError> {
    let pair =
        CertPair { cert: folder.join(format!("{name}.pem")), key: folder.join(format!("{name}-key.pem")) };
    match (pair.cert.exists(), pair.key.exists()) {
        (false, false) => Ok(GeneratedCertPair { pair, is_old: false }),
        (true, true) => Ok(GeneratedCertPair { pair, is_old: true }),
        (has_cert, _) => {
            let path = if has_cert { pair.key } else { pair.cert };
            let source = std::io::Error::other("this file is missing, but the other file of the pair exists");
            Err(TlsError::Read { path, source })
        }
    }
}

/// Generates a CA.
fn create_ca(pair: &CertPair, request: &CertRequest) -> Result<Issuer<'static, KeyPair>, TlsError> {
    let refused = key_error(pair);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(refused)?;
    let params = ca_params(request.authority_validity);
    let certificate = params.self_signed(&key).map_err(refused)?;
    write_cert_and_key(pair, &key, &certificate.pem())?;
    Ok(Issuer::new(params, key))
}

/// Loads the key of an earlier run's CA.
fn load_ca_key(pair: &CertPair) -> Result<KeyPair, TlsError> {
    let refused = key_error(pair);
    let unfit = |reason: String| TlsError::Certificate { path: pair.cert.clone(), reason };
    let der = files::read_certificates(&pair.cert)?.into_iter().next();
    let parsed = der.as_ref().and_then(|der| Certificate::parse(der).ok());
    let parsed = parsed.ok_or_else(|| unfit("it cannot be parsed".to_owned()))?;
    if parsed.common_name.as_deref() != Some(CA_COMMON_NAME) || parsed.subject != parsed.issuer {
        return Err(unfit(format!(
            "it belongs to {} and was created by another tool; sign certificates with that tool",
            parsed.subject
        )));
    }
    let text = files::read_pem(&pair.key)?;
    let key = KeyPair::from_pem(&text).map_err(refused)?;
    let fits = der.is_some_and(|der| {
        let public = key.public_key_raw();
        der.windows(public.len()).any(|window| window == public)
    });
    if !fits {
        return Err(TlsError::Mismatch { cert: pair.cert.clone(), key: pair.key.clone() });
    }
    Ok(key)
}

fn ca_params(validity: Duration) -> CertificateParams {
    let mut params = params_with_validity(validity);
    params.distinguished_name.push(DnType::CommonName, CA_COMMON_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn leaf_params(request: &CertRequest, purpose: CertPurpose) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params_with_validity(request.validity);
    let (name, usages) = match purpose {
        CertPurpose::Server => ("server", vec![ExtendedKeyUsagePurpose::ServerAuth]),
        CertPurpose::Peer => {
            ("peer", vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth])
        }
        CertPurpose::Client => (request.client.as_str(), vec![ExtendedKeyUsagePurpose::ClientAuth]),
    };
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages;
    params.use_authority_key_identifier_extension = true;
    let local = ["localhost", "127.0.0.1", "::1"];
    let hosts: Vec<&str> = match purpose {
        // Local clients use these names.
        CertPurpose::Server => request.hosts.iter().map(String::as_str).chain(local).collect(),
        CertPurpose::Peer => request.hosts.iter().map(String::as_str).collect(),
        CertPurpose::Client => Vec::new(),
    };
    for host in hosts {
        let name = match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.try_into()?),
        };
        if !params.subject_alt_names.contains(&name) {
            params.subject_alt_names.push(name);
        }
    }
    Ok(params)
}

/// Parameters with this validity from now on, without a name.
fn params_with_validity(validity: Duration) -> CertificateParams {
    let now = OffsetDateTime::now_utc();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.not_before = now - BACKDATE;
    params.not_after = now.saturating_add(time::Duration::seconds(validity.as_secs() as i64));
    params
}

fn key_error(pair: &CertPair) -> impl Fn(rcgen::Error) -> TlsError + Copy + '_ {
    |error| TlsError::Key { path: pair.key.clone(), reason: error.to_string() }
}

/// The key is written first, because a certificate without its key is useless.
fn write_cert_and_key(pair: &CertPair, key: &KeyPair, certificate: &str) -> Result<(), TlsError> {
    write_new_file(&pair.key, 0o600, &key.serialize_pem())?;
    write_new_file(&pair.cert, 0o644, certificate)
}

fn write_new_file(path: &Path, mode: u32, text: &str) -> Result<(), TlsError> {
    let write = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|source| TlsError::Write { path: path.to_owned(), source })
}
