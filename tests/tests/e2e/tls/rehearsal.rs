//! `kvorum rehearse` beside etcd members that require client certificates, and then a user.

use ::tests::rehearsal::{self, RehearsalServer, run_and_check_report};
use ::tests::{EtcdRelease, ServerBinary, StandaloneServer};
use anyhow::ensure;

use crate::tls::member::{run_curl, run_etcdctl, start_three_members};
use crate::tls::pki::KeyType;
use crate::tls::valid_certificates::standard_pki;

#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn rehearsal_discovers_client_certificate_and_converted_copy_requires_one() -> anyhow::Result<()> {
    let (pki, scratch) = (standard_pki()?, tempfile::tempdir()?);
    pki.issue_certificate("ca", "root", "client", &[""], KeyType::Ecdsa)?;
    pki.issue_certificate("other", "foreign", "peer", &["127.0.0.1"], KeyType::Ecdsa)?;
    for release in EtcdRelease::ALL {
        let members = start_three_members(&ServerBinary::etcd_release(release)?, &pki, &["--bcrypt-cost=4"])?;
        let ctl = |words: &[&str]| run_etcdctl(&pki, release, &members[0].https_url(), words).map(drop);
        let beside = || rehearsal::rehearsal_command_for_etcd(members[0].pid(), scratch.path());
        ctl(&["put", "key-1", "secret"])?;

        // The server's certificate is not valid for a client, but that between members is.
        let trial = RehearsalServer::start(
            &run_and_check_report(&mut beside()?, 0, &["on a, b, c", "Kvorum reaches b, c"])?,
            &[],
        )?;
        ensure!(trial.run_read_command("")?.trim() == "key-1");
        ensure!(
            run_curl(&pki, None, &[&format!("{}/health", trial.url()?)])?.code != 0,
            "the copy is open to all"
        );
        trial.stop_and_delete()?;

        let missing = format!("--key-file={}", pki.path_arg("missing.pem"));
        run_and_check_report(beside()?.arg(missing), 1, &["FAILED flags", "missing.pem"])?;
        let (cert, key) = (pki.path_arg("foreign.pem"), pki.path_arg("foreign-key.pem"));
        run_and_check_report(
            beside()?.args(["--cert", &cert, "--key", &key]),
            2,
            &["cannot connect to etcd"],
        )?;
        let other = format!("--peer-trusted-ca-file={}", pki.path_arg("other.pem"));
        run_and_check_report(beside()?.arg(other), 1, &["FAILED peers Kvorum cannot reach b"])?;

        ::tests::etcdctl::create_users(ctl)?;
        for wrong in ["--user=", "--user=ana:word", "--user=root:wrong"] {
            run_and_check_report(beside()?.arg(wrong), 2, &["etcd's user root is needed"])?;
        }
        let (cert, key) = (pki.path_arg("root.pem"), pki.path_arg("root-key.pem"));
        run_and_check_report(beside()?.args(["--cert", &cert, "--key", &key]), 0, &["on a, b, c"])?;
        let report = run_and_check_report(
            beside()?.arg("--user=root").env("ETCDCTL_PASSWORD", "secret"),
            0,
            &["on a, b, c"],
        )?;
        ensure!(!report.contains("secret\n") && !report.contains("secret "), "{report}");
        ensure!(
            RehearsalServer::start(&report, &[])?.run_read_command("--password=secret")?.trim() == "key-1"
        );
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_with_auto_tls_adds_no_certificate_to_etcds_dir() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let mut member =
        StandaloneServer::new(&ServerBinary::etcd_release(EtcdRelease::V3_5)?, "a", |client, peer| {
            let (client, peer) = (format!("https://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
            vec![
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={peer}"),
                "--auto-tls".to_owned(),
            ]
        })?;
    member.spawn()?;
    member.wait_log_line(&["serving client traffic securely"])?;
    let mut command = rehearsal::rehearsal_command_for_etcd(member.pid(), scratch.path())?;
    let report = run_and_check_report(command.arg("--peer-auto-tls"), 0, &["Verdict: READY"])?;
    ensure!(RehearsalServer::start(&report, &[])?.run_read_command("")?.is_empty());
    ensure!(!member.data_dir().join("fixtures/peer").exists());
    Ok(())
}
