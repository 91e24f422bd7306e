//! Users identified by certificate: a common name identifies a user over gRPC, but not over JSON. Revoked
//! certificates are rejected at all listeners.

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, until};
use anyhow::ensure;

use crate::tls::member::{
    TIMEOUT, etcdctl_with_cert, prepare_member, run_curl, start_single_member, wait_healthy,
};
use crate::tls::pki::{KeyType, Pki};
use crate::tls::valid_certificates::standard_pki;

/// Creates the users root and alice, for certificates with these names. alice may write keys that start with `a`.
fn create_users(pki: &Pki, member: &StandaloneServer) -> anyhow::Result<()> {
    let commands: [&[&str]; 8] = [
        &["user", "add", "root:root-password"],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "alice", "--no-password"],
        &["role", "add", "own"],
        &["role", "grant-permission", "own", "readwrite", "a", "b"],
        &["user", "grant-role", "alice", "own"],
        &["put", "b", "secret"],
        &["auth", "enable"],
    ];
    for command in commands {
        let output = etcdctl_with_cert(pki, "client", EtcdRelease::V3_5, &member.https_url(), command)?;
        ensure!(output.0, "{command:?}: {}", output.1);
    }
    Ok(())
}

/// CVE-2018-16886: behind a gateway with its own client certificate, every caller was identified as the user named in
/// that certificate.
#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn cve_2018_16886_json_api_ignores_the_common_name() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    for name in ["root", "alice"] {
        pki.issue_certificate("ca", name, "client", &[""], KeyType::Ecdsa)?;
    }
    let programs = [ServerBinary::kvorum()?, ServerBinary::etcd_release(EtcdRelease::V3_5)?];
    let mut response = Vec::new();
    for program in &programs {
        let member = start_single_member(program, &pki, &[])?;
        create_users(&pki, &member)?;
        let as_user = |name: &str, command: &[&str]| {
            etcdctl_with_cert(&pki, name, EtcdRelease::V3_5, &member.https_url(), command)
                .map(|(success, output)| (success, output.contains("permission denied")))
        };
        let seen = [
            as_user("alice", &["put", "a1", "v"])?,
            as_user("alice", &["put", "b", "v"])?,
            as_user("root", &["put", "b", "v"])?,
            // A name that does not belong to a user.
            as_user("client", &["put", "a1", "v"])?,
        ];
        ensure!(
            seen == [(true, false), (false, true), (true, false), (false, true)],
            "{}: {seen:?}",
            program.path.display()
        );
        let url = format!("{}/v3/kv/put", member.https_url());
        let body = r#"{"key": "Yg==", "value": "eA=="}"#;
        let mut answers = Vec::new();
        for extra in [&[][..], &["-H", "Grpc-Metadata-Grpcgateway-Accept: x"]] {
            let answer = run_curl(&pki, Some("root"), &[extra, &["--http2", &url, "-d", body]].concat())?;
            ensure!(!answer.body.contains("revision"), "JSON accepts root's certificate: {answer:?}");
            answers.push(answer.body);
        }
        let kept = etcdctl_with_cert(
            &pki,
            "root",
            EtcdRelease::V3_5,
            &member.https_url(),
            &["get", "b", "--print-value-only"],
        )?;
        ensure!(kept == (true, "v\n".to_owned()), "{kept:?}");
        response.push(answers);
    }
    let [ours, theirs] = response.as_slice() else { anyhow::bail!("two programs") };
    ensure!(ours.first() == theirs.first(), "{ours:?}, etcd: {theirs:?}");
    Ok(())
}

/// GHSA-3wh4-j44w-pg92: the CRL must be used by every listener, not only by the first.
#[test]
#[ignore = "make test-interop: needs cfssl, curl and OpenSSL"]
fn ghsa_3wh4_j44w_pg92_every_listener_enforces_the_crl() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    pki.issue_certificate("ca", "revoked", "client", &[""], KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "neighbour", "peer", &["127.0.0.1"], KeyType::Ecdsa)?;
    pki.revoke_certificate("revoked")?;
    let crl = pki.path_arg("crl.der");
    let flags = ["--client-crl-file", &crl, "--peer-crl-file", &crl];
    let mut member = prepare_member(&ServerBinary::kvorum()?, &pki, "single", &flags)?;
    let listen =
        format!("--listen-client-urls={},https://127.0.0.2:{}", member.https_url(), member.client_port);
    member.flags.push(listen);
    member.spawn()?;
    wait_healthy(&pki, &member)?;
    let insecure = |who: &str, host: &str, port: u16| {
        // The server's certificate is not valid for this address, which is not tested here.
        run_curl(&pki, Some(who), &["-k", &format!("https://{host}:{port}/version")])
    };
    for host in ["127.0.0.1", "127.0.0.2"] {
        let (good, bad) =
            (insecure("client", host, member.client_port)?, insecure("revoked", host, member.client_port)?);
        ensure!(good.code == 0 && bad.code != 0 && bad.body.is_empty(), "{host}: {good:?} {bad:?}");
    }
    let (good, bad) = (
        insecure("neighbour", "127.0.0.1", member.peer_port)?,
        insecure("revoked", "127.0.0.1", member.peer_port)?,
    );
    ensure!(good.code == 0 && bad.code != 0 && bad.body.is_empty(), "between members: {good:?} {bad:?}");
    // The client may have exited before the log line is written.
    let response = until(TIMEOUT, || (member.log().matches("revoked by").count() >= 3).then_some(()));
    ensure!(response.is_some(), "fewer than three refusals in the log");
    Ok(())
}
