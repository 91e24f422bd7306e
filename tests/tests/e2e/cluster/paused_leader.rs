//! A leader is paused for three election timeouts while the others elect a new leader and write. Then it is resumed.
//!
//! The old leader still considers itself the leader, but its responses must be correct, both to requests that waited
//! in its sockets during the pause, and to those that arrive right after it. With `CLUSTER_OF=etcd`, the test
//! of leases can fail: the resumed leader of etcd 3.4.23 revokes leases that were renewed at the new leader.

use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, ServerBinary, client, until};
use anyhow::{Context, bail, ensure};

/// How often the leader is paused.
const CYCLES: usize = 4;

/// Connections to the leader with waiting reads, and reads per connection.
const CONNECTIONS: usize = 4;
const READS: usize = 8;

/// Timeout for responses.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for an expiry.
const EXPIRY_TIMEOUT: Duration = Duration::from_mins(1);

/// In seconds.
const LEASE_TTL: i64 = 4;

/// Pauses the leader `old`, calls `meanwhile` with the new leader once the others have one, and resumes the old one.
fn pause_leader(
    cluster: &Cluster,
    old: usize,
    meanwhile: impl FnOnce(&Cluster, usize) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let others = cluster.other_members(old);
    let began = Instant::now();
    cluster.member(old).pause()?;
    let new = cluster.wait_leader_among(&others)?;
    meanwhile(cluster, new)?;
    let left = cluster.settings().three_election_timeouts().saturating_sub(began.elapsed());
    // Reason to sleep: the pause must last longer than three election timeouts.
    thread::sleep(left);
    cluster.member(old).resume()
}

/// The number of correct responses of leaders that were paused, and a list of stale ones.
fn read_from_paused_leaders(program: &ServerBinary) -> anyhow::Result<(usize, Vec<String>)> {
    let mut cluster = Cluster::start(&ClusterConfig::new(program, 3).with_timing(50, 500))?;
    let (mut right, mut stale) = (0, Vec::new());
    for cycle in 0..CYCLES {
        let wanted = cycle.to_string();
        let leader = cluster.wait_leader()?;
        let address = cluster.member(leader).address();
        let clients: Vec<Client> = (0..CONNECTIONS)
            .map(|_| Client::with_timeout(address, TIMEOUT))
            .collect::<anyhow::Result<_>>()?;
        clients.iter().try_for_each(|client| client.get("k").map(|_| ()))?;
        let mut waiting = Vec::new();
        pause_leader(&cluster, leader, |cluster, new| {
            cluster.member(new).client()?.put("k", &wanted)?;
            waiting = clients.iter().flat_map(|client| (0..READS).map(|_| client.spawn_get("k"))).collect();
            Ok(())
        })?;
        let client = clients.first().context("a client")?;
        let mut answers: Vec<_> = (0..READS).map(|_| client.get("k")).collect();
        for read in waiting {
            answers.push(client::runtime().block_on(read).context("a read panicked")?);
        }
        for answer in answers.into_iter().flatten() {
            if answer.as_deref() == Some(wanted.as_str()) {
                right += 1;
            } else {
                stale.push(format!("cycle {cycle}: {answer:?}"));
            }
        }
        cluster.wait_ready()?;
    }
    cluster.mark_passed()?;
    Ok((right, stale))
}

#[test]
fn paused_leader_serves_no_stale_read() -> anyhow::Result<()> {
    let (right, stale) = read_from_paused_leaders(&program_under_test()?)?;
    ensure!(stale.is_empty(), "stale reads: {stale:?}");
    ensure!(right >= CYCLES, "only {right} reads were answered");
    Ok(())
}

#[test]
fn paused_leader_expires_no_renewed_v2_key() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_timing(50, 500))?;
    // On a busy machine the key can expire before it is renewed. That proves nothing, so the TTL is doubled.
    for ttl in [2, 4, 8, 16, 32] {
        let leader = cluster.wait_leader()?;
        let (key, witness) = (format!("/renewed-{ttl}"), format!("/witness-{ttl}"));
        for path in [&key, &witness] {
            v2_client(&cluster, leader).request_with_retry(
                "PUT",
                path,
                &[("value", "x"), ("ttl", &ttl.to_string())],
            )?;
        }
        let mut is_renewed = false;
        pause_leader(&cluster, leader, |cluster, new| {
            let refresh = [("ttl", "3600"), ("refresh", "true"), ("prevExist", "true")];
            is_renewed = v2_client(cluster, new).request_with_retry("PUT", &key, &refresh)?.status == 200;
            // When the witness is gone, the key is due too, as far as the old leader knows.
            let is_gone =
                || (v2_client(cluster, new).request("GET", &witness, &[]).ok()?.status == 404).then_some(());
            until(EXPIRY_TIMEOUT, is_gone).context("the witness does not expire")
        })?;
        cluster.wait_ready()?;
        if is_renewed {
            // Whatever the old leader proposed when it was resumed is in the log before this write.
            v2_client(&cluster, leader).request_with_retry("PUT", "/after", &[("value", "x")])?;
            for number in 0..3 {
                let response = v2_client(&cluster, number).request_with_retry(
                    "GET",
                    &format!("{key}?quorum=true"),
                    &[],
                )?;
                ensure!(response.status == 200, "the renewed key has expired: {response:?}");
            }
            return cluster.mark_passed();
        }
    }
    bail!("the key always expired before it could be renewed")
}

fn v2_client(cluster: &Cluster, number: usize) -> V2Client {
    V2Client::new(&[cluster.member(number).address()], EXPIRY_TIMEOUT)
}

#[test]
fn paused_leader_revokes_no_renewed_lease() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_timing(50, 500))?;
    for cycle in 0..CYCLES {
        let leader = cluster.wait_leader()?;
        let client = cluster.member(leader).client()?;
        let (key, witness) = (format!("leased-{cycle}"), format!("witness-{cycle}"));
        let lease = client.grant_lease(LEASE_TTL)?;
        client.put_with_lease(&key, lease)?;
        client.put_with_lease(&witness, client.grant_lease(LEASE_TTL)?)?;
        let renew = |cluster: &Cluster, number: usize| {
            cluster.etcdctl(&[number], &["lease", "keep-alive", "--once", &format!("{lease:x}")])
        };
        pause_leader(&cluster, leader, |cluster, new| {
            // When the witness is gone, the lease has expired too, as far as the old leader knows.
            let client = cluster.member(new).client()?;
            let is_gone = || renew(cluster, new).ok().and(client.get(&witness).ok()?.is_none().then_some(()));
            until(EXPIRY_TIMEOUT, is_gone).context("the lease was lost, or the witness does not expire")
        })?;
        // Whatever the old leader proposed when it was resumed is in the log before this write.
        let other = cluster.other_members(leader)[0];
        let written =
            until(EXPIRY_TIMEOUT, || renew(&cluster, other).and_then(|_| client.put("after", "x")).ok());
        written.context("the lease was lost, or the old leader accepts no write")?;
        ensure!(client.get(&key)?.is_some(), "cycle {cycle}: the renewed lease was revoked");
        cluster.wait_ready()?;
    }
    cluster.mark_passed()
}
