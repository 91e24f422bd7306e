//! Successful uses of TLS: three members with certificates, and valid clients.

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, free_port, until};
use anyhow::ensure;

use crate::tls::member::{
    TIMEOUT, prepare_member, run_curl, run_etcdctl, spawn_cluster, start_three_members,
};
use crate::tls::pki::{KeyType, Pki};

/// The certificates from the documentation.
pub(crate) fn standard_pki() -> anyhow::Result<Pki> {
    let pki = Pki::new()?;
    let hosts = ["127.0.0.1", "localhost"];
    pki.issue_certificate("ca", "server", "server", &hosts, KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "peer", "peer", &hosts, KeyType::Rsa)?;
    // The documentation uses an empty host here, which becomes an empty name in the certificate.
    pki.issue_certificate("ca", "client", "client", &[""], KeyType::Ecdsa)?;
    Ok(pki)
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn three_members_with_certificates_by_cfssl_serve_curl_and_etcdctl() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let members = start_three_members(&ServerBinary::kvorum()?, &pki, &[])?;
    let urls: Vec<String> = members.iter().map(StandaloneServer::https_url).collect();

    let put =
        run_curl(&pki, Some("client"), &["-X", "PUT", &format!("{}/v2/keys/k", urls[0]), "-d", "value=v"])?;
    ensure!(put.body.contains(r#""action":"set""#), "{put:?}");
    let got = run_curl(&pki, Some("client"), &["--http1.1", &format!("{}/v2/keys/k?quorum=true", urls[1])])?;
    ensure!(got.body.contains(r#""value":"v""#), "{got:?}");
    let body = r#"{"key": "Zm9v", "value": "YmFy"}"#;
    let put = run_curl(&pki, Some("client"), &[&format!("{}/v3/kv/put", urls[2]), "-d", body])?;
    ensure!(put.body.contains(r#""revision""#), "{put:?}");

    let endpoints = urls.join(",");
    for release in EtcdRelease::ALL {
        let output = run_etcdctl(&pki, release, &endpoints, &["endpoint", "health"])?;
        ensure!(output.matches("is healthy").count() == 3, "{output}");
        let output = run_etcdctl(&pki, release, &endpoints, &["get", "foo", "--print-value-only"])?;
        ensure!(output == "bar\n", "{output}");
        let output = run_etcdctl(&pki, release, &endpoints, &["endpoint", "status"])?;
        ensure!(output.lines().count() == 3, "{output}");
    }
    let metrics = run_curl(&pki, Some("client"), &[&format!("{}/metrics", urls[0])])?.body;
    for family in [
        r#"kvorum_tls_handshakes_total{listener="client",outcome="done"}"#,
        r#"kvorum_tls_handshakes_total{listener="peer",outcome="done"}"#,
        r#"kvorum_tls_certificate_not_after_seconds{listener="client",file="cert"}"#,
        r#"kvorum_tls_certificate_not_after_seconds{listener="peer",file="trusted-ca"}"#,
    ] {
        ensure!(metrics.contains(family), "{family} is missing");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and OpenSSL"]
fn member_serves_https_and_http_with_every_key_format() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    // A chain of three certificates, a PKCS#8 key, a key file with its curve's parameters, and a P-384 key.
    pki.run_openssl(&["pkcs8", "-topk8", "-nocrypt", "-in", "server-key.pem", "-out", "pkcs8-key.pem"])?;
    pki.replace_file("server.pem", "pkcs8.pem")?;
    pki.run_openssl(&["ecparam", "-name", "secp384r1", "-genkey", "-out", "p384-key.pem"])?;
    let subject = ["-subj", "/O=self", "-addext", "subjectAltName=IP:127.0.0.1"];
    let request = ["req", "-x509", "-days", "9", "-key", "p384-key.pem", "-out", "p384.pem"];
    pki.run_openssl(&[&request[..], &subject].concat())?;
    for (name, ca) in [("server", "ca.pem"), ("pkcs8", "ca.pem"), ("p384", "p384.pem")] {
        let (cert, key) = (pki.path_arg(&format!("{name}.pem")), pki.path_arg(&format!("{name}-key.pem")));
        let mut member = prepare_member(
            &ServerBinary::kvorum()?,
            &pki,
            "single",
            &["--cert-file", &cert, "--key-file", &key],
        )?;
        let plain = format!("http://127.0.0.1:{}", free_port()?);
        let listen = format!("--listen-client-urls={},{plain}", member.https_url());
        member.flags.push(listen);
        member.spawn()?;
        let url = format!("{plain}/health");
        let healthy = || run_curl(&pki, None, &[&url]).ok().filter(|answer| answer.body.contains("true"));
        ensure!(until(TIMEOUT, healthy).is_some(), "{name}: {}", member.log());
        let health = format!("{}/health", member.https_url());
        let over_tls = run_curl(&pki, Some("client"), &["--cacert", &pki.path_arg(ca), &health])?;
        ensure!(
            over_tls.code == 0 && over_tls.body.contains("true"),
            "{name}: {over_tls:?}\n{}",
            member.log()
        );
        member.wait_log_line(&[
            "scheme is HTTP while key and cert files are present; ignoring key and cert files",
        ])?;
        member.wait_log_line(&["scheme is HTTP while --client-cert-auth is enabled"])?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and OpenSSL"]
fn auto_tls_generates_and_reuses_certificates() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let program = ServerBinary::kvorum()?;
    let mut members = Vec::new();
    for name in ["a", "b"] {
        members.push(StandaloneServer::new(&program, name, |client, peer| {
            let (client, peer) = (format!("https://127.0.0.1:{client}"), format!("https://127.0.0.1:{peer}"));
            let words = [
                "--auto-tls",
                "--peer-auto-tls",
                "--self-signed-cert-validity=3",
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ];
            words.map(str::to_owned).to_vec()
        })?);
    }
    spawn_cluster(&mut members, "https")?;
    for member in &members {
        let url = format!("{}/health", member.https_url());
        let healthy =
            || run_curl(&pki, None, &["-k", &url]).ok().filter(|answer| answer.body.contains("true"));
        ensure!(until(TIMEOUT, healthy).is_some(), "{}", member.log());
    }
    for kind in ["client", "peer"] {
        let cert = members[1].data_dir().join(format!("fixtures/{kind}/cert.pem")).display().to_string();
        let ends_within = |days: u32| {
            let seconds = (days * 24 * 3600).to_string();
            pki.run_openssl(&["x509", "-noout", "-checkend", &seconds, "-in", &cert]).is_err()
        };
        ensure!(!ends_within(3 * 365 - 2) && ends_within(3 * 365 + 2), "{cert} is not valid for three years");
    }
    // Existing certificates are reused.
    let key = members[0].data_dir().join("fixtures/peer/key.pem");
    let before = std::fs::read(&key)?;
    let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&key)?.permissions());
    ensure!(mode & 0o777 == 0o600, "{mode:o}");
    members[0].terminate()?;
    members[0].spawn()?;
    let url = format!("{}/health", members[0].https_url());
    let healthy = || run_curl(&pki, None, &["-k", &url]).ok().filter(|answer| answer.body.contains("true"));
    ensure!(until(TIMEOUT, healthy).is_some(), "{}", members[0].log());
    ensure!(std::fs::read(&key)? == before, "another key");
    Ok(())
}
