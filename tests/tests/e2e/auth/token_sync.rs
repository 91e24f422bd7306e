//! Which simple tokens a member learns from its peers.

use ::tests::cluster::{ClusterConfig, LinkState, program_under_test};
use ::tests::{Cluster, http1, until};
use anyhow::{Context, ensure};
use serde_json::json;

use crate::auth::user_client::{TIMEOUT, UserClient, enable_auth};
use crate::support::{make_leader, write_until_wal_truncated};

const PASSWORD: &str = "long-Password-3141";
const UNAUTHENTICATED: u16 = 16;

fn start_cluster(ttl: &str) -> anyhow::Result<Cluster> {
    let flags = ["--bcrypt-cost=4", "--auth-token-ttl", ttl];
    let cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&flags))?;
    enable_auth(cluster.member(0).address(), PASSWORD, PASSWORD)?;
    Ok(cluster)
}

/// Member 0 leads, so that the links of member 2 can be disturbed without an election.
fn start_cluster_with_links() -> anyhow::Result<Cluster> {
    let config = ClusterConfig::new(&program_under_test()?, 3).with_links().with_flags(&["--bcrypt-cost=4"]);
    let mut cluster = Cluster::start(&config)?;
    make_leader(&mut cluster, 0)?;
    enable_auth(cluster.member(0).address(), PASSWORD, PASSWORD)?;
    Ok(cluster)
}

fn log_in(cluster: &Cluster, user: &str) -> anyhow::Result<UserClient> {
    UserClient::log_in(cluster.member(0).address(), user, PASSWORD)
}

fn read_code(cluster: &Cluster, number: usize, user: &UserClient) -> anyhow::Result<u16> {
    Ok(user.with_member_address(cluster.member(number).address()).get("a")?.code)
}

#[test]
fn rolling_restart_keeps_logins_but_none_that_has_ended() -> anyhow::Result<()> {
    let mut cluster = start_cluster("300")?;
    let before_disable = log_in(&cluster, "root")?;
    before_disable.call_json("Auth/AuthDisable", &json!({}))?.into_body()?;
    UserClient::anonymous(before_disable.address).call_json("Auth/AuthEnable", &json!({}))?.into_body()?;
    let (root, old_password) = (log_in(&cluster, "root")?, log_in(&cluster, "alice")?);
    root.call_json("Auth/UserChangePassword", &json!({"name": "alice", "password": PASSWORD}))?
        .into_body()?;
    let bob = json!({"name": "bob", "password": PASSWORD});
    root.call_json("Auth/UserAdd", &bob)?.into_body()?;
    let deleted = log_in(&cluster, "bob")?;
    root.call_json("Auth/UserDelete", &json!({"name": "bob"}))?.into_body()?;
    root.call_json("Auth/UserAdd", &bob)?.into_body()?;
    for number in [0, 1, 2, 0] {
        cluster.member_mut(number).terminate()?;
        cluster.restart(number)?;
        ensure!(read_code(&cluster, number, &root)? == 0);
        for ended in [&before_disable, &old_password, &deleted] {
            ensure!(read_code(&cluster, number, ended)? == UNAUTHENTICATED);
        }
    }
    cluster.mark_passed()
}

#[test]
fn snapshot_ends_the_logins_whose_end_a_running_member_has_missed() -> anyhow::Result<()> {
    let cluster = start_cluster_with_links()?;
    let ended = log_in(&cluster, "root")?;
    ensure!(read_code(&cluster, 2, &ended)? == 0);
    cluster.links().partition(&[2], &[0, 1], LinkState::Cut);
    ended.call_json("Auth/AuthDisable", &json!({}))?.into_body()?;
    write_until_wal_truncated(&cluster, [0, 1])?;
    UserClient::anonymous(ended.address).call_json("Auth/AuthEnable", &json!({}))?.into_body()?;
    let current = log_in(&cluster, "root")?;
    cluster.links().heal();
    cluster.member(2).wait_log_text(&["fetched a snapshot"])?;
    until(TIMEOUT, || read_code(&cluster, 2, &current).ok().filter(|code| *code == 0))
        .context("the member does not learn of the new login")?;
    for number in 0..3 {
        ensure!(read_code(&cluster, number, &ended)? == UNAUTHENTICATED);
    }
    cluster.mark_passed()
}

#[test]
fn member_starts_with_its_logins_beside_a_silent_peer() -> anyhow::Result<()> {
    let mut cluster = start_cluster_with_links()?;
    let root = log_in(&cluster, "root")?;
    cluster.member_mut(2).terminate()?;
    cluster.links().set_both_directions(1, 2, LinkState::Silent);
    cluster.restart(2)?;
    ensure!(read_code(&cluster, 2, &root)? == 0);
    cluster.mark_passed()
}

#[test]
fn token_in_use_at_one_member_expires_at_none() -> anyhow::Result<()> {
    let cluster = start_cluster("5")?;
    let (used, unused) = (log_in(&cluster, "root")?, log_in(&cluster, "root")?);
    // Asking for a token would extend it, so a lease shows when its TTL is over.
    used.call_json("Lease/LeaseGrant", &json!({"ID": 1, "TTL": 7}))?.into_body()?;
    let lease = || used.call_json("Lease/LeaseTimeToLive", &json!({"ID": 1}));
    until(TIMEOUT, || lease().ok().filter(|lease| lease.body["TTL"] == "-1")).context("the lease stays")?;
    for number in 0..3 {
        ensure!(read_code(&cluster, number, &used)? == 0);
        ensure!(read_code(&cluster, number, &unused)? == UNAUTHENTICATED);
    }
    cluster.mark_passed()
}

#[test]
fn only_members_get_the_hashes() -> anyhow::Result<()> {
    let cluster = start_cluster("300")?;
    log_in(&cluster, "alice")?;
    let request = http1::encode_request("GET", "/kvorum/tokens?process=0&uses=0&after=", &[], None);
    let peer_port = cluster.member(0).setup.peer_url().trim_start_matches("http://").parse()?;
    for (address, status) in [(peer_port, 412), (cluster.member(0).address(), 404)] {
        let reply = http1::send_on_new_connection(address, &request, TIMEOUT)?;
        ensure!(reply.status == status && !reply.body_text().contains("alice"), "{}", reply.body_text());
    }
    cluster.mark_passed()
}
