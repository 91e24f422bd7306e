//! Members whose name server is slow, or whose log output is blocked.

use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LagInjector, LagKind, program_under_test};
use ::tests::metrics::metric_sum;
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};

fn start_cluster_with_lag_injector() -> anyhow::Result<Cluster> {
    let mut cluster =
        Cluster::new_unstarted(&ClusterConfig::new(&program_under_test()?, 3).with_hostnames())?;
    let lag = LagInjector::compile_library(cluster.dir())?;
    (0..3).for_each(|number| lag.set_ld_preload(&mut cluster.member_mut(number).setup));
    cluster.start_all()?;
    Ok(cluster)
}

#[test]
fn member_rejoins_despite_slow_dns_needs_cc() -> anyhow::Result<()> {
    let mut cluster = start_cluster_with_lag_injector()?;
    cluster.member_mut(2).kill()?;
    (0..3).try_for_each(|number| {
        cluster.member(number).inject_lag(LagKind::LookupLag, Duration::from_secs(3))
    })?;
    cluster.restart(2)?;
    cluster.member(2).client()?.put("key", "value")?;
    ensure!(cluster.member(2).injected_delay_count(LagKind::LookupLag) > 0, "no lookup was delayed");
    cluster.mark_passed()
}

#[test]
fn blocked_log_output_blocks_neither_election_nor_shutdown_needs_cc() -> anyhow::Result<()> {
    let mut cluster = start_cluster_with_lag_injector()?;
    let leader = cluster.wait_leader()?;
    let others = cluster.other_members(leader);
    others.iter().try_for_each(|number| {
        cluster.member(*number).inject_lag(LagKind::LogLag, Duration::from_hours(1))
    })?;
    cluster.member_mut(leader).kill()?;
    let client = cluster.member(others[0]).client()?;
    until(Duration::from_secs(30), || client.put("key", "value").ok()).context("no write")?;
    ensure!(metric_sum(cluster.member(others[0]).address(), "kvorum_log_lines_dropped_total", "")? < 1.0);
    cluster.member_mut(others[0]).terminate()?;
    ensure!(!cluster.member(others[0]).log().contains("received signal"), "the log was not blocked");
    cluster.mark_passed()
}
