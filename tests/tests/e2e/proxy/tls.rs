//! TLS on both sides of the proxies, and whose permissions their certificates carry.

use std::fs;
use std::process::Command;

use ::tests::{ServerBinary, etcdctl, free_port};
use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use crate::proxy::{ChildProcess, Proxy, ProxyKind, expect_error_text, start_node};

/// Creates a CA, and certificates for 127.0.0.1: `member`, `root`, and `nameless` without a common name.
pub(super) const CERTIFICATES: &str = r#"
new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 "$@"; }
new -subj /CN=ca -keyout ca.key -out ca.pem
for pair in member:/CN=member root:/CN=root nameless:/O=proxy; do
  new -subj "${pair#*:}" -keyout "${pair%:*}.key" -out "${pair%:*}.pem" -CA ca.pem -CAkey ca.key \
    -addext subjectAltName=IP:127.0.0.1,DNS:localhost -addext basicConstraints=CA:FALSE
done
"#;

/// Creates `revoked.crl`, which lists the certificate `root`.
const REVOCATION: &str = r"
printf '[ca]\ndefault_ca=list\n[list]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=2\n' > ca.cnf
: > index
ca() { openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key $@; }
ca -revoke root.pem
ca -gencrl -out revoked.crl
";

/// A member that requires certificates on both its ports, and takes their names for users.
pub(super) struct TlsMember {
    dir: TempDir,
    url: String,
    peer_url: String,
}

impl TlsMember {
    pub(super) fn start() -> anyhow::Result<(Self, ChildProcess)> {
        let dir = tempfile::tempdir()?;
        run_script(&dir, CERTIFICATES)?;
        let url = || anyhow::Ok(format!("https://127.0.0.1:{}", free_port()?));
        let this = Self { dir, url: url()?, peer_url: url()? };
        let mut command = Command::new(ServerBinary::kvorum()?.path);
        command.args([
            "--listen-client-urls",
            &format!("{},{}", this.url, this.socket_url()),
            "--advertise-client-urls",
            &this.url,
        ]);
        command.args(["--listen-peer-urls", &this.peer_url, "--initial-advertise-peer-urls", &this.peer_url]);
        command.args(["--enable-v2", "--client-cert-auth", "--bcrypt-cost=4"]);
        command.args(this.server_flags("", "member")).args(this.server_flags("peer-", "member"));
        let member = ChildProcess::start(&mut command)?;
        member.wait_for_output("ready to serve client requests")?;
        Ok((this, member))
    }

    pub(super) fn port(&self) -> anyhow::Result<u16> {
        Ok(self.url.rsplit(':').next().unwrap_or_default().parse()?)
    }

    pub(super) fn file_path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// The name of the file is the name in the certificate.
    fn socket_url(&self) -> String {
        format!("unixs://{}", self.dir.path().join("127.0.0.1:1").display())
    }

    fn cert_file_flags(&self, flags: [&str; 3], name: &str) -> Vec<String> {
        let files = [format!("{name}.pem"), format!("{name}.key"), "ca.pem".to_owned()];
        let flag = |(flag, file)| format!("--{flag}={}", self.dir.path().join::<String>(file).display());
        flags.into_iter().zip(files).map(flag).collect()
    }

    fn server_flags(&self, side: &str, name: &str) -> Vec<String> {
        let flags = ["cert-file", "key-file", "trusted-ca-file"].map(|flag| format!("{side}{flag}"));
        self.cert_file_flags(flags.each_ref().map(String::as_str), name)
    }

    fn client_flags(&self, name: &str) -> Vec<String> {
        self.cert_file_flags(["cert", "key", "cacert"], name)
    }

    pub(super) fn run_etcdctl(&self, url: &str, arguments: &[&str]) -> anyhow::Result<String> {
        etcdctl::run(url, &[&as_strs(&self.client_flags("root")), arguments].concat())
    }

    /// The output of curl, with the certificate of `root` or without one.
    fn run_curl(&self, with_certificate: bool, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new("curl");
        command.current_dir(&self.dir).args(["-sS", "-m", "10", "--noproxy", "*", "--cacert", "ca.pem"]);
        if with_certificate {
            command.args(["--cert", "root.pem", "--key", "root.key"]);
        }
        let output = command.args(arguments).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

pub(super) fn run_script(dir: &TempDir, script: &str) -> anyhow::Result<()> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

fn as_strs(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

#[test]
#[ignore = "make test-interop: needs curl and OpenSSL"]
fn grpc_proxy_uses_tls_and_grants_no_certificate_identity() -> anyhow::Result<()> {
    let (secured, _member) = TlsMember::start()?;
    let flags = [secured.client_flags("nameless"), secured.server_flags("", "member")].concat();
    // Without a scheme, the flags decide.
    let proxy = Proxy::start(ProxyKind::Grpc, &[secured.url.replace("https://", "")], &as_strs(&flags))?;
    let unconnected = Proxy::start(ProxyKind::Grpc, &[secured.socket_url()], &as_strs(&flags))?;
    let url = format!("https://{}", proxy.address);
    etcdctl::create_users(|arguments| secured.run_etcdctl(&url, arguments).map(drop))?;
    secured.run_etcdctl(&url, &["--user=root:secret", "put", "key-a", "1"])?;
    ensure!(secured.run_etcdctl(&url, &["--user=ana:word", "get", "key-a"])? == "key-a\n1\n");
    ensure!(secured.run_curl(true, &[&format!("{url}/health")])?.contains(r#""health":"true""#));
    expect_error_text(secured.run_curl(false, &[&format!("{url}/health")]))?;
    // The certificate of root works at the member, but neither from a client of the proxy nor from the proxy itself.
    secured.run_etcdctl(&secured.url, &["get", "key-a"])?;
    let top = ["--endpoints", &secured.url, "--command-timeout=1m", "top", "--once"];
    let text = etcdctl::kvorumctl(&[&top[..], &as_strs(&secured.client_flags("root"))].concat())?;
    ensure!(text.contains(r#"user "root""#), "{text}");
    for kind in ["pem", "key"] {
        let file = |name| secured.dir.path().join(format!("{name}.{kind}"));
        fs::copy(file("root"), file("nameless"))?;
    }
    for url in [url, format!("https://{}", unconnected.address)] {
        let error = expect_error_text(secured.run_etcdctl(&url, &["get", "key-a"]))?;
        ensure!(error.contains("user name is empty"), "{error}");
        fs::write(secured.file_path("empty-message"), [0; 5])?;
        let call = ["-i", "-H", "Content-Type: application/grpc", "--data-binary", "@empty-message"];
        let usage =
            secured.run_curl(true, &[&call[..], &[&format!("{url}/kvorumpb.Admission/Usage")]].concat())?;
        ensure!(usage.contains("user name is empty"), "{usage}");
    }
    let listen = format!("--listen-addr=127.0.0.1:{}", free_port()?);
    let start = ["grpc-proxy", "start", &listen, "--endpoints", &secured.url];
    let output = ServerBinary::kvorum()?.run(&[&start[..], &as_strs(&flags)].concat())?;
    ensure!(
        String::from_utf8_lossy(&output.stderr).contains("cert has non empty Common Name (root)"),
        "{output:?}"
    );
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs curl and OpenSSL"]
fn proxies_refuse_a_revoked_client_certificate() -> anyhow::Result<()> {
    let (secured, _member) = TlsMember::start()?;
    run_script(&secured.dir, REVOCATION)?;
    let list = vec![format!("--client-crl-file={}", secured.file_path("revoked.crl"))];
    let listener = [secured.server_flags("", "nameless"), list].concat();
    let flags = [secured.client_flags("nameless"), listener.clone()].concat();
    let grpc = Proxy::start(ProxyKind::Grpc, std::slice::from_ref(&secured.url), &as_strs(&flags))?;
    let v2_url = format!("https://127.0.0.1:{}", free_port()?);
    let listen = vec![format!("--listen-client-urls={v2_url}")];
    let flags = [secured.server_flags("peer-", "member"), listener, listen].concat();
    let _v2 = Proxy::start(ProxyKind::V2, std::slice::from_ref(&secured.peer_url), &as_strs(&flags))?;
    for url in [format!("https://{}/health", grpc.address), format!("{v2_url}/health")] {
        let valid = secured.run_curl(false, &["--cert", "member.pem", "--key", "member.key", &url])?;
        ensure!(valid.contains(r#""health":"true""#), "{url}: {valid}");
        expect_error_text(secured.run_curl(true, &[&url]))?;
    }
    Ok(())
}

#[test]
fn grpc_proxy_generates_a_certificate_and_keeps_it() -> anyhow::Result<()> {
    let (node, dir) = (start_node()?, tempfile::tempdir()?);
    let data_dir = format!("--data-dir={}", dir.path().display());
    let mut trusted = None;
    for value in ["first start", "second start"] {
        let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, &["--auto-tls", &data_dir])?;
        let copy = dir.path().join("trusted.pem");
        if trusted.is_none() {
            fs::copy(dir.path().join("fixtures/proxy/cert.pem"), &copy)?;
        }
        let flag = trusted.get_or_insert_with(|| format!("--cacert={}", copy.display()));
        ensure!(etcdctl::run(&format!("https://{}", proxy.address), &[flag, "put", "k", value])? == "OK\n");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs OpenSSL"]
fn gateway_passes_tls_through() -> anyhow::Result<()> {
    let (secured, _member) = TlsMember::start()?;
    let proxy = Proxy::start(ProxyKind::Gateway, std::slice::from_ref(&secured.url), &[])?;
    let url = format!("https://{}", proxy.address);
    etcdctl::create_users(|arguments| secured.run_etcdctl(&url, arguments).map(drop))?;
    ensure!(secured.run_etcdctl(&url, &["put", "k", "by the certificate of root"])? == "OK\n");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs curl and OpenSSL"]
fn v2_proxy_uses_tls_on_both_sides() -> anyhow::Result<()> {
    let (secured, _member) = TlsMember::start()?;
    let url = format!("https://127.0.0.1:{}", free_port()?);
    let listen = vec![format!("--listen-client-urls={url}")];
    let flags =
        [secured.server_flags("", "nameless"), secured.server_flags("peer-", "member"), listen].concat();
    let peers = std::slice::from_ref(&secured.peer_url);
    let _proxy = Proxy::start(ProxyKind::V2, peers, &as_strs(&flags))?;
    let key = format!("{url}/v2/keys/k");
    ensure!(secured.run_curl(true, &["-XPUT", "-dvalue=1", &key])?.contains(r#""action":"set""#));
    expect_error_text(secured.run_curl(false, &[&key]))?;
    // As on hosts with Flannel: plain HTTP for local clients, and the peer certificate for the members.
    let local = Proxy::start(ProxyKind::V2, peers, &as_strs(&secured.server_flags("peer-", "member")))?;
    ensure!(local.http_request("GET", "/v2/keys/k")?.body_text().contains(r#""value":"1""#));
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs curl and OpenSSL"]
fn v2_proxy_lends_its_user_only_to_local_callers() -> anyhow::Result<()> {
    let (secured, _member) = TlsMember::start()?;
    let ctl = |arguments: &[&str]| secured.run_etcdctl(&secured.url, arguments).map(drop);
    ctl(&["role", "add", "v2-anonymous"])?;
    ctl(&["role", "grant-permission", "v2-anonymous", "readwrite", "/open/", "--prefix"])?;
    etcdctl::create_users(ctl)?;
    let (port, socket) = (free_port()?, secured.file_path("proxy.socket"));
    let listen = format!("--listen-client-urls=http://127.0.0.1:{port},unix://{socket}");
    let flags = [secured.server_flags("peer-", "root"), vec![listen]].concat();
    let _proxy = Proxy::start(ProxyKind::V2, std::slice::from_ref(&secured.peer_url), &as_strs(&flags))?;
    // The proxy listens on loopback, and sees a connection from another address of this machine as a remote one.
    let addresses = String::from_utf8(Command::new("hostname").arg("-I").output()?.stdout)?;
    let address = addresses.split_whitespace().find(|address| address.contains('.'));
    let remote = ["--interface", address.context("this machine has only loopback")?];
    let put = |source: &[&str], more: &[&str], path: &str| {
        let url = format!("http://127.0.0.1:{port}{path}");
        let request = ["-XPUT", "-dvalue=1", "-o/dev/null", "-w%{http_code}", &url];
        secured.run_curl(false, &[source, more, &request].concat())
    };

    assert_eq!(put(&[], &[], "/v2/keys/loopback")?, "201");
    assert_eq!(put(&["--unix-socket", &socket], &[], "/v2/keys/socket")?, "201");
    assert_eq!(put(&remote, &["-uroot:secret"], "/v2/keys/password")?, "201");
    assert_eq!(put(&remote, &[], "/v2/keys/open/key")?, "201");
    for more in [
        &[][..],
        &["-HAuthorization;"],
        &["-uroot:secret", "-HConnection: authorization"],
        &["-HX-Forwarded-For: 127.0.0.1"],
        &["--http2-prior-knowledge"],
    ] {
        for path in ["/v2/keys/closed", "/%762/keys/closed", "/v2/auth/roles/new"] {
            assert_eq!(put(&remote, more, path)?, "401", "{more:?} {path}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs curl and OpenSSL"]
fn cve_2018_16886_v2_proxy_does_not_forward_the_console() -> anyhow::Result<()> {
    let (secured, _member) = TlsMember::start()?;
    let peers = std::slice::from_ref(&secured.peer_url);
    let proxy = Proxy::start(ProxyKind::V2, peers, &as_strs(&secured.server_flags("peer-", "root")))?;
    let url = format!("http://{}", proxy.address);
    let get = |version, target| secured.run_curl(false, &["-i", version, "--request-target", target, &url]);
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        for target in [
            "/ui",
            "/ui/api/session?x",
            "/%75i/api/session",
            "/ui%2Fapi%2fsession",
            "//ui/api/session",
            "/./ui/api/session",
            "/v2/keys/%2e%2e/../ui/api/session",
            "/ui/api/v2/keys/%zz",
        ] {
            let answer = get(version, target)?;
            ensure!(answer.contains("console is not served through a proxy"), "{version} {target}: {answer}");
        }
        ensure!(get(version, "/v2/keys/ui/api")?.contains("Key not found"));
    }
    let absolute = format!("{url}/ui/api/session");
    ensure!(get("--http1.1", &absolute)?.contains("console is not served through a proxy"));
    // HTTP/2 has no absolute form, so the stream may also be reset.
    let answer = get("--http2-prior-knowledge", &absolute).unwrap_or_else(|reset| reset.to_string());
    ensure!(answer.contains("404 page not found") || answer.contains("PROTOCOL_ERROR"), "{answer}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs curl and OpenSSL"]
fn early_refusal_reaches_a_client_that_is_still_uploading() -> anyhow::Result<()> {
    let (secured, _member) = TlsMember::start()?;
    // Larger than the window of a stream, so the upload cannot end unless it is read.
    std::fs::write(secured.dir.path().join("large"), vec![b'x'; 8 << 20])?;
    let flags = [secured.client_flags("nameless"), secured.server_flags("", "nameless")].concat();
    let grpc = Proxy::start(ProxyKind::Grpc, std::slice::from_ref(&secured.url), &as_strs(&flags))?;
    let flags = [secured.server_flags("peer-", "member"), vec!["--proxy=readonly".to_owned()]].concat();
    let v2 = Proxy::start(ProxyKind::V2, std::slice::from_ref(&secured.peer_url), &as_strs(&flags))?;
    let call = ["-H", "Content-Type: application/grpc"];
    let foreign_call = [&call[..], &["-H", "Origin: https://wiki.example"]].concat();
    let cases: [(&[&str], String, &str); 4] = [
        (&foreign_call, format!("{}/etcdserverpb.KV/Range", secured.url), "unless --cors"),
        (&foreign_call, format!("https://{}/etcdserverpb.KV/Range", grpc.address), "unless --cors"),
        (&call, format!("https://{}/etcdserverpb.KV/Other", grpc.address), "unknown method"),
        (&["--http1.1", "-H", "Expect:"], format!("http://{}/v2/keys/k", v2.address), "read-only"),
    ];
    for (arguments, url, expected) in cases {
        let upload = ["-i", "--data-binary", "@large", "--write-out", "uploaded %{size_upload}", &url];
        let answer = secured.run_curl(true, &[arguments, &upload].concat())?;
        ensure!(answer.contains(expected) && answer.ends_with("uploaded 8388608"), "{url}: {answer}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs curl and OpenSSL"]
fn other_origins_cannot_use_a_client_certificate_at_proxies() -> anyhow::Result<()> {
    const CORS_ERROR: &str = "unless --cors names that origin";
    let (secured, _member) = TlsMember::start()?;
    let listener = secured.server_flags("", "nameless");
    let flags = [secured.client_flags("nameless"), listener.clone()].concat();
    let grpc = Proxy::start(ProxyKind::Grpc, std::slice::from_ref(&secured.url), &as_strs(&flags))?;
    let url = format!("https://127.0.0.1:{}", free_port()?);
    let own = vec![format!("--listen-client-urls={url}"), "--cors=https://app.example".to_owned()];
    let (peers, peer_flags) =
        (std::slice::from_ref(&secured.peer_url), secured.server_flags("peer-", "member"));
    let _v2 = Proxy::start(ProxyKind::V2, peers, &as_strs(&[peer_flags.clone(), listener, own].concat()))?;
    let plain =
        Proxy::start(ProxyKind::V2, peers, &as_strs(&[peer_flags, vec!["--cors=*".to_owned()]].concat()))?;
    let (key, range) =
        (format!("{url}/v2/keys/k"), format!("https://{}/etcdserverpb.KV/Range", grpc.address));
    let requests: [&[&str]; 5] = [
        &["-XPUT", "-dvalue=1", &key],
        &[&format!("{url}/metrics")],
        &[&format!("https://{}/metrics", grpc.address)],
        &["-H", "Content-Type: application/grpc", "-d", "", &range],
        // The member refuses this one, because of the proxy's certificate.
        &["-XPUT", "-dvalue=1", &format!("http://{}/v2/keys/k", plain.address)],
    ];
    for request in requests {
        for header in ["Origin: https://wiki.example", "Sec-Fetch-Site: cross-site"] {
            let answer = secured.run_curl(true, &[&["-i", "-H", header], request].concat())?;
            ensure!(answer.contains(CORS_ERROR), "{header} {request:?}: {answer}");
        }
    }
    ensure!(secured.run_curl(true, &[&key])?.contains("Key not found"));
    let named = ["-H", "Origin: https://app.example", "-H", "Sec-Fetch-Site: cross-site"];
    ensure!(secured.run_curl(true, &[&named, requests[0]].concat())?.contains(r#""action":"set""#));
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs OpenSSL"]
fn certificates_of_outgoing_connections_are_reported() -> anyhow::Result<()> {
    let (secured, _member) = TlsMember::start()?;
    let expect = |address, path, listener: &str, file: &str| {
        let series = format!(r#"not_after_seconds{{listener="{listener}",file="{file}"}}"#);
        let has_series = || {
            super::http_request(address, "GET", path).ok().filter(|page| page.body_text().contains(&series))
        };
        ensure!(::tests::until(super::TIMEOUT, has_series).is_some(), "{series} is missing");
        Ok(())
    };
    let proxy = Proxy::start(
        ProxyKind::Grpc,
        std::slice::from_ref(&secured.url),
        &as_strs(&secured.client_flags("nameless")),
    )?;
    ["cert", "trusted-ca"]
        .into_iter()
        .try_for_each(|file| expect(proxy.address, "/proxy/metrics", "member", file))?;
    proxy.process.wait_for_output("expires soon")?;
    let proxy = Proxy::start(
        ProxyKind::V2,
        std::slice::from_ref(&secured.peer_url),
        &as_strs(&secured.server_flags("peer-", "nameless")),
    )?;
    proxy.process.wait_for_output("expires soon")?;

    let outgoing = secured.cert_file_flags(
        ["peer-client-cert-file", "peer-client-key-file", "peer-trusted-ca-file"],
        "nameless",
    );
    let config = ::tests::cluster::ClusterConfig::new(&ServerBinary::kvorum()?, 1)
        .with_tls()
        .with_flags(&as_strs(&outgoing[..2]));
    let cluster = ::tests::Cluster::start(&config)?;
    expect(cluster.member(0).address(), "/metrics", "peer", "client-cert")?;
    cluster.member(0).wait_log_line(&["expires soon", "nameless.pem"])?;
    cluster.mark_passed()
}
