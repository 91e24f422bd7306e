//! `kvorum restore`, and the guards against a restore or a first start that gives the wrong cluster.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::etcdctl::kvorumctl_command;
use ::tests::files::ensure_unchanged;
use ::tests::operator_actions::{add_member, save_snapshot};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use testbed::disk::TmpfsDisk;

use crate::support::{file_names, live_database, wait_archived};

pub(super) const TIMEOUT: Duration = Duration::from_mins(1);
/// From a member's directory.
pub(super) const SNAPSHOT: &str = "../snapshot.db";
const NO_JUMP: &str = "--bump-revision=0";
const GOES_BACK: &str = "would go back";
/// A restore at this level does not use the clock.
pub(super) const HELD: &str = "--max-level=7";
pub(super) const WAL_DIR: &str = "--wal-dir=wal";

pub(super) fn config(size: usize, flags: &[&str]) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, size).with_flags(flags))
}

/// Killed members whose key has the value `old`, and a snapshot in which it has the value `saved`.
fn save_and_kill(mut cluster: Cluster) -> anyhow::Result<Cluster> {
    cluster.start_all()?;
    cluster.member(0).client()?.put("key", "saved")?;
    save_snapshot(&cluster, 0)?;
    cluster.member(0).client()?.put("key", "old")?;
    cluster.kill_members(&(0..cluster.len()).collect::<Vec<_>>())?;
    Ok(cluster)
}

fn prepare(size: usize, flags: &[&str]) -> anyhow::Result<Cluster> {
    save_and_kill(Cluster::start(&config(size, flags)?)?)
}

/// Returns the rest of the line after `text`, which the command must print.
pub(super) fn expect(command: &mut Command, code: i32, text: &str) -> anyhow::Result<String> {
    let output = command.output()?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    let rest = printed.split_once(text).filter(|_| output.status.code() == Some(code));
    let (_, rest) =
        rest.with_context(|| format!("expected {code} and {text:?}, but got {}:\n{printed}", output.status))?;
    Ok(rest.lines().next().unwrap_or_default().to_owned())
}

/// Returns the new cluster and its revision.
fn restore(member: &Member, words: &[&str]) -> anyhow::Result<String> {
    expect(member.restore_command(words).arg("--yes"), 0, "of the new cluster ")
}

fn expect_refusal(member: &Member, words: &[&str], text: &str) -> anyhow::Result<String> {
    ensure_unchanged(member.dir(), || expect(member.restore_command(words).arg("--yes"), 1, text))
}

fn expect_value(member: &mut Member, value: &str) -> anyhow::Result<()> {
    member.start()?;
    let found = member.client()?.get("key")?;
    ensure!(found.as_deref() == Some(value), "the key is {found:?}, and not {value}");
    member.kill()
}

/// Restores the snapshot, and returns the option for going back.
fn restore_for_put_back(member: &Member) -> anyhow::Result<String> {
    let advice = expect(
        &mut member.restore_command(&[SNAPSHOT, "--yes"]),
        0,
        "stop the member, and run: kvorum restore ",
    )?;
    Ok(advice.split(' ').next().unwrap_or_default().to_owned())
}

#[test]
fn second_restore_is_refused_only_without_the_clock_and_a_member_that_missed_it_stays_out()
-> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    cluster.member(1).wipe()?;
    let piped = File::open(cluster.dir().join("snapshot.db"))?;
    expect(
        cluster.member(1).restore_command(&["-", "--yes"]).stdin(piped),
        0,
        "Could not check the old cluster",
    )?;
    let first = restore(cluster.member(0), &[SNAPSHOT])?;
    ensure!(
        restore(cluster.member(1), &[SNAPSHOT])? == first
            && restore(cluster.member(2), &[SNAPSHOT])? == first
    );
    cluster.start_all()?;
    expect(&mut cluster.member(0).restore_command(&[SNAPSHOT, "--yes"]), 1, "stop the member")?;
    let seen = cluster.member(0).client()?.put("key", "between")?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.kill_members(&[0, 1, 2])?;

    for number in [0, 1] {
        expect_refusal(cluster.member(number), &[SNAPSHOT, NO_JUMP], GOES_BACK)?;
        expect_refusal(cluster.member(number), &[SNAPSHOT, HELD], GOES_BACK)?;
        restore(cluster.member(number), &[SNAPSHOT])?;
    }
    // Only the data that was moved aside shows it now.
    expect_refusal(cluster.member(0), &[SNAPSHOT, NO_JUMP], GOES_BACK)?;
    cluster.spawn_member(2)?;
    cluster.start_members(&[0, 1])?;
    ensure!(cluster.member(0).client()?.put("later", "1")? > seen && !cluster.member(2).is_healthy());
    cluster.member_mut(2).kill()?;
    restore(cluster.member(2), &[SNAPSHOT])?;
    expect_value(cluster.member_mut(2), "saved")?;
    cluster.mark_passed()
}

#[test]
fn stale_or_missing_member_list_is_refused_until_the_command_has_one() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1, &[])?)?;
    add_member(&mut cluster, &[0])?;
    let mut cluster = save_and_kill(cluster)?;
    expect_refusal(cluster.member(0), &[SNAPSHOT], "the old data has the members")?;
    cluster.member(0).wipe()?;
    expect(&mut cluster.member(0).restore_command(&[SNAPSHOT]), 1, "waits until a restore succeeds")?;
    expect_refusal(cluster.member(0), &[SNAPSHOT], "the backup has the members")?;
    cluster.member_mut(0).setup.initial_cluster.clear();
    expect_refusal(cluster.member(0), &[SNAPSHOT], "has no member list")?;
    let list = &cluster.member(1).setup.initial_cluster;
    ensure!(
        restore(cluster.member(0), &[SNAPSHOT, "--initial-cluster", list])?
            == restore(cluster.member(1), &[SNAPSHOT])?
    );
    cluster.spawn_member(1)?;
    expect_value(cluster.member_mut(0), "saved")?;
    cluster.mark_passed()
}

#[test]
fn failed_restore_changes_nothing_and_unreadable_old_data_causes_no_refusal() -> anyhow::Result<()> {
    let mut cluster = prepare(1, &[WAL_DIR])?;
    let member = cluster.member_mut(0);
    let bytes = fs::read(member.dir().join(SNAPSHOT))?;
    fs::write(member.dir().join("half.db"), &bytes[..bytes.len() / 2])?;
    expect_refusal(member, &["half.db"], "use another copy")?;
    expect_refusal(member, &["-"], "standard input has no snapshot")?;
    expect_refusal(member, &[], "name a snapshot")?;
    expect_refusal(member, &["--put-back=member"], "no old data with the name")?;
    expect_refusal(member, &[SNAPSHOT, "--data-dir=other"], "add --wal-dir too")?;
    // The last write is only in the log.
    expect_refusal(member, &[SNAPSHOT, NO_JUMP], GOES_BACK)?;
    expect_refusal(member, &[SNAPSHOT, HELD, "--bump-revision=1"], "--bump-revision=1000000000")?;
    ensure_unchanged(member.dir(), || {
        expect(&mut member.restore_command(&[SNAPSHOT]), 1, "not confirmed")?;
        restore(member, &[SNAPSHOT, "--dry-run"])
    })?;
    fs::write(member.data_dir().join("member/db/CURRENT"), "damaged")?;
    expect(&mut member.restore_command(&[SNAPSHOT, NO_JUMP, "--yes"]), 0, "Could not check the old data")?;
    expect_value(member, "saved")?;
    cluster.mark_passed()
}

#[test]
fn own_archive_is_the_default_source_and_shows_a_bump_that_is_too_small() -> anyhow::Result<()> {
    let mut cluster = prepare(1, &["--archive-dir=archive", "--snapshot-dir=snapshots"])?;
    let member = cluster.member_mut(0);
    for is_restored in [false, true] {
        if is_restored {
            restore(member, &[])?;
        }
        member.start()?;
        ensure!(member.client()?.get("key")?.as_deref() == Some("old"));
        member.wait_history_id()?;
        let history =
            format!("{:x}.db", member.peer_status()?["history"]["Named"][0].as_u64().context("no history")?);
        let is_saved = |name: &String| name.ends_with(&history);
        until(TIMEOUT, || file_names(&member.dir().join("snapshots")).ok()?.into_iter().find(is_saved))
            .context(history.clone())?;
        member.client()?.put("other", "1")?;
        wait_archived(member)?;
        member.terminate()?;
        fs::remove_dir_all(member.data_dir().join("member"))?;
    }
    expect(&mut member.restore_command(&[SNAPSHOT, HELD]), 1, "the archive has reached")?;
    let choice = expect_refusal(member, &[], "  kvorum restore ")?;
    restore(member, &choice.split(' ').collect::<Vec<_>>())?;
    expect_value(member, "old")?;
    cluster.mark_passed()
}

#[test]
fn empty_member_waits_after_a_failed_restore_and_an_empty_cluster_is_no_evidence() -> anyhow::Result<()> {
    let mut cluster = prepare(1, &[WAL_DIR])?;
    let member = cluster.member_mut(0);
    ensure!(
        !String::from_utf8(member.restore_command(&[SNAPSHOT]).output()?.stdout)?.contains("Could not check")
    );
    member.wipe()?;
    fs::remove_dir_all(member.dir().join("wal"))?;
    expect(&mut member.restore_command(&["missing.db"]), 1, "waits until a restore succeeds")?;
    member.spawn()?;
    member.wait_log_text(&["repeat the restore"])?;
    member.kill()?;
    expect(&mut member.restore_command(&["--remove-old", "--yes"]), 0, "The old data is deleted")?;
    expect(&mut member.restore_command(&["--remove-old", "--yes"]), 0, "No old data")?;
    member.start()?;
    member.kill()?;
    expect(&mut member.restore_command(&[SNAPSHOT, "--yes"]), 0, "Could not check the old cluster")?;
    cluster.mark_passed()
}

fn check_kill_at_every_step(flags: &[&str]) -> anyhow::Result<()> {
    let mut cluster = prepare(1, flags)?;
    let member = cluster.member_mut(0);
    let mut waits = 0;
    for step in 1.. {
        let output = member
            .restore_command(&[SNAPSHOT, "--yes"])
            .env("KVORUM_FAILPOINT", format!("during-replace:{step}"))
            .output()?;
        if output.status.success() {
            break;
        }
        ensure!(output.status.code().is_none(), "step {step}: {output:?}");
        member.spawn()?;
        let is_waiting = || member.log_since_start().contains("repeat the restore");
        until(TIMEOUT, || (is_waiting() || member.is_healthy()).then_some(()))
            .context("it neither waits nor serves")?;
        ensure!(is_waiting() || member.client()?.get("key")?.as_deref() == Some("old"), "step {step}");
        ensure!(is_waiting() || !member.data_dir().join("restore.tmp").exists(), "step {step}");
        waits += usize::from(is_waiting());
        member.kill()?;
        expect(&mut member.restore_command(&[&restore_for_put_back(member)?, "--yes"]), 0, "put back")?;
        expect(&mut member.restore_command(&["--remove-old", "--yes"]), 0, "The old data is deleted")?;
        ensure!(file_names(&member.data_dir())? == ["member"], "step {step}");
        expect_value(member, "old")?;
    }
    ensure!(waits >= 4, "only {waits} kills have hit the exchange");
    expect_value(member, "saved")?;
    cluster.mark_passed()
}

#[test]
fn kill_at_every_step_keeps_the_old_data() -> anyhow::Result<()> {
    check_kill_at_every_step(&[])
}

#[test]
fn kill_at_every_step_keeps_the_old_data_and_its_separate_log() -> anyhow::Result<()> {
    check_kill_at_every_step(&[WAL_DIR])
}

#[test]
#[ignore = "make test-interop: needs root and age"]
fn full_disk_and_wrong_key_keep_the_old_data_and_a_restore_keeps_its_owner_needs_root() -> anyhow::Result<()>
{
    let cluster = Cluster::new_unstarted(&config(1, &[WAL_DIR])?)?;
    let mount = |name| TmpfsDisk::mount(&cluster.member(0).dir().join(name), 512 << 20);
    let disks = [mount("data")?, mount("wal")?];
    let mut cluster = save_and_kill(cluster)?;
    let member = cluster.member_mut(0);
    for disk in &disks {
        disk.fill_except(4096)?;
        expect(&mut member.restore_command(&[SNAPSHOT, "--yes"]), 1, "Free some space")?;
        disk.remove_filler()?;
        expect_value(member, "old")?;
    }
    let script = format!(
        "age-keygen -o right && age-keygen -o wrong && age -e -i right -o secret {SNAPSHOT} && chown -R 123:456 data wal"
    );
    expect(Command::new("sh").args(["-c", &script]).current_dir(member.dir()), 0, "")?;
    expect_refusal(member, &["secret", "--identity=wrong"], "--identity")?;
    restore(member, &["secret", "--identity=right"])?;
    for path in [live_database(member)?.join("CURRENT"), disks[1].dir().join("meta")] {
        ensure!(path.metadata().map(|about| (about.uid(), about.gid()))? == (123, 456), "{}", path.display());
    }
    expect_value(member, "saved")?;
    drop(disks);
    cluster.mark_passed()
}

#[test]
fn default_restore_needs_a_flag_and_its_separate_leaders_are_reported() -> anyhow::Result<()> {
    let mut cluster = prepare(2, &[])?;
    for number in [0, 1] {
        let member = cluster.member(number);
        member.wipe()?;
        let mut command = kvorumctl_command()?;
        command.args(["snapshot", "restore", SNAPSHOT, "--data-dir=./data/"]).current_dir(member.dir());
        command
            .env("ETCD_DATA_DIR", member.data_dir())
            .env("ETCD_INITIAL_CLUSTER", &member.setup.initial_cluster);
        expect(&mut command, 1, "Use `kvorum restore`")?;
        expect(command.arg("--name=default"), 0, "restored")?;
    }
    cluster.start_all()?;
    let [first, second] = [0, 1].map(|number| cluster.member(number).setup.client_url());
    for verb in ["status", "doctor"] {
        expect(
            kvorumctl_command()?.args([verb, "-w", "json", &format!("--endpoints={first},{second}")]),
            1,
            "same member ID",
        )?;
    }
    let alias = first.replace("127.0.0.1", "localhost");
    expect(kvorumctl_command()?.args(["status", &format!("--endpoints={first},{alias}")]), 0, "leader")?;
    cluster.mark_passed()
}

#[test]
fn root_password_of_bitnami_refuses_only_a_bootstrap() -> anyhow::Result<()> {
    let password = ("ETCD_ROOT_PASSWORD".to_owned(), "not-for-the-log".to_owned());
    let mut cluster = Cluster::new_unstarted(&config(1, &[])?)?;
    let member = cluster.member_mut(0);
    member.setup.environment.push(password.clone());
    member.spawn()?;
    ensure!(!member.wait_exit()?.success() && member.log().contains("no new cluster is bootstrapped"));
    cluster.mark_passed()?;

    let mut cluster = Cluster::start(&config(2, &["--strict-reconfig-check=false"])?)?;
    cluster.member(0).client()?.put("key", "1")?;
    let added = ::tests::operator_actions::register_member(&mut cluster, &[0], &[])?;
    let member = cluster.member_mut(added);
    member.setup.environment.push(password);
    for _ in ["it joins", "it has data"] {
        expect_value(member, "1")?;
        ensure!(
            member.log_since_start().contains("Bitnami's image") && !member.log().contains("not-for-the-log")
        );
    }
    cluster.mark_passed()
}
