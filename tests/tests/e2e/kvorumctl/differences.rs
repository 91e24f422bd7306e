//! `doctor` names the member whose settings differ, and the reports need no login if the quorum is lost.

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::{create_users, kvorumctl};
use ::tests::operator_actions::register_member;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};

use crate::kvorumctl::{TIMEOUT, run_with_env, stderr_text, stdout_text};

fn add_flags(cluster: &mut Cluster, number: usize, flags: &str) {
    cluster.member_mut(number).setup.flags.extend(flags.split_whitespace().map(str::to_owned));
}

/// Waits until `doctor` has exactly one line about settings, which has this level and this text.
fn wait_for_settings(endpoints: &str, level: &str, text: &str) -> anyhow::Result<String> {
    let words = ["--endpoints", endpoints, "--command-timeout=20s", "doctor"];
    let doctor = || run_with_env(&words, &[("COLUMNS", "2000")]).map(|output| stdout_text(&output));
    let found = until(TIMEOUT, || {
        let report = doctor().ok()?;
        let is_about_settings = |line: &&str| line.split_whitespace().nth(1) == Some("settings");
        let [line] = report.lines().filter(is_about_settings).collect::<Vec<_>>()[..] else { return None };
        (line.starts_with(level) && line.contains(text)).then(|| line.to_owned())
    });
    found.with_context(|| format!("no {level} has {text:?}: {:?}", doctor()))
}

#[test]
fn doctor_names_the_member_whose_settings_differ() -> anyhow::Result<()> {
    const USUAL: &str = "--quota-backend-bytes=4GiB --auto-compaction-retention=8h";
    let backups = tempfile::tempdir()?;
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 2))?;
    add_flags(&mut cluster, 0, USUAL);
    add_flags(&mut cluster, 0, &format!("--snapshot-dir={} --snapshot-keep=3", backups.path().display()));
    add_flags(
        &mut cluster,
        1,
        "--quota-backend-bytes=4294967296 --auto-compaction-retention=480m --log-level=debug",
    );
    cluster.start_all()?;
    let voter = cluster.member(0).setup.client_url();
    wait_for_settings(&voter, "ok", "are equal")?;

    let learner = register_member(&mut cluster, &[0], &["--learner"])?;
    add_flags(
        &mut cluster,
        learner,
        "--auto-compaction-retention=8h --max-txn-ops=64 --ui-cert-users=hidden",
    );
    add_flags(&mut cluster, learner, &format!("--max-level={}", types::LEVEL));
    cluster.spawn_member(learner)?;
    // A learner does not list the members.
    let endpoints = format!("{},{voter}", cluster.member(learner).setup.client_url());
    let line =
        wait_for_settings(&endpoints, "warning", "--quota-backend-bytes is 2GiB on m3, but 4GiB on m1, m2")?;
    for text in
        ["--max-txn-ops is 64 on m3, but 128 on m1, m2", "--max-level is", "--ui-cert-users is digest"]
    {
        ensure!(line.contains(text), "{line}");
    }
    ensure!(line.matches("--").count() == 4 && !line.contains("hidden"), "{line}");
    cluster.mark_passed()
}

#[test]
fn reports_show_the_survivor_although_no_login_is_possible() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&["--bcrypt-cost=4"]);
    let mut cluster = Cluster::start(&config)?;
    let urls = [0, 1, 2].map(|number| cluster.member(number).setup.client_url());
    let id = format!("{:x}", cluster.member(0).client()?.member_id()?);
    create_users(|words| kvorumctl(&[&["--endpoints", &urls[0]], words].concat()).map(drop))?;
    cluster.kill_members(&[1, 2])?;
    cluster.member(0).wait_no_leader()?;
    // Without a time limit, a command ends only if it does not wait for the login.
    let run = |endpoints: &str, words: &[&str]| {
        let flags = ["--endpoints", endpoints, "--user=root:secret", "--command-timeout=0"];
        run_with_env(&[&flags[..], words].concat(), &[("COLUMNS", "2000")])
    };
    let has_line =
        |text: &str, parts: &[&str]| text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
    let all = urls.join(",");

    let status = run(&all, &["status"])?;
    let table = stdout_text(&status);
    ensure!(has_line(&table, &[&urls[0], &id, "no leader"]), "{status:?}");
    ensure!(has_line(&table, &[&urls[1], " down "]) && has_line(&table, &[&urls[2], " down "]), "{status:?}");
    ensure!(
        stderr_text(&status).contains("a login needs a quorum") && !status.status.success(),
        "{status:?}"
    );

    let doctor = stdout_text(&run(&all, &["doctor"])?);
    ensure!(has_line(&doctor, &["bad", "there is no leader"]), "{doctor}");
    ensure!(
        has_line(&doctor, &[&urls[1], "is down"]) && doctor.contains("a login needs a quorum"),
        "{doctor}"
    );

    let top = stdout_text(&run(&all, &["top", "--once"])?);
    ensure!(top.contains("no leader") && top.contains("down"), "{top}");

    let endpoint = run(&urls[0], &["endpoint", "status"])?;
    ensure!(
        has_line(&stdout_text(&endpoint), &[&id, "no leader"]) && !endpoint.status.success(),
        "{endpoint:?}"
    );
    cluster.mark_passed()
}
