//! `kvorum rehearse` beside etcd members that require client certificates, and then a user.

use ::tests::rehearsal::{self, Trial, expect};
use ::tests::{Program, Release};
use anyhow::ensure;

use crate::tls::member::{Member, curl, etcdctl, three_of};
use crate::tls::serving::stocked;
use crate::tls::shop::Key;

#[test]
fn rehearsal_finds_a_client_certificate_and_the_copy_requires_one() -> anyhow::Result<()> {
    let (shop, scratch) = (stocked()?, tempfile::tempdir()?);
    shop.sign("ca", "root", "client", &[""], Key::Ecdsa)?;
    shop.sign("other", "foreign", "peer", &["127.0.0.1"], Key::Ecdsa)?;
    for release in Release::ALL {
        let members = three_of(&Program::release(release)?, &shop, &["--bcrypt-cost=4"])?;
        let ctl = |words: &[&str]| etcdctl(&shop, release, &members[0].url(), words).map(drop);
        let beside = || rehearsal::command(members[0].pid(), scratch.path());
        ctl(&["put", "key-1", "secret"])?;

        // The server's certificate is not valid for a client, but that between members is.
        let trial = Trial::start(&expect(&mut beside()?, 0, &["on a, b, c", "Kvorum reaches b, c"])?, &[])?;
        ensure!(trial.read("")?.trim() == "key-1");
        ensure!(
            curl(&shop, None, &[&format!("{}/health", trial.url()?)])?.code != 0,
            "the copy is open to all"
        );
        trial.delete()?;

        let missing = format!("--key-file={}", shop.word("missing.pem"));
        expect(beside()?.arg(missing), 1, &["FAILED flags", "missing.pem"])?;
        let (cert, key) = (shop.word("foreign.pem"), shop.word("foreign-key.pem"));
        expect(beside()?.args(["--cert", &cert, "--key", &key]), 2, &["cannot connect to etcd"])?;
        let other = format!("--peer-trusted-ca-file={}", shop.word("other.pem"));
        expect(beside()?.arg(other), 1, &["FAILED peers Kvorum cannot reach b"])?;

        ::tests::etcdctl::found_users(ctl)?;
        for wrong in ["--user=", "--user=ana:word", "--user=root:wrong"] {
            expect(beside()?.arg(wrong), 2, &["etcd's user root is needed"])?;
        }
        let (cert, key) = (shop.word("root.pem"), shop.word("root-key.pem"));
        expect(beside()?.args(["--cert", &cert, "--key", &key]), 0, &["on a, b, c"])?;
        let report =
            expect(beside()?.arg("--user=root").env("ETCDCTL_PASSWORD", "secret"), 0, &["on a, b, c"])?;
        ensure!(!report.contains("secret\n") && !report.contains("secret "), "{report}");
        ensure!(Trial::start(&report, &[])?.read("--password=secret")?.trim() == "key-1");
    }
    Ok(())
}

#[test]
fn rehearsal_works_with_generated_certificates_and_makes_none_in_etcds_directory() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let mut member = Member::new(&Program::release(Release::ALL[1])?, "a", |client, peer| {
        let (client, peer) = (format!("https://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
        vec![
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            "--auto-tls".to_owned(),
        ]
    })?;
    member.spawn()?;
    member.line_with(&["serving client traffic securely"])?;
    let mut command = rehearsal::command(member.pid(), scratch.path())?;
    let report = expect(command.arg("--peer-auto-tls"), 0, &["Verdict: READY"])?;
    ensure!(Trial::start(&report, &[])?.read("")?.is_empty());
    ensure!(!member.data_dir().join("fixtures/peer").exists());
    Ok(())
}
