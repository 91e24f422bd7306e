//! How the history of a peer is related to that of this member. This decides which data survives when the two meet.
//!
//! # The model
//!
//! A *history* is one Raft log with a random id. `kvorum recover` and `--force-new-cluster` begin a new history from the data of
//! one member. The cluster id stays, and the other members may still run, so several histories can answer under one cluster id:
//!
//! ```text
//! bootstrap ── A ──┬── A goes on at the members that were thought lost
//!                  ├── recover ── B ── recover ── C
//!                  ├── recover ── D
//!                  └── --force-new-cluster ── F
//! bootstrap again, with the same flags ── X
//! ```
//!
//! A recovery is the operator's confirmed decision, so it *fences* its ancestors: their members stop serving. B fences A, and C
//! fences both. The flag can be a mistake, so F does not fence A if A has had its quorum since before F began. A then records F as
//! split off, so that a later loss of its quorum changes nothing. In all other cases, no member can know which writes matter, and
//! the operator has to choose.
//!
//! - A *survivor* is a member that answered with the data of A during the recovery. It had no entry that B lacks, unless it had the
//!   alarm CORRUPT. The other members are *lost*.
//! - A recovery is *given up* if the operator has chosen the old history after all. It is *void* if the old history had removed the
//!   member that was recovered, whose data was therefore outdated, or if it was made on a copy of a member that still runs. In both
//!   cases it fences nobody: see [`crate::choice`].
//! - *Rivals* are two histories of one cluster of which neither fences the other. If both serve, that is a split brain.
//! - *Siblings* are rivals of which at least one began with a recovery. `kvorum recover --rejoin` can move a member between them.
//! - A member is *stranded* if it has neither an entry nor a leader, and a serving peer does not list it. Either the history that
//!   added it is gone, or that peer lags.
//!
//! # The rules
//!
//! Each side has a leader, unless it is without quorum, is stranded, or has only its bootstrap, which is the first member list.
//! The last column is for a member that keeps running: it says whether `kvorum recover --rejoin` makes it join the peer. A member
//! that these rules fence accepts that command too. `decision::tests::relations` runs each row of this table through the life cycle.
//!
//! | this member has                     | the peer has       | relation       | this member           | `--rejoin` |
//! |-------------------------------------|--------------------|----------------|-----------------------|------------|
//! | A                                   | A                  | `Same`         | goes on               | no         |
//! | only its bootstrap                  | only its bootstrap | `Unproven`     | goes on               | no         |
//! | A                                   | another cluster id | `OtherCluster` | goes on               | no         |
//! | A, as a survivor                    | B                  | `Recovery`     | rejoins by itself     |            |
//! | A                                   | B                  | `Recovery`     | is fenced             |            |
//! | A, as a survivor                    | C                  | `Recovery`     | is fenced             |            |
//! | B                                   | C                  | `Recovery`     | is fenced             |            |
//! | B                                   | A                  | `Superseded`   | goes on               | no         |
//! | B                                   | D                  | `Rival`        | reports a split brain | yes        |
//! | B                                   | X                  | `Rival`        | reports a split brain | yes        |
//! | A                                   | X                  | `Rival`        | reports a split brain | no         |
//! | A, without quorum                   | X                  | `Rival`        | waits                 | no         |
//! | A, which had removed the peer       | B                  | `Rival`        | reports a split brain | yes        |
//! | B, void                             | A                  | `Rival`        | reports a split brain | yes        |
//! | A                                   | B, given up        | `Rival`        | reports a split brain | yes        |
//! | A                                   | C, with B given up | `Rival`        | reports a split brain | yes        |
//! | B, given up                         | A                  | `Kept`         | is fenced             |            |
//! | B, given up                         | A, without quorum  | `Rival`        | goes on               | no         |
//! | A                                   | B, kept after all  | `Recovery`     | is fenced             |            |
//! | A, without quorum                   | F                  | `Fork`         | is fenced             |            |
//! | A, with a quorum only since F began | F                  | `Fork`         | is fenced             |            |
//! | A                                   | F                  | `Fork`         | reports a split brain | no         |
//! | F                                   | A                  | `Rival`        | reports a split brain | no         |
//! | no entry: it is stranded            | A                  | `Unproven`     | waits                 | yes        |
//!
//! A member rejoins by itself only if it has applied nothing, or is a survivor of the peer's latest recovery. Any other member may
//! have the only copy of some writes. `Kept` needs A to list a lost member that has not joined B since.
//!
//! `decision::with_data` turns a relation into a verdict, and `state_machine::split_brain` reports rivals.
//!
//! INVARIANT: no action deletes data. A fenced member keeps it in place, and one that rejoins moves it aside.
//! INVARIANT: only a status that a peer has sent leads to a relation. Silence leads to none.

use types::{HistoryState, Index, MemberId};

use crate::MemberStatus;

/// What a peer has, seen from this member. The first that applies counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// Another cluster id.
    OtherCluster,
    /// The history that a recovery has made out of this member's, directly or not.
    Recovery,
    /// The history for which the operator has given up this member's recovery.
    Kept,
    /// The history that `--force-new-cluster` has made out of this member's.
    Fork,
    /// A history that this member's has replaced by a recovery.
    Superseded,
    /// Any other history under this cluster's id.
    Rival,
    /// This member's history, as a random id proves.
    Same,
    /// Nothing differs, but equal flags or an equal snapshot may be all that the two have in common.
    Unproven,
}

impl MemberStatus {
    pub(crate) fn relation_of(&self, peer: &Self) -> Relation {
        if self.cluster != peer.cluster {
            Relation::OtherCluster
        } else if self.is_superseded_by(peer) {
            if self.is_fenced_by(peer) { Relation::Recovery } else { Relation::Rival }
        } else if self.is_given_up_for(peer) {
            Relation::Kept
        } else if self.is_forked_by(peer) {
            Relation::Fork
        } else if peer.is_superseded_by(self) {
            if peer.is_fenced_by(self) { Relation::Superseded } else { Relation::Rival }
        } else if self.conflicts_with(peer) {
            Relation::Rival
        } else if self.shares_origin_with(peer) {
            Relation::Same
        } else {
            Relation::Unproven
        }
    }

    /// Whether no recovery between this history and that of `peer` is given up or void, as far as either member knows.
    fn is_fenced_by(&self, peer: &Self) -> bool {
        let ancestors = peer.recovery.iter().flat_map(|record| record.ancestors.iter().rev().copied());
        let mut later =
            peer.history_id().into_iter().chain(ancestors).take_while(|id| Some(*id) != self.history_id());
        later.all(|id| self.records().choice_about(id).merge(peer.records().choice_about(id)).fences())
    }

    /// Whether this recovery is given up, and `peer` serves with a member that the recovery took for lost.
    fn is_given_up_for(&self, peer: &Self) -> bool {
        // Members that were replaced long ago must not stop this history.
        let is_lost = |former: &types::MemberRecord| peer.member_at(&former.peer_urls).is_some();
        self.is_given_up()
            && peer.has_leader()
            && !peer.is_given_up()
            && self.shares_origin_with(peer)
            && self.former_members().iter().any(is_lost)
            && !self.has_history_id_of(peer)
    }

    /// Whether the history of `peer` was made from this one. [`Self::relation_of`] has already ruled out a recovery of it.
    fn is_forked_by(&self, peer: &Self) -> bool {
        // If this history is a fork too, the other one may be its parent or its sibling.
        let is_descendant = self.parent.is_none()
            || peer.parent == self.history_id()
            || self.member_with_id(peer.member).is_some();
        // A member that had only bootstrapped must not replace those with data.
        let has_kept_entries = !matches!(peer.history, Some(HistoryState::Named(_, Index(1))));
        // A member that is still joining gets the history with its first snapshot.
        peer.parent.is_some()
            && has_kept_entries
            && self.applied > Index(0)
            && !self.has_history_id_of(peer)
            && self.shares_origin_with(peer)
            && is_descendant
            && self.parent != peer.history_id()
    }

    /// Whether recoveries lead from this history to that of `peer`, even if they fence nobody.
    pub(crate) fn is_superseded_by(&self, peer: &Self) -> bool {
        let Some(record) = peer.recovery.as_ref().filter(|_| !self.has_history_id_of(peer)) else {
            return false;
        };
        // A member that is still joining has no history, and may be joining the new one.
        let is_old = self.applied > Index(0)
            || record.survivors.contains(&self.member)
            || record.former_members.iter().any(|former| former.id == self.member);
        // One of the two may not have known the id of the first history.
        let is_ancestor = self.history_id().is_some_and(|id| peer.descends_from(id))
            || self.parent.is_none() && self.shares_origin_with(peer);
        is_old && is_ancestor
    }

    /// Whether `peer` serves another history under this cluster's id after a recovery, and neither has replaced the other.
    pub fn is_sibling_of(&self, peer: &Self) -> bool {
        self.is_rival_of(peer) && [self, peer].iter().any(|one| one.recovery.is_some())
    }

    /// Whether `peer` serves another history under this cluster's id, and no recovery has replaced one by the other.
    pub(crate) fn is_rival_of(&self, peer: &Self) -> bool {
        peer.has_leader() && matches!(self.relation_of(peer), Relation::Fork | Relation::Rival)
    }

    /// Whether it has been added to a cluster, but has neither an entry nor a leader yet.
    pub(crate) fn is_empty_joiner(&self) -> bool {
        self.handshake.last_entry.1 == Index(0) && !self.has_leader()
    }

    /// Whether the history that has added this member may be gone, and `peer` serves in its place. The peer may also just lag,
    /// so only the operator can tell.
    pub(crate) fn is_stranded_beside(&self, peer: &Self) -> bool {
        self.is_empty_joiner()
            && self.cluster == peer.cluster
            && peer.has_leader()
            && peer.member_with_id(self.member).is_none()
    }

    pub(crate) fn has_history_id_of(&self, other: &Self) -> bool {
        self.history_id().is_some() && self.history_id() == other.history_id()
    }

    pub(crate) fn has_other_restore_than(&self, other: &Self) -> bool {
        self.restore_hash.zip(other.restore_hash).is_some_and(|(own, theirs)| own != theirs)
    }

    /// Whether the two cannot have one log. Silence about any of this is no difference.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        self.cluster != other.cluster
            || self.has_other_restore_than(other)
            || self.history.zip(other.history).is_some_and(|(own, theirs)| own.conflicts_with(theirs))
            || !self.has_history_id_of(other) && self.records().mismatches(other.records()).next().is_some()
    }

    /// Whether a random id proves that both go back to one bootstrap, restore or conversion.
    pub(crate) fn shares_origin_with(&self, other: &Self) -> bool {
        let is_shared = |(member, id): (&MemberId, &u64)| other.directory_of(*member) == Some(*id);
        self.cluster == other.cluster
            && (self.has_history_id_of(other)
                || other.parent.is_some() && other.parent == self.history_id()
                || self.records().directories.iter().any(is_shared))
    }
}
