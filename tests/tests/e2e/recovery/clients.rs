//! What clients see of a recovery that loses writes.

use std::fs;

use ::tests::cluster::{LinkState, Member, Proxy, ProxyKind};
use ::tests::http1::{LineStream, encode_request};
use ::tests::json::{base64, call_v3};
use ::tests::operator_actions::wait_voters;
use ::tests::revision_clock::{self, ensure_jumped};
use ::tests::v2::V2Client;
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{
    LOST, expect_output, expect_recovered_once, recover, revision, start_named, start_without_quorum,
    without_survivor,
};
use crate::cluster::startup::{ALL, AUTO_REJOIN, TIMEOUT, config, lose_volumes, write};
use crate::counters::{LARGE_BUMP, NO_CLOCK, expect_compacted, expect_jump, expect_new_history, write_v2};
use crate::support::{make_leader, next_change, open_watch, renew};

/// A TTL that does not end during a test, in seconds.
pub(super) const LONG_TTL: i64 = 3600;

/// Grants a lease with the key `leased-TTL`, and waits until the first member has both.
pub(super) fn grant_with_key(cluster: &Cluster, ttl: i64) -> anyhow::Result<i64> {
    let client = cluster.member(0).client()?;
    let lease = client.grant_lease(ttl)?;
    client.put_with_lease(&format!("leased-{ttl}"), lease)?;
    Ok(lease)
}

#[test]
fn recovery_that_loses_writes_reuses_no_number_and_makes_watchers_list_again() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?.with_flags(&["--audit-log-path=audit.log"]))?;
    let kept = write_v2(cluster.member(0), "first")?;
    let lost = without_survivor(&mut cluster, |cluster| write_v2(cluster.member(1), "lost"))?;
    start_without_quorum(&mut cluster, 0)?;
    let since = revision_clock::now();
    let printed = recover(cluster.member(0), &[LOST])?;
    ensure!(printed.contains("lost: m") && printed.contains("Later writes are lost"), "{printed}");
    expect_recovered_once(&cluster, 0, "first")?;

    let member = cluster.member(0);
    let mut v2 = V2Client::new(&[member.address()], TIMEOUT);
    assert_eq!(v2.request("GET", "/node", &[])?.node("value"), "first");
    let now = expect_jump(member, since, &[kept, lost])?;
    assert_eq!(now.cluster_id, lost.cluster_id);
    let mut watch = open_watch(member.address(), now.revision as i64 + 1)?;
    let written = member.client()?.put("key", "recovered")?;
    assert_eq!(next_change(&mut watch)?.events[0].kv.as_ref().map(|kv| kv.mod_revision), Some(written));

    expect_output(&member.recover(&[LOST, "--yes"])?, 0, &["has already been recovered"])?;
    cluster.kill_members(&[0])?;
    cluster.restart(0)?;
    expect_recovered_once(&cluster, 0, "recovered")?;
    let audit = fs::read_to_string(cluster.member(0).dir().join("audit.log"))?;
    let lines: Vec<_> = audit.lines().filter(|line| line.contains("\"Recover\"")).collect();
    ensure!(lines.len() == 1 && lines[0].contains("m2") && lines[0].contains("m3"), "{audit}");
    cluster.mark_passed()
}

/// Sends a request, and waits until the member's log has grown. Returns the open request.
fn append_without_answer(member: &Member, request: &[u8]) -> anyhow::Result<LineStream> {
    let last_index = || member.peer_status().ok()?["handshake"]["lastEntry"][1].as_u64();
    let before = last_index().context("the end of the log")?;
    let pending = LineStream::open(member.address(), request, TIMEOUT)?;
    until(TIMEOUT, || last_index().filter(|index| *index > before)).context("the write is not appended")?;
    Ok(pending)
}

#[test]
fn uncommitted_writes_get_no_revision_that_the_lost_members_gave_to_other_values() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?.with_links())?;
    // It goes on leading, and appends writes, when it is cut off.
    cluster.member_mut(0).setup.flags.push("--election-timeout=50000".to_owned());
    cluster.start_all()?;
    cluster.member(0).wait_history_id()?;
    make_leader(&mut cluster, 0)?;
    let untouched = cluster.member(0).client()?.put("untouched", "")?;
    write_v2(cluster.member(0), "first")?;
    write(&cluster, &ALL, "first")?;

    cluster.links().partition(&[0], &[1, 2], LinkState::Cut);
    let put = json!({"key": base64("key"), "value": base64("pending")}).to_string();
    let _pending = [
        append_without_answer(
            cluster.member(0),
            &encode_request("POST", "/v3/kv/put", &[], Some(put.as_bytes())),
        )?,
        append_without_answer(
            cluster.member(0),
            &encode_request("PUT", "/v2/keys/node", &[], Some(b"value=pending")),
        )?,
    ];
    cluster.kill_members(&[0])?;
    write(&cluster, &[1, 2], "lost")?;
    write_v2(cluster.member(1), "lost")?;
    cluster.kill_members(&[1, 2])?;
    start_without_quorum(&mut cluster, 0)?;
    let since = revision_clock::now();
    recover(cluster.member(0), &[LOST])?;
    // The v2 index has jumped to the same value.
    let jumped = revision(cluster.member(0))?;
    ensure_jumped(jumped, since)?;

    for _ in 0..2 {
        let member = cluster.member(0);
        let key = member.client()?.get_prefix("key")?.kvs.remove(0);
        assert_eq!((&key.value[..], key.mod_revision), (&b"pending"[..], jumped));
        assert_eq!(member.client()?.get_prefix("untouched")?.kvs[0].mod_revision, untouched);
        let node = V2Client::new(&[member.address()], TIMEOUT).request("GET", "/node", &[])?;
        assert_eq!(node.node("value"), "pending");
        assert_eq!(node.modified_index(), jumped.unsigned_abs());
        cluster.kill_members(&[0])?;
        cluster.restart(0)?;
    }
    cluster.mark_passed()
}

#[test]
fn old_lease_keeps_its_key_and_is_renewed_by_no_later_leader() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?.with_flags(&AUTO_REJOIN))?;
    let old = grant_with_key(&cluster, LONG_TTL)?;
    assert_eq!(renew(cluster.member(0), old)?, LONG_TTL);
    lose_volumes(&mut cluster, &[1, 2])?;
    let printed = recover(cluster.member(0), &[LOST])?;
    ensure!(printed.contains("That deletes their keys, of which the cluster has 1."), "{printed}");
    let new = cluster.member(0).client()?.grant_lease(LONG_TTL)?;
    let check = |member: &Member| {
        assert_eq!((renew(member, old)?, renew(member, new)?), (0, LONG_TTL));
        ensure!(member.client()?.get(&format!("leased-{LONG_TTL}"))?.is_some(), "the key is gone too early");
        Ok(())
    };
    check(cluster.member(0))?;

    cluster.kill_members(&[0])?;
    cluster.start_members(&[0, 1])?;
    wait_voters(&cluster, 2)?;
    for leader in [0, 1] {
        make_leader(&mut cluster, leader)?;
        (0..2).try_for_each(|number| check(cluster.member(number)))?;
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=recovery: waits for the end of a lease"]
fn old_lease_gets_a_whole_ttl_and_then_ends_although_its_holder_sends_keep_alives() -> anyhow::Result<()> {
    const TTL: i64 = 20;
    let mut cluster = start_named(&config()?)?;
    let lease = grant_with_key(&cluster, TTL)?;
    let client = cluster.member(0).client()?;
    until(TIMEOUT, || client.time_to_live(lease).ok().filter(|left| *left <= TTL / 2)).context("it lasts")?;
    cluster.kill_members(&[1, 2])?;
    recover(cluster.member(0), &[LOST])?;
    let client = cluster.member(0).client()?;
    let left = client.time_to_live(lease)?;
    ensure!(left > TTL / 2, "the holder may have renewed it in the lost writes, and only {left} s are left");
    let is_gone = || {
        assert_eq!(renew(cluster.member(0), lease).ok()?, 0);
        client.get(&format!("leased-{TTL}")).ok()?.is_none().then_some(())
    };
    until(TIMEOUT, is_gone).context("the key stays")?;
    assert_eq!(client.time_to_live(lease)?, -1);
    cluster.mark_passed()
}

#[test]
fn options_keep_leases_and_set_the_jump_and_the_alarm_of_a_lost_member_ends() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?)?;
    let (lease, before) = (grant_with_key(&cluster, LONG_TTL)?, write_v2(cluster.member(0), "first")?);
    let id = cluster.member(1).client()?.member_id()?.to_string();
    let alarm =
        |cluster: &Cluster, body: Value| call_v3(cluster.member(0).address(), "maintenance/alarm", &body);
    alarm(&cluster, json!({"action": "ACTIVATE", "memberID": id, "alarm": "NOSPACE"}))?;
    ensure!(cluster.member(0).client()?.put("key", "refused").is_err(), "the alarm has no effect");
    cluster.kill_members(&[1, 2])?;

    let printed =
        recover(cluster.member(0), &[LOST, "--keep-leases", &format!("--bump-revision={LARGE_BUMP}")])?;
    ensure!(
        printed.contains("two holders") && printed.contains(&format!("by at least {LARGE_BUMP}")),
        "{printed}"
    );
    assert_eq!(alarm(&cluster, json!({}))?["alarms"], Value::Null);
    assert_eq!(renew(cluster.member(0), lease)?, LONG_TTL);
    let now = write_v2(cluster.member(0), "recovered")?;
    assert_eq!(
        (now.revision, now.v2_index),
        (before.revision + LARGE_BUMP, before.v2_index + LARGE_BUMP + 1)
    );
    write(&cluster, &[0], "recovered")?;
    cluster.mark_passed()
}

#[test]
fn recovery_without_the_clock_jumps_exactly_and_keeps_the_term_small() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?)?;
    let before = write_v2(cluster.member(0), "first")?;
    cluster.kill_members(&[1, 2])?;
    let printed = recover(cluster.member(0), &[LOST, NO_CLOCK, "--bump-revision=1000"])?;
    ensure!(printed.contains("by exactly 1000") && printed.contains("needs a larger"), "{printed}");
    let now = expect_new_history(cluster.member(0), &[before])?;
    assert_eq!((now.revision, now.v2_index), (before.revision + 1000, before.v2_index + 1001));
    assert_eq!(now.term / types::FORCED_TERMS, 1);
    cluster.mark_passed()
}

#[test]
fn watcher_behind_the_grpc_proxy_is_told_to_list_again() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?.with_links())?;
    let proxy = Proxy::start_with_cluster(&mut cluster, ProxyKind::Grpc)?;
    write(&cluster, &ALL, "first")?;
    let mut watch = open_watch(proxy.address, revision(cluster.member(0))? + 1)?;
    let lost = without_survivor(&mut cluster, |cluster| {
        assert_eq!(next_change(&mut watch)?.events.len(), 1);
        revision(cluster.member(1))
    })?;
    start_without_quorum(&mut cluster, 0)?;
    recover(cluster.member(0), &[LOST])?;
    expect_compacted(&mut watch, lost.unsigned_abs())?;

    let client = ::tests::Client::new(proxy.address)?;
    let listed = until(TIMEOUT, || client.get_prefix("key").ok()).context("the proxy does not serve")?;
    assert_eq!(listed.kvs[0].value, "first");
    assert_eq!(client.get_serializable("key")?.as_deref(), Some("first"));
    let mut watch = open_watch(proxy.address, listed.header.context("a header")?.revision + 1)?;
    let written = client.put("key", "recovered")?;
    assert_eq!(next_change(&mut watch)?.events[0].kv.as_ref().map(|kv| kv.mod_revision), Some(written));
    cluster.mark_passed()
}
