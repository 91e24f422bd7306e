//! For how long the cluster has had its quorum, and when each peer was last seen. That decides whether a fork replaces it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use types::MemberId;

use crate::MemberStatus;
use crate::decision::ContactAges;

/// A process that was paused for longer cannot say that its cluster had a quorum meanwhile. A connection can outlast its peer by
/// as much.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(3);

/// Connections count for a majority when they have been seen for this long, and never with a longer pause. That is time enough
/// to notice that a peer has closed one.
const MAJORITY_SETTLE: Duration = Duration::from_secs(1);

pub(super) struct QuorumTracker {
    started: Instant,
    /// When the process was last seen running.
    pub(super) observed_at: Instant,
    since: Option<Instant>,
    /// The same as a peer has reported it, and when.
    inherited: Option<(Instant, Instant)>,
    /// When a majority of the voters was first and last seen connected.
    majority: Option<(Instant, Instant)>,
    /// When each peer was last connected.
    pub(super) connected_at: BTreeMap<MemberId, Instant>,
    /// When its URL last gave another reply than that of a fork.
    pub(super) no_fork_at: BTreeMap<MemberId, Instant>,
}

impl QuorumTracker {
    pub(super) fn new(now: Instant) -> Self {
        let (connected_at, no_fork_at) = Default::default();
        Self {
            started: now,
            observed_at: now,
            since: None,
            inherited: None,
            majority: None,
            connected_at,
            no_fork_at,
        }
    }

    pub(super) fn age(&self, now: Instant) -> Option<Duration> {
        self.since.map(|since| now - since)
    }

    /// The quorum is the cluster's, so it outlasts the restart of one member after the other.
    pub(super) fn inherit(&mut self, now: Instant, age: Option<Duration>) {
        self.inherited = age.and_then(|age| Some((now.checked_sub(age)?, now))).or(self.inherited);
    }

    pub(super) fn observe(&mut self, now: Instant, has_quorum: bool) {
        let known = self.since.map(|since| (since, self.observed_at)).into_iter().chain(self.inherited);
        let since = known.filter(|(_, seen)| now - *seen < PAUSE_MAX).map(|(since, _)| since).min();
        (self.since, self.observed_at) = (has_quorum.then(|| since.unwrap_or(now)), now);
    }

    pub(super) fn observe_majority(&mut self, now: Instant, is_connected: bool) {
        let first =
            self.majority.filter(|(_, last)| now - *last < MAJORITY_SETTLE).map_or(now, |(first, _)| first);
        self.majority = is_connected.then_some((first, now));
    }

    /// Whether a majority is connected, and was so for long enough after `time`. What this process has seen before may be outdated.
    pub(super) fn has_majority_since(&self, time: Instant) -> bool {
        self.majority
            .is_some_and(|(first, last)| last.saturating_duration_since(first.max(time)) >= MAJORITY_SETTLE)
    }

    /// Also forgets former members.
    pub(super) fn contact_ages(
        &mut self,
        now: Instant,
        own: &MemberStatus,
    ) -> BTreeMap<MemberId, ContactAges> {
        for times in [&mut self.connected_at, &mut self.no_fork_at] {
            times.retain(|id, _| own.member_with_id(*id).is_some());
        }
        let ages = |id| ContactAges {
            heard: self.connected_at.get(id).map(|at| now - *at + PAUSE_MAX),
            no_fork: now - *self.no_fork_at.get(id).unwrap_or(&self.started),
        };
        own.members.iter().map(|member| (member.id, ages(&member.id))).collect()
    }
}
