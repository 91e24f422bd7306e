//! A cluster with an active site and a standby site. These tests run with Kvorum only.
//!
//! Unless a test says otherwise, `east` is active, and its members come before those of `west`.

mod cut_off;
mod joining;
mod permissions;
mod refusals;
mod reports;
mod serving;
mod switchover;

use std::time::Duration;

use ::tests::cluster::sites::{self, EAST, WEST};
use ::tests::cluster::{ClusterConfig, Member};
use ::tests::http1::{Reply, encode_request, send_on_new_connection};
use ::tests::{Cluster, ServerBinary};

use crate::recovery::expect_output;

const TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn config(east: usize) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, east))
}

pub(crate) fn all_members(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.len()).collect()
}

/// The members of a site, in a cluster that has only those two.
pub(crate) fn members_of(cluster: &Cluster, site: &str) -> Vec<usize> {
    let size = cluster.settings().size;
    if site == WEST { (size..cluster.len()).collect() } else { (0..size).collect() }
}

/// Waits until all members are healthy, and moves the votes through the member `at`. Returns what the command printed.
pub(crate) fn switch_over(
    cluster: &Cluster,
    at: usize,
    site: &str,
    flags: &[&str],
) -> anyhow::Result<String> {
    sites::wait_healthy(cluster, &all_members(cluster))?;
    let printed = sites::promote(cluster, at, site, flags)?;
    let list = sites::list(cluster.member(at).address())?;
    anyhow::ensure!(list.has_all_votes(site), "the command has ended too early: {list:?}\n{printed}");
    sites::wait_active(cluster, &all_members(cluster), site)?;
    Ok(printed)
}

/// `site promote` at the first member must fail with these texts, and leave the votes where they are.
fn expect_refusal(cluster: &Cluster, site: &str, texts: &[&str]) -> anyhow::Result<()> {
    expect_output(&sites::promote_command(cluster, 0, site, &[])?.output()?, 1, texts)?;
    let list = sites::list(cluster.member(0).address())?;
    anyhow::ensure!(list.has_all_votes(EAST), "a refused promotion has had an effect: {list:?}");
    Ok(())
}

/// Restarts a member with another `--site`, or without the flag.
pub(crate) fn restart_at_site(
    cluster: &mut Cluster,
    number: usize,
    site: Option<&str>,
) -> anyhow::Result<()> {
    cluster.member_mut(number).terminate()?;
    sites::set_site(&mut cluster.member_mut(number).setup, site);
    cluster.spawn_member(number)
}

fn readyz(member: &Member) -> anyhow::Result<Reply> {
    Ok(send_on_new_connection(member.address(), &encode_request("GET", "/readyz", &[], None), TIMEOUT)?)
}
