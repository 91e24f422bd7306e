//! Notices that a rival history of this cluster serves too, and tells the operator and the rival. [`crate::relation`] explains
//! the terms.
//!
//! INVARIANT: nothing here stops a member. Both sides have acknowledged writes, so only the operator can choose.

use std::collections::BTreeMap;
use std::slice;
use std::time::{Duration, Instant};

use types::MemberId;

use super::{Observation, RunAction};
use crate::relation::Relation;
use crate::{PeerRecords, Successor};

/// A split brain counts as ended if the other side is not seen for this long.
const SPLIT_BRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A member that can confirm a recovery is fenced well within this time after it first answers the announcement.
const FENCE_TIMEOUT: Duration = Duration::from_secs(15);

/// How the rival has come about, which decides the remedy.
#[derive(Clone, Copy)]
pub(super) enum SplitCause {
    Recovery,
    Force,
    Bootstrap,
    /// It is the history that this one has replaced, and cannot confirm that.
    Unfenced,
}

#[derive(Default)]
pub(super) struct SplitBrain {
    /// When a rival was last seen.
    seen_at: Option<Instant>,
    /// Where `kvorum recover --rejoin` takes this member: to a sibling, or to the cluster beside which it is stranded.
    pub(super) sibling: Option<Successor>,
    /// The forks that count as split off if the quorum is confirmed, which is under way.
    unconfirmed_forks: Vec<MemberId>,
    /// When each process of the replaced history was first and last seen with a leader.
    unfenced: BTreeMap<Option<u64>, (Instant, Instant)>,
    /// The URLs to which the member's status is being sent.
    announced: Vec<String>,
}

impl SplitBrain {
    pub(super) fn is_active(&self, now: Instant, records: &PeerRecords) -> bool {
        records.is_ahead || self.seen_at.is_some_and(|at| now - at < SPLIT_BRAIN_TIMEOUT)
    }

    /// Asks for proof of the quorum before `forked` are recorded as split off, because that record stays. Connections and a
    /// leader can outlast the quorum by a moment.
    pub(super) fn start_quorum_check(&mut self, forked: &[MemberId]) -> Option<RunAction> {
        (!forked.is_empty() && self.unconfirmed_forks.is_empty()).then(|| {
            self.unconfirmed_forks = forked.to_vec();
            RunAction::ConfirmQuorum
        })
    }

    pub(super) fn finish_quorum_check(
        &mut self,
        now: Instant,
        records: &mut PeerRecords,
        is_confirmed: bool,
    ) {
        for fork in std::mem::take(&mut self.unconfirmed_forks).into_iter().filter(|_| is_confirmed) {
            records.split_off.insert(fork);
            self.report(now, records, fork, SplitCause::Force);
        }
    }

    /// Reports the rivals among the answers. Announces this history to them, and to the members that a recovery has
    /// removed, because neither may ask this member.
    pub(super) fn find_rivals(
        &mut self,
        now: Instant,
        Observation { own, answers, .. }: &Observation,
        records: &PeerRecords,
        forked: &[MemberId],
    ) -> Option<RunAction> {
        let mut urls: Vec<_> =
            own.former_members().iter().flat_map(|member| member.peer_urls.clone()).collect();
        self.unfenced.retain(|_, (_, last)| now - *last < SPLIT_BRAIN_TIMEOUT);
        for (answer, peer) in answers.iter().filter_map(|answer| Some((answer, answer.status()?))) {
            let listed = own.member_at(slice::from_ref(&answer.url));
            let is_unconfirmed_fork = listed
                .is_some_and(|member| forked.contains(&member.id) && !records.split_off.contains(&member.id));
            let cause = if own.is_stranded_beside(peer) {
                self.sibling = Some(Successor::new(own, peer));
                continue;
            } else if own.is_sibling_of(peer) {
                self.sibling = Some(Successor::new(own, peer));
                SplitCause::Recovery
            } else if peer.has_leader() && own.relation_of(peer) == Relation::Superseded {
                let (first, last) = self.unfenced.entry(peer.process).or_insert((now, now));
                *last = now;
                if now - *first < FENCE_TIMEOUT {
                    continue;
                }
                SplitCause::Unfenced
            } else if !own.has_leader() || !own.is_rival_of(peer) || is_unconfirmed_fork {
                continue;
            } else if own.parent.or(peer.parent).is_some() && own.shares_origin_with(peer) {
                SplitCause::Force
            } else {
                SplitCause::Bootstrap
            };
            self.report(now, records, peer.member, cause);
            urls.extend(listed.map(|_| answer.url.clone()));
        }
        (self.announced != urls).then(|| {
            self.announced.clone_from(&urls);
            RunAction::Announce(urls)
        })
    }

    /// Records that `peer` belongs to a rival, and logs that once for each split brain.
    pub(super) fn report(&mut self, now: Instant, records: &PeerRecords, peer: MemberId, cause: SplitCause) {
        let is_known = self.is_active(now, records);
        self.seen_at = Some(now);
        match cause {
            _ if is_known => {}
            SplitCause::Recovery => tracing::error!(
                { "remote-peer-id" } = %peer,
                "split brain: two histories of this cluster accept writes after a recovery. Choose one to keep, and run \
                 `kvorum recover --rejoin` only beside the members of the other"
            ),
            SplitCause::Unfenced => tracing::error!(
                { "remote-peer-id" } = %peer,
                "split brain: the members that this recovery has replaced still serve, because they cannot confirm it. To fence \
                 them, restart them with this member's peer URL in --initial-cluster. If this is a copy, stop it instead"
            ),
            SplitCause::Force => tracing::error!(
                { "remote-peer-id" } = %peer,
                "split brain: a member was started with --force-new-cluster while its cluster had a quorum, and both accept \
                 writes. Stop the forced member, move its data directory aside, and replace it"
            ),
            SplitCause::Bootstrap => tracing::error!(
                { "remote-peer-id" } = %peer,
                "split brain: this cluster was bootstrapped or restored again beside its old members, and both accept \
                 writes. Choose one to keep, stop the members of the other, move their data aside, and replace them"
            ),
        }
    }
}
