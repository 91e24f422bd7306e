//! TLS handshakes, and files with certificates, keys and CRLs.
//!
//! Random input cannot contain a valid signature, and a handshake would end there. So this module has a CA with a key
//! that exists as long as the process, and signs the certificate data in the input. Versions of TLS before 1.3 send
//! certificates unencrypted, and use the same verifier.

use std::fs::File;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, SigningKey as _};
use rustix::fs::{MemfdFlags, Mode, fchmod, memfd_create};
use telemetry::Registry;
use tls::{AllowedNames, CertPair, ClientCertPolicy, PortKind, Protocol, Server, ServerSettings, Trust};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::runtime::{Builder, Runtime};

/// Buffer size in each direction: enough for all data of an input and its responses.
const BUFFER_BYTES: usize = 1 << 20;
/// Everything runs in one thread without waiting for anything else.
const TIME_MAX: Duration = Duration::from_secs(30);
const RECORD_BYTES_MAX: usize = 16 << 10;
/// The host name in certificates that the server would accept.
const HOST: &str = "a.fuzz";

/// Types of handshake messages.
const CLIENT_HELLO: u8 = 1;
const CERTIFICATE: u8 = 11;
/// ECDSA with SHA-256, as encoded in a certificate.
const ALGORITHM: &[u8] = &[0x30, 0x0a, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];

static SERVER: LazyLock<TlsServer> = LazyLock::new(TlsServer::new);

/// An in-memory file that has a path while it is open.
struct MemFile(File);

/// A server that requires client certificates from a CA whose key is known.
struct TlsServer {
    runtime: Runtime,
    server: Arc<Server>,
    key: KeyPair,
    ca: MemFile,
    pair: (MemFile, MemFile),
}

/// The first byte determines how the rest is used: as raw data; as a certificate chain in the format of TLS 1.2, each
/// certificate with a length of two bytes; or as the content of a certificate (`TBSCertificate`), which the CA signs.
pub(crate) fn fuzz_handshake(input: &[u8]) {
    let Some((form, rest)) = input.split_first() else { return };
    let sent = match form % 3 {
        0 => rest.to_vec(),
        1 => handshake_with_certificates(&parse_chain(rest)),
        _ => handshake_with_certificates(&[SERVER.sign_certificate(rest)]),
    };
    assert!(!SERVER.accepts_handshake(&sent), "a client without a key is accepted");
}

/// A file from the configuration. The first byte determines the kind of file, and whether the rest is the PEM file or
/// its content.
pub(crate) fn fuzz_pem(input: &[u8]) {
    let Some((form, rest)) = input.split_first() else { return };
    let wrap = |label: &str| {
        let text = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(rest));
        MemFile::new(text.as_bytes())
    };
    let raw = MemFile::new(rest);
    let (mut settings, file) = (SERVER.server_settings(), raw.path());
    let wrapped;
    match form % 8 {
        0 => settings.rules = Some(client_cert_policy(file, None)),
        1 => settings.rules = Some(client_cert_policy(SERVER.ca.path(), Some(file))),
        2 => settings.pair.cert = file,
        3 => settings.pair.key = file,
        4 => {
            wrapped = wrap("CERTIFICATE");
            settings.rules = Some(client_cert_policy(wrapped.path(), None));
        }
        5 => {
            wrapped = wrap("CERTIFICATE");
            settings.pair.cert = wrapped.path();
        }
        6 => {
            wrapped = wrap("PRIVATE KEY");
            settings.pair.key = wrapped.path();
        }
        _ => {
            wrapped = wrap("EC PRIVATE KEY");
            settings.pair.key = wrapped.path();
        }
    }
    let _ = Server::new(settings, &Registry::new());
}

fn client_cert_policy(ca: PathBuf, crl: Option<PathBuf>) -> ClientCertPolicy {
    ClientCertPolicy {
        trust: Trust::File(ca),
        crl,
        allowed: AllowedNames::Hosts(vec![HOST.to_owned(), "127.0.0.1".to_owned()]),
        from_own_address: true,
        names_callers: true,
    }
}

impl MemFile {
    fn new(bytes: &[u8]) -> Self {
        let file = memfd_create("fuzz", MemfdFlags::CLOEXEC).expect("memory for a file");
        fchmod(&file, Mode::RUSR | Mode::WUSR).expect("it is one's own");
        let mut file = File::from(file);
        file.write_all(bytes).expect("there is memory");
        Self(file)
    }

    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

impl TlsServer {
    fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
        let (key, own) = (KeyPair::generate().expect("a key"), KeyPair::generate().expect("a key"));
        let params = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            params.distinguished_name.push(DnType::CommonName, name);
            params
        };
        let mut ca_params = params("fuzz");
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = ca_params.self_signed(&key).expect("it signs");
        let certificate = params("server").self_signed(&own).expect("it signs");
        let ca = MemFile::new(ca.pem().as_bytes());
        let pair = (MemFile::new(certificate.pem().as_bytes()), MemFile::new(own.serialize_pem().as_bytes()));
        let mut settings = server_settings(&pair);
        settings.rules = Some(client_cert_policy(ca.path(), None));
        let server = Server::new(settings, &Registry::new()).expect("its files are good");
        Self { runtime, server, key, ca, pair }
    }

    fn server_settings(&self) -> ServerSettings {
        server_settings(&self.pair)
    }

    /// Signs a certificate with this content.
    fn sign_certificate(&self, content: &[u8]) -> Vec<u8> {
        let signature = self.key.sign(content).expect("any bytes can be signed");
        let mut bits = vec![0];
        bits.extend(signature);
        encode_der(0x30, &[content, ALGORITHM, &encode_der(3, &bits)].concat())
    }

    fn accepts_handshake(&self, sent: &[u8]) -> bool {
        let (mut ours, theirs) = duplex(BUFFER_BYTES);
        let remote = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let sending = async {
            // The server may have closed the connection already.
            drop(ours.write_all(sent).await);
            drop(ours.shutdown().await);
            drop(ours.read_to_end(&mut Vec::new()).await);
        };
        let accepting = async { self.server.accept_stream(theirs, remote).await.is_some() };
        self.runtime.block_on(async {
            let session = async { tokio::join!(accepting, sending).0 };
            tokio::time::timeout(TIME_MAX, session).await.expect("a handshake comes to its end")
        })
    }
}

fn server_settings(pair: &(MemFile, MemFile)) -> ServerSettings {
    ServerSettings {
        side: PortKind::Client,
        pair: CertPair { cert: pair.0.path(), key: pair.1.path() },
        rules: None,
        protocol: Protocol::default(),
        inside: vec!["h2", "http/1.1"],
        handshakes_max: 8,
        handshake_time_max: TIME_MAX,
    }
}

fn encode_der(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut out = vec![tag, 0x83];
    out.extend(u24_length(content));
    out.extend(content);
    out
}

/// Encodes the length in three bytes.
fn u24_length(content: &[u8]) -> [u8; 3] {
    let [_, length @ ..] = (content.len() as u32).to_be_bytes();
    length
}

fn parse_chain(mut rest: &[u8]) -> Vec<Vec<u8>> {
    let mut chain = Vec::new();
    while let Some((&size, behind)) = rest.split_first_chunk::<2>() {
        let (certificate, behind) = behind.split_at(usize::from(u16::from_be_bytes(size)).min(behind.len()));
        chain.push(certificate.to_vec());
        rest = behind;
    }
    chain
}

/// The start of a TLS 1.2 handshake, followed by a message with these certificates.
fn handshake_with_certificates(chain: &[Vec<u8>]) -> Vec<u8> {
    let list = chain.iter().flat_map(|one| [&u24_length(one)[..], one].concat()).collect::<Vec<u8>>();
    let mut out = tls_records(CLIENT_HELLO, &client_hello());
    out.extend(tls_records(CERTIFICATE, &[&u24_length(&list)[..], &list].concat()));
    out
}

fn client_hello() -> Vec<u8> {
    let mut hello = vec![3, 3];
    hello.extend([7; 32]);
    // No session; ECDHE with ECDSA or RSA and AES-128-GCM; no compression.
    hello.extend([0, 0, 4, 0xc0, 0x2b, 0xc0, 0x2f, 1, 0]);
    // Groups, point formats, signature algorithms.
    let extensions: [&[u8]; 3] =
        [&[0, 10, 0, 6, 0, 4, 0, 29, 0, 23], &[0, 11, 0, 2, 1, 0], &[0, 13, 0, 8, 0, 6, 4, 3, 5, 3, 8, 4]];
    let extensions = extensions.concat();
    hello.extend((extensions.len() as u16).to_be_bytes());
    hello.extend(extensions);
    hello
}

fn tls_records(kind: u8, content: &[u8]) -> Vec<u8> {
    let message = [&[kind][..], &u24_length(content), content].concat();
    let mut out = Vec::new();
    for chunk in message.chunks(RECORD_BYTES_MAX) {
        out.extend([0x16, 3, 3]);
        out.extend((chunk.len() as u16).to_be_bytes());
        out.extend(chunk);
    }
    out
}
