//! A standby member serves both APIs as a follower does.

use std::time::Duration;

use ::tests::cluster::{LinkState, Member, sites};
use ::tests::http1::{LineStream, encode_request};
use ::tests::json::{base64, call_v3};
use ::tests::v2::V2Client;
use ::tests::{Client, until};
use anyhow::{Context as _, ensure};
use serde_json::json;

use super::{TIMEOUT, config, readyz};
use crate::support::{next_change, open_watch, renew};

#[test]
fn standby_serves_both_apis_and_no_stale_read_while_it_is_cut_off() -> anyhow::Result<()> {
    let cluster = sites::start(&config(1)?.with_links(), 1)?;
    let (voter, standby) = (cluster.member(0), cluster.member(1));
    assert_eq!(readyz(standby)?.status, 200);
    ensure!(standby.client()?.status()?.is_learner, "it does not call itself a learner");
    check_keys(voter, standby)?;
    check_leases_and_locks(voter, standby)?;
    check_v2(voter, standby)?;

    standby.client()?.put("key", "old")?;
    cluster.links().partition(&[0], &[1], LinkState::Silent);
    voter.client()?.put("key", "new")?;
    let read = Client::with_timeout(standby.address(), Duration::from_millis(500))?.get("key");
    ensure!(read.is_err(), "a linearizable read returns {read:?}");
    assert_eq!(standby.client()?.get_serializable("key")?.as_deref(), Some("old"));
    until(TIMEOUT, || readyz(standby).ok().filter(|reply| reply.status == 503)).context("it stays ready")?;
    cluster.links().heal();
    let client = standby.client()?;
    assert_eq!(until(TIMEOUT, || client.get("key").ok()).flatten().as_deref(), Some("new"));
    cluster.mark_passed()
}

fn check_keys(voter: &Member, standby: &Member) -> anyhow::Result<()> {
    let (near, far) = (standby.client()?, voter.client()?);
    let first = near.put("key", "first")?;
    assert_eq!(far.get("key")?.as_deref(), Some("first"));
    let mut watch = open_watch(standby.address(), first + 1)?;
    let second = far.put("key", "second")?;
    assert_eq!(near.get("key")?.as_deref(), Some("second"));
    assert_eq!(next_change(&mut watch)?.events[0].kv.as_ref().map(|kv| kv.mod_revision), Some(second));

    let key = base64("key");
    let txn = json!({
        "compare": [{"key": key, "target": "MOD", "mod_revision": second}],
        "success": [{"request_put": {"key": key, "value": base64("third")}}],
    });
    assert_eq!(call_v3(standby.address(), "kv/txn", &txn)?["succeeded"], true);
    assert_ne!(call_v3(standby.address(), "kv/txn", &txn)?["succeeded"], true);
    assert_eq!(far.get("key")?.as_deref(), Some("third"));
    Ok(())
}

fn check_leases_and_locks(voter: &Member, standby: &Member) -> anyhow::Result<()> {
    let (near, far) = (standby.client()?, voter.client()?);
    let lease = near.grant_lease(3600)?;
    assert_eq!(renew(standby, lease)?, 3600);
    ensure!(near.time_to_live(lease)? > 0, "the lease is unknown");
    let lock = json!({"name": base64("lock"), "lease": lease.to_string()});
    call_v3(standby.address(), "lock/lock", &lock)?;
    assert_eq!(far.get_prefix("lock/")?.kvs.iter().map(|kv| kv.lease).collect::<Vec<_>>(), [lease]);
    near.revoke_lease(lease)?;
    assert_eq!((far.get_prefix("lock/")?.count, renew(standby, lease)?), (0, 0));
    Ok(())
}

fn check_v2(voter: &Member, standby: &Member) -> anyhow::Result<()> {
    let [mut far, mut near] = [voter, standby].map(|member| V2Client::new(&[member.address()], TIMEOUT));
    far.request("PUT", "/node", &[("value", "far")])?;
    assert_eq!(near.request("GET", "/node?quorum=true", &[])?.node("value"), "far");
    let mut wait = LineStream::open(
        standby.address(),
        &encode_request("GET", "/v2/keys/node?wait=true", &[], None),
        TIMEOUT,
    )?;
    wait.read_head()?;
    let written = near.request("PUT", "/node", &[("value", "near"), ("ttl", "1")])?;
    let event = wait.receive()?.context("the wait ends without an event")?;
    ensure!(event.contains(r#""value":"near""#), "{event}");
    let next = format!("/node?wait=true&waitIndex={}", written.modified_index() + 1);
    assert_eq!(near.request("GET", &next, &[])?.body["action"], "expire");
    Ok(())
}
