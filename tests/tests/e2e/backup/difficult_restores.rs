//! Restores on a bad day: with damaged and missing files, after a drill, and as a dry run.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use ::tests::etcdctl::kvorumctl_path;
use ::tests::metrics::wait_metric;
use anyhow::{Context as _, ensure};

use super::automatic::{files_with_extension, start_member_with_archive};
use crate::support::wait_archived;

/// Runs a command as an error prints it, with `scratch` as its only folder.
fn run_in_shell(command: &str, scratch: &Path) -> anyhow::Result<(Output, String)> {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", command])
        .env_clear()
        .env("PATH", kvorumctl_path()?.with_file_name(""))
        .env("TMPDIR", scratch);
    let output = shell.current_dir(scratch).output()?;
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    Ok((output, text))
}

/// The revision of a dry run, or else those of the commands that it offers. Also returns what it has printed.
fn dry_run(archive: &Path) -> anyhow::Result<(Result<i64, Vec<i64>>, String)> {
    let scratch = tempfile::tempdir()?;
    let revision = |text: &str| {
        let revision =
            text.split_once("dry run: reached revision ").and_then(|(_, rest)| rest.split_once(" at 20"));
        revision.and_then(|(revision, _)| revision.parse().ok()).with_context(|| text.to_owned())
    };
    let command = format!("kvorumctl snapshot restore --dry-run --archive-dir {}", archive.display());
    let (output, text) = run_in_shell(&command, scratch.path())?;
    let reached = if output.status.success() {
        Ok(revision(&text)?)
    } else {
        let commands = text.lines().filter(|line| line.starts_with("  kvorumctl "));
        Err(commands
            .map(|command| revision(&run_in_shell(command, scratch.path())?.1))
            .collect::<anyhow::Result<_>>()?)
    };
    ensure!(fs::read_dir(&scratch)?.next().is_none(), "a dry run has left files");
    Ok((reached, text))
}

#[test]
fn older_snapshot_replaces_a_damaged_one_only_for_the_same_target() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (kept, mut cluster) =
        (dir.path().join("kept"), start_member_with_archive(&dir, &["--snapshot-every=1h"])?);
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    let last = cluster.member(0).client()?.put("key", "value")?;
    cluster.member_mut(0).terminate()?;
    let first = files_with_extension(&kept, ".db")?;
    cluster
        .member_mut(0)
        .setup
        .flags
        .extend(["--snapshot-every=1s".to_owned(), "--snapshot-keep=1000".to_owned()]);
    cluster.restart(0)?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 2.0..)?;
    cluster.member_mut(0).terminate()?;

    // One is found damaged when it is listed, and the others when they are read.
    for (at, path) in
        files_with_extension(&kept, ".db")?.iter().filter(|path| !first.contains(path)).enumerate()
    {
        let mut bytes = fs::read(path)?;
        *bytes.last_mut().context("not empty")? ^= 1;
        fs::write(path, if at == 0 { &bytes[..100] } else { &bytes })?;
    }
    let (reached, text) = dry_run(&kept)?;
    ensure!(reached == Ok(last) && text.contains("a newer snapshot cannot be used"), "{text}");
    files_with_extension(&kept, ".kvlog")?.iter().try_for_each(fs::remove_file)?;
    let (reached, text) = dry_run(&kept)?;
    ensure!(reached == Err(vec![last - 1]) && text.contains("the archive has a gap"), "{text}");
    cluster.mark_passed()
}

#[test]
fn restore_offers_both_histories_after_an_abandoned_drill() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = start_member_with_archive(&dir, &["--snapshot-every=1s"])?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    cluster.member_mut(0).terminate()?;
    let original = cluster.dir().join("original");
    ensure!(
        Command::new("cp").arg("-a").args([&cluster.member(0).data_dir(), &original]).status()?.success()
    );
    cluster.member_mut(0).setup.flags.push("--force-new-cluster".to_owned());
    cluster.restart(0)?;
    let in_drill = cluster.member(0).client()?.put("drill", "1")?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 2.0..)?;
    cluster.member_mut(0).terminate()?;

    cluster.member_mut(0).setup.flags.pop();
    cluster.member(0).replace_data(&original)?;
    cluster.restart(0)?;
    cluster.member(0).client()?.put("real", "1")?;
    let real = cluster.member(0).client()?.put("real", "2")?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 2.0..)?;
    cluster.member_mut(0).terminate()?;
    let (reached, text) = dry_run(&dir.path().join("kept"))?;
    ensure!(reached == Err(vec![in_drill, real]), "{reached:?}: {text}");
    cluster.mark_passed()
}

#[test]
fn member_writes_a_snapshot_when_its_archive_cannot_be_restored() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (kept, mut cluster) =
        (dir.path().join("kept"), start_member_with_archive(&dir, &["--snapshot-every=1h"])?);
    wait_metric(cluster.member(0).address(), "kvorum_backup_restorable_timestamp_seconds", "", 1.0..)?;
    cluster.member(0).client()?.put("in the gap", "1")?;
    cluster.member_mut(0).terminate()?;
    let lost = files_with_extension(&kept, ".kvlog")?;
    cluster.restart(0)?;
    let last = cluster.member(0).client()?.put("after the gap", "1")?;
    cluster.member_mut(0).terminate()?;
    lost.iter().try_for_each(fs::remove_file)?;
    ensure!(dry_run(&kept)?.0.is_err());

    cluster.restart(0)?;
    cluster.member(0).wait_log_text(&["the archive cannot be restored up to now"])?;
    wait_metric(cluster.member(0).address(), "kvorum_backup_restorable_timestamp_seconds", "", 1.0..)?;
    wait_archived(cluster.member(0))?;
    let (reached, text) = dry_run(&kept)?;
    ensure!(reached == Ok(last), "{text}");
    cluster.mark_passed()
}
