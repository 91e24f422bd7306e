//! Faults that take a member away from a proxy without closing a connection. Each lasts until the clients have shown
//! that they work without that member.

use std::io::ErrorKind;
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{LinkState, ProxyKind};
use ::tests::metrics::metric_sum;
use ::tests::v2::V2Client;
use ::tests::{Client, until};
use anyhow::{Context as _, ensure};
use rand::seq::IndexedRandom as _;

use super::half_failures::TortureRunContext;
use super::lease_holders::{self, RENEW_MARGIN};
use super::v2_watcher::V2Watcher;
use super::{ROUND_TIMEOUT, TortureRun};

/// With one stream of keep-alives for each member, a proxy that takes turns has one at the member that is lost.
const HOLDERS: usize = 3;
/// So many reads in a row must succeed, each on a new connection. They would not if the lost member still got its turn.
const READS: usize = 12;
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    /// All packets from and to the member are dropped.
    Dropped,
    /// It is paused with SIGSTOP. Its kernel still accepts connections.
    Frozen,
    /// The proxy reaches it, but its peers do not.
    CutOff,
}

impl Outage {
    /// Causes the outage for at least `length`, while leases are held, and undoes it.
    pub(super) fn inject(
        self,
        torture: &mut TortureRun,
        waiter: Option<&V2Watcher>,
        length: Duration,
    ) -> anyhow::Result<()> {
        let leader = torture.cluster.wait_leader()?;
        let run = &TortureRunContext::new(torture, leader);
        thread::scope(|scope| {
            let holders = [(); HOLDERS]
                .map(|()| scope.spawn(|| lease_holders::run_keep_alive_loop(run, 0, RENEW_MARGIN)));
            let lasted =
                until(ROUND_TIMEOUT, || (run.holders.load(Ordering::Relaxed) == HOLDERS).then_some(()))
                    .context("the holders get no leases")
                    .and_then(|()| self.run_for_duration(torture, waiter, length));
            run.signal_stop();
            let renewed = holders.into_iter().map(|holder| holder.join().expect("no panic"));
            let renewed = renewed.sum::<anyhow::Result<u64>>();
            lasted?;
            ensure!(renewed? > 0, "no lease was renewed in time");
            Ok(())
        })?;
        torture.cluster.wait_ready()
    }

    fn run_for_duration(
        self,
        torture: &mut TortureRun,
        waiter: Option<&V2Watcher>,
        length: Duration,
    ) -> anyhow::Result<()> {
        let victim = member_used_by_proxy(torture)?;
        let (cluster, began) = (&torture.cluster, Instant::now());
        let others = cluster.other_members(victim);
        match self {
            Self::Dropped => cluster.links().drop_packets(victim)?,
            Self::Frozen => cluster.member(victim).pause()?,
            Self::CutOff => cluster.links().partition(&[victim], &others, LinkState::Silent),
        }
        until(ROUND_TIMEOUT, || self.is_in_effect(torture, victim).then_some(()))
            .context("it has no effect")?;
        let leader = cluster.member(cluster.wait_leader_among(&others)?).address();
        torture.wait_acknowledged_operations(torture.history.acknowledged_count() + 100)?;
        // The gateway sees only whether a member accepts connections, and leaves open ones to their clients.
        let is_gateway = torture.route.proxy == Some(ProxyKind::Gateway);
        if !is_gateway || self == Self::Dropped {
            let read = |_| torture.route.client(0, TIMEOUT)?.get("key-0").map(drop);
            until(ROUND_TIMEOUT, || (0..READS).try_for_each(read).ok()).context("new calls still fail")?;
        }
        if !is_gateway {
            torture.watchers()?.wait_for_revision(fetch_current_revision(&Client::new(leader)?)?)?;
            let index =
                || anyhow::Ok(V2Client::new(&[leader], TIMEOUT).request_with_retry("GET", "/", &[])?.index);
            waiter.map_or(Ok(()), |waiter| waiter.wait_for_index(index()?))?;
        }
        // Reason to sleep: this is the length of the fault.
        thread::sleep(length.saturating_sub(began.elapsed()));
        cluster.links().heal();
        cluster.member(victim).resume()
    }

    fn is_in_effect(self, torture: &TortureRun, victim: usize) -> bool {
        let status = Client::with_timeout(torture.cluster.member(victim).address(), TIMEOUT)
            .and_then(|one| one.status());
        let gets_no_answer = |endpoint| {
            TcpStream::connect_timeout(endpoint, TIMEOUT / 5)
                .is_err_and(|error| error.kind() == ErrorKind::TimedOut)
        };
        match self {
            Self::Frozen => status.is_err(),
            Self::CutOff => status.is_ok_and(|status| status.leader == 0),
            Self::Dropped => {
                status.is_ok_and(|status| status.leader == 0)
                    && torture.proxy.as_ref().is_some_and(|proxy| gets_no_answer(&proxy.endpoints[victim]))
            }
        }
    }
}

/// The current revision.
pub(super) fn fetch_current_revision(client: &Client) -> anyhow::Result<i64> {
    Ok(until(ROUND_TIMEOUT, || client.get_prefix("none").ok()?.header).context("a read fails")?.revision)
}

/// A member whose loss the proxy has to handle: the one that gets the v2 proxy's requests, or one that has watches.
fn member_used_by_proxy(torture: &mut TortureRun) -> anyhow::Result<usize> {
    let is_in_use = |number: &usize| {
        let member = torture.cluster.member(*number);
        if torture.route.proxy == Some(ProxyKind::V2) {
            return anyhow::Ok(
                member.client()?.member_id()? == torture.route.client(0, TIMEOUT)?.member_id()?,
            );
        }
        Ok(metric_sum(member.address(), "etcd_debugging_mvcc_watcher_total", "")? > 0.0)
    };
    let choose = || {
        let in_use: Vec<usize> = (0..3).filter(|number| is_in_use(number).unwrap_or_default()).collect();
        in_use.choose(&mut torture.rng).copied()
    };
    until(ROUND_TIMEOUT, choose).context("the proxy uses no member")
}
