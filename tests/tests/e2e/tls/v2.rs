//! Identifying users by certificate: v2 users by their common name, as in etcd, and `kvorumctl migrate`.

use std::process::{Command, Stdio};

use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};

use crate::tls::member::{CurlOutput, TIMEOUT, run_curl, start_single_member};
use crate::tls::pki::{KeyType, Pki};
use crate::tls::valid_certificates::standard_pki;

/// The header for `root:pw`, and for ann with a wrong password.
const ROOT: &str = "Authorization: Basic cm9vdDpwdw==";
const WRONG: &str = "Authorization: Basic YW5uOndyb25n";

fn v2_put(pki: &Pki, member: &StandaloneServer, path: &str, body: &str) -> anyhow::Result<CurlOutput> {
    let url = format!("{}/v2/{path}", member.https_url());
    run_curl(pki, Some("client"), &["-w", " %{http_code}", "-X", "PUT", &url, "-d", body])
}

/// The responses to clients with these certificates.
fn responses_per_certificate(pki: &Pki, program: &ServerBinary) -> anyhow::Result<Vec<(String, String)>> {
    let member = start_single_member(program, pki, &[])?;
    for (path, body) in [
        ("keys/own/a", "value=1"),
        ("keys/other", "value=1"),
        ("auth/roles/own", r#"{"role":"own","permissions":{"kv":{"read":["/own/*"],"write":["/own/*"]}}}"#),
        ("auth/roles/guest", r#"{"role":"guest"}"#),
        ("auth/users/root", r#"{"user":"root","password":"pw"}"#),
        ("auth/users/ann", r#"{"user":"ann","password":"pw","roles":["own"]}"#),
        ("auth/enable", ""),
    ] {
        let response = v2_put(pki, &member, path, body)?;
        ensure!(
            [" 200", " 201"].iter().any(|status| response.body.ends_with(status)),
            "{path}: {response:?}"
        );
    }
    let mut response = Vec::new();
    for certificate in ["client", "ann", "root"] {
        for header in [None, Some(ROOT), Some(WRONG)] {
            for (method, path) in [
                ("GET", "keys/own/a"),
                ("GET", "keys/other"),
                ("PUT", "keys/own/b?value=2"),
                ("PUT", "keys/other?value=2"),
                ("GET", "auth/users/ann"),
                ("DELETE", "auth/roles/none"),
                ("DELETE", "members/1"),
            ] {
                let url = format!("{}/v2/{path}", member.https_url());
                // Libraries get exactly etcd's errors. Under its own name, curl would get a hint too.
                let mut arguments = vec!["-A", "library", "-w", " %{http_code}", "-X", method, &url];
                arguments.extend(header.into_iter().flat_map(|header| ["-H", header]));
                let answer = run_curl(pki, Some(certificate), &arguments)?;
                response.push((format!("{certificate} {header:?} {method} {path}"), answer.body));
            }
        }
    }
    Ok(response)
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn common_name_identifies_a_v2_user_as_in_etcd() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    for name in ["ann", "root"] {
        pki.issue_certificate("ca", name, "client", &[""], KeyType::Ecdsa)?;
    }
    let ours = responses_per_certificate(&pki, &ServerBinary::kvorum()?)?;
    let theirs = responses_per_certificate(&pki, &ServerBinary::etcd()?)?;
    for (ours, theirs) in ours.iter().zip(&theirs) {
        ensure!(ours == theirs, "{ours:?}, expected {theirs:?}");
    }
    let status = |request: &str| {
        let found = ours.iter().find(|(asked, _)| asked == request);
        found.map(|(_, response)| response.rsplit(' ').next().unwrap_or_default().to_owned())
    };
    ensure!(status("ann None PUT keys/own/b?value=2").as_deref() == Some("200"), "{ours:?}");
    ensure!(status("ann None GET keys/other").as_deref() == Some("401"), "{ours:?}");
    ensure!(status("client None GET keys/own/a").as_deref() == Some("401"), "{ours:?}");
    ensure!(status("root None GET auth/users/ann").as_deref() == Some("200"), "{ours:?}");
    // A password takes precedence over the certificate.
    ensure!(status(&format!("root {:?} GET keys/other", Some(WRONG))).as_deref() == Some("401"), "{ours:?}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn v2_tree_is_migrated_over_https() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let (source, target) = (
        start_single_member(&ServerBinary::etcd()?, &pki, &[])?,
        start_single_member(&ServerBinary::kvorum()?, &pki, &[])?,
    );
    for (path, body) in [("keys/a/b", "value=1"), ("keys/c", "value=2&ttl=600"), ("keys/d", "dir=true")] {
        v2_put(&pki, &source, path, body)?;
    }
    let program = ServerBinary::kvorum()?.path.with_file_name("kvorumctl");
    ensure!(program.is_file(), "there is no {}; run `make test`, which builds it first", program.display());
    let output = Command::new(program)
        .args(["--endpoints", &source.https_url(), "--cacert", &pki.path_arg("ca.pem")])
        .args(["--cert", &pki.path_arg("client.pem"), "--key", &pki.path_arg("client-key.pem")])
        .args(["migrate", "--prefix=/v2/", "--dest-endpoints", &target.https_url()])
        .stdin(Stdio::null())
        .output()?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success() && printed.contains("read back 3 keys"), "{printed}");
    // The key is /v2/a/b.
    let url = format!("{}/v3/kv/range", target.https_url());
    let value = || {
        let response = run_curl(&pki, Some("client"), &[&url, "-d", r#"{"key":"L3YyL2EvYg=="}"#]).ok()?;
        response.body.contains(r#""value":"MQ==""#).then_some(())
    };
    until(TIMEOUT, value).with_context(|| format!("the key is missing: {printed}"))
}
