//! A mirror to a cluster with another CA, another certificate and another user than the source. The user may write
//! only the mirrored keys. Also the guide's failover and failback between two such clusters.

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

/// Two clusters with TLS, and the guide's commands for the mirror, in its order.
struct Guide {
    pkis: [Pki; 2],
    members: [StandaloneServer; 2],
    commands: Vec<String>,
}

impl Guide {
    fn spawn(&self, number: usize) -> anyhow::Result<KillOnDrop> {
        let line = &self.commands[number];
        let from = usize::from(line.contains("--endpoints=$SECONDARY"));
        let line = line
            .replace("$PRIMARY", &self.members[0].https_url())
            .replace("$SECONDARY", &self.members[1].https_url());
        let mut command = Command::new(kvorumctl_path()?);
        command.env_clear().args(line.split_whitespace().skip(1)).arg("--command-timeout=30s");
        command.args(tls_flags(&self.pkis[from], "")).args(tls_flags(&self.pkis[1 - from], "dest-"));
        Ok(KillOnDrop(command.stdout(Stdio::null()).spawn()?))
    }

    fn run(&self, site: usize, words: &[&str]) -> anyhow::Result<String> {
        run_kvorumctl(&self.pkis[site], &self.members[site], words)
    }

    fn wait_values(&self, site: usize, values: &str) -> anyhow::Result<()> {
        let read = || self.run(site, &["get", "app/", "--prefix", "--print-value-only"]).unwrap_or_default();
        let has_them = until(TIMEOUT, || read().split_whitespace().eq(values.split(' ')).then_some(()));
        has_them.with_context(|| format!("site {site} has {:?}, not {values}", read()))
    }
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn failover_and_failback_of_the_guide_lose_no_write() -> anyhow::Result<()> {
    let page = std::fs::read_to_string(::tests::repository_root().join("docs/operations/mirror.md"))?;
    let commands = page
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with("kvorumctl") && line.contains("make-mirror"));
    let (pkis, program) = ([standard_pki()?, standard_pki()?], ServerBinary::kvorum()?);
    let members =
        [start_single_member(&program, &pkis[0], &[])?, start_single_member(&program, &pkis[1], &[])?];
    let mut guide = Guide { pkis, members, commands: commands.map(str::to_owned).collect() };
    let [forward, back, verify, forward_again] = [0, 1, 2, 3];
    ensure!(guide.commands.len() == 4, "{:?}", guide.commands);

    guide.run(0, &["put", "app/a", "old"])?;
    let mut mirror = guide.spawn(forward)?;
    guide.wait_values(1, "old")?;
    // Nobody stops the mirror, and the primary takes a write when it returns.
    guide.members[0].terminate()?;
    guide.run(1, &["put", "app/a", "standby"])?;
    guide.run(1, &["put", "app/b", "new"])?;
    guide.members[0].spawn()?;
    until(TIMEOUT, || guide.run(0, &["put", "app/a", "stray"]).ok())
        .context("the primary does not return")?;
    ensure!(until(TIMEOUT, || mirror.0.try_wait().ok()?).is_some_and(|status| status.code() == Some(1)));

    mirror = guide.spawn(back)?;
    guide.run(1, &["put", "app/c", "last"])?;
    until(TIMEOUT, || guide.spawn(verify).ok()?.0.wait().ok()?.success().then_some(()))
        .context("the lag stays")?;
    drop(mirror);
    guide.wait_values(0, "standby new last")?;

    guide.run(0, &["del", "app/b"])?;
    let _mirror = guide.spawn(forward_again)?;
    guide.wait_values(1, "standby last")?;
    guide.run(0, &["put", "app/a", "primary"])?;
    guide.wait_values(1, "primary last")
}
