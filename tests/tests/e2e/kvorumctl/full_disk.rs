//! Long-running commands and a full disk, either the one that they write to, or that of the target member. Each
//! command must report what was done and what was not, fail, and leave no file under its final name.

use std::io::{BufRead as _, BufReader};
use std::path::Path;

use ::tests::cluster::ClusterConfig;
use ::tests::{Client, Cluster, ServerBinary, until};
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use testbed::disk::TmpfsDisk;

use crate::kvorumctl::interruptions::spawn_ctl;
use crate::kvorumctl::{TIMEOUT, TestMember, run_with_env, stderr_text};
use crate::support::file_names;

/// Enough for the first WAL segments of a member, and little more.
const DISK_BYTES: u64 = 220 << 20;
/// Number and size of the copied keys.
const KEYS: usize = 5;
const VALUE_BYTES: usize = 100_000;

#[test]
#[ignore = "make test-interop: needs root"]
fn commands_report_full_disk_and_leave_no_files_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), DISK_BYTES)?;
    // The last `--data-dir` counts.
    cluster.member_mut(0).setup.flags.push("--data-dir=disk/data".to_owned());
    cluster.start_all()?;
    let target = cluster.member(0).client()?;
    let member = TestMember::start()?;
    let dir = tempfile::tempdir()?;
    create_keys_and_files(&member, dir.path())?;
    disk.fill()?;
    check_file_commands(&member, dir.path(), disk.dir())?;
    let url = cluster.member(0).setup.client_url();
    check_write_commands(&member, dir.path(), &target, &url)?;
    check_mirror_waits_for_disk_space(&member, &disk, &target, &url)?;
    cluster.member_mut(0).kill()?;
    drop(disk);
    member.mark_passed()?;
    cluster.mark_passed()
}

/// Creates v2 and v3 keys, a snapshot, an export, and the data directory of a stopped member.
fn create_keys_and_files(member: &TestMember, dir: &Path) -> anyhow::Result<()> {
    let client = member.client()?;
    for number in 0..KEYS {
        client.put(&format!("full/{number}"), &"x".repeat(VALUE_BYTES))?;
    }
    let at = |name: &str| dir.join(name).display().to_string();
    let (snapshot, lines, data) = (at("whole.db"), at("whole.jsonl"), at("stopped"));
    for words in [
        &["snapshot", "save", &snapshot][..],
        &["export", "--prefix=full/", &lines],
        &["snapshot", "restore", &snapshot, "--data-dir", &data],
    ] {
        let done = member.run_kvorumctl(words)?;
        ensure!(done.status.success(), "{words:?}: {done:?}");
    }
    let set = run_with_env(&["--endpoints", &member.url(), "set", "/full/a", "1"], &[("ETCDCTL_API", "2")])?;
    ensure!(set.status.success(), "{set:?}");
    Ok(())
}

/// Commands that create a file or directory.
fn check_file_commands(member: &TestMember, dir: &Path, full: &Path) -> anyhow::Result<()> {
    let (at, to) = (
        |name: &str| dir.join(name).display().to_string(),
        |name: &str| full.join(name).display().to_string(),
    );
    let before = file_names(full)?;
    let cases: [(&[&str], String); 4] = [
        (&["snapshot", "save", &to("save.db")], "nothing was saved".to_owned()),
        (&["export", "--prefix=full/", &to("out.jsonl")], "nothing was exported".to_owned()),
        (
            &["snapshot", "restore", &at("whole.db"), "--data-dir", &to("new")],
            format!("nothing was restored, {} is unchanged", to("new")),
        ),
        (
            &["backup", "--data-dir", &at("stopped"), "--backup-dir", &to("copy")],
            format!("nothing was backed up, {} is unchanged", to("copy")),
        ),
    ];
    for (words, sentence) in cases {
        let output = member.run_kvorumctl(words)?;
        let text = stderr_text(&output);
        ensure!(!output.status.success() && text.contains(&sentence), "{words:?}: {output:?}");
        ensure!(text.to_lowercase().contains("no space left on device"), "no reason in {words:?}: {text}");
        ensure!(file_names(full)? == before, "{words:?} leaves {:?}", file_names(full)?);
    }
    Ok(())
}

/// Commands that write to a member with a full disk.
fn check_write_commands(member: &TestMember, dir: &Path, target: &Client, url: &str) -> anyhow::Result<()> {
    let refused = until(TIMEOUT, || target.put("probe", "1").err());
    let refused = refused.context("writes are accepted on a full disk")?;
    ensure!(format!("{refused:#}").contains("database space exceeded"), "{refused:#}");
    let lines = dir.join("whole.jsonl").display().to_string();
    let (to, from) = (format!("--endpoints={url}"), format!("--endpoints={}", member.url()));
    let there = format!("--dest-endpoints={url}");
    for (words, sentence) in [
        (&[to.as_str(), "import", lines.as_str()][..], "0 created"),
        (&[from.as_str(), "migrate", "--prefix=v2/", there.as_str()], "migrate stopped: 0 keys were written"),
        (
            &[from.as_str(), "make-mirror", "--prefix=full/", "--no-position", url],
            "nothing was written or deleted",
        ),
    ] {
        let output = run_with_env(&[&["--command-timeout=60s"], words].concat(), &[])?;
        let text = stderr_text(&output);
        ensure!(output.status.code() == Some(1) && text.contains(sentence), "{words:?}: {output:?}");
        ensure!(text.starts_with("Error: etcdserver: mvcc: database space exceeded\n"), "{words:?}: {text}");
        ensure!(text.contains("hint: the database is full"), "{words:?}: {text}");
    }
    Ok(())
}

/// A mirror that stores its position reports the error and waits until space is freed.
fn check_mirror_waits_for_disk_space(
    member: &TestMember,
    disk: &TmpfsDisk,
    target: &Client,
    url: &str,
) -> anyhow::Result<()> {
    let from = format!("--endpoints={}", member.url());
    let words = [from.as_str(), "--command-timeout=60s", "make-mirror", "--prefix=full/", url];
    let mut mirror = spawn_ctl(&words)?;
    let mut lines = BufReader::new(mirror.stderr.take().context("it was piped")?).lines();
    let response = lines.by_ref().map_while(Result::ok).find(|line| line.contains("does not accept writes"));
    let response = response.context("it does not report that it waits")?;
    ensure!(response.contains("database space exceeded"), "{response}");
    disk.remove_filler()?;
    let there = until(TIMEOUT, || target.get_prefix("full/").ok().filter(|list| list.kvs.len() == KEYS));
    there.context("it does not continue after space was freed")?;
    kill_process(Pid::from_child(&mirror), Signal::INT)?;
    ensure!(mirror.wait()?.code() == Some(130), "it does not exit on a signal");
    Ok(())
}
