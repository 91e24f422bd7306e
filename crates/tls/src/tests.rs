//! Handshakes between a server and a client of this crate on loopback, with generated certificates.

use std::fs;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use telemetry::Registry;
use tempfile::TempDir;
use time::OffsetDateTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpStream};

use crate::certificate::Certificate;
use crate::files::OwnCertificate;
use crate::{
    AllowedNames, CertPair, Client, ClientCertPolicy, ClientSettings, PortKind, Protocol, RevocableStream,
    Server, ServerSettings, TlsError, Trust, load_or_create_self_signed,
};

/// A directory with a CA and the certificates that it signs.
struct TestCa {
    dir: TempDir,
    ca: Issuer<'static, KeyPair>,
}

impl TestCa {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let ca = create_ca(&dir, "ca", OffsetDateTime::now_utc() + time::Duration::days(9));
        Self { dir, ca }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn cert_pair_paths(&self, name: &str) -> CertPair {
        CertPair { cert: self.path(&format!("{name}.pem")), key: self.path(&format!("{name}-key.pem")) }
    }

    fn sign(&self, name: &str, hosts: &[&str], usages: &[ExtendedKeyUsagePurpose]) -> CertPair {
        self.sign_with_issuer(&self.ca, name, hosts, usages)
    }

    fn sign_with_issuer(
        &self,
        issuer: &Issuer<'static, KeyPair>,
        name: &str,
        hosts: &[&str],
        usages: &[ExtendedKeyUsagePurpose],
    ) -> CertPair {
        let mut params = cert_params(name, hosts);
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate().expect("a key");
        let signed = params.signed_by(&key, issuer).expect("signed");
        self.write_cert_pair(name, &signed.pem(), &key)
    }

    fn write_cert_pair(&self, name: &str, certificate: &str, key: &KeyPair) -> CertPair {
        let pair = self.cert_pair_paths(name);
        fs::write(&pair.cert, certificate).expect("written");
        fs::write(&pair.key, key.serialize_pem()).expect("written");
        pair
    }

    fn server_settings(&self, pair: CertPair, trust: Option<&str>) -> ServerSettings {
        let rules = trust.map(|name| ClientCertPolicy {
            trust: Trust::File(self.path(name)),
            crl: None,
            allowed: AllowedNames::All,
            from_own_address: false,
            names_callers: true,
        });
        ServerSettings {
            side: PortKind::Client,
            pair,
            rules,
            protocol: Protocol::default(),
            inside: vec!["h2"],
            handshakes_max: 4,
            handshake_time_max: Duration::from_secs(20),
        }
    }

    fn client_settings(&self, pair: Option<CertPair>, trust: &str) -> ClientSettings {
        ClientSettings {
            side: PortKind::Peer,
            pair,
            trust: Trust::File(self.path(trust)),
            allowed: AllowedNames::All,
            server_name: None,
            protocol: Protocol::default(),
            inside: vec!["h2"],
        }
    }
}

fn cert_params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(hosts).expect("hosts");
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn create_ca(dir: &TempDir, name: &str, until: OffsetDateTime) -> Issuer<'static, KeyPair> {
    let mut params = cert_params(name, &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = until;
    let key = KeyPair::generate().expect("a key");
    let certificate = params.self_signed(&key).expect("signed");
    fs::write(dir.path().join(format!("{name}.pem")), certificate.pem()).expect("written");
    Issuer::new(params, key)
}

/// Connects a client to a server as `host`. Returns the user name that the server sees, and the text that the client
/// receives or its error.
async fn handshake(
    server: ServerSettings,
    client: ClientSettings,
    host: &str,
) -> (Option<Option<String>>, Result<String, String>) {
    let server = Server::new(server, &Registry::new()).expect("a server");
    let client = Client::new(client, &Registry::new()).expect("a client");
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let serve = async {
        let (socket, _) = listener.accept().await.expect("a socket");
        let mut session = server.accept(socket).await?;
        session.stream.write_all(b"hello").await.expect("written");
        session.stream.shutdown().await.expect("ends");
        Some(session.peer_name.map(|name| name.to_string()))
    };
    let call = async {
        let socket = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
        let mut stream = client.connect(host, socket).await.map_err(|error| error.to_string())?;
        let mut text = String::new();
        // In TLS 1.3, the client sees a rejection only after its own handshake is complete.
        stream.read_to_string(&mut text).await.map_err(|error| error.to_string())?;
        Ok(text)
    };
    tokio::join!(serve, call)
}

use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};

#[tokio::test]
async fn handshake_authenticates_server_and_client() {
    let test_ca = TestCa::new();
    let server = test_ca.sign("server", &["127.0.0.1", "*.example"], &[ServerAuth]);
    let client = test_ca.sign("alice", &[], &[ClientAuth]);
    for host in ["127.0.0.1", "a.example"] {
        let settings = test_ca.client_settings(Some(client.clone()), "ca.pem");
        let (name, text) =
            handshake(test_ca.server_settings(server.clone(), Some("ca.pem")), settings, host).await;
        assert_eq!((name, text.as_deref()), (Some(Some("alice".to_owned())), Ok("hello")));
    }
    let (name, text) = handshake(
        test_ca.server_settings(server, None),
        test_ca.client_settings(None, "ca.pem"),
        "127.0.0.1",
    )
    .await;
    assert_eq!((name, text.as_deref()), (Some(None), Ok("hello")));
}

#[tokio::test]
async fn server_certificate_for_other_host_is_rejected() {
    let test_ca = TestCa::new();
    for (hosts, host, expect) in [
        (&["10.0.0.1", "node1"][..], "node3", "x509: certificate is valid for 10.0.0.1, node1, not node3 ("),
        (&["10.0.0.1"], "10.0.0.3", "x509: certificate is valid for 10.0.0.1, not 10.0.0.3 ("),
        (
            &["node1"],
            "10.0.0.3",
            "x509: cannot validate certificate for 10.0.0.3 because it doesn't contain any IP SANs (",
        ),
        (&[], "server", "x509: certificate relies on legacy Common Name field, use SANs instead ("),
    ] {
        let server = test_ca.sign("server", hosts, &[]);
        let (_, text) =
            handshake(test_ca.server_settings(server, None), test_ca.client_settings(None, "ca.pem"), host)
                .await;
        let text = text.expect_err("rejected");
        assert!(text.starts_with(&format!("tls: failed to verify certificate: {expect}")), "{text}");
    }
}

/// Go accepts some certificates that rustls alone would reject, and the other way round.
#[tokio::test]
async fn chains_are_verified_as_in_go() {
    let test_ca = TestCa::new();
    let client = |pair: CertPair| test_ca.client_settings(Some(pair), "ca.pem");
    let server = test_ca.sign("server", &["127.0.0.1"], &[Any]);
    let any = test_ca.sign("any", &[], &[Any]);
    let (name, text) =
        handshake(test_ca.server_settings(server.clone(), Some("ca.pem")), client(any), "127.0.0.1").await;
    assert_eq!((name.flatten().as_deref(), text.is_ok()), (Some("any"), true));

    // The output of `openssl req -x509`: a CA certificate that is used directly, and trusted itself.
    let mut params = cert_params("own", &["127.0.0.1"]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    let certificate = params.self_signed(&key).expect("signed").pem();
    let own = test_ca.write_cert_pair("own", &certificate, &key);
    let (name, text) = handshake(
        test_ca.server_settings(own.clone(), Some("own.pem")),
        test_ca.client_settings(Some(own), "own.pem"),
        "127.0.0.1",
    )
    .await;
    assert_eq!((name.flatten().as_deref(), text.as_deref()), (Some("own"), Ok("hello")));

    // An expired CA is not trusted.
    let yesterday = OffsetDateTime::now_utc() - time::Duration::days(1);
    let old = create_ca(&test_ca.dir, "old", yesterday);
    let signed = test_ca.sign_with_issuer(&old, "late", &[], &[]);
    let (name, _) =
        handshake(test_ca.server_settings(server, Some("old.pem")), client(signed), "127.0.0.1").await;
    assert_eq!(name, None);
}

#[tokio::test]
async fn server_reloads_only_a_complete_certificate_pair() {
    let test_ca = TestCa::new();
    let pair = test_ca.sign("server", &["127.0.0.1"], &[]);
    let server =
        Server::new(test_ca.server_settings(pair.clone(), None), &Registry::new()).expect("a server");
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let other = create_ca(&test_ca.dir, "other", OffsetDateTime::now_utc() + time::Duration::days(9));
    let is_trusted_by = async |trust: &str| {
        let client = Client::new(test_ca.client_settings(None, trust), &Registry::new()).expect("a client");
        let serve = async {
            let (socket, _) = listener.accept().await.expect("a socket");
            server.accept(socket).await
        };
        let call =
            async { client.connect("127.0.0.1", TcpStream::connect(address).await.expect("a socket")).await };
        tokio::join!(serve, call).1.is_ok()
    };
    assert!(is_trusted_by("ca.pem").await && !is_trusted_by("other.pem").await);
    let next = test_ca.sign_with_issuer(&other, "next", &["127.0.0.1"], &[]);
    fs::rename(&next.cert, &pair.cert).expect("renamed");
    assert!(is_trusted_by("ca.pem").await, "the key does not match yet");
    fs::rename(&next.key, &pair.key).expect("renamed");
    assert!(is_trusted_by("other.pem").await && !is_trusted_by("ca.pem").await);
    fs::remove_file(&pair.cert).expect("removed");
    assert!(is_trusted_by("other.pem").await);
}

#[test]
fn self_signed_certificate_is_reused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path().join("fixtures/client");
    let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
    let make = || load_or_create_self_signed(&dir, &hosts, Duration::from_hours(24)).expect("created");
    let pair = make();
    let before = fs::read(&pair.cert).expect("exists");
    assert_eq!((make(), fs::read(&pair.cert).expect("exists")), (pair.clone(), before));
    let settings = ServerSettings {
        side: PortKind::Client,
        pair: pair.clone(),
        rules: None,
        protocol: Protocol::default(),
        inside: Vec::new(),
        handshakes_max: 1,
        handshake_time_max: Duration::from_secs(1),
    };
    assert!(Server::new(settings.clone(), &Registry::new()).is_ok());
    let wrong = ServerSettings { pair: CertPair { key: pair.cert.clone(), cert: pair.cert }, ..settings };
    assert!(matches!(Server::new(wrong, &Registry::new()), Err(TlsError::NoKey { .. })));
}

/// Both ends of a connection between `server` and `client`. `None` if the server rejects the client.
async fn connect_in_memory(
    server: &Server,
    client: &Client,
) -> Option<(crate::ServerStream<DuplexStream>, crate::ClientStream<DuplexStream>)> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let remote = ([127, 0, 0, 1], 1).into();
    let (session, stream) =
        tokio::join!(server.accept_stream(near, remote), client.connect_stream("127.0.0.1", far));
    Some((session?.stream, stream.expect("the client accepts the server")))
}

fn has_completed(future: Pin<&mut impl Future<Output = ()>>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

impl TestCa {
    /// Replaces the file `name` by one with the content of the files `parts`.
    fn concatenate(&self, name: &str, parts: &[&str]) {
        let content: Vec<u8> =
            parts.iter().flat_map(|part| fs::read(self.path(part)).expect("exists")).collect();
        fs::write(self.path("staged"), content).expect("written");
        fs::rename(self.path("staged"), self.path(name)).expect("renamed");
    }

    /// Writes a CRL that lists the certificates of `pairs`.
    fn write_crl(&self, name: &str, pairs: &[&CertPair]) {
        let now = OffsetDateTime::now_utc();
        let entry = |pair: &&CertPair| rcgen::RevokedCertParams {
            serial_number: OwnCertificate::read(pair).expect("a pair").chain[0].serial.clone().into(),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: now,
            next_update: now + time::Duration::DAY,
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: pairs.iter().map(entry).collect(),
            key_identifier_method: rcgen::KeyIdMethod::PreSpecified(vec![1]),
        };
        fs::write(self.path(name), params.signed_by(&self.ca).expect("signed").der()).expect("written");
    }
}

#[tokio::test]
async fn unusable_file_delays_no_other_file() {
    for broken in ["server-key.pem", "trusted.pem", "crl"] {
        let test_ca = TestCa::new();
        let other = create_ca(&test_ca.dir, "other", OffsetDateTime::now_utc() + time::Duration::days(9));
        let pair = test_ca.sign("server", &["127.0.0.1"], &[]);
        let (leaver, newcomer) =
            (test_ca.sign("leaver", &[], &[]), test_ca.sign_with_issuer(&other, "newcomer", &[], &[]));
        test_ca.sign("renewed", &["127.0.0.1"], &[]);
        test_ca.write_crl("crl", &[]);
        test_ca.write_crl("next-crl", &[&leaver]);
        test_ca.concatenate("trusted.pem", &["ca.pem"]);
        let mut settings = test_ca.server_settings(pair, Some("trusted.pem"));
        settings.rules.as_mut().expect("it has rules").crl = Some(test_ca.path("crl"));
        let server = Server::new(settings, &Registry::new()).expect("a server");

        test_ca.concatenate("server.pem", &["renewed.pem"]);
        test_ca.concatenate("server-key.pem", &["renewed-key.pem"]);
        test_ca.concatenate("trusted.pem", &["ca.pem", "other.pem"]);
        test_ca.concatenate("crl", &["next-crl"]);
        test_ca.concatenate(broken, &["leaver-key.pem"]);

        let connect = async |pair| {
            let client = Client::new(test_ca.client_settings(Some(pair), "ca.pem"), &Registry::new());
            connect_in_memory(&server, &client.expect("a client")).await
        };
        assert_eq!(connect(leaver).await.is_some(), broken == "crl", "{broken}");
        assert_eq!(connect(newcomer).await.is_some(), broken != "trusted.pem", "{broken}");
        let (_, stream) = connect(test_ca.sign("honest", &[], &[])).await.expect("it is served");
        let shown = Certificate::parse(&stream.get_ref().1.peer_certificates().expect("a chain")[0]);
        let expected = if broken == "server-key.pem" { "server" } else { "renewed" };
        assert_eq!(shown.expect("a certificate").common_name.as_deref(), Some(expected), "{broken}");
    }
}

#[tokio::test]
async fn connection_ends_on_both_sides_only_when_its_own_ca_is_removed() {
    let test_ca = TestCa::new();
    create_ca(&test_ca.dir, "other", OffsetDateTime::now_utc() + time::Duration::days(9));
    test_ca.concatenate("trusted.pem", &["ca.pem", "other.pem"]);
    let pair = test_ca.sign("peer", &["127.0.0.1"], &[]);
    let server = Server::new(test_ca.server_settings(pair.clone(), Some("trusted.pem")), &Registry::new());
    let client = Client::new(test_ca.client_settings(Some(pair), "trusted.pem"), &Registry::new());
    let (server, client) = (server.expect("a server"), client.expect("a client"));
    let (mut incoming, outgoing) = connect_in_memory(&server, &client).await.expect("it is served");
    let mut at_server = pin!(server.wait_revoked(&incoming));
    let at_client = Box::pin(client.wait_revoked(&outgoing));
    let mut outgoing = RevocableStream::new(outgoing, at_client);

    for (remaining, ends) in [("ca.pem", false), ("other.pem", true)] {
        test_ca.concatenate("trusted.pem", &[remaining]);
        // As the monitor does.
        drop((server.expiries(), client.expiries()));
        assert_eq!(has_completed(at_server.as_mut()), ends, "{remaining}");
        incoming.write_u8(1).await.expect("written");
        assert_eq!(outgoing.read_u8().await.is_err(), ends, "{remaining}");
    }
    assert!(has_completed(pin!(server.wait_revoked(&incoming))), "a removal during the handshake is missed");
}
