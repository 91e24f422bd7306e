//! etcd's membership at one entry of its log, and the checks with which etcd applies a change.
//!
//! etcd has two records, which can disagree. Its member list has the URLs, and decides whether a change is valid. Raft's
//! ConfState decides who votes.

use std::collections::{BTreeMap, BTreeSet};

use types::{MemberId, MemberRecord};

use super::{Change, MembershipError};
use crate::messages::ConfState;
use crate::snapshot::V2Snapshot;
use crate::v2_tree::{self, TreeError};
use crate::version::EtcdVersion;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Voter,
    Learner,
}

/// The content of a ConfState.
pub(crate) type Roles = BTreeMap<MemberId, Role>;

/// What etcd's checks depend on, and its files do not record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// `--max-learners`, which is always 1 before 3.6.
    pub(super) learners_max: usize,
    /// Whether an updated learner is listed as a voter, as in 3.4, before 3.5.31 and before 3.6.12. It still has no vote,
    /// but it cannot be promoted, and does not count towards the limit.
    pub(super) update_clears_learner: bool,
}

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Membership {
    pub(crate) listed: BTreeMap<MemberId, MemberRecord>,
    pub(crate) removed: BTreeSet<MemberId>,
    pub(crate) roles: Roles,
    pub(crate) cluster_version: EtcdVersion,
}

impl Role {
    /// The role that the member list shows.
    pub(super) fn listed(member: &MemberRecord) -> Self {
        if member.learner { Self::Learner } else { Self::Voter }
    }
}

impl ConfState {
    pub(crate) fn roles(&self) -> Roles {
        let voters = self.voters.iter().map(|id| (MemberId(*id), Role::Voter));
        voters.chain(self.learners.iter().map(|id| (MemberId(*id), Role::Learner))).collect()
    }
}

impl Membership {
    /// All versions from 3.4 to 3.7 write their member list into the v2 tree of a snapshot.
    pub(crate) fn from_snapshot(snapshot: &V2Snapshot) -> Result<Self, TreeError> {
        let mut state = Self { roles: snapshot.conf_state.roles(), ..Self::default() };
        // Sorted by path, in which `raftAttributes` would come after `attributes`.
        for (path, value) in v2_tree::membership_nodes(&snapshot.json)?.into_iter().rev() {
            match Change::from_v2_node(&path, value.as_bytes()).ok_or(TreeError::Node(path))? {
                Change::Add(member) => drop(state.listed.insert(member.id, member)),
                Change::Publish(member) => state.publish(&member),
                Change::Remove(id) => drop(state.removed.insert(id)),
                Change::ClusterVersion(version) => state.cluster_version = version,
                Change::Promote(_) | Change::Update(..) | Change::Other => {}
            }
        }
        Ok(state)
    }

    /// Applies a change unless etcd refuses it. Returns the number of v2 indexes that it uses up in etcd.
    pub(crate) fn apply(&mut self, change: &Change, rules: Rules) -> u64 {
        if !self.accepts(change, rules) {
            return 0;
        }
        match change {
            Change::Add(member) => {
                self.roles.insert(member.id, Role::listed(member));
                self.listed.insert(member.id, member.clone());
            }
            Change::Promote(id) => {
                self.roles.insert(*id, Role::Voter);
                self.listed.entry(*id).and_modify(|member| member.learner = false);
            }
            Change::Update(id, urls) => {
                self.listed.entry(*id).and_modify(|member| {
                    member.peer_urls.clone_from(urls);
                    member.learner &= !rules.update_clears_learner;
                });
            }
            Change::Remove(id) => {
                self.roles.remove(id);
                self.listed.remove(id);
                self.removed.insert(*id);
                // etcd deletes one node, and creates another.
                return 2;
            }
            Change::Publish(member) => self.publish(member),
            Change::ClusterVersion(version) => self.cluster_version = *version,
            Change::Other => {}
        }
        1
    }

    fn accepts(&self, change: &Change, rules: Rules) -> bool {
        let member = |id| self.listed.get(id).filter(|_| !self.removed.contains(id));
        let are_free = |id: &MemberId, urls: &[String]| {
            let others = self.listed.values().filter(|other| other.id != *id);
            others.flat_map(|other| &other.peer_urls).all(|url| !urls.contains(url))
        };
        match change {
            Change::Add(MemberRecord { id, peer_urls, learner, .. }) => {
                let is_new = !self.listed.contains_key(id) && !self.removed.contains(id);
                is_new && are_free(id, peer_urls) && (!learner || self.listed_learners() < rules.learners_max)
            }
            Change::Promote(id) => member(id).is_some_and(|member| member.learner),
            Change::Update(id, urls) => member(id).is_some() && are_free(id, urls),
            Change::Remove(id) | Change::Publish(MemberRecord { id, .. }) => member(id).is_some(),
            Change::ClusterVersion(_) | Change::Other => true,
        }
    }

    fn publish(&mut self, attributes: &MemberRecord) {
        if let Some(member) = self.listed.get_mut(&attributes.id) {
            member.name.clone_from(&attributes.name);
            member.client_urls.clone_from(&attributes.client_urls);
        }
    }

    pub(super) fn listed_learners(&self) -> usize {
        self.listed.values().filter(|member| member.learner).count()
    }

    /// The members that take part in Raft, with their roles there, ordered by id.
    pub(crate) fn raft_members(&self) -> Result<Vec<MemberRecord>, MembershipError> {
        let mut members = Vec::new();
        for (id, role) in &self.roles {
            match self.listed.get(id) {
                Some(member) => {
                    members.push(MemberRecord { learner: *role == Role::Learner, ..member.clone() });
                }
                None if *role == Role::Voter => return Err(MembershipError::Inconsistent(*id)),
                // It has neither a vote nor a URL.
                None => {}
            }
        }
        Ok(members)
    }
}
