//! Which simple tokens a member learns from its peers.

use ::tests::cluster::{ClusterConfig, LinkState, program_under_test};
use ::tests::operator_actions::restore_snapshot;
use ::tests::{Cluster, http1, until};
use anyhow::{Context, ensure};
use serde_json::json;

use crate::auth::user_client::{TIMEOUT, UserClient, enable_auth, header_pair};
use crate::support::{make_leader, write_until_wal_truncated};

const PASSWORD: &str = "long-Password-3141";
const UNAVAILABLE: u16 = 14;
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

/// The code of a read, once the member has fetched all tokens that it can.
fn final_code(cluster: &Cluster, number: usize, user: &UserClient) -> anyhow::Result<u16> {
    until(TIMEOUT, || read_code(cluster, number, user).ok().filter(|code| *code != UNAVAILABLE))
        .context("no answer")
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
            ensure!(final_code(&cluster, number, ended)? == UNAUTHENTICATED);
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
        ensure!(final_code(&cluster, number, &ended)? == UNAUTHENTICATED);
    }
    cluster.mark_passed()
}

/// Returns what the console's route says about the token.
fn log_out(user: &UserClient) -> anyhow::Result<String> {
    let token = user.token.as_deref().context("no token")?;
    let headers = [header_pair("X-Kvorum-Console", "1"), header_pair("Authorization", token)];
    let request = http1::encode_request("POST", "/ui/api/v3/auth/logout", &headers, Some(b""));
    Ok(http1::send_on_new_connection(user.address, &request, TIMEOUT)?.body_text())
}

#[test]
fn logout_ends_only_its_token_also_at_a_member_that_was_away() -> anyhow::Result<()> {
    let mut cluster = start_cluster_with_links()?;
    let (ended, kept) = (log_in(&cluster, "root")?, log_in(&cluster, "root")?);
    ensure!(read_code(&cluster, 2, &ended)? == 0);
    cluster.links().partition(&[2], &[0, 1], LinkState::Cut);
    ensure!(log_out(&ended)? == r#"{"token":"ended"}"#);
    cluster.links().heal();
    until(TIMEOUT, || read_code(&cluster, 2, &kept).ok().filter(|code| *code == 0))
        .context("a login has ended")?;
    cluster.member_mut(1).terminate()?;
    cluster.restart(1)?;
    for number in 0..3 {
        ensure!(final_code(&cluster, number, &kept)? == 0);
        ensure!(final_code(&cluster, number, &ended)? == UNAUTHENTICATED);
    }
    cluster.mark_passed()
}

#[test]
fn logout_is_not_proposed_while_the_level_is_held() -> anyhow::Result<()> {
    let config =
        ClusterConfig::new(&program_under_test()?, 1).with_flags(&["--bcrypt-cost=4", "--max-level=7"]);
    let cluster = Cluster::start(&config)?;
    enable_auth(cluster.member(0).address(), PASSWORD, PASSWORD)?;
    let root = log_in(&cluster, "root")?;
    ensure!(log_out(&root)? == r#"{"token":"level-too-low"}"# && read_code(&cluster, 0, &root)? == 0);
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
fn crash_does_not_revive_an_expired_token() -> anyhow::Result<()> {
    let mut cluster = start_cluster("2")?;
    let (used, expired) = (log_in(&cluster, "root")?, log_in(&cluster, "root")?);
    used.call_json("Lease/LeaseGrant", &json!({"ID": 1, "TTL": 4}))?.into_body()?;
    let has_ended = || {
        let lease =
            log_in(&cluster, "root").ok()?.call_json("Lease/LeaseTimeToLive", &json!({"ID": 1})).ok()?;
        (lease.body["TTL"] == "-1").then_some(())
    };
    until(TIMEOUT, has_ended).context("the lease stays")?;
    cluster.kill_members(&[2])?;
    cluster.restart(2)?;
    ensure!(final_code(&cluster, 2, &expired)? == UNAUTHENTICATED);
    cluster.mark_passed()
}

/// Member 2 is absent while two users log in, until the token of one has expired. It then gets both logins from the log.
fn check_catch_up(
    leave: impl FnOnce(&mut Cluster) -> anyhow::Result<()>,
    come_back: impl FnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let flags = ["--bcrypt-cost=4", "--auth-token-ttl=5"];
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_links().with_flags(&flags))?;
    make_leader(&mut cluster, 0)?;
    enable_auth(cluster.member(0).address(), PASSWORD, PASSWORD)?;
    leave(&mut cluster)?;
    let (used, expired) = (log_in(&cluster, "root")?, log_in(&cluster, "root")?);
    used.call_json("Lease/LeaseGrant", &json!({"ID": 1, "TTL": 7}))?.into_body()?;
    let lease = || used.call_json("Lease/LeaseTimeToLive", &json!({"ID": 1}));
    until(TIMEOUT, || lease().ok().filter(|lease| lease.body["TTL"] == "-1")).context("the lease stays")?;
    come_back(&mut cluster)?;
    // Meanwhile, the token stays in use.
    until(TIMEOUT, || (lease().is_ok() && cluster.member(2).is_healthy()).then_some(()))
        .context("it stays behind")?;
    let code = until(TIMEOUT, || {
        lease().and_then(|_| read_code(&cluster, 2, &used)).ok().filter(|code| *code != UNAVAILABLE)
    });
    ensure!(code == Some(0), "{code:?}");
    for number in [2, 0, 1] {
        ensure!(final_code(&cluster, number, &expired)? == UNAUTHENTICATED);
    }
    cluster.mark_passed()
}

#[test]
fn member_accepts_only_tokens_in_use_after_a_partition() -> anyhow::Result<()> {
    check_catch_up(
        |cluster| {
            cluster.links().partition(&[2], &[0, 1], LinkState::Cut);
            Ok(())
        },
        |cluster| {
            cluster.links().heal();
            Ok(())
        },
    )
}

#[test]
fn member_accepts_only_tokens_in_use_after_a_pause() -> anyhow::Result<()> {
    check_catch_up(|cluster| cluster.member_mut(2).pause(), |cluster| cluster.member_mut(2).resume())
}

#[test]
fn member_accepts_only_tokens_in_use_after_a_restart() -> anyhow::Result<()> {
    check_catch_up(|cluster| cluster.kill_members(&[2]), |cluster| cluster.member_mut(2).spawn())
}

#[test]
fn restored_members_take_no_token_from_the_history_that_was_given_up() -> anyhow::Result<()> {
    let mut cluster = start_cluster("300")?;
    let file = cluster.dir().join("snapshot.db");
    let (endpoint, user) =
        (format!("--endpoints={}", cluster.member(0).address()), format!("--user=root:{PASSWORD}"));
    ::tests::etcdctl::kvorumctl(&[
        &endpoint,
        &user,
        "--dial-timeout=30s",
        "snapshot",
        "save",
        &file.to_string_lossy(),
    ])?;
    let restore = |cluster: &mut Cluster, numbers: &[usize]| {
        cluster.kill_members(numbers)?;
        for number in numbers {
            cluster.member(*number).wipe()?;
            restore_snapshot(cluster, *number, &file, "restored")?;
        }
        cluster.start_members(numbers)
    };
    restore(&mut cluster, &[0, 1, 2])?;
    let given_up = log_in(&cluster, "root")?;
    ensure!(read_code(&cluster, 2, &given_up)? == 0);
    cluster.member(2).wait_history_id()?;
    restore(&mut cluster, &[0, 1])?;
    for number in [0, 1] {
        ensure!(final_code(&cluster, number, &given_up)? == UNAUTHENTICATED);
    }
    cluster.mark_passed()
}

#[test]
fn member_that_still_fetches_calls_no_token_invalid_and_serves_logins() -> anyhow::Result<()> {
    let flags = ["--bcrypt-cost=4", "--heartbeat-interval=500", "--election-timeout=2500"];
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_links().with_flags(&flags))?;
    make_leader(&mut cluster, 0)?;
    enable_auth(cluster.member(0).address(), PASSWORD, PASSWORD)?;
    let (root, ended) = (log_in(&cluster, "root")?, log_in(&cluster, "alice")?);
    root.call_json("Auth/UserChangePassword", &json!({"name": "alice", "password": PASSWORD}))?
        .into_body()?;
    cluster.member_mut(2).terminate()?;
    // With these timers, the attempt to reach that peer takes ten seconds.
    cluster.links().set_both_directions(1, 2, LinkState::Silent);
    cluster.restart(2)?;
    let put = ended.with_member_address(cluster.member(2).address()).put("a")?;
    // Only after this text does Go's client repeat a write.
    ensure!(put.code == UNAVAILABLE && put.text == "there is no connection available", "{put:?}");
    ensure!(read_code(&cluster, 2, &root)? == 0);
    UserClient::log_in(cluster.member(2).address(), "alice", PASSWORD)?;
    ensure!(final_code(&cluster, 2, &ended)? == UNAUTHENTICATED);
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
