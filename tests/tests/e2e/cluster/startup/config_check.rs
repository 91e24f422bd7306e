//! `config check` refuses what a start refuses without asking a peer, and changes nothing.

use std::fs;
use std::process::Command;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::files::ensure_unchanged;
use ::tests::operator_actions::remove_member;
use ::tests::{Cluster, ServerBinary};
use anyhow::ensure;

use super::{FENCED, config, expect_exit, expect_no_data, expect_value, start, write};

const UNLISTED_NAME: &str = "--name=unlisted";
const OTHER_PEER_URL: &str = "--initial-cluster=m1=http://127.0.0.1:1";

fn single_member() -> anyhow::Result<Cluster> {
    Cluster::new_unstarted(&ClusterConfig { size: 1, ..config()? })
}

pub(super) fn expect_valid(member: &Member) -> anyhow::Result<()> {
    let output = member.check_config()?;
    ensure!(output.status.success(), "{:?}: {output:?}", member.setup.flags);
    Ok(())
}

pub(super) fn expect_check_fails(member: &Member, text: &str) -> anyhow::Result<()> {
    let output = member.check_config()?;
    ensure!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(text),
        "{text}: {output:?}"
    );
    Ok(())
}

/// The check and the start must both refuse with `text`.
pub(super) fn expect_refused(member: &mut Member, text: &str) -> anyhow::Result<()> {
    ensure_unchanged(member.dir(), || expect_check_fails(member, text))?;
    member.spawn()?;
    expect_exit(member, &[text])
}

#[test]
fn flags_that_a_first_start_refuses_fail_the_check() -> anyhow::Result<()> {
    let mut cluster = single_member()?;
    let member = cluster.member_mut(0);
    for (flag, text) in [
        (UNLISTED_NAME, "unlisted"),
        (OTHER_PEER_URL, "--initial-advertise-peer-urls"),
        ("--audit-log-path=missing/audit.log", "missing/audit.log"),
        ("--log-outputs=missing/member.log", "missing/member.log"),
    ] {
        member.setup.flags = vec![flag.to_owned()];
        expect_refused(member, text)?;
        expect_no_data(member)?;
    }
    member.setup.flags =
        ["--audit-log-path=audit.log", "--log-outputs=member.log", "--wal-dir=wal"].map(String::from).into();
    ensure_unchanged(member.dir(), || expect_valid(member))?;
    member.start()?;
    cluster.mark_passed()
}

#[test]
fn overlapping_listeners_are_both_named() -> anyhow::Result<()> {
    let mut cluster = single_member()?;
    let member = cluster.member_mut(0);
    let (client, peer) = (member.setup.client_port, member.setup.peer_port);
    let with_client = format!("overlaps with http://127.0.0.1:{client} (--listen-client-urls)");
    let with_peer = format!("overlaps with http://127.0.0.1:{peer} (--listen-peer-urls)");
    for (flags, text) in [
        (
            format!("--listen-client-urls=http://0.0.0.0:{client},http://127.0.0.1:{client}"),
            &format!("127.0.0.1:{client} (--listen-client-urls): it overlaps with http://0.0.0.0:{client}"),
        ),
        (format!("--listen-client-urls=http://[::]:{peer}"), &with_peer),
        (format!("--listen-client-http-urls=http://localhost:{client}"), &with_client),
        (format!("--listen-metrics-urls=http://0.0.0.0:{client}"), &with_client),
        (format!("--listen-metrics-urls=http://127.0.0.1:{peer}"), &with_peer),
        (
            "--listen-client-http-urls=unix://socket:1 --listen-metrics-urls=unix://socket:1".to_owned(),
            &"overlaps with unix://socket:1 (--listen-client-http-urls)".to_owned(),
        ),
    ] {
        member.setup.flags = flags.split(' ').map(String::from).collect();
        expect_refused(member, text)?;
    }
    // Another address may have the same port, and the kernel can be asked to share one.
    member.setup.flags = vec![
        format!("--listen-metrics-urls=http://127.0.0.2:{client}"),
        format!("--listen-client-http-urls=http://localhost:{client}"),
    ];
    member.setup.flags.push("--socket-reuse-port".to_owned());
    expect_valid(member)?;
    member.setup.flags.truncate(1);
    expect_valid(member)?;
    member.start()?;
    cluster.mark_passed()
}

#[test]
fn unwritable_backup_directory_fails_the_check_until_the_member_has_data() -> anyhow::Result<()> {
    let mut cluster = single_member()?;
    let member = cluster.member_mut(0);
    fs::write(member.dir().join("file"), "")?;
    std::os::unix::fs::symlink("unmounted", member.dir().join("link"))?;
    for flag in ["archive-dir", "snapshot-dir"] {
        for path in ["file", "file/below", "link", "link/below", "/proc/backups"] {
            member.setup.flags = vec![format!("--{flag}={path}")];
            expect_check_fails(member, &format!("no backup can be written to {path} (--{flag})"))?;
        }
        member.setup.flags = vec![format!("--{flag}=new/below")];
        expect_valid(member)?;
        ensure!(!member.dir().join("new").exists(), "the check has created the directory");
    }
    member.setup.flags = vec!["--archive-dir=file".to_owned()];
    member.start()?;
    let output = member.check_config()?;
    let warns = String::from_utf8_lossy(&output.stdout).contains("warning: no backup can be written to file");
    ensure!(output.status.success() && warns, "{output:?}");
    cluster.mark_passed()
}

#[test]
fn other_wal_dir_fails_the_check_beside_a_running_member() -> anyhow::Result<()> {
    const TEXT: &str = "but the log of this member is in";
    let mut cluster = single_member()?;
    let member = cluster.member_mut(0);
    member.setup.flags = vec!["--wal-dir=wal".to_owned()];
    member.start()?;
    expect_valid(member)?;
    member.setup.flags = vec!["--wal-dir=mistyped".to_owned()];
    expect_check_fails(member, TEXT)?;
    member.kill()?;
    expect_refused(member, TEXT)?;
    cluster.mark_passed()
}

#[test]
fn data_of_etcd_beside_the_packaged_directory_fails_the_check() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    fs::create_dir_all(dir.path().join("default.etcd/member/snap"))?;
    fs::write(dir.path().join("default.etcd/member/snap/db"), "")?;
    let mut check = Command::new(ServerBinary::kvorum()?.path);
    check.args(["config", "check"]).env("KVORUM_DEFAULT_DATA_DIR", "ours").current_dir(dir.path());
    let output = ensure_unchanged(dir.path(), || Ok(check.output()?))?;
    let has_reason =
        String::from_utf8_lossy(&output.stderr).contains("there is data of etcd in default.etcd");
    ensure!(!output.status.success() && has_reason, "{output:?}");
    Ok(())
}

#[test]
fn fenced_and_damaged_directories_fail_the_check() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    remove_member(&cluster, &[0, 1], cluster.member(2).client()?.member_id()?)?;
    cluster.member_mut(2).wait_exit()?;
    expect_refused(cluster.member_mut(2), FENCED)?;
    cluster.kill_members(&[1])?;
    cluster.member(1).damage_wal()?;
    expect_refused(cluster.member_mut(1), "00000001.seg")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn check_passes_beside_a_running_member_and_ignores_bootstrap_flags_with_data() -> anyhow::Result<()> {
    for program in [ServerBinary::kvorum()?, ServerBinary::etcd()?] {
        let mut cluster = Cluster::start(&ClusterConfig::new(&program, 1))?;
        write(&cluster, &[0], "first")?;
        let member = cluster.member_mut(0);
        member.set_program(&ServerBinary::kvorum()?);
        expect_valid(member)?;
        member.kill()?;
        for flag in [UNLISTED_NAME, OTHER_PEER_URL] {
            member.setup.flags = vec![flag.to_owned()];
            ensure_unchanged(member.dir(), || expect_valid(member))?;
        }
        member.start()?;
        expect_value(&cluster, &[0], "first")?;
        cluster.mark_passed()?;
    }
    Ok(())
}
