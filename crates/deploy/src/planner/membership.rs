//! Changes of the member list, one at a time.
//!
//! A member that is down leaves first, because it counts towards the quorum without helping it. A member that serves leaves
//! last, when its successors vote.

use super::{ELECTION_TIMEOUT, Planner, names, quorum};
use crate::problem::Problem;
use crate::state::{Data, Machine, Member, Process, Site};
use crate::step::{Consent, Step};

/// A cluster that has this many voters loses one before it gets another.
const VOTERS_MAX: usize = 7;

impl<'a> Planner<'a> {
    pub(super) fn change_members(&self) -> Option<Step> {
        self.serving_cluster()?;
        if !self.changes_cluster() {
            let (at, _) = self.machines().find(|(at, machine)| self.needs_member_change(*at, machine))?;
            return Some(Step::Fail(Problem::NeedsMemberChange(self.name(at))));
        }
        self.resolve_unlisted_data()
            .or_else(|| {
                self.leaving().find(|member| member.serving_for.is_none()).map(|member| self.remove(member))
            })
            .or_else(|| self.promote())
            .or_else(|| self.add())
            .or_else(|| {
                self.leaving().min_by_key(|member| member.is_leader).map(|member| self.remove(member))
            })
    }

    /// The listed member whose data this machine has, if only its host has changed.
    pub(super) fn moved_member(&self, at: usize, machine: &Machine) -> Option<&'a Member> {
        self.members().iter().find(|member| {
            Some(&member.host) == machine.served_as.as_ref()
                && member.name == self.target.members[at].name
                && !self.is_described(member)
                // If it serves elsewhere, this machine has only a copy of its disk.
                && (member.serving_for.is_none() || machine.process == Process::Serving)
        })
    }

    fn resolve_unlisted_data(&self) -> Option<Step> {
        let (at, machine) = self
            .machines()
            .find(|(at, machine)| machine.data != Data::Empty && self.listed(*at).is_none())?;
        Some(match self.moved_member(at, machine) {
            Some(member) => Step::UpdatePeerUrl(at, member.id),
            None if machine.process == Process::Serving => {
                self.wait_or_fail(ELECTION_TIMEOUT, Problem::SplitCluster(self.name(at)))
            }
            None => self.ask(Consent::Discard(self.name(at))).unwrap_or(Step::Discard(at)),
        })
    }

    /// The members that the description does not list, and those whose data is lost and that cannot replace themselves.
    fn leaving(&self) -> impl Iterator<Item = &'a Member> {
        let is_lost = |member: &Member| {
            self.machines().any(|(at, machine)| {
                self.target.members[at].host == member.host && self.needs_member_change(at, machine)
            })
        };
        let members = self.members().iter();
        members
            .filter(move |member| is_lost(member) || !self.is_described(member) && member.site != Site::Other)
    }

    fn remove(&self, member: &Member) -> Step {
        if let Site::Unknown(reason) = &member.site {
            return self
                .wait_or_fail(ELECTION_TIMEOUT, Problem::UnknownSite(member.name.clone(), reason.clone()));
        }
        let stops_first = member.is_learner || self.others_keep_quorum(member);
        if !stops_first && self.others_serving(member) < quorum(self.voters().count() - 1) {
            return self.refuse_stop(member);
        }
        let step = Step::Remove { id: member.id, name: member.name.clone(), stops_first };
        self.ask(Consent::Remove(member.name.clone())).or_else(|| self.pause(member)).unwrap_or(step)
    }

    /// The learners of a standby site get their votes only in a switchover.
    fn promote(&self) -> Option<Step> {
        self.voters().find(|voter| voter.site != Site::Other)?;
        self.machines().find_map(|(at, _)| {
            self.listed(at).filter(|member| member.is_learner).map(|member| Step::Promote(at, member.id))
        })
    }

    fn add(&self) -> Option<Step> {
        let (at, _) = self.machines().find(|(at, _)| self.listed(*at).is_none())?;
        // Two members cannot have one name.
        let namesake = self.leaving().find(|member| member.name == self.target.members[at].name);
        let is_full = self.voters().count() >= VOTERS_MAX;
        if let Some(member) = namesake.or_else(|| self.leaving().find(|_| is_full)) {
            return Some(self.remove(member));
        }
        let down = names(self.voters().filter(|voter| voter.serving_for.is_none()));
        Some(if down.is_empty() {
            Step::AddLearner(at)
        } else {
            self.wait_or_fail(ELECTION_TIMEOUT, Problem::UnhealthyCluster(self.name(at), down))
        })
    }
}
