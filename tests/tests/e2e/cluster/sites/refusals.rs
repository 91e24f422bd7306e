//! A site that is not fit to be the active one gets no vote, and the operator is told why.

use std::time::Duration;

use ::tests::Cluster;
use ::tests::cluster::sites::{self, EAST, WEST};
use ::tests::cluster::{LagInjector, LagKind, LinkState};
use ::tests::json::call_v3;
use anyhow::ensure;
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::json;

use super::{config, expect_refusal, restart_at_site, switch_over};
use crate::cluster::startup::{expect_value, write};
use crate::recovery::expect_output;
use crate::support::{insert_key_offline, live_database};

/// Waits until the first member lists the second with this problem.
fn wait_problem(cluster: &Cluster, problem: &str) -> anyhow::Result<()> {
    sites::wait_list(cluster, 0, |list| list.member("m2").is_some_and(|one| one.problem.contains(problem)))
        .map(drop)
}

#[test]
fn unknown_site_absent_member_and_different_data_are_refused() -> anyhow::Result<()> {
    let mut cluster = sites::start(&config(1)?, 1)?;
    write(&cluster, &[0, 1], "first")?;
    expect_refusal(&cluster, "north", &["no member is in this site", "east, west"])?;
    let invalid = call_v3(cluster.member(0).address(), "site/promote", &json!({"site": "a b"}));
    ensure!(format!("{invalid:?}").contains("the name of a site"), "{invalid:?}");
    let id = format!("{:x}", cluster.member(1).client()?.member_id()?);
    let single = cluster.etcdctl(&[0], &["member", "promote", &id]);
    ensure!(format!("{single:?}").contains("kvorumctl site promote"), "{single:?}");

    cluster.member_mut(1).terminate()?;
    expect_refusal(&cluster, WEST, &["m2 does not answer"])?;

    insert_key_offline(&live_database(cluster.member(1))?)?;
    cluster.spawn_member(1)?;
    // It may get its alarm before or during the command.
    sites::wait_list(&cluster, 0, |list| list.member("m2").is_some_and(|one| one.lag.is_some()))?;
    expect_refusal(&cluster, WEST, &["m2", "differs from"])?;
    write(&cluster, &[0], "second")?;
    cluster.mark_passed()
}

#[test]
fn smaller_site_needs_the_flag_that_accepts_fewer_failures() -> anyhow::Result<()> {
    let mut cluster = sites::start(&config(3)?, 1)?;
    expect_refusal(&cluster, WEST, &["0 instead of 1", "--accept-fewer-failures"])?;
    switch_over(&cluster, 0, WEST, &["--accept-fewer-failures"])?;
    cluster.kill_members(&[0, 1, 2])?;
    write(&cluster, &[3], "alone")?;
    cluster.start_all()?;
    switch_over(&cluster, 0, EAST, &[])?;
    expect_value(&cluster, &[0, 1, 2, 3], "alone")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: each refusal takes seconds"]
fn lagging_site_and_full_site_are_refused_until_they_are_repaired_needs_cc() -> anyhow::Result<()> {
    let mut cluster = sites::start_east(&config(1)?)?;
    let west = sites::prepare_standby(&mut cluster, WEST, 1)?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(1).setup);
    cluster.member_mut(1).setup.flags.push("--quota-backend-bytes=2000000".to_owned());
    sites::start_standby(&mut cluster, &west)?;

    // It answers, but stores nothing.
    cluster.member(1).inject_lag(LagKind::SyncLag, Duration::from_hours(1))?;
    write(&cluster, &[0], "missed")?;
    wait_problem(&cluster, "lags")?;
    expect_refusal(&cluster, WEST, &["m2 lags by"])?;
    cluster.kill_members(&west)?;
    cluster.member(1).inject_lag(LagKind::SyncLag, Duration::ZERO)?;
    sites::start_standby(&mut cluster, &west)?;

    let client = cluster.member(0).client()?;
    for number in 0..20 {
        client.put(&format!("large-{number}"), &Alphanumeric.sample_string(&mut rand::rng(), 200_000))?;
    }
    wait_problem(&cluster, "full")?;
    expect_refusal(&cluster, WEST, &["m2 has a full quota or disk"])?;
    cluster.member_mut(1).setup.flags.retain(|flag| !flag.starts_with("--quota"));
    restart_at_site(&mut cluster, 1, Some(WEST))?;
    switch_over(&cluster, 0, WEST, &[])?;
    expect_value(&cluster, &west, "missed")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: waits for the timeout of a read"]
fn standby_that_is_cut_off_is_not_promoted_and_names_the_failover() -> anyhow::Result<()> {
    let cluster = sites::start(&config(1)?.with_links(), 1)?;
    cluster.links().partition(&[0], &[1], LinkState::Cut);
    cluster.member(1).wait_no_leader()?;
    expect_output(&sites::promote_command(&cluster, 1, WEST, &[])?.output()?, 1, &["kvorum recover"])?;
    cluster.links().heal();
    sites::wait_healthy(&cluster, &[0, 1])?;
    write(&cluster, &[0, 1], "first")?;
    ensure!(
        sites::list(cluster.member(1).address())?.has_all_votes(EAST),
        "the refused command has had an effect"
    );
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: restarts three members"]
fn cluster_without_sites_and_voter_without_a_site_are_refused() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3)?)?;
    let promote = |cluster: &Cluster| anyhow::Ok(sites::promote_command(cluster, 0, EAST, &[])?.output()?);
    expect_output(&promote(&cluster)?, 1, &["the cluster has no sites"])?;
    for number in [0, 1] {
        restart_at_site(&mut cluster, number, Some(EAST))?;
        cluster.wait_ready()?;
    }
    sites::wait_healthy(&cluster, &[0, 1])?;
    expect_output(&promote(&cluster)?, 1, &["the voter m3 has no site"])?;
    restart_at_site(&mut cluster, 2, Some(EAST))?;
    sites::wait_active(&cluster, &[0, 1, 2], EAST)?;
    cluster.mark_passed()
}
