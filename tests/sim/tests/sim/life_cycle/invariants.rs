//! What has really happened, and the rules that the members are checked against.

use std::collections::{BTreeMap, BTreeSet};

use apply::ForkPlan;
use bytes::Bytes;
use lifecycle::Phase;
use lifecycle::decision::{RefuseReason, Verdict};
use lifecycle::recovery::RecoveryAction;
use raft_node::{BOOTSTRAP_INDEX, CommittedEntry, Role};
use types::{Index, MemberId, Term};

use super::UNDETECTABLE;
use super::directory::Directory;
use super::host::{Process, host_at, host_of};
use super::member::Member;
use super::world::{HOSTS_MAX, Round, SECOND, World};
use crate::invariants::{CheckResult, Violation};

/// Members that reach each other for this long have had their answers.
const CONTACT_TIME: Round = 2 * SECOND;

/// One sequence of entries, from a bootstrap, a restore or a fork on.
#[derive(Default)]
struct History {
    parent: Option<usize>,
    began: Round,
    is_forced: bool,
    is_recovered: bool,
    commits: BTreeMap<Index, (Term, Bytes)>,
    /// The directory of each member that has taken part.
    directories: BTreeMap<MemberId, u64>,
}

#[derive(Default)]
pub(super) struct Truth {
    violation: Option<Violation>,
    histories: Vec<History>,
    /// Whether the run goes on after a loss of writes that the voters cannot detect.
    pub(super) expects_loss: bool,
    /// The directories of which an old copy was started.
    copied: BTreeSet<u64>,
    /// For each host, the processes that have seen its forced start refused.
    saw_refusal: [Vec<Option<u64>>; HOSTS_MAX],
}

impl Truth {
    pub(super) fn result(&self) -> CheckResult {
        self.violation.clone().map_or(Ok(()), Err)
    }

    pub(super) fn fail(&mut self, property: &'static str, what: String) {
        if property != UNDETECTABLE || !self.expects_loss {
            self.violation.get_or_insert(Violation::new(property, what));
        }
    }

    /// Nobody can tell an old copy of a directory from a member that lags.
    pub(super) fn fail_unless_copied(&mut self, history: usize, what: String) {
        let has_copy = self.histories[history].directories.values().any(|id| self.copied.contains(id));
        self.fail(if has_copy { UNDETECTABLE } else { "durability" }, what);
    }

    pub(super) fn has_histories(&self) -> bool {
        !self.histories.is_empty()
    }

    pub(super) fn observe_copy(&mut self, copy: &Directory) {
        self.copied.insert(copy.identity.salt);
    }

    pub(super) fn forget_process(&mut self, host: usize) {
        self.saw_refusal[host].clear();
    }

    fn begin(&mut self, history: History) -> usize {
        self.histories.push(history);
        self.histories.len() - 1
    }

    /// A history, and those that it was forked from.
    fn ancestry(&self, history: Option<usize>) -> impl Iterator<Item = usize> {
        std::iter::successors(history, |history| self.histories[*history].parent)
    }
}

impl World {
    /// The members that have run, and have reached `host`, for a while.
    fn contacts(&self, host: usize) -> impl Iterator<Item = (usize, &Member)> {
        self.members().filter(move |(other, _)| {
            *other != host
                && self.now
                    >= self.reaches_since(host, *other).max(self.hosts[*other].start_at) + CONTACT_TIME
        })
    }

    /// No member exchanges messages with two directories of one member id.
    pub(super) fn check_stream(&mut self, one: usize, other: usize) {
        for (host, peer) in [(one, other), (other, one)] {
            let theirs = self.hosts[peer].parts().1.identity;
            if *self.hosts[host].parts().1.met.entry(MemberId(theirs.member)).or_insert(theirs.salt)
                != theirs.salt
            {
                self.truth.fail(
                    "directories",
                    format!("m{host} admits m{peer}, which it has met on another directory"),
                );
            }
        }
    }

    /// A leader has all committed entries of its history.
    pub(super) fn check_leader(&mut self, host: usize) {
        let (member, dir) = self.hosts[host].parts();
        let raft = member.replica.raft_state();
        if raft.role != Role::Leader {
            return;
        }
        let history = *dir
            .history
            .get_or_insert_with(|| self.truth.begin(History { began: self.now, ..History::default() }));
        self.truth.histories[history].directories.entry(dir.member()).or_insert(dir.identity.salt);
        if let Some((index, (term, _))) = self.truth.histories[history].commits.last_key_value()
            && *term <= raft.term
            && index.0 >= member.wal.first_index()
            && member.wal.reader().term(index.0) != Some(term.0)
        {
            self.truth
                .fail_unless_copied(history, format!("m{host} leads without the committed entry {index}"));
        }
    }

    /// A member follows only leaders of its own history, and from one directory.
    pub(super) fn check_follower(&mut self, host: usize, leader: usize) {
        let theirs = self.hosts[leader].parts().1;
        let (id, Some(history)) = (theirs.member(), theirs.history) else { return };
        let (member, dir) = self.hosts[host].parts();
        if member.replica.raft_state().leader != id {
            return;
        }
        if dir.settled_history().is_some_and(|own| own != history) {
            self.truth
                .fail_unless_copied(history, format!("m{host} follows m{leader}, which has another history"));
        }
        dir.history = Some(history);
        if *self.truth.histories[history].directories.entry(dir.member()).or_insert(dir.identity.salt)
            != dir.identity.salt
        {
            // Otherwise `check_stream` has failed.
            self.truth.fail(UNDETECTABLE, format!("m{host} was emptied, and m{leader} had never met it"));
        }
    }

    /// A learner stops following only after a disk was set back.
    pub(super) fn check_learner_ahead(&mut self, host: usize) {
        if let Some(history) = self.hosts[host].history() {
            self.truth.fail_unless_copied(history, format!("m{host} takes itself to be ahead of its leader"));
        }
    }

    pub(super) fn check_commits(&mut self, host: usize, entries: &[CommittedEntry<u64>]) {
        let Some(history) = self.hosts[host].history() else { return };
        for entry in entries {
            let own = (entry.term, entry.data.clone());
            if *self.truth.histories[history].commits.entry(entry.index).or_insert(own.clone()) != own {
                self.truth
                    .fail_unless_copied(history, format!("m{host} commits another entry {}", entry.index));
            }
        }
    }

    pub(super) fn observe_refusal(&mut self, host: usize, reason: &RefuseReason) {
        if matches!(reason, RefuseReason::QuorumExists(_)) {
            self.truth.saw_refusal[host] =
                self.peers_in_contact(host).map(|peer| peer.stored.process).collect();
        }
    }

    /// The contacts that have its history, and list it.
    fn peers_in_contact(&self, host: usize) -> impl Iterator<Item = &Member> {
        let (id, history) =
            (self.hosts[host].dir.as_ref().map(Directory::member), self.hosts[host].history());
        let peers = self
            .contacts(host)
            .filter(move |(other, _)| history.is_some() && self.hosts[*other].history() == history);
        peers.map(|(_, peer)| peer).filter(move |peer| {
            peer.removed_at.is_none()
                && peer.stored.members.iter().any(|member| Some(member.id) == id && host_of(member) == host)
        })
    }

    /// No empty cluster is bootstrapped while an initial member that does not answer has data.
    pub(super) fn check_bootstrap(&mut self, host: usize) {
        let mut statuses = self.hosts[host].polls.iter().filter_map(|poll| poll.answer.status());
        let joins_late = statuses.any(|peer| peer.phase == Phase::Running);
        if self.hosts[host].is_restarted_in_place && !joins_late {
            self.truth.fail("restart", format!("m{host} bootstraps in a restart in place"));
        }
        let silent = self.hosts[host].polls.iter().filter(|poll| poll.answer.status().is_none());
        let has_data = |other: &usize| self.hosts[*other].history().is_some();
        if let Some(survivor) =
            silent.map(|poll| host_at(&poll.answer.url)).find(has_data).filter(|_| !joins_late)
        {
            self.truth.fail(
                "bootstrap",
                format!("m{host} bootstraps, although m{survivor} has data and does not answer"),
            );
        }
    }

    /// No start is forced beside a member that serves, that has seen it refused, or that was forced too.
    pub(super) fn begin_fork(&mut self, host: usize, plan: &ForkPlan) -> usize {
        let (parent, is_forced) =
            (self.hosts[host].dir.as_ref().and_then(|dir| dir.history), plan.recovery.is_none());
        let is_asked =
            |other: usize| self.hosts[host].polls.iter().any(|poll| host_at(&poll.answer.url) == other);
        let objects = |peer: &Member| {
            self.serves_for(peer, CONTACT_TIME) || self.truth.saw_refusal[host].contains(&peer.stored.process)
        };
        let is_forced_too = |(other, peer): (usize, &Member)| {
            let history = self.hosts[other].history().map(|history| &self.truth.histories[history]);
            is_asked(other)
                && peer.stored.member != plan.member.id
                && peer.stored.members.iter().map(host_of).eq([other])
                && history.is_some_and(|it| it.is_forced && parent.is_some() && it.parent == parent)
        };
        if is_forced
            && host_of(&plan.member) == host
            && (self.peers_in_contact(host).any(objects) || self.contacts(host).any(is_forced_too))
        {
            self.truth
                .fail("force", format!("m{host} forces a new cluster beside a member that knows better"));
        }
        if is_forced && self.hosts[host].is_restarted_in_place {
            self.truth.fail("restart", format!("m{host} repeats its forced start in a restart in place"));
        }
        let event = if is_forced { "forced" } else { "recovered" };
        self.count(event);
        self.log(
            host,
            format_args!("has {event} the history {} from {parent:?}", self.truth.histories.len()),
        );
        self.truth.begin(History {
            parent,
            began: self.now,
            is_forced,
            is_recovered: !is_forced,
            ..History::default()
        })
    }

    fn serves_for(&self, member: &Member, span: Round) -> bool {
        member.has_leader() && member.serves_since.is_some_and(|since| self.now >= since + span)
    }

    /// Whether it has bootstrapped a cluster of its own, which has never had another member.
    fn is_sole_founder(&self, host: usize) -> bool {
        self.hosts[host].dir.as_ref().is_some_and(|dir| dir.base.0 == BOOTSTRAP_INDEX && dir.met.is_empty())
            && self.hosts[host].member().is_some_and(|member| member.stored.members.len() == 1)
    }

    /// A verdict has a cause, and only a recovery fences a member of an unbroken quorum.
    pub(super) fn check_fence(&mut self, host: usize, verdict: Verdict) {
        let (machine, histories) = (&self.hosts[host], &self.truth.histories);
        let serves_for = |span| machine.member().is_some_and(|member| self.serves_for(member, span));
        let is_justified = match verdict {
            Verdict::Superseded | Verdict::Rejoining => histories.iter().any(|history| history.is_recovered),
            Verdict::Replaced => {
                let mut forks = histories.iter().filter(|history| history.is_forced || history.is_recovered);
                forks.any(|fork| !serves_for(self.now - fork.began + 1))
            }
            Verdict::Removed => {
                self.members().any(|(_, peer)| machine.dir.iter().any(|dir| peer.is_removed(dir.member())))
                    || !serves_for(CONTACT_TIME)
            }
            _ => self.is_sole_founder(host) || !serves_for(CONTACT_TIME),
        };
        if !is_justified {
            self.truth.fail("fence", format!("m{host} is fenced as {verdict:?} without a cause"));
        }
    }

    /// Two histories in contact never both serve without an alert on each side. An emptied sole member stops instead.
    pub(super) fn check_split_brains(&mut self) {
        for machine in &mut self.hosts {
            if let Process::Running(member) = &mut machine.process {
                let serves = member.is_ready && member.has_leader() && self.now >= machine.paused_until;
                member.serves_since = member.serves_since.or(Some(self.now)).filter(|_| serves);
            }
        }
        let alerts = |host: usize| {
            let mut side = self
                .members()
                .filter(|(other, _)| self.hosts[*other].history() == self.hosts[host].history());
            side.any(|(_, member)| member.life_cycle.has_split_brain(self.instant()))
        };
        let (mut has_split, mut failure) = (false, None);
        for (host, member) in self.members().filter(|(_, member)| self.serves_for(member, 2 * CONTACT_TIME)) {
            for (other, peer) in self
                .contacts(host)
                .filter(|(other, _)| self.hosts[*other].history() != self.hosts[host].history())
            {
                let is_at = |record: &&types::MemberRecord| {
                    host_of(record) == other && record.id != member.stored.member
                };
                let listed = member.stored.members.iter().find(is_at);
                let is_called = listed.or(member.stored.former_members().iter().find(is_at)).is_some();
                if !is_called
                    || member.stored.cluster != peer.stored.cluster
                    || !self.serves_for(peer, 2 * CONTACT_TIME)
                {
                    continue;
                }
                has_split = true;
                let has_met = |id| self.hosts[host].dir.iter().any(|dir| dir.met.contains_key(&id));
                if self.is_sole_founder(other) && listed.is_some() && has_met(peer.stored.member) {
                    failure = Some(format!("the emptied m{other} keeps serving beside m{host}"));
                } else if !(alerts(host) && alerts(other)) {
                    failure =
                        Some(format!("m{host} and m{other} serve different histories without two alerts"));
                }
            }
        }
        if has_split {
            self.count("split brain");
        }
        if let Some(what) = failure {
            self.truth.fail("split brain", what);
        }
    }

    /// The histories of the directories that have data, were never copied, and are neither fenced nor given up.
    pub(super) fn intact_histories(&self) -> BTreeSet<usize> {
        let dirs = self
            .hosts
            .iter()
            .filter_map(|host| host.dir.as_ref())
            .filter(|dir| dir.request.iter().all(|request| request.action != RecoveryAction::Rejoin));
        let intact =
            dirs.filter(|dir| dir.fence.is_none() && !self.truth.copied.contains(&dir.identity.salt));
        intact.filter_map(Directory::settled_history).collect()
    }

    /// The healthy cluster has the data of a copy that was intact.
    pub(super) fn check_continues_one_of(&mut self, intact: &BTreeSet<usize>) {
        if !intact.is_empty()
            && !self.truth.ancestry(self.hosts[0].history()).any(|history| intact.contains(&history))
        {
            self.truth.fail("heal", format!("the cluster continues none of the histories {intact:?}"));
        }
    }

    /// Whether an operator who looks at the keys of this host finds those of one of these histories.
    pub(super) fn has_data_from(&self, host: usize, histories: &BTreeSet<usize>) -> bool {
        self.truth.ancestry(self.hosts[host].history()).any(|history| histories.contains(&history))
    }
}
