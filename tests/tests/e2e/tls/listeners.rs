//! Less common listeners and certificates that etcd accepts: Unix sockets with TLS, one port for http and https, X.509
//! v1.

use std::fs;

use ::tests::etcdctl::kvorumctl;
use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};

use crate::tls::member::{
    TIMEOUT, client_tls_flags, peer_cert_flags, prepare_member, run_curl, start_single_member, wait_healthy,
};
use crate::tls::pki::Pki;
use crate::tls::valid_certificates::standard_pki;

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn one_port_serves_http_and_https_only_if_both_are_listed() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let secure = start_single_member(&ServerBinary::kvorum()?, &pki, &[])?;
    let mut mixed = prepare_member(&ServerBinary::kvorum()?, &pki, "mixed", &[])?;
    let both = format!("--listen-client-urls={},http://{}", mixed.https_url(), mixed.address());
    mixed.flags.push(both);
    mixed.spawn()?;
    wait_healthy(&pki, &mixed)?;
    let put = |member: &StandaloneServer| kvorumctl(&["--endpoints", &member.url(), "put", "k", "v"]);
    ensure!(put(&mixed)? == "OK\n");
    ensure!(put(&secure).is_err(), "a port for https alone serves http");
    ensure!(
        run_curl(&pki, None, &[&format!("{}/health", mixed.https_url())])?.code != 0,
        "https needs no certificate"
    );
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn members_and_clients_use_unix_sockets_with_tls() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let mut members = Vec::new();
    for (name, own, other) in [("a", "localhost:1", "localhost:2"), ("b", "localhost:2", "localhost:1")] {
        let more = [
            format!("--listen-peer-urls=unixs://{own}"),
            format!("--initial-advertise-peer-urls=unixs://{own}"),
            "--initial-cluster=a=unixs://localhost:1,b=unixs://localhost:2".to_owned(),
            "--peer-client-cert-auth".to_owned(),
        ];
        let mut member = StandaloneServer::new(&ServerBinary::kvorum()?, name, |client, _| {
            let listen =
                format!("--listen-client-urls=https://127.0.0.1:{client},unixs://{}", pki.path_arg(name));
            [client_tls_flags(&pki, client), peer_cert_flags(&pki), more.to_vec(), vec![listen]].concat()
        })?;
        // The sockets of members are in the working directory, which these two do not share.
        std::os::unix::fs::symlink(pki.path(other), member.dir().join(other))?;
        std::os::unix::fs::symlink(member.dir().join(own), pki.path(own))?;
        member.spawn()?;
        members.push(member);
    }
    members.iter().try_for_each(|member| wait_healthy(&pki, member))?;
    let (socket, url) = (pki.path_arg("b"), "https://localhost/v2/keys/k");
    let put = ["--unix-socket", &socket, "-X", "PUT", url, "-d", "value=v"];
    ensure!(run_curl(&pki, None, &put)?.code != 0, "the socket needs no certificate");
    ensure!(run_curl(&pki, Some("client"), &put)?.body.contains("\"set\""));
    let url = format!("{}/v2/keys/k", members[0].https_url());
    let is_there =
        || run_curl(&pki, Some("client"), &[&url]).ok().filter(|got| got.body.contains("\"value\":\"v\""));
    until(TIMEOUT, is_there).map(drop).context("the other member lacks the key")
}

/// Signs the key of `client` again as `name`, in a certificate without extensions.
fn sign_x509_v1(pki: &Pki, name: &str, authority: &str, days: &str) -> anyhow::Result<()> {
    let (ca, key, out) = (format!("{authority}.pem"), format!("{authority}-key.pem"), format!("{name}.pem"));
    fs::copy(pki.path("client-key.pem"), pki.path(&format!("{name}-key.pem")))?;
    pki.run_openssl(&["req", "-new", "-key", "client-key.pem", "-subj", "/CN=client", "-out", "v1.csr"])?;
    pki.run_openssl(&[
        "x509", "-req", "-in", "v1.csr", "-CA", &ca, "-CAkey", &key, "-days", days, "-out", &out,
    ])?;
    ensure!(pki.run_openssl(&["x509", "-noout", "-text", "-in", &out])?.contains("Version: 1"));
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and OpenSSL"]
fn x509_v1_certificates_are_verified_like_any_other() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let forge = ["req", "-x509", "-key", "other-key.pem", "-subj", "/CN=My own CA", "-out", "forged.pem"];
    pki.run_openssl(&forge)?;
    fs::copy(pki.path("other-key.pem"), pki.path("forged-key.pem"))?;
    let cases = [
        ("valid", "ca", "1"),
        ("expired", "ca", "-1"),
        ("foreign", "other", "1"),
        ("same-issuer-name", "forged", "1"),
        ("signed-by-a-leaf", "server", "1"),
        ("revoked", "ca", "1"),
    ];
    cases.iter().try_for_each(|(name, authority, days)| sign_x509_v1(&pki, name, authority, days))?;
    pki.revoke_certificate("revoked")?;
    // As Notepad saves it.
    fs::write(
        pki.path("saved.pem"),
        format!("\u{feff}{}", fs::read_to_string(pki.path("ca.pem"))?.replace('\n', "\r\n")),
    )?;
    // As `>` of PowerShell saves it.
    let list = format!("\u{feff}{}", pki.run_openssl(&["crl", "-inform", "DER", "-in", "crl.der"])?);
    fs::write(pki.path("saved.crl"), list.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>())?;
    let crl = format!("--client-crl-file={}", pki.path_arg("saved.crl"));
    let ca = format!("--trusted-ca-file={}", pki.path_arg("saved.pem"));
    let member = start_single_member(&ServerBinary::kvorum()?, &pki, &[&crl, &ca])?;
    for (name, ..) in cases {
        let answer = run_curl(&pki, Some(name), &[&format!("{}/health", member.https_url())])?;
        ensure!(answer.body.contains("\"true\"") == (name == "valid"), "{name}: {answer:?}");
    }
    Ok(())
}
