//! Whether a recovered history counts, or the one that it was made from. [`crate::relation`] explains the terms, and says what
//! members do in each case.
//!
//! ```text
//!                     `recover --rejoin` on its side, or `recover --keep` on the old side
//! fences the old side ──────────────────────────────────────────────────────────────────► given up
//!          │          ◄──────────────────────────────────────────────────────────────────
//!          │                             `recover --keep` on its side
//!          └── the recovered member was removed, or is a copy ──► void, which no command undoes
//! ```
//!
//! `--keep` is for a member that a recovery has fenced, or that is stopped and whose recovery is given up.
//!
//! Both sides may lack a quorum when the operator chooses, so a choice cannot go through Raft. Members pass it on with their
//! status instead. Each change of sides raises a counter, and the higher counter wins, so no clock has to say which came last.
//!
//! INVARIANT: merging is monotonic, so members agree in whatever order they hear of the choices that they still remember.

use serde::{Deserialize, Serialize};
use types::{HistoryId, MemberId, Term};

use crate::{MemberStatus, PeerRecords, Successor};

/// The choices about older histories are forgotten. They all travel in one header.
const CHOICES_MAX: usize = 16;
/// Where a recovery of version 0.4, which has not recorded that, is taken to have begun.
const FIRST_REVISION_DEFAULT: u64 = 1_000_000_000;

/// What has become of a recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RecoveryChoice {
    pub(crate) history: HistoryId,
    /// How often the operator has changed sides. While that is odd, the history is given up.
    reversals: u32,
    /// Whether the cluster had removed the member that was recovered, or has found its original running.
    pub(crate) is_void: bool,
    /// The history has used this revision and this term, so later recoveries jump from there.
    revision: u64,
    term: Term,
}

impl RecoveryChoice {
    pub(crate) fn is_given_up(self) -> bool {
        self.reversals % 2 == 1
    }

    /// Whether the recovery stops the members of the history that it was made from.
    pub(crate) fn fences(self) -> bool {
        !self.is_given_up() && !self.is_void
    }

    fn with_given_up(self, is_given_up: bool) -> Self {
        Self {
            reversals: self.reversals.saturating_add(u32::from(self.is_given_up() != is_given_up)),
            ..self
        }
    }

    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            history: self.history,
            reversals: self.reversals.max(other.reversals),
            is_void: self.is_void || other.is_void,
            revision: self.revision.max(other.revision),
            term: self.term.max(other.term),
        }
    }
}

impl PeerRecords {
    pub(crate) fn choice_about(&self, history: HistoryId) -> RecoveryChoice {
        let known = self.choices.iter().find(|choice| choice.history == history);
        known.copied().unwrap_or(RecoveryChoice { history, ..RecoveryChoice::default() })
    }

    pub(crate) fn add_choices(&mut self, choices: impl IntoIterator<Item = RecoveryChoice>) {
        for choice in choices {
            let merged = self.choice_about(choice.history).merge(choice);
            self.choices.retain(|known| known.history != choice.history);
            self.choices.push(merged);
            self.choices.sort_by_key(|choice| std::cmp::Reverse((choice.term, choice.history)));
            self.choices.truncate(CHOICES_MAX);
        }
    }

    /// Adds what the operator has decided beside this member, before its start.
    pub fn add_choice_of(&mut self, successor: &Successor) {
        self.add_choices(successor.choice);
    }
}

impl MemberStatus {
    /// `None` unless a recovery has begun its history.
    pub(crate) fn own_choice(&self) -> Option<RecoveryChoice> {
        let record = self.recovery.as_ref()?;
        let (revision, term) = record.start.unwrap_or((FIRST_REVISION_DEFAULT, self.handshake.last_entry.0));
        Some(RecoveryChoice { revision, term, ..self.records().choice_about(record.history) })
    }

    /// Whether the operator has given up the recovery that began its history.
    pub fn is_given_up(&self) -> bool {
        self.own_choice().is_some_and(RecoveryChoice::is_given_up)
    }

    /// The choices that follow from the status of `peer`. `is_removed` says whom this member's cluster has removed.
    pub(crate) fn learn_choices(
        &self,
        peer: &Self,
        is_removed: impl Fn(&MemberId) -> bool,
    ) -> Vec<RecoveryChoice> {
        // Only the member that was recovered keeps its id.
        let is_void = self.relation_of(peer) == crate::relation::Relation::Recovery
            && peer.members.iter().any(|member| is_removed(&member.id));
        let void = peer.own_choice().filter(|_| is_void).map(|choice| RecoveryChoice { is_void, ..choice });
        let told =
            peer.records().choices.iter().copied().chain(peer.successor.as_ref().and_then(|it| it.choice));
        told.chain(void).filter(|_| peer.cluster == self.cluster).collect()
    }

    /// What a recovery adds to its jump, and the term from which it jumps, in order to begin above the recoveries that this
    /// history does not continue. `revision` is the lower one of v2 and v3.
    pub fn recovery_base(&self, revision: u64, term: Term) -> (u64, Term) {
        let is_other = |id| self.history_id() != Some(id) && !self.descends_from(id);
        let others = self.records().choices.iter().filter(|choice| is_other(choice.history));
        others.fold((0, term), |(extra, term), choice| {
            (extra.max(choice.revision.saturating_sub(revision)), term.max(choice.term))
        })
    }
}

impl Successor {
    /// The lost members, for a member that gives up the recovery. `None` if it was lost itself, or if all have joined again.
    pub fn for_giving_up(own: &MemberStatus) -> Option<Self> {
        let lost = own.recovery.as_ref()?.lost_urls.iter();
        let is_vacant =
            |url: &&String| own.former_members().iter().any(|former| former.peer_urls.contains(url));
        let own_urls = &own.member_with_id(own.member)?.peer_urls;
        let successor = Self {
            history: own.parent,
            parent: None,
            replaced: own.history_id(),
            peer_urls: lost.clone().filter(is_vacant).cloned().collect(),
            choice: own.own_choice().map(|choice| choice.with_given_up(true)),
        };
        (!successor.peer_urls.is_empty() && !lost.into_iter().any(|url| own_urls.contains(url)))
            .then_some(successor)
    }

    /// With the choice for the member's own history instead.
    #[must_use]
    pub fn reversed(self) -> Self {
        let choice = self.choice.or(self.history.map(|history| PeerRecords::default().choice_about(history)));
        Self {
            choice: choice.map(|choice| choice.with_given_up(Some(choice.history) != self.replaced)),
            ..self
        }
    }

    /// The same with the later choice of `peer`, if that runs the member's own history, and knows that it is the one to keep.
    pub(crate) fn reversed_by(&self, peer: &MemberStatus) -> Option<Self> {
        // The peer may have stopped before it learned the id of the history that was recovered.
        let is_own_history =
            peer.history_id() == self.replaced || peer.history_id().is_none() && self.parent == self.replaced;
        let old = self.choice.filter(|_| peer.history.is_some() && is_own_history)?;
        let new = old.merge(peer.records().choice_about(old.history));
        // The choice is about either the member's own history or the other one. Its own counts if the other is given up.
        let is_kept =
            new.reversals > old.reversals && new.is_given_up() != (Some(old.history) == self.replaced);
        let is_void = new.is_void && old.fences() && Some(old.history) != self.replaced && peer.has_leader();
        (is_kept || is_void).then(|| Self { choice: Some(new), ..self.clone() })
    }

    /// Whether nobody serves this cluster, because one of its members waits to join the history that this member leaves.
    pub fn is_given_up_too<'a>(&self, mut peers: impl Iterator<Item = &'a MemberStatus> + Clone) -> bool {
        let is_opposite = |theirs: &Self| {
            self.history.is_some() && theirs.history == self.replaced && theirs.replaced == self.history
        };
        !peers.clone().any(|peer| peer.phase == crate::Phase::Running && self.includes(peer))
            && peers.any(|peer| peer.is_rejoining && peer.successor.as_ref().is_some_and(is_opposite))
    }
}
