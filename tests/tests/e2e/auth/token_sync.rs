//! Which simple tokens a member learns from its peers.

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::{Cluster, http1, until};
use anyhow::{Context, ensure};
use serde_json::json;

use crate::auth::user_client::{TIMEOUT, UserClient, enable_auth};

const PASSWORD: &str = "long-Password-3141";
const UNAUTHENTICATED: u16 = 16;

fn start_cluster(ttl: &str) -> anyhow::Result<Cluster> {
    let flags = ["--bcrypt-cost=4", "--auth-token-ttl", ttl];
    let cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&flags))?;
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
    for number in [0, 1, 2, 0] {
        cluster.member_mut(number).terminate()?;
        cluster.restart(number)?;
        ensure!(read_code(&cluster, number, &root)? == 0);
        for ended in [&before_disable, &old_password] {
            ensure!(read_code(&cluster, number, ended)? == UNAUTHENTICATED);
        }
    }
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
