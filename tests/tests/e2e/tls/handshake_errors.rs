//! Rejected clients: what curl reports compared with etcd, and the reason in our log.

use std::fs;

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, until};
use anyhow::ensure;

use crate::tls::member::{
    CurlOutput, TIMEOUT, prepare_member, run_curl, run_etcdctl, spawn_cluster, spawn_single_member,
    start_single_member,
};
use crate::tls::pki::{KeyType, Pki};
use crate::tls::valid_certificates::standard_pki;

fn sign_bad_certificates(pki: &Pki) -> anyhow::Result<()> {
    pki.issue_certificate("other", "alien", "client", &[""], KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "late", "short", &[""], KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "revoked", "client", &[""], KeyType::Ecdsa)?;
    pki.revoke_certificate("revoked")
}

/// The certificate, and the texts in our log. Their beginnings are etcd's.
const REFUSED_CLIENTS: [(Option<&str>, &[&str]); 5] = [
    (None, &["tls: client didn't provide a certificate"]),
    (
        Some("alien"),
        &[
            "x509: certificate signed by unknown authority; trusted CAs from",
            "ca.pem",
            "My own CA",
            "CN=alien",
            "CN=Another CA",
        ],
    ),
    (
        Some("late"),
        &["x509: certificate has expired or is not yet valid: current time", "is after", "CN=late"],
    ),
    (Some("server"), &["x509: certificate specifies an incompatible key usage", "CN=server"]),
    (Some("revoked"), &["transport: certificate serial", "revoked by", "crl.der", "CN=revoked"]),
];

fn get_version(pki: &Pki, member: &StandaloneServer, who: Option<&str>) -> anyhow::Result<CurlOutput> {
    run_curl(pki, who, &[&format!("{}/version", member.https_url())])
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl, etcd and OpenSSL"]
fn invalid_client_is_refused_and_the_reason_is_logged() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    sign_bad_certificates(&pki)?;
    let crl = ["--client-crl-file", &pki.path_arg("crl.der")];
    let ours = start_single_member(&ServerBinary::kvorum()?, &pki, &crl)?;
    let theirs = start_single_member(&ServerBinary::etcd()?, &pki, &crl)?;
    for (who, words) in REFUSED_CLIENTS {
        let (here, there) = (get_version(&pki, &ours, who)?, get_version(&pki, &theirs, who)?);
        // curl can notice the closed connection in HTTP/2 frames (16), in a truncated response (18), while it writes
        // (55) or when it reads (56), depending on timing.
        let is_cut_off =
            |answer: &CurlOutput| matches!(answer.code, 16 | 18 | 55 | 56) && answer.body.is_empty();
        ensure!(is_cut_off(&here) && is_cut_off(&there), "{who:?}: {here:?} and etcd's {there:?}");
        let line = ours.wait_log_line(&[&["rejected connection", "127.0.0.1:"][..], words].concat())?;
        ensure!(line.contains(r#""level":"warn""#), "{line}");
        theirs.wait_log_line(&["rejected connection"])?;
    }
    // etcdctl sends no certificate if the server does not accept its CA.
    ensure!(run_etcdctl(&pki, EtcdRelease::V3_4, &ours.https_url(), &["get", "x"]).is_ok());

    // A client that does not trust our CA, one without TLS, and one with an old TLS version.
    let url = format!("{}/version", ours.https_url());
    let other = pki.path_arg("other.pem");
    let distrusting = |member: &StandaloneServer| {
        run_curl(&pki, Some("client"), &["--cacert", &other, &format!("{}/version", member.https_url())])
    };
    ensure!(distrusting(&ours)?.code == 60 && distrusting(&theirs)?.code == 60);
    ours.wait_log_line(&["rejected connection", "remote error: tls: unknown certificate authority"])?;
    let plain = |member: &StandaloneServer| run_curl(&pki, None, &[&member.url()]);
    ensure!((plain(&ours)?.code, plain(&theirs)?.code) == (52, 52));
    ours.wait_log_line(&["rejected connection", "tls: first record does not look like a TLS handshake"])?;
    ensure!(run_curl(&pki, Some("client"), &["--tls-max", "1.1", &url])?.code == 35);
    // curl itself detects a host name that is missing in the server's certificate.
    let elsewhere = format!("https://node3:{}/version", ours.client_port);
    let resolve = format!("node3:{}:127.0.0.1", ours.client_port);
    ensure!(run_curl(&pki, Some("client"), &["--resolve", &resolve, &elsewhere])?.code == 60);
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn clients_are_restricted_by_allowed_cn_or_hostname() -> anyhow::Result<()> {
    check_allowed_name_flag(
        ["--client-cert-allowed-hostname", "friend.example"],
        "it must be valid for friend.example",
    )?;
    check_allowed_name_flag(["--client-cert-allowed-cn", "friend"], "friend")
}

fn check_allowed_name_flag(rule: [&str; 2], reason: &str) -> anyhow::Result<()> {
    let pki = standard_pki()?;
    pki.issue_certificate("ca", "friend", "client", &["friend.example"], KeyType::Ecdsa)?;
    let member = spawn_single_member(&ServerBinary::kvorum()?, &pki, &rule)?;
    let url = format!("{}/health", member.https_url());
    let healthy =
        || run_curl(&pki, Some("friend"), &[&url]).ok().filter(|answer| answer.body.contains("true"));
    ensure!(until(TIMEOUT, healthy).is_some(), "{}", member.log());
    ensure!(get_version(&pki, &member, Some("client"))?.code != 0);
    member.wait_log_line(&["client certificate authentication failed: ", reason, "CN=client"])?;
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl"]
fn peer_name_mismatch_logs_the_names_in_the_certificate() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    // b's certificate is valid for another address than the one a connects to.
    pki.issue_certificate("ca", "elsewhere", "peer", &["10.0.0.1", "node1"], KeyType::Ecdsa)?;
    let program = ServerBinary::kvorum()?;
    let member = |name: &str, certificate: &str| {
        let (cert, key) =
            (pki.path_arg(&format!("{certificate}.pem")), pki.path_arg(&format!("{certificate}-key.pem")));
        prepare_member(&program, &pki, name, &["--peer-cert-file", &cert, "--peer-key-file", &key])
    };
    let mut members = [member("a", "peer")?, member("b", "elsewhere")?];
    spawn_cluster(&mut members, "https")?;
    let [a, b] = &members;
    a.wait_log_line(&["x509: certificate is valid for 10.0.0.1, node1, not 127.0.0.1", "CN=elsewhere"])?;
    // b is also rejected by a, because it connects from an address that is missing in its certificate.
    a.wait_log_line(&[
        "rejected connection",
        r#"tls: \"127.0.0.1\" does not match any of DNSNames [\"node1\"]"#,
    ])?;
    b.wait_log_line(&["remote error: tls: bad certificate"])?;
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn only_configured_versions_and_cipher_suites_are_accepted() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let suite = "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_RSA_WITH_AES_128_CBC_SHA";
    for (flags, accepted, refused) in [
        (&["--tls-min-version=TLS1.3"][..], &["--tlsv1.3"][..], &[&["--tls-max", "1.2"][..]][..]),
        (
            &["--tls-max-version=TLS1.2", suite],
            &["--ciphers", "ECDHE-ECDSA-AES256-GCM-SHA384"],
            &[&["--ciphers", "ECDHE-ECDSA-AES128-GCM-SHA256"], &["--tlsv1.3"]],
        ),
    ] {
        let member = start_single_member(&ServerBinary::kvorum()?, &pki, flags)?;
        if flags.contains(&suite) {
            member.wait_log_line(&["ignoring cipher suites", "\"TLS_RSA_WITH_AES_128_CBC_SHA\""])?;
        }
        let asked = |more: &[&str]| {
            let url = format!("{}/version", member.https_url());
            run_curl(&pki, Some("client"), &[more, &[&url]].concat())
        };
        let answer = asked(accepted)?;
        ensure!(answer.code == 0 && answer.body.contains("etcdserver"), "{flags:?}: {answer:?}");
        for more in refused {
            ensure!(asked(more)?.code == 35, "{flags:?}: {more:?} is accepted");
            member.wait_log_line(&["rejected connection", "no common version, cipher suite or signature"])?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn world_readable_key_logs_a_warning() -> anyhow::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let pki = standard_pki()?;
    fs::set_permissions(pki.path("server-key.pem"), fs::Permissions::from_mode(0o644))?;
    let member = start_single_member(&ServerBinary::kvorum()?, &pki, &[])?;
    member.wait_log_line(&[
        "all users of this machine can read this private key",
        "server-key.pem",
        "0644",
    ])?;
    let mode = fs::metadata(member.data_dir())?.permissions().mode();
    ensure!(mode & 0o777 == 0o700, "the data directory has {mode:o}");
    Ok(())
}
