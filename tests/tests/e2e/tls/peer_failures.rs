//! `status`, `doctor` and the member itself name the cause of a failed connection between members.

use std::fs;

use ::tests::etcdctl::kvorumctl_command;
use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};

use crate::tls::member::{TIMEOUT, peer_flags, spawn_cluster};
use crate::tls::pki::KeyType;
use crate::tls::valid_certificates::standard_pki;

/// Waits until a line of the command's output has all `words`, and returns the output.
fn wait_line(at: &StandaloneServer, command: &str, words: &[&str]) -> anyhow::Result<String> {
    let mut printed = String::new();
    let found = until(TIMEOUT, || {
        let arguments = ["--endpoints", &at.url(), "--command-timeout=3s", command];
        let output = kvorumctl_command().ok()?.args(arguments).output().ok()?;
        printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        printed.lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(())
    });
    found.with_context(|| format!("{command} lacks {words:?}:\n{printed}"))?;
    Ok(printed)
}

#[test]
#[ignore = "make test-interop: needs cfssl and OpenSSL"]
fn tools_name_the_cause_of_a_rejected_peer_connection() -> anyhow::Result<()> {
    let (pki, program) = (standard_pki()?, ServerBinary::kvorum()?);
    for (authority, name, profile, host) in [
        ("ca", "old", "short", "127.0.0.1"),
        ("other", "foreign", "peer", "127.0.0.1"),
        ("ca", "moved", "peer", "127.0.0.9"),
        ("ca", "doomed", "peer", "127.0.0.1"),
    ] {
        pki.issue_certificate(authority, name, profile, &[host], KeyType::Ecdsa)?;
    }
    pki.revoke_certificate("doomed")?;
    let prepare = |name| {
        StandaloneServer::new(&program, name, |client, peer| {
            let mut flags = peer_flags(&pki, peer);
            flags.extend(
                ["listen", "advertise"].map(|kind| format!("--{kind}-client-urls=http://127.0.0.1:{client}")),
            );
            flags.push(format!("--peer-crl-file={}", pki.path_arg("crl.der")));
            flags
        })
    };
    let mut members = [prepare("a")?, prepare("b")?, prepare("c")?];
    spawn_cluster(&mut members, "https")?;
    members.iter_mut().try_for_each(StandaloneServer::wait_ready)?;
    let [first, _, last] = &mut members;
    wait_line(first, "doctor", &["ok       tls"])?;
    let (flags, plain) =
        (last.flags.clone(), format!("--listen-peer-urls=http://127.0.0.1:{}", last.peer_port));
    let pair = |flag: &str, name: &str| {
        vec![
            format!("--{flag}-cert-file={}.pem", pki.path_arg(name)),
            format!("--{flag}-key-file={}-key.pem", pki.path_arg(name)),
        ]
    };
    for (more, link, cause) in [
        (pair("peer", "foreign"), "a cannot reach c", "unknown authority"),
        (pair("peer", "moved"), "a cannot reach c", "valid for 127.0.0.9"),
        (pair("peer", "doomed"), "a cannot reach c", "revoked"),
        (vec![plain], "a cannot reach c", "does not use TLS"),
        (pair("peer-client", "old"), "c cannot reach a", "expired"),
        (pair("peer-client", "moved"), "c cannot reach a", "(perhaps"),
        (pair("peer", "old"), "a cannot reach c", "expired"),
    ] {
        last.kill()?;
        last.flags = [flags.clone(), more].concat();
        last.spawn()?;
        wait_line(first, "status", &[link, cause])?;
        // A closed connection proves nothing about TLS.
        let finding = if cause == "(perhaps" { "warning  network" } else { "bad      tls" };
        let report = wait_line(first, "doctor", &[finding, link, cause])?;
        ensure!(!report.contains("ok       tls"), "{report}");
    }
    wait_line(last, "status", &["no leader", "expired", "check-tls"])?;
    last.kill()?;
    fs::remove_dir_all(last.data_dir())?;
    last.spawn()?;
    wait_line(last, "status", &["cannot be asked", "expired", "check-tls"]).map(drop)
}
