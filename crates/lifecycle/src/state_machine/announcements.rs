//! Decides which announcements count. Anybody can send one, and one that counts can fence this member.
//!
//! | the announcement | what counts |
//! |---|---|
//! | any | only the statuses that a [lookup](super::pins) then finds at the recorded URLs |
//! | is signed with a pinned key | also the announcement itself, so that a survivor that has moved fences the old majority |
//! | is for a sole member that has lost its data | see [`Observation::trusts_unknown_peers`] |
//!
//! A recovery that does not answer at a URL in the member list is *checked* first. If its member still answers with the old history,
//! it was made on a copy, and is void.
//!
//! INVARIANT: an announcement that does not count makes no recovery void, and neither does an answer that was asked for before it.

use std::collections::BTreeMap;
use std::slice;

use types::{MemberId, Term};

use super::pins::other_urls;
use super::{Observation, RunAction};
use crate::decision::{Answer, serves_beside_sole_member};
use crate::relation::Relation;
use crate::{MemberStatus, PeerRecords, Phase};

/// The maximum number of statuses of each kind that wait for the next tick. Their senders repeat them.
const STATUSES_MAX: usize = 16;

/// Why a status is believed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    RecordedUrl,
    Signature,
}

#[derive(Default)]
pub(super) struct Announcements {
    /// The statuses that this member has fetched itself.
    fetched: Vec<MemberStatus>,
    unsigned: Vec<MemberStatus>,
    /// The latest statuses that need a check.
    unchecked: BTreeMap<(MemberId, Source), MemberStatus>,
    /// Those for which the members are being asked,
    checking: BTreeMap<(MemberId, Source), MemberStatus>,
    /// and their answers.
    pub(super) answers: Option<Vec<Answer>>,
}

impl Announcements {
    pub(super) fn add_fetched(&mut self, status: MemberStatus) {
        self.fetched.retain(|known| known.process != status.process);
        self.fetched.push(status);
        self.fetched.truncate(STATUSES_MAX);
    }

    /// Adds the statuses of a lookup that belong to other histories.
    pub(super) fn confirm(&mut self, own: &MemberStatus, answers: &[&Answer]) {
        for (url, peer) in answers.iter().filter_map(|answer| Some((&answer.url, answer.status()?))) {
            match own.relation_of(peer) {
                Relation::Same => {}
                Relation::Recovery if own.member_at(slice::from_ref(url)).is_none() => {
                    self.unchecked.insert((peer.member, Source::RecordedUrl), peer.clone());
                }
                _ => self.add_fetched(peer.clone()),
            }
        }
    }

    pub(super) fn receive(&mut self, status: MemberStatus, is_signed: bool) {
        if is_signed {
            self.unchecked.insert((status.member, Source::Signature), status);
        } else if self.unsigned.len() < STATUSES_MAX {
            self.unsigned.push(status);
        }
    }

    /// Asks the members once for all unchecked statuses that have come since the last time.
    pub(super) fn start_check(&mut self, own: &MemberStatus) -> Option<RunAction> {
        (self.checking.is_empty() && !self.unchecked.is_empty()).then(|| {
            self.checking = std::mem::take(&mut self.unchecked);
            RunAction::CheckAnnouncements(other_urls(own, &own.members).collect())
        })
    }

    /// Returns the statuses that count, and records the recoveries that are void.
    pub(super) fn take(&mut self, seen: &Observation, records: &mut PeerRecords) -> Vec<MemberStatus> {
        let mut statuses = std::mem::take(&mut self.fetched);
        let unsigned = self
            .unsigned
            .drain(..)
            .filter(|peer| seen.trusts_unknown_peers && serves_beside_sole_member(&seen.own, peer));
        statuses.extend(
            unsigned.map(|peer| without_choices(MemberStatus { recovery: None, parent: None, ..peer })),
        );
        if let Some(answers) = self.answers.take() {
            // Another member may reach the original although this one does not.
            for peer in answers.iter().filter_map(Answer::status) {
                records.add_choices(seen.own.learn_choices(peer, |id| seen.removed.contains(id)));
            }
            for ((member, source), mut status) in std::mem::take(&mut self.checking) {
                let is_from_removed = source == Source::Signature && seen.removed.contains(&member);
                if is_from_removed {
                    status = without_choices(status);
                    // So that it neither displaces the real choices, nor raises the jump of a later recovery.
                    status.recovery.iter_mut().for_each(|record| record.start = Some((0, Term(0))));
                }
                if check(&status, is_from_removed, &seen.own, &answers, records) {
                    statuses.push(status);
                }
            }
        }
        statuses
    }
}

/// Whether `status` counts. Its recovery is void if it was made on a copy, or if a removed member has sent it.
fn check(
    status: &MemberStatus,
    is_from_removed: bool,
    own: &MemberStatus,
    answers: &[Answer],
    records: &mut PeerRecords,
) -> bool {
    let urls = own.member_with_id(status.member).map_or(&[][..], |member| &member.peer_urls);
    let mut at_its_urls =
        answers.iter().filter(|answer| urls.contains(&answer.url)).filter_map(Answer::status);
    // That may be the original, which cannot tell its history before it has checked its directory.
    let is_undecided = at_its_urls.any(|peer| peer.phase == Phase::Opening && peer.members.is_empty());
    if is_undecided
        || status.recovery.as_ref().is_some_and(|record| Some(record.history) != status.history_id())
    {
        return false;
    }
    let is_original = |peer: &MemberStatus| {
        peer.member == status.member && peer.phase != Phase::Fenced && peer.is_superseded_by(status)
    };
    let is_copy = answers.iter().filter_map(Answer::status).any(is_original);
    let is_void = (is_copy || is_from_removed) && own.is_superseded_by(status);
    let Some(mut choice) = status.own_choice().filter(|_| is_void) else { return true };
    if is_copy && !records.choice_about(choice.history).is_void {
        tracing::warn!(
            { "remote-peer-id" } = %status.member,
            "a copy of a member was recovered while the original runs, so that recovery stops nobody. Stop the copy"
        );
    }
    choice.is_void = true;
    records.add_choices([choice]);
    // The records keep only the choices with the highest terms.
    records.choice_about(choice.history).is_void
}

/// For a sender that is no member, and so cannot speak for the operator.
fn without_choices(mut status: MemberStatus) -> MemberStatus {
    status.handshake.records.choices.clear();
    MemberStatus { successor: None, ..status }
}
