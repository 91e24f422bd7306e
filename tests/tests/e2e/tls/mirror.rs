//! A mirror to a cluster with another CA, another certificate and another user than the source. The user may write
//! only the mirrored keys.

use std::process::{Command, Stdio};

use ::tests::etcdctl::{kvorumctl, kvorumctl_path};
use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};

use crate::support::KillOnDrop;
use crate::tls::member::{TIMEOUT, start_single_member};
use crate::tls::pki::Pki;
use crate::tls::valid_certificates::standard_pki;

/// The flags for a PKI's certificates. `begin` is the prefix of the flags' names.
fn tls_flags(pki: &Pki, begin: &str) -> [String; 3] {
    let files = [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem")];
    files.map(|(flag, file)| format!("--{begin}{flag}={}", pki.path_arg(file)))
}

fn run_kvorumctl(pki: &Pki, member: &StandaloneServer, words: &[&str]) -> anyhow::Result<String> {
    let (files, url) = (tls_flags(pki, ""), format!("--endpoints={}", member.https_url()));
    let flags = [url.as_str(), &files[0], &files[1], &files[2], "--command-timeout=30s"];
    kvorumctl(&[&flags, words].concat())
}

/// Creates users, grants `mirror_command` this permission for these prefixes, and enables authentication.
fn enable_auth(pki: &Pki, member: &StandaloneServer, may: &str, prefixes: &[&str]) -> anyhow::Result<()> {
    for words in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "mirror:word"],
        &["role", "add", "copier"],
        &["user", "grant-role", "mirror", "copier"],
    ] {
        run_kvorumctl(pki, member, words)?;
    }
    for prefix in prefixes {
        run_kvorumctl(pki, member, &["role", "grant-permission", "copier", may, prefix, "--prefix"])?;
    }
    run_kvorumctl(pki, member, &["auth", "enable"]).map(drop)
}

/// The command for a mirror, or for `--verify`.
fn mirror_command(
    pkis: [&Pki; 2],
    members: [&StandaloneServer; 2],
    password: &str,
    more: &[&str],
) -> anyhow::Result<Command> {
    let mut command = Command::new(kvorumctl_path()?);
    command.env_clear().arg(format!("--endpoints={}", members[0].https_url())).args(tls_flags(pkis[0], ""));
    command.arg("--user=mirror:word").arg("--command-timeout=30s").arg("make-mirror");
    command.args(["--prefix=app/", "--dest-prefix=copy/", "--position=mirror/app"]);
    command.args(tls_flags(pkis[1], "dest-")).args(["--dest-insecure-transport=false", "--dest-user=mirror"]);
    command.arg(format!("--dest-password={password}")).args(more).arg(members[1].https_url());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn mirror_uses_separate_ca_and_user_for_its_destination() -> anyhow::Result<()> {
    let (here, there) = (standard_pki()?, standard_pki()?);
    let program = ServerBinary::kvorum()?;
    let (source, target) =
        (start_single_member(&program, &here, &[])?, start_single_member(&program, &there, &[])?);
    for number in 0..30 {
        run_kvorumctl(&here, &source, &["put", &format!("app/{number}"), "before"])?;
    }
    run_kvorumctl(&there, &target, &["put", "copy/stray", "goes"])?;
    enable_auth(&here, &source, "read", &["app/"])?;
    enable_auth(&there, &target, "readwrite", &["copy/", "mirror/"])?;
    let (pkis, members) = ([&here, &there], [&source, &target]);

    // With the wrong CA or password, nothing is written and the reason is reported.
    for (pkis, password, reason) in
        [([&here, &here], "word", "certificate"), (pkis, "wrong", "authentication failed")]
    {
        let output = mirror_command(pkis, members, password, &["--verify"])?.output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && text.contains(reason), "{reason}: {text}");
    }
    let running = KillOnDrop(mirror_command(pkis, members, "word", &[])?.spawn()?);
    let root = "--user=root:secret";
    let get = |key: &str| {
        run_kvorumctl(&there, &target, &[root, "get", key, "--print-value-only"]).unwrap_or_default()
    };
    until(TIMEOUT, || (get("copy/29") == "before\n").then_some(())).context("the copy")?;
    run_kvorumctl(&here, &source, &[root, "put", "app/0", "after"])?;
    run_kvorumctl(&here, &source, &[root, "del", "app/1"])?;
    until(TIMEOUT, || (get("copy/0") == "after\n" && get("copy/1").is_empty()).then_some(()))
        .context("a later write")?;
    ensure!(get("copy/stray").is_empty(), "a key that the source does not have was not deleted");
    let output = mirror_command(pkis, members, "word", &["--verify"])?.output()?;
    ensure!(output.status.success(), "{output:?}");
    drop(running);
    Ok(())
}
