//! `doctor` checks the production checklist, and says what is fine in one line for each check.

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::{create_users, kvorumctl};
use ::tests::{Cluster, EtcdRelease, ServerBinary, until};
use anyhow::{Context, ensure};
use serde_json::Value;

use crate::kvorumctl::{TIMEOUT, run_with_env, stdout_text};

/// Runs a command as root, who is not needed while authentication is off.
fn run(url: &str, words: &[&str]) -> anyhow::Result<String> {
    kvorumctl(&[&["--endpoints", url, "--user=root:secret", "--command-timeout=20s"], words].concat())
}

/// The report, without wrapped lines. Its exit status depends on the disk of the machine.
fn doctor(url: &str, flags: &[&str]) -> anyhow::Result<String> {
    let words = ["--endpoints", url, "--user=root:secret", "--command-timeout=20s", "doctor"];
    Ok(stdout_text(&run_with_env(&[&words, flags].concat(), &[("COLUMNS", "500")])?))
}

/// Waits for a finding in the JSON report.
fn wait_for_finding(url: &str, level: &str, area: &str, words: &str) -> anyhow::Result<()> {
    let is_wanted = |finding: &&Value| {
        let text = finding["text"].as_str().unwrap_or_default();
        finding["level"] == level && finding["area"] == area && text.contains(words)
    };
    let found = until(TIMEOUT, || {
        let report: Value = serde_json::from_str(&doctor(url, &["-w", "json"]).ok()?).ok()?;
        report["findings"].as_array()?.iter().find(is_wanted).map(drop)
    });
    found.with_context(|| format!("no {level} of {area} has {words:?}: {:?}", doctor(url, &[])))
}

fn start_cluster(program: &ServerBinary, members: usize, flags: &[&str]) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(program, members))?;
    for number in 0..members {
        let flags = flags.iter().chain(&["--bcrypt-cost=4"]).map(|flag| (*flag).to_owned());
        cluster.member_mut(number).setup.flags.extend(flags);
    }
    cluster.start_all()?;
    Ok(cluster)
}

#[test]
fn doctor_reports_missing_compaction_backups_and_authentication() -> anyhow::Result<()> {
    let mut cluster = start_cluster(&ServerBinary::kvorum()?, 1, &["--quota-backend-bytes=8MiB"])?;
    let (url, client) = (cluster.member(0).setup.client_url(), cluster.member(0).client()?);
    wait_for_finding(&url, "note", "compaction", "v2 needs no compaction")?;
    wait_for_finding(&url, "note", "backup", "no member that answers writes automatic backups")?;
    wait_for_finding(&url, "note", "config", "authentication is off")?;

    (0..20).try_for_each(|_| client.put("key", &"x".repeat(100_000)).map(drop))?;
    wait_for_finding(&url, "warning", "compaction", "NOSPACE")?;
    // As the Kubernetes API server does.
    run(&url, &["compaction", "10"])?;
    wait_for_finding(&url, "ok", "compaction", "a client compacted")?;
    create_users(|words| kvorumctl(&[&["--endpoints", &url], words].concat()).map(drop))?;
    wait_for_finding(&url, "ok", "config", "authentication is on")?;

    let snapshots = tempfile::tempdir()?;
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.flags.extend([
        "--auto-compaction-retention=8h".to_owned(),
        "--enable-v2=false".to_owned(),
        format!("--snapshot-dir={}", snapshots.path().display()),
    ]);
    cluster.restart(0)?;
    wait_for_finding(&url, "ok", "compaction", "automatic compaction is on")?;
    wait_for_finding(&url, "ok", "config", "authentication is on")?;
    wait_for_finding(&url, "ok", "backup", "can restore")?;
    cluster.mark_passed()
}

#[test]
fn doctor_merges_fine_members_only_in_its_default_output() -> anyhow::Result<()> {
    let mut cluster = start_cluster(&ServerBinary::kvorum()?, 3, &[])?;
    cluster.wait_leader()?;
    let url = cluster.member(0).setup.client_url();
    for (flags, expected) in [(&[][..], 1), (&["--all"], 3), (&["-w", "jsonl"], 3)] {
        let count =
            || Some(doctor(&url, flags).ok()?.lines().filter(|line| line.contains("files open")).count());
        let found = until(TIMEOUT, || count().filter(|count| *count == expected));
        found.with_context(|| format!("{flags:?}: {:?}", doctor(&url, flags)))?;
    }
    let report = doctor(&url, &[])?;
    ensure!(report.contains("3 members)"), "{report}");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn doctor_applies_the_checklist_to_etcd() -> anyhow::Result<()> {
    let cluster = start_cluster(&ServerBinary::etcd_release(EtcdRelease::V3_5)?, 1, &["--enable-v2"])?;
    let (url, client) = (cluster.member(0).setup.client_url(), cluster.member(0).client()?);
    (0..3).try_for_each(|_| client.put("key", "value").map(drop))?;
    wait_for_finding(&url, "note", "compaction", "not all members report")?;
    run(&url, &["compaction", "3"])?;
    wait_for_finding(&url, "ok", "compaction", "the history was compacted")?;
    create_users(|words| kvorumctl(&[&["--endpoints", &url], words].concat()).map(drop))?;
    wait_for_finding(&url, "warning", "config", "v2 is open")?;
    cluster.mark_passed()
}
