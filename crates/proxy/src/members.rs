//! The members behind a proxy, and the order in which they are tried.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Endpoint;
use parking_lot::Mutex;
use tracing::{info, warn};

/// An endpoint with the priority and the weight of its SRV record, which are 0 otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) endpoint: Endpoint,
    pub(crate) priority: u16,
    pub(crate) weight: u16,
}

impl From<Endpoint> for Target {
    fn from(endpoint: Endpoint) -> Self {
        Self { endpoint, priority: 0, weight: 0 }
    }
}

/// A member, with the connections `C` to it.
pub(crate) struct Member<C> {
    target: Target,
    pub(crate) connections: C,
    failure: Mutex<Option<(Instant, String)>>,
}

impl<C> Member<C> {
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.target.endpoint
    }

    /// Records a failure. Returns its description for the caller.
    pub(crate) fn fail(&self, reason: &str) -> String {
        if self.failure.lock().replace((Instant::now(), reason.to_owned())).is_none() {
            warn!(endpoint = %self.endpoint(), error = reason, "marked endpoint unavailable");
        }
        format!("{}: {reason}", self.endpoint())
    }

    pub(crate) fn succeed(&self) {
        if self.failure.lock().take().is_some() {
            info!(endpoint = %self.endpoint(), "marked endpoint available");
        }
    }

    /// The reason of the last failure, if that was after `since`.
    pub(crate) fn failure_after(&self, since: Instant) -> Option<String> {
        self.failure.lock().as_ref().filter(|(at, _)| *at > since).map(|(_, reason)| reason.clone())
    }

    fn has_failed_within(&self, time: Duration) -> bool {
        self.failure.lock().as_ref().is_some_and(|(at, _)| at.elapsed() < time)
    }
}

pub(crate) struct Members<C> {
    list: Mutex<Vec<Arc<Member<C>>>>,
    /// How long a member that has failed is tried last.
    failure_wait: Duration,
}

impl<C: Default> Members<C> {
    pub(crate) fn new(failure_wait: Duration) -> Self {
        Self { list: Mutex::default(), failure_wait }
    }

    /// Replaces the list. Members that stay keep their connections.
    pub(crate) fn set(&self, mut targets: Vec<Target>) {
        targets.sort_by(|one, other| one.endpoint.as_str().cmp(other.endpoint.as_str()));
        targets.dedup();
        let mut list = self.list.lock();
        if list.len() == targets.len() && list.iter().all(|member| targets.contains(&member.target)) {
            return;
        }
        let endpoints: Vec<&str> = targets.iter().map(|target| target.endpoint.as_str()).collect();
        info!(endpoints = endpoints.join(","), "endpoints found");
        let member = |target: Target| match list.iter().find(|known| known.target == target) {
            Some(known) => Arc::clone(known),
            None => Arc::new(Member { target, connections: C::default(), failure: Mutex::default() }),
        };
        let members = targets.into_iter().map(member).collect();
        *list = members;
    }

    pub(crate) fn targets(&self) -> Vec<Target> {
        self.list.lock().iter().map(|member| member.target.clone()).collect()
    }

    /// The endpoints without a recent failure.
    pub(crate) fn available(&self) -> Vec<String> {
        let list = self.list.lock();
        let available = list.iter().filter(|member| !member.has_failed_within(self.failure_wait));
        available.map(|member| member.endpoint().to_string()).collect()
    }

    /// All members in the order in which to try them: those without a recent failure first, then by priority, then in
    /// turn or by weight (RFC 2782).
    pub(crate) fn candidates(&self) -> Vec<Arc<Member<C>>> {
        let mut members = {
            let mut list = self.list.lock();
            let step = list.len().min(1);
            list.rotate_left(step);
            list.clone()
        };
        members.sort_by_cached_key(|member| {
            let Target { priority, weight, .. } = member.target;
            // The smallest of exponentially distributed numbers belongs to each in proportion to its rate. The bits of
            // positive numbers have the same order as the numbers.
            let lot = match weight {
                0 => u64::MAX,
                weight => ((1.0 - rand::random::<f64>()).ln().abs() / f64::from(weight)).to_bits(),
            };
            (member.has_failed_within(self.failure_wait), priority, lot)
        });
        members
    }
}

/// The error after all members have failed.
pub(crate) fn unreachable(failures: &[String]) -> String {
    format!("proxy: no member is reachable ({})", failures.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(targets: &[(&str, u16, u16)]) -> Members<()> {
        let members = Members::new(Duration::from_hours(1));
        let target = |&(host, priority, weight): &(&str, u16, u16)| Target {
            endpoint: Endpoint::parse(host).expect("valid"),
            priority,
            weight,
        };
        members.set(targets.iter().map(target).collect());
        members
    }

    fn order(members: &Members<()>) -> String {
        members.candidates().iter().map(|member| member.endpoint().as_str()).collect()
    }

    #[test]
    fn members_take_turns_and_a_failed_one_is_last() {
        let members = members(&[("a", 0, 0), ("b", 0, 0), ("c", 0, 0)]);
        assert_eq!([order(&members), order(&members), order(&members)], ["bca", "cab", "abc"]);
        let failed = members.candidates().remove(0);
        failed.fail("refused");
        assert_eq!([order(&members), order(&members)], ["cab", "acb"]);
        failed.succeed();
        assert_eq!(order(&members), "bca");
    }

    #[test]
    fn priority_comes_before_weight() {
        let members = members(&[("a", 2, 60_000), ("b", 1, 0), ("c", 1, 1)]);
        for _ in 0..10 {
            assert_eq!(order(&members), "cba");
        }
    }
}
