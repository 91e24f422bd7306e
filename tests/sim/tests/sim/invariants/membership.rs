//! The membership changes by one member at a time, as in the log, and equally at every member. A removed member never
//! returns, and no member counts it.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{Change, ReplicaStatus};
use types::MemberId;

use super::{Verdict, require};

const NAME: &str = "membership";

/// The members after an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roll {
    /// The voting members.
    pub(crate) voters: BTreeSet<MemberId>,
    /// The learners.
    pub(crate) learners: BTreeSet<MemberId>,
    /// The removed members.
    pub(crate) removed: BTreeSet<MemberId>,
}

/// All member lists, by the index of the entry that created them.
#[derive(Default)]
pub(crate) struct Membership {
    rolls: BTreeMap<u64, Roll>,
}

impl Membership {
    /// The cluster is created at `index`.
    pub(crate) fn founded(&mut self, index: u64, voters: impl Iterator<Item = MemberId>) {
        self.rolls.insert(index, Roll { voters: voters.collect(), ..Roll::default() });
    }

    /// The member list after the entry at `index`.
    pub(crate) fn at(&self, index: u64) -> Roll {
        self.rolls.range(..=index).next_back().map(|(_, roll)| roll.clone()).unwrap_or_default()
    }

    /// The number of changes.
    pub(crate) fn changes(&self) -> u64 {
        self.rolls.len() as u64 - 1
    }

    /// The latest member list.
    pub(crate) fn newest(&self) -> Roll {
        self.at(u64::MAX)
    }

    /// The state machine accepted a change in the entry at `index`.
    pub(crate) fn accepted(&mut self, index: u64, change: Change) -> Verdict {
        if self.rolls.contains_key(&index) {
            return Ok(());
        }
        let mut roll = self.at(index);
        let id = change.member();
        require(NAME, !roll.removed.contains(&id), || {
            format!("entry {index} adds member {id} again, which was removed")
        })?;
        let legal = match change {
            Change::AddVoter(_) => !roll.learners.contains(&id) && roll.voters.insert(id),
            Change::AddLearner(_) => !roll.voters.contains(&id) && roll.learners.insert(id),
            Change::Promote(_) => roll.learners.remove(&id) && roll.voters.insert(id),
            Change::Remove(_) => {
                roll.removed.insert(id);
                roll.voters.remove(&id) | roll.learners.remove(&id)
            }
        };
        require(NAME, legal, || {
            format!("entry {index} has the accepted change {change:?}, which changes nothing")
        })?;
        require(NAME, !roll.voters.is_empty(), || format!("entry {index} leaves no voting member"))?;
        self.rolls.insert(index, roll);
        Ok(())
    }

    /// The member list that a member uses after it applied `index`.
    pub(crate) fn counts(&self, place: usize, index: u64, status: &ReplicaStatus) -> Verdict {
        let roll = self.at(index);
        let same = roll.voters.iter().eq(&status.voters) && roll.learners.iter().eq(&status.learners);
        require(NAME, same, || {
            format!(
                "member {place} has applied {index} and has voters {:?}, learners {:?}; the log results in {roll:?}",
                status.voters, status.learners
            )
        })?;
        let stranger = status.peers.iter().find(|peer| roll.removed.contains(&peer.id));
        require(NAME, stranger.is_none(), || {
            format!("member {place} leads and still tracks the progress of {stranger:?}, which was removed")
        })
    }
}
