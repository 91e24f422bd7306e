//! The steps of a switchover, and how to tell from the leader's member list which one is under way.

use std::time::Duration;

use ::tests::Client;

use super::{ALTERNATING, Site};
use crate::torture::cluster::TortureRun;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The steps, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// `site promote` checks the target, and commits it as the active site.
    Activation,
    FirstPromotion,
    FirstDemotion,
    SecondPromotion,
    SecondDemotion,
    Transfer,
    ThirdPromotion,
    ThirdDemotion,
}

impl Step {
    pub(super) const ALL: [Self; 8] = [
        Self::Activation,
        Self::FirstPromotion,
        Self::FirstDemotion,
        Self::SecondPromotion,
        Self::SecondDemotion,
        Self::Transfer,
        Self::ThirdPromotion,
        Self::ThirdDemotion,
    ];
}

/// The leader, and the voters as it sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Votes {
    pub(super) leader: usize,
    pub(super) voters: Vec<usize>,
}

impl Votes {
    /// The step that is due once the target is active. `None` at the end, and after a fault has changed the order.
    pub(super) fn next_step(&self, target: Site) -> Option<Step> {
        let new = self.voters.iter().filter(|voter| target.members.contains(voter)).count();
        Some(match (self.voters.len() - new, new, target.members.contains(&self.leader)) {
            (3, 0, false) => Step::FirstPromotion,
            (3, 1, false) => Step::FirstDemotion,
            (2, 1, false) => Step::SecondPromotion,
            (2, 2, false) => Step::SecondDemotion,
            (1, 2, false) => Step::Transfer,
            (1, 2, true) => Step::ThirdPromotion,
            (1, 3, true) => Step::ThirdDemotion,
            _ => return None,
        })
    }
}

/// Asks the members for the votes.
pub(super) struct VoteObserver {
    /// The id and a client of each member, by its number.
    members: Vec<(u64, Client)>,
    /// The last known leader. While it leads, no other member is asked.
    leader: usize,
}

impl VoteObserver {
    pub(super) fn new(torture: &TortureRun) -> anyhow::Result<Self> {
        let mut addresses: Vec<usize> = (0..ALTERNATING.len()).collect();
        addresses.sort_by_key(|address| ALTERNATING[*address]);
        let connect = |address| {
            let client = torture.route.client(address, TIMEOUT)?;
            Ok((torture.route.repeat(|| client.member_id())?, client))
        };
        Ok(Self { members: addresses.into_iter().map(connect).collect::<anyhow::Result<_>>()?, leader: 0 })
    }

    /// `None` if nobody leads.
    pub(super) fn observe(&mut self) -> Option<Votes> {
        let leads = |number: &usize| {
            let (id, client) = &self.members[*number];
            client.status().is_ok_and(|status| status.leader == *id)
        };
        let leader =
            (0..self.members.len()).map(|turn| (self.leader + turn) % self.members.len()).find(leads)?;
        self.leader = leader;
        let list = self.members[leader].1.members().ok()?;
        let is_voter =
            |number: &usize| list.iter().any(|one| one.id == self.members[*number].0 && !one.is_learner);
        Some(Votes { leader, voters: (0..self.members.len()).filter(is_voter).collect() })
    }
}
