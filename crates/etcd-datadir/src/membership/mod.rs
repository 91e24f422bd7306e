//! Finds the members that etcd has at the end of its log, committed or not. It has no I/O.
//!
//! The replay begins where etcd's own does: at the snapshot before 3.6, and at the database since. Whether etcd accepts a
//! later change can depend on [`Rules`] that its files do not record. So the changes are replayed under all rules that
//! are possible, and the ConfState in the database tells which of them apply.
//!
//! INVARIANT: members are reported only if all rules that fit the files lead to the same ones.

mod change;
mod state;
#[cfg(test)]
mod tests;

use types::MemberId;

pub(crate) use self::change::{Change, decode_member, parse_id};
pub(crate) use self::state::{Membership, Rules};
use self::state::{Role, Roles};
use crate::version::EtcdVersion;

/// Why the members are not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MembershipError {
    #[error(
        "the files do not show whether etcd accepted a change of member {0}, which depends on its patch release or on \
         --max-learners: start etcd again on all machines, write any key, stop it with SIGTERM, and repeat the swap"
    )]
    Uncertain(MemberId),
    #[error(
        "etcd's member list and its Raft configuration disagree about member {0}: start etcd again on all machines, \
         write any key, stop it with SIGTERM, and repeat the swap. If that does not help, use `kvorumctl snapshot restore \
         --from-data-dir`"
    )]
    Inconsistent(MemberId),
}

/// What a data directory records about the members.
#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) snapshot: Membership,
    /// `None` if the database is no later than the snapshot. After a restore, it may describe the cluster of the backup.
    ///
    /// Its member list is reliable only since 3.6. Its ConfState is saved since 3.5, and only after an accepted change. So
    /// that is empty after an upgrade from 3.4, that of another cluster after a restore, and too old while etcd restarts.
    pub(crate) database: Option<Membership>,
    /// The oldest version that can have written the database.
    pub(crate) database_version: EtcdVersion,
    /// The changes after the snapshot, up to the database's consistent index.
    pub(crate) applied: Vec<Change>,
    /// The changes after that.
    pub(crate) unapplied: Vec<Change>,
}

/// The result of the changes under one set of rules.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) rules: Rules,
    /// At the database's consistent index.
    pub(crate) applied: Membership,
    /// At the end of the log.
    pub(crate) last: Membership,
}

impl Records {
    /// Returns a replay that fits the files, and an error if its members may not be etcd's.
    pub(crate) fn replay(&self) -> (Replay, Result<(), MembershipError>) {
        let database =
            self.database.as_ref().filter(|database| database.cluster_version >= EtcdVersion::V3_6);
        let (mut replays, checked) = match database.map(|database| self.with_raft_roles(database)) {
            Some(Ok(start)) => (self.possible_replays(&start, &[]), Ok(())),
            Some(Err(error)) => (self.possible_replays(&self.snapshot, &self.applied), Err(error)),
            None => (self.possible_replays(&self.snapshot, &self.applied), Ok(())),
        };
        let replay = replays.pop().expect("etcd's default rules are possible unless others fit better");
        let uncertain = replays.iter().find_map(|other| first_difference(&replay.last, &other.last));
        (replay, checked.and(uncertain.map_or(Ok(()), |id| Err(MembershipError::Uncertain(id)))))
    }

    /// The cluster's version at the end of the log. It stays at 3.0 until all founders have run at the same time.
    pub(crate) fn cluster_version(&self) -> EtcdVersion {
        let logged = self.applied.iter().chain(&self.unapplied).rev().find_map(|change| match change {
            Change::ClusterVersion(version) => Some(*version),
            _ => None,
        });
        let stored = self.database.as_ref().map(|database| database.cluster_version);
        logged.unwrap_or(self.snapshot.cluster_version).max(stored.unwrap_or_default())
    }

    /// Replays `applied` and the unapplied changes under each set of rules that etcd may have had.
    fn possible_replays(&self, start: &Membership, applied: &[Change]) -> Vec<Replay> {
        let version = self.cluster_version().max(self.database_version);
        let update_effects: &[bool] = match version {
            _ if version < EtcdVersion::V3_5 => &[true],
            _ if version < EtcdVersion::V3_7 => &[true, false],
            _ => &[false],
        };
        let adds_learner = |change: &&Change| matches!(change, Change::Add(member) if member.learner);
        // No higher limit makes a difference.
        let highest = (start.listed_learners()
            + applied.iter().chain(&self.unapplied).filter(adds_learner).count())
        .max(1);
        let limits = match version {
            // etcd does not start with more learners than its limit.
            _ if version >= EtcdVersion::V3_6 => start.listed_learners()..=highest,
            EtcdVersion::V3_5 if self.cluster_version() < EtcdVersion::V3_4 => 1..=highest,
            _ => 1..=1,
        };
        let mut replays = Vec::new();
        for learners_max in *limits.start()..=highest {
            for &update_clears_learner in update_effects {
                let rules = Rules { learners_max, update_clears_learner };
                let applied = apply_all(start, applied, rules);
                replays.push(Replay { rules, last: apply_all(&applied, &self.unapplied, rules), applied });
            }
        }
        // The ConfState counts for more than the version: an absent member keeps the cluster's version below the program's.
        let rank = |replay: &Replay| {
            let is_recorded =
                self.database.as_ref().is_some_and(|database| database.roles == replay.applied.roles);
            (is_recorded, limits.contains(&replay.rules.learners_max))
        };
        let best = replays.iter().map(rank).max();
        replays.retain(|replay| Some(rank(replay)) == best);
        replays
    }

    /// The members of a database of 3.6 or later, with the roles that they have in Raft.
    fn with_raft_roles(&self, database: &Membership) -> Result<Membership, MembershipError> {
        let mut roles = Roles::new();
        if database.cluster_version >= EtcdVersion::V3_7 {
            // It builds its ConfState from the member list at every start.
            roles.extend(database.listed.values().map(|member| (member.id, Role::listed(member))));
        } else {
            for id in database.listed.keys().chain(self.snapshot.roles.keys()) {
                roles.extend(self.role_in_v3_6(*id, database)?.map(|role| (*id, role)));
            }
        }
        Ok(Membership { roles, ..database.clone() })
    }

    /// `None` for a former member. It can still be listed after a restore by 3.4, or after `--force-new-cluster`.
    fn role_in_v3_6(&self, id: MemberId, database: &Membership) -> Result<Option<Role>, MembershipError> {
        let before = self.snapshot.roles.get(&id).copied();
        let (mut is_member, mut may_have_changed) = (before.is_some(), false);
        let mut may_be_listed_wrongly = self.snapshot.listed.get(&id).map(Role::listed) != before;
        for change in &self.applied {
            match change {
                Change::Add(member) if member.id == id => (is_member, may_have_changed) = (true, true),
                Change::Promote(member) if *member == id => may_have_changed = true,
                Change::Update(member, _) if *member == id => may_be_listed_wrongly = true,
                Change::Remove(member) if *member == id => is_member = false,
                _ => {}
            }
        }
        if !is_member {
            return Ok(None);
        }
        // etcd cannot demote a voter.
        if !may_have_changed || before == Some(Role::Voter) {
            return Ok(before);
        }
        let is_listed_as_learner = database.listed.get(&id).is_some_and(|member| member.learner);
        match database.roles.get(&id) {
            Some(Role::Voter) => Ok(Some(Role::Voter)),
            Some(Role::Learner) if is_listed_as_learner || may_be_listed_wrongly => Ok(Some(Role::Learner)),
            _ => Err(MembershipError::Inconsistent(id)),
        }
    }
}

fn apply_all(start: &Membership, changes: &[Change], rules: Rules) -> Membership {
    let mut state = start.clone();
    for change in changes {
        state.apply(change, rules);
    }
    state
}

/// A member whose role or peer URLs differ.
fn first_difference(one: &Membership, other: &Membership) -> Option<MemberId> {
    one.roles.keys().chain(other.roles.keys()).copied().find(|id| {
        let [one, other] = [one, other]
            .map(|state| (state.roles.get(id), state.listed.get(id).map(|member| &member.peer_urls)));
        one != other
    })
}
