//! Advice about the content of a backup: its gaps, its targets and its alarms.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use ::tests::operator_actions::save_snapshot;
use ::tests::{Cluster, json, until};
use anyhow::{Context as _, ensure};

use super::super::member_restore::{SNAPSHOT, TIMEOUT, config, expect};
use super::{ALL, expect_one_cluster, follow_on_all, members, wait_archived_snapshot, write};
use crate::support::{file_names, wait_archived};

/// From a member's directory.
const ARCHIVE: &str = "../archive";

/// Three killed members whose archive has a snapshot, and then the values `first`, `second` and `third`.
struct Archived {
    cluster: Cluster,
    snapshot: String,
    first_revision: i64,
    /// The files that begin after `first`, and end before `third`.
    middle: Vec<PathBuf>,
}

fn prepare_archive(flags: &[&str]) -> anyhow::Result<Archived> {
    let mut cluster = Cluster::new_unstarted(&config(3, &[])?)?;
    let common_flags = cluster.member(0).setup.flags.clone();
    let own_flags = &mut cluster.member_mut(0).setup.flags;
    own_flags.push(format!("--archive-dir={ARCHIVE}"));
    own_flags.extend(flags.iter().map(ToString::to_string));
    cluster.start_all()?;
    let archive = cluster.dir().join("archive");
    let snapshot = wait_archived_snapshot(&cluster)?;
    // Each start begins a new file.
    let mut archive_value = |value| {
        write(cluster.member(0), value)?;
        let revision = cluster.member(0).client()?.put("key", value)?;
        wait_archived(cluster.member(0))?;
        cluster.member_mut(0).terminate()?;
        let logs = file_names(&archive)?.into_iter().filter(|name| name.starts_with("log-"));
        let files: Vec<_> = logs.map(|name| archive.join(name)).collect();
        cluster.restart(0)?;
        anyhow::Ok((revision, files))
    };
    let (first_revision, earlier) = archive_value("first")?;
    let (_, mut middle) = archive_value("second")?;
    archive_value("third")?;
    middle.retain(|file| !earlier.contains(file));
    ensure!(!middle.is_empty(), "the second value has no file of its own");
    cluster.kill_members(&ALL)?;
    // Only an archive that all members are given is the same for all.
    cluster.member_mut(0).setup.flags = common_flags;
    Ok(Archived { cluster, snapshot, first_revision, middle })
}

#[test]
fn command_for_an_archive_with_a_gap_restores_what_its_dry_run_prints() -> anyhow::Result<()> {
    let Archived { mut cluster, first_revision, middle, .. } = prepare_archive(&[])?;
    middle.iter().try_for_each(fs::remove_file)?;
    for member in members(&cluster) {
        let mut refused = member.restore_command(&[ARCHIVE]);
        let command = expect(&mut refused, 1, "  kvorum restore ")?;
        expect(&mut refused, 1, "with --dry-run, a command prints the revision")?;
        let mut dry_run = member.restore_command(&command.split(' ').collect::<Vec<_>>());
        expect(dry_run.arg("--dry-run"), 0, &format!("reached revision {first_revision} "))?;
    }
    follow_on_all(&cluster, ARCHIVE, &["up to log index"])?;
    expect_one_cluster(&mut cluster, "first")?;
    cluster.mark_passed()
}

/// Only the replay finds the damage, because the listing does not decrypt the files.
#[test]
#[ignore = "make test-interop: needs age"]
fn command_for_a_damaged_archive_restores_the_entries_before_the_damage() -> anyhow::Result<()> {
    let keys = tempfile::tempdir()?;
    let identity = keys.path().join("identity");
    let recipient = expect(Command::new("age-keygen").arg("-o").arg(&identity), 0, "Public key: ")?;
    let Archived { mut cluster, snapshot, middle, .. } =
        prepare_archive(&[&format!("--backup-recipients={recipient}")])?;
    for file in middle {
        let mut bytes = fs::read(&file)?;
        *bytes.last_mut().context("the file is empty")? ^= 1;
        fs::write(file, bytes)?;
    }
    let source = format!("{snapshot} --archive-dir={ARCHIVE} --identity={}", identity.display());
    follow_on_all(&cluster, &source, &["the last entry that can be replayed"])?;
    expect_one_cluster(&mut cluster, "first")?;
    cluster.mark_passed()
}

#[test]
fn target_for_a_single_snapshot_is_reached_with_the_advised_archive() -> anyhow::Result<()> {
    let Archived { mut cluster, snapshot, first_revision, .. } = prepare_archive(&[])?;
    for member in members(&cluster) {
        let target = format!("--to-revision={first_revision}");
        let mut command = member.restore_command(&[&snapshot, &target, "--yes"]);
        let option = expect(&mut command, 1, "--to-index need ")?;
        expect(command.args([&option, ARCHIVE]), 0, "restored ")?;
    }
    expect_one_cluster(&mut cluster, "first")?;
    cluster.mark_passed()
}

#[test]
fn advised_command_disarms_the_alarms_of_the_backup() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &[])?)?;
    let first = cluster.member(0);
    write(first, "saved")?;
    let id = first.client()?.member_id()?.to_string();
    let alarm = serde_json::json!({"action": "ACTIVATE", "memberID": id, "alarm": "NOSPACE"});
    json::call_v3(first.address(), "maintenance/alarm", &alarm)?;
    save_snapshot(&cluster, 0)?;
    cluster.kill_members(&ALL)?;
    let mut advice = String::new();
    for member in members(&cluster) {
        advice = expect(&mut member.restore_command(&[SNAPSHOT, "--yes"]), 0, "alarms. Run `kvorumctl ")?;
    }
    // With the alarm, no member reports that it is healthy.
    ALL.into_iter().try_for_each(|number| cluster.spawn_member(number))?;
    for member in members(&cluster) {
        until(TIMEOUT, || member.client().ok()?.get("key").ok()).context("a member does not serve")?;
    }
    ensure!(cluster.member(0).client()?.put("other", "1").is_err(), "the alarm is not active");
    let (words, _) = advice.split_once('`').context("the command has no end")?;
    cluster.etcdctl(&[0], &words.split(' ').collect::<Vec<_>>())?;
    cluster.member(0).client()?.put("other", "1")?;
    cluster.kill_members(&ALL)?;
    expect_one_cluster(&mut cluster, "saved")?;
    cluster.mark_passed()
}
