//! `--max-level`, which keeps a rollback possible.

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::metrics::wait_metric;
use ::tests::{Cluster, ServerBinary};
use anyhow::ensure;

fn wait_level(cluster: &Cluster, wanted: u32) -> anyhow::Result<()> {
    let level = wait_metric(cluster.member(0).address(), "kvorum_cluster_level", "", f64::from(wanted)..)?;
    assert_eq!(level as u32, wanted);
    Ok(())
}

fn run_doctor(cluster: &Cluster) -> String {
    let url = cluster.member(0).setup.client_url();
    let report = kvorumctl(&["--command-timeout=1m", "--endpoints", &url, "doctor"]);
    report.unwrap_or_else(|warnings| warnings.to_string()).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn doctor_does_not_blame_a_hold_that_is_not_reached() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 2))?;
    cluster.member_mut(0).setup.flags.push("--max-level=6".to_owned());
    cluster.member_mut(1).setup.flags.push("--max-level=5".to_owned());
    cluster.start_all()?;
    wait_level(&cluster, 5)?;
    let doctor = run_doctor(&cluster);
    ensure!(doctor.matches("--max-level holds").count() == 1, "{doctor}");
    ensure!(doctor.contains("It rises when all members run"), "{doctor}");
    cluster.mark_passed()
}

#[test]
fn level_rises_as_far_as_the_lowest_member_allows() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 2))?;
    cluster.member_mut(0).setup.flags.push("--max-level=5".to_owned());
    cluster.start_all()?;
    wait_level(&cluster, 5)?;
    let doctor = run_doctor(&cluster);
    ensure!(
        doctor.contains("level 5, which lacks sites") && doctor.contains("--max-level holds"),
        "{doctor}"
    );

    cluster.kill_members(&[1])?;
    cluster.member(0).wait_no_leader()?;
    let plan = cluster.member(0).recover(&["--lost=m2", "--dry-run"])?;
    ensure!(String::from_utf8_lossy(&plan.stdout).contains("also with --max-level"), "{plan:?}");

    cluster.kill_members(&[0])?;
    cluster.member_mut(0).setup.flags.pop();
    cluster.start_all()?;
    wait_level(&cluster, types::LEVEL)?;
    cluster.mark_passed()
}
