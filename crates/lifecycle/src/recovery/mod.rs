//! Whether a member may recover its cluster from a lost quorum, and what `kvorum recover` and the member tell each other.
//!
//! The command and the member evaluate the same [`Survey`], so they reach the same result. There is no I/O here.
//!
//! INVARIANT: a member that does not answer counts as lost only if the operator has named it.
//! INVARIANT: of the members that answer each other, at most one passes the check after its confirmation.

mod refusal;

use serde::{Deserialize, Serialize};
use types::{Index, MemberId, MemberRecord, SiteName};

pub use refusal::RecoveryRefusal;

use crate::decision::{Answer, Reply, describe_member, is_majority};
use crate::status::{MemberStatus, Phase};

/// What the command wants from the member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryRequest {
    /// A random number, which the reply repeats.
    pub id: u64,
    /// What the member does if its survey allows it.
    pub action: RecoveryAction,
    /// The names, ids or sites of the members that are lost.
    pub lost: Vec<String>,
    /// How far revisions jump without the clock, as they do in a member of the last release.
    pub revision_bump: u64,
    /// Whether the operator has chosen that number. It is then a minimum, and a wrong clock does not prevent the recovery.
    #[serde(default)]
    pub is_bump_chosen: bool,
    /// Whether revisions jump by exactly that number. Version 0.10.0 ignores this.
    #[serde(default)]
    pub no_clock: bool,
    /// Whether the old leases can still be renewed.
    pub keeps_leases: bool,
    /// The request is void after this time, in milliseconds since 1970.
    pub expires_at_ms: u64,
}

/// What the operator has confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RecoveryAction {
    /// Nothing: the member only replies.
    #[default]
    Survey,
    /// It begins a new history.
    Recover,
    /// It gives up its history when it next meets a recovered cluster, or the other side of a split brain.
    Rejoin,
}

/// What a member knows about itself and the others.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Survey {
    /// The id of the request.
    pub request: u64,
    /// Its status. The members include those that the uncommitted end of its log adds.
    pub own: MemberStatus,
    /// What their peer URLs answer. `None` if they could not be asked, so that only the names can be checked.
    pub answers: Option<Vec<Answer>>,
    /// `None` if the member is stopped.
    pub facts: Option<MemberFacts>,
    /// Whether it is in contact with another history that `--rejoin` can join.
    pub has_sibling: bool,
    /// The members whose recorded peer URLs are outdated. [`Self::own`] has their new ones.
    #[serde(default)]
    pub moved: Vec<MemberId>,
}

/// What only a running member knows.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberFacts {
    /// The revision of v3.
    pub revision: u64,
    /// The index of v2. `None` up to version 0.10.0.
    pub v2_index: Option<u64>,
    /// The number of keys that are attached to leases.
    pub leased_keys: usize,
    /// Whether it adds the former members when they ask.
    pub grows_back: bool,
    /// Whether its disk is almost full.
    pub is_disk_low: bool,
    /// How long ago it last had everything that was committed, if it measures that and knows.
    pub lag: Option<std::time::Duration>,
}

/// The other members, by what a recovery means for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryRoster {
    /// They have data, but no entry that counts and that the recovering member lacks.
    pub survivors: Vec<MemberRecord>,
    /// They answer without data.
    pub empty: Vec<MemberRecord>,
    /// They are named as lost, and may have more.
    pub lost: Vec<MemberRecord>,
}

/// What the answers say about one member.
enum Finding<'a> {
    Survivor(&'a MemberStatus),
    Empty,
    Lost,
}

impl Survey {
    /// The peer URLs that have to be asked.
    pub fn other_urls(&self) -> Vec<String> {
        self.others().flat_map(|member| member.peer_urls.clone()).collect()
    }

    /// Takes the peer URLs of the `listed` members from the flags, if this member has moved. `answers` are those of its own
    /// recorded and listed URLs.
    pub fn follow_move(&mut self, listed: &[MemberRecord], answers: &[Answer]) {
        let own = &self.own;
        let is_reached = |member: &MemberRecord| {
            let at_member = answers.iter().filter(|answer| member.peer_urls.contains(&answer.url));
            at_member.filter_map(Answer::status).any(|peer| peer.process == own.process)
        };
        if own.member_with_id(own.member).is_some_and(is_reached) || !listed.iter().any(is_reached) {
            return;
        }
        for member in &mut self.own.members {
            if let Some(new) =
                listed.iter().find(|new| new.name == member.name && new.peer_urls != member.peer_urls)
            {
                member.peer_urls.clone_from(&new.peer_urls);
                self.moved.push(member.id);
            }
        }
    }

    /// Decides whether this member may recover the cluster without the members in `lost`.
    pub fn check(&self, lost: &[String]) -> Result<RecoveryRoster, RecoveryRefusal> {
        let own = &self.own;
        let lost = self.resolve_lost(lost)?;
        let (mut roster, mut survivors) = (RecoveryRoster::default(), vec![own]);
        let mut refusals = Vec::new();
        for member in self.others() {
            match self.examine(member, lost.contains(&member.id)) {
                Ok(Finding::Survivor(peer)) => {
                    // This member may have missed that it was replaced.
                    roster.survivors.push(MemberRecord { id: peer.member, ..member.clone() });
                    survivors.push(peer);
                }
                Ok(Finding::Empty) => roster.empty.push(member.clone()),
                Ok(Finding::Lost) => roster.lost.push(member.clone()),
                Err(refusal) => refusals.push(refusal),
            }
        }
        let present: Vec<_> = own
            .voters()
            .filter(|voter| {
                let can_connect =
                    |one: &&MemberStatus| one.member == voter.id && own.check_same_restore(one).is_ok();
                !self.moved.contains(&voter.id) && survivors.iter().any(can_connect)
            })
            .collect();
        if is_majority(present.len(), own.voters().count()) {
            refusals.push(RecoveryRefusal::QuorumExists(join_names(present)));
        }
        let name = |one: &MemberStatus| one.name.clone().unwrap_or_else(|| one.member.to_string());
        refusals.extend(
            survivors.iter().find(|one| one.has_leader()).map(|one| RecoveryRefusal::HasLeader(name(one))),
        );
        if let Some(refusal) = refusals.into_iter().min_by_key(RecoveryRefusal::may_pass) {
            return Err(refusal);
        }
        let intact = survivors.into_iter().filter(|one| !one.is_corrupt);
        // Among equal logs, only the members beside which a recovery was confirmed compete with this one.
        let competes = |one: &MemberStatus| one.member == own.member || one.is_recovering == Some(true);
        let rival = intact.clone().find(|one| one.member != own.member && competes(one));
        match intact.max_by_key(|one| (one.handshake.last_entry, competes(one), one.member)) {
            None => Err(RecoveryRefusal::Corrupt),
            Some(best) if best.member != own.member => Err(RecoveryRefusal::NotBest(name(best))),
            Some(_) if let Some(rival) = rival => Err(RecoveryRefusal::Concurrent(name(rival))),
            Some(_) if self.facts.is_some_and(|facts| facts.is_disk_low) => Err(RecoveryRefusal::DiskLow),
            Some(_) => Ok(roster),
        }
    }

    /// Decides whether a jump by exactly `bump` is possible. A stopped member decides that when it starts.
    pub fn check_exact_bump(&self, bump: u64) -> Result<(), RecoveryRefusal> {
        let Some(facts) = self.facts else { return Ok(()) };
        let known = facts.v2_index.ok_or(RecoveryRefusal::NeedsClock)?.min(facts.revision);
        match self.own.recovery_base(known, self.own.handshake.last_entry.0) {
            (used, _) if bump <= used => Err(RecoveryRefusal::BumpTooSmall(used)),
            _ => Ok(()),
        }
    }

    /// The ids of the current members that `words` name. This needs no answer.
    pub fn resolve_lost(&self, words: &[String]) -> Result<Vec<MemberId>, RecoveryRefusal> {
        let own = &self.own;
        if !has_entries(own) {
            return Err(RecoveryRefusal::NoData);
        }
        let is_named = |member: &MemberRecord, word: &String| {
            member.name == *word || u64::from_str_radix(word, 16) == Ok(member.id.0)
        };
        let (mut lost, mut names_former) = (Vec::new(), false);
        for word in words {
            let is_site = |site: &SiteName| site.to_string() == *word;
            let mut named: Vec<_> = own.members.iter().filter(|member| is_named(member, word)).collect();
            if named.is_empty() {
                named.extend(
                    own.members.iter().filter(|member| own.sites.site_of(member.id).is_some_and(is_site)),
                );
            }
            // A lost site may be back as the standby.
            let is_former_site = own.recovery.as_ref().is_some_and(|record| {
                let was_lost = named
                    .iter()
                    .flat_map(|member| &member.peer_urls)
                    .any(|url| record.lost_urls.contains(url));
                record.former_sites.iter().any(is_site)
                    && (was_lost || named.is_empty() || record.lost_urls.is_empty())
            }) && !own.sites.active.as_ref().is_some_and(is_site);
            let is_former = is_former_site
                || named.is_empty() && own.former_members().iter().any(|member| is_named(member, word));
            if named.iter().any(|member| member.id == own.member) {
                return Err(RecoveryRefusal::OwnName(word.clone()));
            } else if named.is_empty() && !is_former {
                return Err(RecoveryRefusal::UnknownName(word.clone(), self.describe_others()));
            }
            names_former |= is_former;
            lost.extend(named);
        }
        // The others may have joined again since, and one of them may be lost again.
        let is_back = |member: &&MemberRecord| member.learner || self.examine(member, false).is_ok();
        let serves = own.has_leader() || own.voters().all(|voter| voter.id == own.member);
        if names_former && serves && lost.iter().all(is_back) {
            return Err(RecoveryRefusal::AlreadyRecovered);
        }
        Ok(lost.into_iter().map(|member| member.id).collect())
    }

    fn describe_others(&self) -> String {
        let describe = |member: &MemberRecord| match self.own.sites.site_of(member.id) {
            Some(site) => format!("{} (site {site})", describe_member(member)),
            None => describe_member(member),
        };
        self.others().map(describe).collect::<Vec<_>>().join(", ")
    }

    fn others(&self) -> impl Iterator<Item = &MemberRecord> {
        self.own.members.iter().filter(|member| member.id != self.own.member)
    }

    fn examine(&self, member: &MemberRecord, is_lost: bool) -> Result<Finding<'_>, RecoveryRefusal> {
        let (own, name) = (&self.own, describe_member(member));
        let answers =
            || self.answers.iter().flatten().filter(|answer| member.peer_urls.contains(&answer.url));
        let Some(peer) = answers().filter_map(Answer::status).find(|peer| peer.member != own.member) else {
            let why = answers().find_map(|answer| match &answer.reply {
                Reply::Silent(why) => Some(format!("cannot reach {}: {why}", answer.url)),
                _ => None,
            });
            let why = why.unwrap_or_else(|| "its peer URL leads to this member".to_owned());
            return if is_lost { Ok(Finding::Lost) } else { Err(RecoveryRefusal::Silent(name, why)) };
        };
        match peer.phase {
            _ if !own.is_given_up()
                && peer.successor.as_ref().is_some_and(|successor| !successor.includes(own)) =>
            {
                Err(RecoveryRefusal::OtherRecovery(name))
            }
            Phase::Empty | Phase::Bootstrapped => Ok(Finding::Empty),
            Phase::Opening => Err(RecoveryRefusal::Starting(name)),
            // Another cluster may have taken over its address.
            _ if is_lost && (peer.phase == Phase::Fenced || peer.cluster != own.cluster) => Ok(Finding::Lost),
            Phase::Fenced => Err(RecoveryRefusal::Silent(name, "it is fenced, or has failed".to_owned())),
            _ if own.conflicts_with(peer) => Err(RecoveryRefusal::OtherHistory(name)),
            _ if peer.is_etcd() => Err(RecoveryRefusal::RunsEtcd(name)),
            _ if !has_entries(peer) && !peer.has_leader() => Ok(Finding::Empty),
            _ if is_lost && !self.moved.contains(&member.id) => Err(RecoveryRefusal::NotLost(name)),
            Phase::Running => Ok(Finding::Survivor(peer)),
        }
    }
}

/// A member that joins runs before it has any.
fn has_entries(status: &MemberStatus) -> bool {
    status.has_data() && status.handshake.last_entry.1 > Index(0)
}

/// The names of these members, or the ids of those that have never started.
pub fn join_names<'a>(members: impl IntoIterator<Item = &'a MemberRecord>) -> String {
    members.into_iter().map(describe_member).collect::<Vec<_>>().join(", ")
}
