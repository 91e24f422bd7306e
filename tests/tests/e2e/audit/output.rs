//! The output of the audit log: rotation, a full disk, and a reader that does not read.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::process::Command;

use ::tests::metrics::metric_sum;
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use testbed::disk::TmpfsDisk;

use super::{Audited, TIMEOUT, config};

fn lost_lines(member: &Audited) -> anyhow::Result<u64> {
    Ok(metric_sum(member.address, "kvorum_audit_lines_lost_total", "")? as u64)
}

/// How many calls a line stands for.
fn call_count(line: &Value) -> u64 {
    line["count"].as_u64().unwrap_or(1)
}

#[test]
fn rotation_a_signal_and_a_stop_lose_no_line() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1, &[r#"--audit-log-rotation-config-json={"maxsize":1}"#])?)?;
    let (member, client) = (Audited::of_member(&cluster, 0), cluster.member(0).client()?);
    (0..20).try_for_each(|at| client.put(&format!("{at}{}", "x".repeat(100_000)), "").map(drop))?;
    member.wait_line(&json!({"revision": 21}))?;
    fs::rename(&member.file, member.file.with_file_name("audit-moved"))?;
    cluster.member(0).signal(Signal::HUP)?;
    until(TIMEOUT, || member.file.exists().then_some(())).context("the file is not opened again")?;
    client.put("last", "")?;
    cluster.member_mut(0).terminate()?;
    let files = fs::read_dir(cluster.member(0).dir())?
        .flatten()
        .filter(|file| file.file_name().to_string_lossy().starts_with("audit"));
    let texts = files.map(|file| fs::read_to_string(file.path())).collect::<Result<Vec<_>, _>>()?;
    ensure!(texts.len() >= 5 && texts.iter().all(|text| text.len() <= 1 << 20), "{} files", texts.len());
    ensure!(texts.concat().lines().count() == 21);
    cluster.mark_passed()
}

#[test]
fn failed_rotation_is_reported_once_and_loses_no_line() -> anyhow::Result<()> {
    // No room for the time in the name, which fails for root too.
    let name = "a".repeat(250);
    let flags = [&format!("--audit-log-path={name}"), r#"--audit-log-rotation-config-json={"maxsize":1}"#];
    let mut cluster = Cluster::start(&config(1, &flags)?)?;
    let client = cluster.member(0).client()?;
    (0..10).try_for_each(|at| client.put(&format!("{at}{}", "x".repeat(100_000)), "").map(drop))?;
    cluster.member(0).wait_log_text(&["cannot rotate a log file"])?;
    cluster.member_mut(0).terminate()?;
    ensure!(cluster.member(0).log().matches("cannot rotate").count() == 1);
    ensure!(fs::read_to_string(cluster.member(0).dir().join(name))?.lines().count() == 10);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn full_disk_loses_whole_lines_and_marks_them_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1, &["--audit-log-path=small/audit.log"])?)?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("small"), 1 << 20)?;
    cluster.start_all()?;
    let mut member = Audited { file: disk.dir().join("audit.log"), ..Audited::of_member(&cluster, 0) };
    let client = cluster.member(0).client()?;
    client.put("before", "")?;
    member.expect_lines(&[json!({"written": ["before"]})])?;
    disk.fill()?;
    // The beginning of each fits into the file's last page.
    (0..10).try_for_each(|_| client.put(&"x".repeat(70_000), "").map(drop))?;
    until(TIMEOUT, || lost_lines(&member).ok().filter(|lost| *lost == 10))
        .context("the lines are not counted")?;
    cluster.member(0).wait_log_text(&["cannot write the audit log"])?;
    disk.remove_filler()?;
    client.put("after", "")?;
    member.expect_lines(&[json!({"operation": "LinesLost", "count": 10}), json!({"written": ["after"]})])?;
    cluster.member_mut(0).kill()?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
fn blocked_output_delays_no_write_and_marks_the_gap() -> anyhow::Result<()> {
    const WRITES: u64 = 25;
    let mut cluster = Cluster::new_unstarted(&config(1, &[])?)?;
    let member = Audited::of_member(&cluster, 0);
    ensure!(Command::new("mkfifo").arg(&member.file).status()?.success());
    // With both ends, opening it does not wait.
    let pipe = File::options().read(true).write(true).open(&member.file)?;
    cluster.start_all()?;
    let client = cluster.member(0).client()?;
    (0..WRITES).try_for_each(|_| client.put(&"x".repeat(500_000), "").map(drop))?;
    let (lost, mut lines) = (lost_lines(&member)?, BufReader::new(pipe).lines());
    ensure!(lost > 0, "the queue has no limit");
    let read = (0..=WRITES - lost).map(|_| Ok(serde_json::from_str(&lines.next().context("a line")??)?));
    let read = read.collect::<anyhow::Result<Vec<Value>>>()?;
    ensure!(
        read.last().is_some_and(|last| last["operation"] == "LinesLost")
            && read.iter().map(call_count).sum::<u64>() == WRITES
    );
    cluster.mark_passed()
}
