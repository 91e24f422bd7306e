//! How far a cluster rises by itself, and `kvorumctl raise-level`.

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::metrics::metric_sum;
use ::tests::operator_actions::{restore_snapshot, save_snapshot};
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context as _, ensure};
use types::{LEVEL, PREVIOUS_LEVEL, SERVING_LEVEL_MIN};

use super::startup::{ALL, config, expect_value, lose_volumes, start, write};

fn cap(level: u32) -> String {
    format!("--max-level={level}")
}

fn level(cluster: &Cluster, number: usize) -> anyhow::Result<u32> {
    Ok(metric_sum(cluster.member(number).address(), "kvorum_cluster_level", "")? as u32)
}

fn run(cluster: &Cluster, number: usize, command: &str) -> anyhow::Result<String> {
    kvorumctl(&["--command-timeout=1m", "--endpoints", &cluster.member(number).setup.client_url(), command])
}

fn run_doctor(cluster: &Cluster) -> String {
    let report = run(cluster, 0, "doctor").unwrap_or_else(|warnings| warnings.to_string());
    report.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Restarts a member without its last flag.
fn remove_cap(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    if cluster.member_mut(number).is_running() {
        cluster.kill_members(&[number])?;
    }
    cluster.member_mut(number).setup.flags.pop();
    cluster.restart(number)
}

/// The command's answer has the level that the cluster has reached by itself.
fn expect_raise_from_previous_level(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    let printed = run(cluster, number, "raise-level")?;
    ensure!(printed.contains(&format!("risen from {PREVIOUS_LEVEL} to {LEVEL}")), "{printed}");
    cluster.wait_level(LEVEL)
}

#[test]
fn new_member_serves_at_its_highest_level_and_a_low_cap_counts_as_the_minimum() -> anyhow::Result<()> {
    for (max_level, wanted) in [(0, LEVEL), (PREVIOUS_LEVEL, PREVIOUS_LEVEL), (2, SERVING_LEVEL_MIN)] {
        let settings = ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[&cap(max_level)]);
        let mut cluster = Cluster::new_unstarted(&settings)?;
        cluster.restart(0)?;
        assert_eq!(level(&cluster, 0)?, wanted);
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn new_cluster_serves_without_a_late_member_and_rises_when_that_arrives() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?.with_timing(100, 2500))?;
    cluster.bootstrap_without(2)?;
    assert_eq!([level(&cluster, 0)?, level(&cluster, 1)?], [SERVING_LEVEL_MIN; 2]);
    write(&cluster, &[0, 1], "first")?;
    cluster.restart(2)?;
    cluster.wait_level(LEVEL)?;
    cluster.mark_passed()
}

#[test]
fn existing_cluster_stops_at_the_previous_level_and_the_command_names_each_obstacle() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&[&cap(SERVING_LEVEL_MIN)]))?;
    ensure!(run_doctor(&cluster).contains("--max-level holds it"));
    remove_cap(&mut cluster, 0)?;
    cluster.kill_members(&[2])?;
    cluster.wait_leader_among(&[0, 1])?;
    let refusal = run(&cluster, 0, "raise-level").err().context("the level has risen")?.to_string();
    for obstacle in ["m2 has a lower --max-level", "m3 does not answer"] {
        ensure!(refusal.contains(obstacle) && !refusal.contains("m1 "), "{refusal}");
    }

    for number in [2, 1] {
        remove_cap(&mut cluster, number)?;
    }
    cluster.wait_level(PREVIOUS_LEVEL)?;
    cluster.kill_members(&ALL)?;
    cluster.start_all()?;
    let doctor = run_doctor(&cluster);
    ensure!(doctor.contains("run `kvorumctl raise-level`"), "{doctor}");

    let follower = (cluster.wait_leader()? + 1) % 3;
    expect_raise_from_previous_level(&cluster, follower)?;
    ensure!(!run_doctor(&cluster).contains("raise-level"));
    cluster.kill_members(&[follower])?;
    let leader = cluster.wait_leader()?;
    ensure!(run(&cluster, leader, "raise-level")?.contains("already"));
    cluster.mark_passed()
}

#[test]
fn recovery_keeps_the_level() -> anyhow::Result<()> {
    for wanted in [SERVING_LEVEL_MIN, PREVIOUS_LEVEL] {
        let mut cluster = start(&config()?.with_flags(&[&cap(wanted)]))?;
        if wanted == PREVIOUS_LEVEL {
            remove_cap(&mut cluster, 0)?;
        }
        cluster.kill_members(&[1, 2])?;
        cluster.member(0).wait_no_leader()?;
        crate::recovery::recover(cluster.member(0), &["--lost=m2,m3"])?;
        expect_value(&cluster, &[0], "first")?;
        assert_eq!(level(&cluster, 0)?, wanted);
        cluster.member_mut(0).terminate()?;
        assert_eq!(cluster.member(0).format(), Some(wanted));
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn restored_cluster_has_the_previous_level_until_the_command() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let snapshot = save_snapshot(&cluster, 0)?;
    lose_volumes(&mut cluster, &ALL)?;
    ALL.into_iter().try_for_each(|number| restore_snapshot(&cluster, number, &snapshot, "restored"))?;
    cluster.start_all()?;
    expect_value(&cluster, &ALL, "first")?;
    expect_raise_from_previous_level(&cluster, 0)?;
    cluster.mark_passed()
}
