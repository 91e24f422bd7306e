//! Where other machines can connect, a rule for certificates applies, or the start is refused. Nothing here binds such an address.

use std::process::Output;

use ::tests::{ServerBinary, etcdctl};
use anyhow::ensure;
use tempfile::TempDir;

const PLAIN: &str = "cannot protect an http URL";
const CLIENT_PAIR: &str = "--cert-file=@/server.pem --key-file=@/server-key.pem";
const PEER_PAIR: &str = "--peer-cert-file=@/peer.pem --peer-key-file=@/peer-key.pem";

fn create_certificates() -> anyhow::Result<TempDir> {
    let dir = tempfile::tempdir()?;
    etcdctl::kvorumctl(&["tls", "init", "--hosts=127.0.0.1", "--dir", &dir.path().to_string_lossy()])?;
    Ok(dir)
}

/// Runs kvorum with `words`, in which `@` stands for `dir`.
fn run(dir: &TempDir, words: &str) -> anyhow::Result<Output> {
    let words = format!("{words} --data-dir=@/data --advertise-client-urls=http://127.0.0.1:1");
    let words = words.replace('@', &dir.path().to_string_lossy());
    ServerBinary::kvorum()?.run(&words.split_whitespace().collect::<Vec<_>>())
}

fn ensure_refused(output: &Output, text: &str) -> anyhow::Result<()> {
    let printed = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    ensure!(!output.status.success() && printed.contains(text), "no {text:?} in {output:?}");
    Ok(())
}

#[test]
fn rule_that_would_not_apply_is_refused_by_its_name() -> anyhow::Result<()> {
    let dir = create_certificates()?;
    let (ca, peer_ca) = ("--trusted-ca-file=@/ca.pem", "--peer-trusted-ca-file=@/ca.pem");
    let (no_ca, no_peer_ca) = ("needs --trusted-ca-file", "needs --peer-trusted-ca-file");
    for (rule, listener, more, cause) in [
        ("--client-cert-auth", "client-urls=https://0.0.0.0:1", "", no_ca),
        ("--client-cert-allowed-cn=a", "client-urls=https://[::]:1", "", no_ca),
        ("--client-cert-allowed-hostname=a", "client-urls=https://10.0.0.1:1", "", no_ca),
        ("--client-crl-file=@/crl", "client-urls=https://10.0.0.1:1", "", no_ca),
        ("--client-cert-auth", "metrics-urls=https://10.0.0.1:1", "", no_ca),
        ("--client-cert-auth", "client-urls=http://10.0.0.1:1", ca, PLAIN),
        ("--client-cert-auth", "client-urls=https://0.0.0.0:1,http://0.0.0.0:1", ca, PLAIN),
        ("--client-cert-allowed-cn=a", "client-http-urls=http://10.0.0.1:1", ca, PLAIN),
        (ca, "client-urls=http://10.0.0.1:1", "", PLAIN),
        ("--client-cert-auth", "client-urls=http://10.0.0.1:1 --proxy=on", ca, PLAIN),
        ("--client-cert-allowed-cn=a", "client-urls=https://10.0.0.1:1 --proxy=on", "", no_ca),
        ("--peer-client-cert-auth", "peer-urls=https://10.0.0.1:2", "", no_peer_ca),
        ("--peer-cert-allowed-cn=a", "peer-urls=https://0.0.0.0:2", "", no_peer_ca),
        ("--peer-cert-allowed-hostname=a", "peer-urls=http://0.0.0.0:2", "", no_peer_ca),
        ("--peer-crl-file=@/crl", "peer-urls=https://0.0.0.0:2", "", no_peer_ca),
        ("--peer-client-cert-auth", "peer-urls=https://127.0.0.1:3,http://10.0.0.1:2", peer_ca, PLAIN),
    ] {
        let words = format!("config check {CLIENT_PAIR} {PEER_PAIR} {rule} --listen-{listener} {more}");
        let flag = rule.split('=').next().unwrap_or_default();
        ensure_refused(&run(&dir, &words)?, &format!("{flag} {cause}"))?;
    }
    Ok(())
}

#[test]
fn start_and_rehearsal_refuse_it_too() -> anyhow::Result<()> {
    let dir = create_certificates()?;
    // No machine has this address.
    let flags = "--client-cert-auth --trusted-ca-file=@/ca.pem --listen-client-urls=http://203.0.113.1:1";
    for command in ["", "--proxy=on"] {
        ensure_refused(&run(&dir, &format!("{command} {flags}"))?, PLAIN)?;
    }
    ensure!(!dir.path().join("data").exists());
    let flags = "--client-cert-auth --listen-client-urls=http://127.0.0.1:1 --listen-metrics-urls=https://203.0.113.1:1";
    let rehearsal = format!("rehearse --scratch-dir=@ {CLIENT_PAIR} {flags}");
    ensure_refused(&run(&dir, &rehearsal)?, "Kvorum would not start: --client-cert-auth needs")?;
    let proxy = ["grpc-proxy", "start", "--listen-addr=203.0.113.1:1", "--client-crl-file=crl"];
    ensure_refused(&ServerBinary::kvorum()?.run(&proxy)?, "--client-crl-file requires it")
}

#[test]
fn local_urls_and_moves_to_https_are_accepted() -> anyhow::Result<()> {
    let dir = create_certificates()?;
    let clients = format!("{CLIENT_PAIR} --trusted-ca-file=@/ca.pem");
    let peers = format!("{PEER_PAIR} --peer-trusted-ca-file=@/ca.pem --peer-cert-allowed-cn=peer");
    for flags in [
        format!(
            "{clients} --client-cert-auth --listen-metrics-urls=http://0.0.0.0:5 \
             --listen-client-urls=https://0.0.0.0:1,http://127.0.0.1:2,http://[::1]:3,http://localhost:4,unix://@/socket"
        ),
        format!("{CLIENT_PAIR} --client-cert-allowed-cn=a --listen-client-urls=https://127.0.0.1:1"),
        // The first step of the manual's move, and the transition of `secure-cluster`.
        format!("{peers} --listen-peer-urls=http://0.0.0.0:2"),
        format!(
            "{peers} --peer-client-cert-auth --listen-peer-urls=https://0.0.0.0:2,http://0.0.0.0:3 {CLIENT_PAIR} \
             --listen-client-urls=https://0.0.0.0:1,http://0.0.0.0:1"
        ),
        // The files are for its calls to the members, and it has no peer port.
        format!(
            "{clients} --proxy=on --listen-client-urls=http://0.0.0.0:1 --peer-client-cert-auth --listen-peer-urls=http://0.0.0.0:2"
        ),
    ] {
        let output = run(&dir, &format!("config check {flags}"))?;
        ensure!(output.status.success(), "{flags}: {output:?}");
    }
    Ok(())
}
