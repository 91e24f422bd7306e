//! Holders of leases: a live one keeps its lease, and a dead one loses it.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::ProxyKind;
use ::tests::keep_alive::KeepAliveStream;
use ::tests::{Client, client, until};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::LeaseKeepAliveRequest;
use proto::etcdserverpb::lease_client::LeaseClient;

use super::endpoints::AllowedFailures;
use super::half_failures::TortureRunContext;

const TTL_SECONDS: i64 = 5;
pub(super) const TTL: Duration = Duration::from_secs(TTL_SECONDS as u64);
/// A margin that leaves time for a follower that is paused, or for a proxy to leave a member.
pub(super) const RENEW_MARGIN: Duration = Duration::from_secs(4);
/// The leases of one stream, whose ends are spread over the TTL.
const LEASES: u32 = 20;
/// Behind a proxy, each renewal may take a connection. Over a long link, each grant takes a round trip.
const LEASES_FEW: u32 = 2;
/// After this time, a holder that may change its member does so.
const RENEW_TIMEOUT: Duration = Duration::from_secs(1);
const RENEW_INTERVAL: Duration = Duration::from_millis(200);
/// What a busy machine may add to the life of a lease.
const SLACK: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Renews each lease `margin` before its end, without waiting for answers. Returns the number of renewals.
pub(super) fn run_keep_alive_loop(
    run: &TortureRunContext,
    member: usize,
    margin: Duration,
) -> anyhow::Result<u64> {
    let (client, address) = (run.route.client(member, TIMEOUT)?, run.route.address(member));
    let stream = match run.route.proxy {
        None => KeepAliveStream::open(address)?,
        Some(ProxyKind::Grpc) => KeepAliveStream::open_reconnecting(address)?,
        // The gateway cannot move a stream, and the v2 proxy carries none.
        Some(ProxyKind::Gateway | ProxyKind::V2) => KeepAliveStream::open_json(address),
    };
    let count = if run.route.failures == AllowedFailures::Load { LEASES } else { LEASES_FEW };
    // The lease, when it was last asked for, and whether that has always been in time.
    let mut leases = Vec::new();
    for _ in 0..count {
        leases.push((Instant::now(), grant_lease(run, &client)?, true));
        stream.send(leases[leases.len() - 1].1)?;
        stream.receive()?;
    }
    run.holders.fetch_add(1, Ordering::Relaxed);
    let (mut sent, mut next) = (Vec::new(), Instant::now());
    for turn in (0..leases.len()).cycle().take_while(|_| run.is_active()) {
        // Reason to sleep: a renewal matters most shortly before the end.
        thread::sleep(next.saturating_duration_since(Instant::now()));
        next += TTL.saturating_sub(margin) / count;
        let (asked, id, is_in_time) = &mut leases[turn];
        let before = std::mem::replace(asked, Instant::now());
        stream.send(*id)?;
        *is_in_time &= before.elapsed() + margin / 2 < TTL;
        sent.push((*id, *is_in_time));
    }
    let mut renewed = 0;
    for (id, is_in_time) in sent {
        let answer = stream.receive()?;
        ensure!(
            answer == (id, TTL_SECONDS) || !is_in_time,
            "lease {id} was renewed in time, and got {answer:?}"
        );
        renewed += u64::from(is_in_time);
    }
    Ok(renewed)
}

/// Renews a lease, at the next member after each error. An outage may end the lease, but not within the TTL of an
/// acknowledged renewal. Returns the number of renewals.
pub(super) fn renew_at_any_member(run: &TortureRunContext, mut member: usize) -> anyhow::Result<u64> {
    let grant = |member| anyhow::Ok((Instant::now(), grant_lease(run, &run.route.client(member, TTL)?)?));
    let ((mut renewed_at, mut id), mut renewed) = (grant(member)?, 0);
    run.holders.fetch_add(1, Ordering::Relaxed);
    while run.is_active() {
        let (asked, mut leases) =
            (Instant::now(), LeaseClient::new(run.route.connect(member, RENEW_TIMEOUT)?));
        let call = async {
            let request = tokio_stream::once(LeaseKeepAliveRequest { id });
            leases.lease_keep_alive(request).await.ok()?.into_inner().message().await.ok()?
        };
        match client::runtime().block_on(async { tokio::time::timeout(RENEW_TIMEOUT, call).await.ok()? }) {
            Some(answer) if answer.ttl == TTL_SECONDS => (renewed_at, renewed) = (asked, renewed + 1),
            Some(answer) => {
                let age = renewed_at.elapsed();
                ensure!(age >= TTL, "lease {id} was renewed {age:?} ago, and got {answer:?}");
                (renewed_at, id) = grant(member)?;
            }
            None => member += 1,
        }
        // Reason to sleep: limits the rate of renewals.
        thread::sleep(RENEW_INTERVAL);
    }
    Ok(renewed)
}

/// Grants a lease before `action`. Nobody renews it, so it must end afterwards, and not before its TTL.
pub(super) fn check_expiry_after(
    run: &TortureRunContext,
    action: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let client = run.route.client(run.leader, TIMEOUT)?;
    let (asked, id) = (Instant::now(), grant_lease(run, &client)?);
    action()?;
    until(Duration::from_mins(1), || (client.time_to_live(id).ok()? == -1).then_some(()))
        .context("an unrenewed lease does not end")?;
    ensure!(asked.elapsed() >= TTL, "a lease has ended after {:?}", asked.elapsed());
    Ok(())
}

/// Takes one lease after the other, and lets it end. Returns their number.
pub(super) fn grant_and_let_expire(run: &TortureRunContext) -> anyhow::Result<u64> {
    let (client, mut ended) = (run.route.client(run.leader, TIMEOUT)?, 0);
    let current_term = || run.route.repeat(|| client.status()).map(|status| status.raft_term);
    while run.is_active() {
        let (asked, term) = (Instant::now(), current_term()?);
        let (faults_before_ms, id) = (run.fault_ms.load(Ordering::Relaxed), grant_lease(run, &client)?);
        let (granted, mut seen) = (Instant::now(), Instant::now());
        let is_gone = || {
            let began = Instant::now();
            let is_gone = client.time_to_live(id).ok()? == -1;
            seen = if is_gone { seen } else { began };
            is_gone.then_some(())
        };
        until(Duration::from_mins(1), is_gone).context("an unrenewed lease does not end")?;
        ensure!(asked.elapsed() >= TTL, "a lease has ended after {:?}", asked.elapsed());
        let faults = Duration::from_millis(run.fault_ms.load(Ordering::Relaxed) - faults_before_ms);
        let (life, is_extended) = (seen - granted, current_term()? != term);
        ensure!(life <= TTL + faults + SLACK || is_extended, "an unrenewed lease has lived for {life:?}");
        ended += 1;
    }
    Ok(ended)
}

fn grant_lease(run: &TortureRunContext, client: &Client) -> anyhow::Result<i64> {
    run.route.repeat(|| client.grant_lease(TTL_SECONDS)).context("no lease is granted")
}
