//! Members that run with the settings and certificates of their folders, and `cluster replace` among them.

use std::env;
use std::process::{Command, Output, Stdio};

use ::tests::etcdctl::kvorumctl_path;
use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};

use super::{HOSTS, Workstation};
use crate::kvorumctl::{TIMEOUT, stdout_text};
use crate::support::in_network_namespace;

/// Starts the member of a folder for systemd. `more` gets two free ports, and returns flags that count last.
fn start_member(
    workstation: &Workstation,
    name: &str,
    more: impl FnOnce(u16, u16) -> Vec<String>,
) -> anyhow::Result<StandaloneServer> {
    let certs = workstation.path(name).join("certs");
    let flag = |(variable, value): (String, String)| {
        let flag = variable.strip_prefix("ETCD_")?.to_ascii_lowercase().replace('_', "-");
        let value = match flag.as_str() {
            "data-dir" | "listen-metrics-urls" => return None,
            "snapshot-dir" => workstation.dir().join(format!("backups-{name}")).display().to_string(),
            _ if flag.ends_with("-file") => certs.join(value.rsplit('/').next()?).display().to_string(),
            _ => value,
        };
        Some(format!("--{flag}={value}"))
    };
    let flags: Vec<String> = workstation.variables(name)?.into_iter().filter_map(flag).collect();
    let mut member = StandaloneServer::new(&ServerBinary::kvorum()?, name, |client, peer| {
        [flags, more(client, peer)].concat()
    })?;
    member.spawn()?;
    Ok(member)
}

/// Runs the script `admin/kvorumctl`.
fn admin(workstation: &Workstation, words: &[&str]) -> anyhow::Result<Output> {
    let program = kvorumctl_path()?;
    let path = format!("{}:{}", program.parent().context("a directory")?.display(), env::var("PATH")?);
    let mut command = Command::new(workstation.path("admin/kvorumctl"));
    // The caller's login for another cluster must have no effect.
    command.env_clear().env("PATH", path).env("KVORUMCTL_USER", "other:wrong");
    Ok(command.args(words).stdin(Stdio::null()).output()?)
}

fn wait_for_admin(
    workstation: &Workstation,
    words: &[&str],
    member: &StandaloneServer,
) -> anyhow::Result<()> {
    until(TIMEOUT, || admin(workstation, words).ok().filter(|output| output.status.success()))
        .map(drop)
        .with_context(|| format!("{:?}\n{}", admin(workstation, words), member.log_tail()))
}

#[test]
fn administrators_folder_reaches_a_member_that_refuses_others() -> anyhow::Result<()> {
    for needs_cert in [false, true] {
        let workstation = Workstation::with_cluster(&["--hosts=10.0.0.1", "--for=systemd"])?;
        workstation.edit("settings:\n", &format!("settings:\n  client-cert-auth: {needs_cert}\n"))?;
        workstation.succeed("update", &[])?;
        let member = start_member(&workstation, "node1", |client, peer| {
            let (client, peer) = (format!("https://127.0.0.1:{client}"), format!("https://127.0.0.1:{peer}"));
            vec![
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster=node1={peer}"),
                "--initial-cluster-state=new".to_owned(),
            ]
        })?;
        let endpoint = format!("--endpoints={}", member.https_url());
        wait_for_admin(&workstation, &[&endpoint, "put", "key", "value"], &member)?;
        let created = admin(&workstation, &[&endpoint, "user", "setup", "app:secret", "--prefix=/app/"])?;
        ensure!(created.status.success() && created.stderr.is_empty(), "{created:?}");
        let words = [endpoint.as_str(), "--cacert=prod/admin/ca.pem", "--command-timeout=1s", "get", "key"];
        let refused = workstation.kvorumctl(&words, "")?;
        ensure!(!refused.status.success() && refused.stdout.is_empty(), "{refused:?}");
    }
    Ok(())
}

fn check_replacement() -> anyhow::Result<()> {
    // All connections come from the first member's address, which every certificate has.
    let network = "ip address add 10.0.0.1/32 dev lo && ip route add local 10.0.0.0/24 dev lo src 10.0.0.1";
    ensure!(Command::new("sh").args(["-c", network]).status()?.success());
    let workstation = Workstation::with_cluster(&[HOSTS, "--for=systemd"])?;
    let start = |name: &str, host: u8, state: &str| {
        start_member(&workstation, name, |_, _| {
            vec![
                format!("--listen-client-urls=https://10.0.0.{host}:2379"),
                format!("--listen-peer-urls=https://10.0.0.{host}:2380"),
                format!("--initial-cluster-state={state}"),
            ]
        })
    };
    let wait_healthy =
        |member: &StandaloneServer| wait_for_admin(&workstation, &["endpoint", "health"], member);
    let members = || admin(&workstation, &["member", "list"]).map(|output| stdout_text(&output));
    let (first, _second, mut third) =
        (start("node1", 1, "new")?, start("node2", 2, "new")?, start("node3", 3, "new")?);
    wait_healthy(&first)?;
    ensure!(admin(&workstation, &["put", "key", "value"])?.status.success());
    // The other findings depend on the machine's load.
    let doctor = stdout_text(&admin(&workstation, &["doctor"])?);
    for subject in ["backup", "compaction", "config", "tls"] {
        let findings = doctor.lines().filter(|line| line.split_whitespace().nth(1) == Some(subject));
        let levels: Vec<&str> = findings.filter_map(|line| line.split(' ').next()).collect();
        ensure!(!levels.is_empty() && !levels.contains(&"warning") && !levels.contains(&"bad"), "{doctor}");
    }

    let identity = workstation.identity()?;
    let replacement = ["node3", "--host=10.0.0.4"];
    workstation.refuse("replace", &replacement, "node3 still answers")?;
    third.kill()?;
    workstation.succeed("replace", &replacement)?;
    let (files, listed) = (workstation.files()?, members()?);
    ensure!(
        listed.lines().count() == 3 && listed.contains("10.0.0.4") && !listed.contains("10.0.0.3"),
        "{listed}"
    );
    workstation.succeed("replace", &replacement)?;
    ensure!(members()? == listed && workstation.changes_since(&files)?.is_empty());
    ensure!(workstation.identity()? == identity && workstation.certificate_has_host("node1", "10.0.0.4"));

    let mut third = start("node3", 4, "existing")?;
    wait_healthy(&third)?;
    workstation.succeed("replace", &replacement)?;
    wait_healthy(&third)?;

    // Under its old address, an empty member replaces itself.
    third.kill()?;
    workstation.succeed("replace", &["node3"])?;
    let third = start("node3", 4, "existing")?;
    wait_healthy(&third)?;
    let read =
        admin(&workstation, &["--endpoints=https://10.0.0.4:2379", "get", "key", "--print-value-only"])?;
    assert_eq!((stdout_text(&read).as_str(), members()?.lines().count()), ("value\n", 3));
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs root"]
fn lost_member_is_replaced_once_however_often_the_command_runs_needs_root() -> anyhow::Result<()> {
    in_network_namespace(check_replacement)
}
