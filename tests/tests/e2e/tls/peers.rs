//! Certificates of members that are revoked or renewed while their connections stay open, and addresses with several
//! names.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};

use crate::tls::member::{
    TIMEOUT, prepare_member, run_curl, spawn_cluster, start_single_member, wait_healthy,
};
use crate::tls::pki::{KeyType, Pki};
use crate::tls::valid_certificates::standard_pki;

fn metric_sum(pki: &Pki, member: &StandaloneServer, series: &str) -> Option<f64> {
    let metrics = run_curl(pki, Some("client"), &[&format!("{}/metrics", member.https_url())]).ok()?.body;
    let lines = metrics.lines().filter(|line| line.starts_with(series));
    lines.map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and OpenSSL"]
fn revoked_member_loses_its_connections_and_gets_no_later_write() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    pki.issue_certificate("ca", "doomed", "peer", &["127.0.0.1"], KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "unused", "peer", &["127.0.0.1"], KeyType::Ecdsa)?;
    pki.revoke_certificate("unused")?;
    let flag = |flag: &str, file: &str| format!("--peer-{flag}-file={}", pki.path_arg(file));
    let (program, crl) = (ServerBinary::kvorum()?, flag("crl", "crl.der"));
    let mut members = [
        prepare_member(&program, &pki, "a", &[&crl])?,
        prepare_member(&program, &pki, "b", &[&crl])?,
        // It does not know of its revocation.
        prepare_member(&program, &pki, "c", &[&flag("cert", "doomed.pem"), &flag("key", "doomed-key.pem")])?,
    ];
    spawn_cluster(&mut members, "https")?;
    members.iter().try_for_each(|member| wait_healthy(&pki, member))?;
    pki.revoke_certificate("doomed")?;
    for (member, active) in members.iter().zip([1, 1, 0]) {
        let is_cut =
            || (metric_sum(&pki, member, "etcd_network_active_peers")? as u64 == active).then_some(());
        until(TIMEOUT, is_cut).with_context(|| format!("still connected:\n{}", member.log()))?;
    }
    members[0].wait_log_line(&["peer became inactive", "revoked by"])?;
    let key = |member: &StandaloneServer| format!("{}/v2/keys/later", member.https_url());
    let put = || run_curl(&pki, Some("client"), &["-XPUT", &key(&members[0])]).ok();
    until(TIMEOUT, || put().filter(|answer| answer.body.contains("modifiedIndex"))).context("no write")?;
    let got = run_curl(&pki, Some("client"), &[&format!("{}?quorum=false", key(&members[2]))])?;
    ensure!(got.body.contains("Key not found"), "{got:?}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and OpenSSL"]
fn expiry_metric_follows_a_renewal_without_a_new_connection() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let member = start_single_member(&ServerBinary::kvorum()?, &pki, &[])?;
    let series = r#"kvorum_tls_certificate_not_after_seconds{listener="peer",file="cert"}"#;
    let before = metric_sum(&pki, &member, series).filter(|end| *end > 0.0).context("no expiry")?;
    pki.run_openssl(&[
        "req",
        "-x509",
        "-key",
        "peer-key.pem",
        "-subj",
        "/CN=peer",
        "-days",
        "20000",
        "-out",
        "new.pem",
    ])?;
    pki.replace_file("new.pem", "peer.pem")?;
    until(TIMEOUT, || metric_sum(&pki, &member, series).filter(|end| *end > before))
        .context("the old expiry stays")?;
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and root"]
fn wildcard_certificate_may_match_any_reverse_dns_name_needs_root() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    pki.issue_certificate("ca", "covering", "peer", &["*.peers.test"], KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "foreign", "peer", &["*.others.test"], KeyType::Ecdsa)?;
    fs::write(pki.path("hosts"), "127.0.0.1 m1.clients.test\n127.0.0.1 m1.peers.test\n")?;
    let mut program = ServerBinary::kvorum()?;
    let script = format!(
        "#!/bin/sh\nexec unshare --mount sh -c 'mount --bind {} /etc/hosts && exec \"$0\" \"$@\"' {} \"$@\"\n",
        pki.path_arg("hosts"),
        program.path.display()
    );
    program.path = pki.path("with-hosts");
    fs::write(&program.path, script)?;
    fs::set_permissions(&program.path, fs::Permissions::from_mode(0o755))?;
    let member = start_single_member(&program, &pki, &[])?;
    let url = format!("https://127.0.0.1:{}/version", member.peer_port);
    let is_served =
        |name| run_curl(&pki, Some(name), &[&url]).is_ok_and(|answer| answer.body.contains("etcdserver"));
    assert_eq!((is_served("covering"), is_served("foreign")), (true, false));
    Ok(())
}
