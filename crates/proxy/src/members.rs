//! The members behind a proxy, their health, and the order in which they are tried.
//!
//! INVARIANT: only a probe makes a member healthy. No caller has to find out that a member is back, or still gone.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Endpoint;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{info, warn};

/// The pause between two probes of a member.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);
/// A probe that takes longer has failed. Together with the interval, a lost member is noticed within two seconds.
pub(crate) const PROBE_TIME_MAX: Duration = Duration::from_millis(1200);

/// After an election, the probes of the members succeed one after the other. A delay this short causes no failover.
const ELECTION_GRACE: Duration = Duration::from_secs(1);

/// What is known of a member, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Healthy,
    /// Its first probe has not ended.
    Unknown,
    /// It names a leader, but its linearizable reads wait: it applies a large entry, or was cut off a moment ago.
    Slow,
    /// It answers, but reaches no leader.
    NoLeader,
    /// It refuses connections, or does not answer.
    Unreachable,
    /// It is the proxy itself, and is never tried.
    Loop,
}

/// The result of a probe. The error has the reason.
pub(crate) type ProbeResult = Result<(), (Health, String)>;

/// An endpoint with the priority and the weight of its SRV record, which are 0 otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WeightedEndpoint {
    pub(crate) endpoint: Endpoint,
    pub(crate) priority: u16,
    pub(crate) weight: u16,
}

impl From<Endpoint> for WeightedEndpoint {
    fn from(endpoint: Endpoint) -> Self {
        Self { endpoint, priority: 0, weight: 0 }
    }
}

/// A member, with the connections `C` to it.
pub(crate) struct Member<C> {
    target: WeightedEndpoint,
    pub(crate) connections: C,
    state: Mutex<HealthState>,
    /// The last two that were measured.
    round_trips: Mutex<[Duration; 2]>,
    /// Announces every change of health.
    changes: watch::Sender<()>,
}

struct HealthState {
    health: Health,
    /// The time and the reason of the last failure.
    failure: Option<(Instant, String)>,
}

/// The round trips of a probe that needs new connections: two for these, and one for a request.
const PROBE_ROUND_TRIPS: u32 = 3;

impl<C> Member<C> {
    /// Records how long a TCP handshake of a probe has taken.
    pub(crate) fn record_round_trip(&self, time: Duration) {
        let mut round_trips = self.round_trips.lock();
        *round_trips = [round_trips[1], time];
    }

    /// [`PROBE_TIME_MAX`] and the time for the distance, if that is measured. One slow handshake may be a lost packet.
    pub(crate) fn probe_time_max(&self) -> Duration {
        let [earlier, later] = *self.round_trips.lock();
        PROBE_TIME_MAX + earlier.min(later).min(PROBE_TIME_MAX) * PROBE_ROUND_TRIPS
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.target.endpoint
    }

    pub(crate) fn health(&self) -> Health {
        self.state.lock().health
    }

    /// Records a failed connection. Returns its description for the caller.
    pub(crate) fn mark_unreachable(&self, reason: &str) -> String {
        self.mark_failed(Health::Unreachable, reason)
    }

    /// Like [`Self::mark_unreachable`], for any kind of failure.
    pub(crate) fn mark_failed(&self, health: Health, reason: &str) -> String {
        let state = HealthState { health, failure: Some((Instant::now(), reason.to_owned())) };
        let before = std::mem::replace(&mut *self.state.lock(), state).health;
        if before != health {
            warn!(endpoint = %self.endpoint(), error = reason, "marked endpoint unavailable");
            self.changes.send_replace(());
        }
        format!("{}: {reason}", self.endpoint())
    }

    fn mark_healthy(&self) {
        let before = std::mem::replace(&mut self.state.lock().health, Health::Healthy);
        if before > Health::Unknown {
            info!(endpoint = %self.endpoint(), "marked endpoint available");
        }
        if before != Health::Healthy {
            self.changes.send_replace(());
        }
    }

    /// The reason of the last failure, if that was after `since`.
    pub(crate) fn failure_reason_since(&self, since: Instant) -> Option<String> {
        self.state.lock().failure.as_ref().filter(|(at, _)| *at > since).map(|(_, reason)| reason.clone())
    }

    /// Why it is not healthy now.
    pub(crate) fn current_failure(&self) -> Option<String> {
        let state = self.state.lock();
        state.failure.as_ref().filter(|_| state.health > Health::Unknown).map(|(_, reason)| reason.clone())
    }

    /// Its health, and whether it has failed within `time`.
    fn health_sort_key(&self, time: Duration) -> (Health, bool) {
        let state = self.state.lock();
        (state.health, state.failure.as_ref().is_some_and(|(at, _)| at.elapsed() < time))
    }
}

pub(crate) struct Members<C> {
    list: Mutex<Vec<Arc<Member<C>>>>,
    /// The member that [`Self::in_sticky_order`] stays with.
    current: Mutex<Option<Arc<Member<C>>>>,
    /// How long a member that is back is tried after the other healthy ones.
    failure_wait: Duration,
    /// Announces every change of the list or of a member's health.
    changes: watch::Sender<()>,
}

impl<C: Default> Members<C> {
    pub(crate) fn new(failure_wait: Duration) -> Self {
        Self {
            list: Mutex::default(),
            current: Mutex::default(),
            failure_wait,
            changes: watch::Sender::new(()),
        }
    }

    /// Replaces the list. Members that stay keep their connections.
    pub(crate) fn set_endpoints(&self, mut targets: Vec<WeightedEndpoint>) {
        targets.sort_by(|one, other| one.endpoint.as_str().cmp(other.endpoint.as_str()));
        targets.dedup();
        let mut list = self.list.lock();
        if list.len() == targets.len() && list.iter().all(|member| targets.contains(&member.target)) {
            return;
        }
        let endpoints: Vec<&str> = targets.iter().map(|target| target.endpoint.as_str()).collect();
        info!(endpoints = endpoints.join(","), "endpoints found");
        let member = |target: WeightedEndpoint| match list.iter().find(|known| known.target == target) {
            Some(known) => Arc::clone(known),
            None => Arc::new(Member {
                target,
                connections: C::default(),
                state: Mutex::new(HealthState { health: Health::Unknown, failure: None }),
                round_trips: Mutex::default(),
                changes: self.changes.clone(),
            }),
        };
        let mut members: Vec<_> = targets.into_iter().map(member).collect();
        // Proxies with the same endpoints should not all stay with the same member.
        let first = rand::random_range(0..members.len().max(1));
        members.rotate_left(first);
        *list = members;
        self.changes.send_replace(());
    }

    pub(crate) fn weighted_endpoints(&self) -> Vec<WeightedEndpoint> {
        self.list.lock().iter().map(|member| member.target.clone()).collect()
    }

    /// The endpoints that are not known to have failed.
    pub(crate) fn available_endpoints(&self) -> Vec<String> {
        let list = self.list.lock();
        let available = list.iter().filter(|member| member.health() <= Health::Unknown);
        available.map(|member| member.endpoint().to_string()).collect()
    }

    /// The members in the order in which to try them: by health, those without a recent failure first, then by priority,
    /// then in turn or by weight (RFC 2782).
    pub(crate) fn in_failover_order(&self) -> Vec<Arc<Member<C>>> {
        let mut members = {
            let mut list = self.list.lock();
            let step = list.len().min(1);
            list.rotate_left(step);
            list.clone()
        };
        members.retain(|member| member.health() != Health::Loop);
        // The gateway cannot see that a member is cut off from its peers. So it never relies on one, while it has more.
        let steady = members
            .iter()
            .filter(|member| member.health_sort_key(self.failure_wait) == (Health::Healthy, false));
        let failure_wait = if steady.count() > 1 { self.failure_wait } else { Duration::ZERO };
        members.sort_by_cached_key(|member| {
            let WeightedEndpoint { priority, weight, .. } = member.target;
            // The smallest of exponentially distributed numbers belongs to each in proportion to its rate. The bits of
            // positive numbers have the same order as the numbers.
            let lot = match weight {
                0 => u64::MAX,
                weight => ((1.0 - rand::random::<f64>()).ln().abs() / f64::from(weight)).to_bits(),
            };
            (member.health_sort_key(failure_wait), priority, lot)
        });
        members
    }

    /// All members, without choosing among them.
    pub(crate) fn listed(&self) -> Vec<Arc<Member<C>>> {
        self.list.lock().clone()
    }

    /// Like [`Self::in_failover_order`], but the first stays the same until another is healthier. A member has applied what it has
    /// acknowledged, so its callers read their own writes.
    pub(crate) fn in_sticky_order(&self) -> Vec<Arc<Member<C>>> {
        let mut members = self.list.lock().clone();
        members.retain(|member| member.health() != Health::Loop);
        members
            .sort_by_cached_key(|member| (member.health_sort_key(self.failure_wait), member.target.priority));
        let mut current = self.current.lock();
        // A member whose first probe is only slower than another's has not failed.
        let grade = |member: &Member<C>| member.health().max(Health::Unknown);
        let position = current
            .as_ref()
            .and_then(|current| members.iter().position(|member| Arc::ptr_eq(member, current)));
        match position.filter(|position| grade(&members[*position]) <= grade(&members[0])) {
            Some(position) => members[..=position].rotate_right(1),
            None => *current = members.first().cloned(),
        }
        members
    }

    /// Returns when `member` has failed or is no member any more, and another one is healthy.
    pub(crate) async fn wait_for_failover(&self, member: &Member<C>) {
        self.wait_for_untried_failover(member, |_| true).await;
    }

    /// Like [`Self::left`], for a request that tries each member once. It does not fail over to one that it has tried.
    pub(crate) async fn wait_for_untried_failover(
        &self,
        member: &Member<C>,
        is_untried: impl Fn(&Arc<Member<C>>) -> bool,
    ) {
        let is_left = || {
            let list = self.list.lock();
            let works = member.health() <= Health::Unknown
                && list.iter().any(|known| std::ptr::eq(&raw const **known, member));
            !works && list.iter().any(|other| other.health() == Health::Healthy && is_untried(other))
        };
        let mut changes = self.changes.subscribe();
        loop {
            // The sender lives as long as `self`.
            while !is_left() && changes.changed().await.is_ok() {}
            if !matches!(member.health(), Health::Slow | Health::NoLeader) {
                return;
            }
            tokio::time::sleep(ELECTION_GRACE).await;
            if is_left() {
                return;
            }
        }
    }
}

impl<C: Default + Send + Sync + 'static> Members<C> {
    /// Probes each member again and again, forever. A probe that does not end within [`Member::probe_time_max`] marks its member
    /// unreachable, but goes on: a slow handshake must be able to finish.
    pub(crate) async fn run_probes<F>(&self, probe: impl Fn(Arc<Member<C>>) -> F + Clone + Send + 'static)
    where
        F: Future<Output = ProbeResult> + Send + 'static,
    {
        let (mut changes, mut tasks) = (self.changes.subscribe(), JoinSet::new());
        let mut probed: Vec<(Arc<Member<C>>, tokio::task::AbortHandle)> = Vec::new();
        loop {
            let list = self.list.lock().clone();
            for (_, task) in
                probed.extract_if(.., |(member, _)| !list.iter().any(|known| Arc::ptr_eq(known, member)))
            {
                task.abort();
            }
            while tasks.try_join_next().is_some() {}
            for member in list {
                if !probed.iter().any(|(known, _)| Arc::ptr_eq(known, &member)) {
                    probed.push((Arc::clone(&member), tasks.spawn(probe_loop(member, probe.clone()))));
                }
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

async fn probe_loop<C, F: Future<Output = ProbeResult>>(
    member: Arc<Member<C>>,
    probe: impl Fn(Arc<Member<C>>) -> F,
) {
    /// Then a probe is given up, so that the next one can try a new connection.
    const LATE_TIME_MAX: Duration = Duration::from_secs(5);
    loop {
        let mut probing = std::pin::pin!(probe(Arc::clone(&member)));
        let time_max = member.probe_time_max();
        match tokio::time::timeout(time_max, &mut probing).await {
            Ok(Ok(())) => member.mark_healthy(),
            Ok(Err((health, reason))) => drop(member.mark_failed(health, &reason)),
            Err(_) => {
                member.mark_unreachable(&format!("no answer within {time_max:.1?}"));
                // Its result is too old to count.
                drop(tokio::time::timeout(LATE_TIME_MAX, probing).await);
            }
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// The error after all members have failed.
pub(crate) fn unreachable_message(failures: &[String]) -> String {
    format!("proxy: no member is reachable ({})", failures.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members_from_targets(targets: &[(&str, u16, u16)]) -> Members<()> {
        let members = Members::new(Duration::from_hours(1));
        let target = |&(host, priority, weight): &(&str, u16, u16)| WeightedEndpoint {
            endpoint: Endpoint::parse(host).expect("valid"),
            priority,
            weight,
        };
        members.set_endpoints(targets.iter().map(target).collect());
        members
    }

    fn candidate_order(members: &Members<()>) -> String {
        members.in_failover_order().iter().map(|member| member.endpoint().as_str()).collect()
    }

    fn find_member(members: &Members<()>, name: &str) -> Arc<Member<()>> {
        Arc::clone(
            members.list.lock().iter().find(|member| member.endpoint().as_str() == name).expect("known"),
        )
    }

    fn healthy_members() -> Members<()> {
        let members = members_from_targets(&[("a", 0, 0), ("b", 0, 0), ("c", 0, 0)]);
        members.in_failover_order().iter().for_each(|member| member.mark_healthy());
        members
    }

    #[test]
    fn healthy_members_rotate_and_failed_ones_come_last() {
        let members = healthy_members();
        let mut orders = [(); 3].map(|()| candidate_order(&members));
        orders.sort();
        assert_eq!(orders, ["abc", "bca", "cab"]);
        find_member(&members, "a").mark_unreachable("refused");
        find_member(&members, "b").mark_failed(Health::NoLeader, "cut off");
        assert_eq!([candidate_order(&members), candidate_order(&members)], ["cba", "cba"]);
        find_member(&members, "a").mark_healthy();
        find_member(&members, "b").mark_failed(Health::Loop, "it is the proxy");
        let mut orders = [(); 3].map(|()| candidate_order(&members)).to_vec();
        orders.sort();
        orders.dedup();
        assert_eq!(orders, ["ac", "ca"], "one member without a failure does not get everything");
    }

    #[test]
    fn sticky_member_changes_only_for_healthier_one() {
        let members = healthy_members();
        let first = || members.in_sticky_order()[0].endpoint().to_string();
        let before = first();
        for other in members.in_failover_order() {
            other.mark_failed(Health::NoLeader, "an election");
        }
        assert_eq!(first(), before);
        members.in_failover_order().iter().for_each(|member| member.mark_healthy());
        assert_eq!(first(), before);
        find_member(&members, &before).mark_unreachable("refused");
        let after = first();
        assert_ne!(after, before);
        find_member(&members, &before).mark_healthy();
        assert_eq!(first(), after);
    }

    #[test]
    fn request_does_not_fail_over_to_tried_member() {
        let members = healthy_members();
        let (failed, untried) = (find_member(&members, "a"), find_member(&members, "b"));
        failed.mark_unreachable("refused");
        let leaves = |is_untried: &dyn Fn(&Arc<Member<()>>) -> bool| {
            let left = std::pin::pin!(members.wait_for_untried_failover(&failed, is_untried));
            left.poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_ready()
        };
        assert!(leaves(&|other| Arc::ptr_eq(other, &untried)));
        assert!(!leaves(&|_| false));
    }

    #[test]
    fn srv_priority_outranks_weight() {
        let members = members_from_targets(&[("a", 2, 60_000), ("b", 1, 0), ("c", 1, 1)]);
        for _ in 0..10 {
            assert_eq!(candidate_order(&members), "cba");
        }
    }
}
