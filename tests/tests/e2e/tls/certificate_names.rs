//! Restrictions by certificate names between members, warnings about expiring certificates, and separate listeners
//! for metrics and health.

use std::process::Command;

use anyhow::ensure;
use tests::{ServerBinary, until};

use crate::tls::member::{TIMEOUT, run_curl, spawn_single_member, start_single_member};
use crate::tls::pki::KeyType;
use crate::tls::valid_certificates::standard_pki;

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn peers_are_restricted_by_allowed_cn_or_hostname() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    pki.issue_certificate("ca", "friend", "peer", &["127.0.0.1", "n1.cluster.example"], KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "kin", "peer", &["127.0.0.1", "*.cluster.example"], KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "stranger", "peer", &["127.0.0.1", "n1.elsewhere.example"], KeyType::Ecdsa)?;
    let skip = "--experimental-peer-skip-client-san-verification";
    for (rule, accepted, refused, reason) in [
        ([skip, "--peer-cert-allowed-cn", "peer,friend"], &["peer", "friend"][..], "stranger", "CN=stranger"),
        (
            [skip, "--peer-cert-allowed-hostname", "n1.cluster.example"],
            &["friend", "kin"],
            "stranger",
            "it must be valid for n1.cluster.example",
        ),
    ] {
        let member = start_single_member(&ServerBinary::kvorum()?, &pki, &rule)?;
        let asked = |who: &str| {
            run_curl(&pki, Some(who), &[&format!("https://127.0.0.1:{}/version", member.peer_port)])
        };
        for who in accepted {
            let answer = asked(who)?;
            ensure!(answer.code == 0 && answer.body.contains("etcdserver"), "{rule:?}, {who}: {answer:?}");
        }
        let answer = asked(refused)?;
        ensure!(answer.code != 0 && answer.body.is_empty(), "{rule:?}, {refused}: {answer:?}");
        member.wait_log_line(&["rejected connection", reason])?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and OpenSSL"]
fn wildcard_certificate_works_and_near_expiry_is_logged() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let request = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"];
    let names = ["-subj", "/CN=wild", "-addext", "subjectAltName=DNS:*.cluster.example", "-days", "9"];
    let files = ["-keyout", "wild-key.pem", "-out", "wild.pem"];
    pki.run_openssl(&[&request[..], &names, &files].concat())?;
    let (cert, key) = (pki.path_arg("wild.pem"), pki.path_arg("wild-key.pem"));
    let member =
        spawn_single_member(&ServerBinary::kvorum()?, &pki, &["--cert-file", &cert, "--key-file", &key])?;
    member.wait_log_line(&["a certificate expires soon", "wild.pem", "days-left"])?;
    let called = |host: &str| {
        let resolve = format!("{host}:{}:127.0.0.1", member.client_port);
        let url = format!("https://{host}:{}/health", member.client_port);
        run_curl(&pki, Some("client"), &["--cacert", &cert, "--resolve", &resolve, &url])
    };
    let healthy = || called("n1.cluster.example").ok().filter(|answer| answer.body.contains("true"));
    ensure!(until(TIMEOUT, healthy).is_some(), "{}", member.log());
    // A wildcard matches exactly one label.
    for host in ["cluster.example", "a.n1.cluster.example", "n1.other.example"] {
        ensure!(called(host)?.code != 0, "{host}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn metrics_and_health_have_listeners_of_their_own() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let (plain, over_tls) = (::tests::free_port()?, ::tests::free_port()?);
    let urls = format!("http://127.0.0.1:{plain},https://127.0.0.1:{over_tls}");
    let member = start_single_member(&ServerBinary::kvorum()?, &pki, &["--listen-metrics-urls", &urls])?;
    member.wait_log_line(&["TLS is set up", &format!(r#""cert-file":"{}""#, pki.path_arg("server.pem"))])?;
    let warning = |line: &str| line.contains("scheme is HTTP") && line.contains(&format!(":{plain}"));
    ensure!(!member.log().lines().any(warning), "{}", member.log());
    let get = |who: Option<&str>, url: String| run_curl(&pki, who, &["-w", " %{http_code}", &url]);
    for (path, status) in [
        ("/health", "200"),
        ("/metrics", "200"),
        ("/version", "404"),
        ("/v2/keys/", "404"),
        ("/v3/kv/range", "404"),
        ("/debug/vars", "404"),
    ] {
        let answer = get(None, format!("http://127.0.0.1:{plain}{path}"))?;
        ensure!(answer.body.ends_with(status), "{path}: {answer:?}");
    }
    let url = format!("https://127.0.0.1:{over_tls}/health");
    ensure!(get(Some("client"), url.clone())?.body.ends_with("200"));
    ensure!(get(None, url)?.code != 0, "a client without a certificate was accepted");
    // Health checks of containers also support HTTPS.
    let asked = |more: &[&str]| {
        let endpoint = format!("--endpoint=https://127.0.0.1:{}", member.client_port);
        let ca = format!("--cacert={}", pki.path_arg("ca.pem"));
        Command::new(ServerBinary::kvorum()?.path)
            .args(["health", &endpoint, &ca])
            .args(more)
            .output()
            .map_err(anyhow::Error::from)
    };
    let (cert, key) = (pki.path_arg("client.pem"), pki.path_arg("client-key.pem"));
    let response = asked(&["--cert", &cert, "--key", &key])?;
    ensure!(response.status.success(), "{}", String::from_utf8_lossy(&response.stderr));
    ensure!(asked(&[])?.status.code() == Some(1));
    Ok(())
}
