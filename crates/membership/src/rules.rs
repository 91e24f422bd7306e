//! The rules for membership changes. They are checked before a change is proposed, and again when it is applied; only
//! the second check is binding.

use std::collections::{BTreeMap, BTreeSet};

use types::{MemberId, MemberRecord, MembershipError, Sites};

/// The maximum number of learners in a cluster. It is a constant because all members must agree on it.
pub const LEARNERS_MAX: usize = 16;

/// A membership change, or a change of a member's URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member.
    Add(MemberRecord),
    /// Promotes a learner to a voter.
    Promote(MemberId),
    /// Removes a member permanently.
    Remove(MemberId),
    /// Changes the peer URLs of a member.
    Update {
        /// The member.
        id: MemberId,
        /// All of its new peer URLs.
        peer_urls: Vec<String>,
    },
}

/// The current and the removed members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberList {
    pub(crate) records: BTreeMap<MemberId, MemberRecord>,
    pub(crate) removed: BTreeSet<MemberId>,
    pub(crate) sites: Sites,
}

impl MemberList {
    /// Whether the change is allowed now. The order of the checks determines which error is returned.
    pub(crate) fn validate_change(&self, change: &Change) -> Result<(), MembershipError> {
        match change {
            Change::Add(member) => self.validate_add(member),
            Change::Promote(id) => {
                if self.require_member(*id)?.learner && !self.sites.is_standby(*id) {
                    Ok(())
                } else {
                    Err(MembershipError::NotLearner)
                }
            }
            Change::Remove(id) => {
                let votes = !self.require_member(*id)?.learner;
                let is_last = votes && self.records.values().filter(|member| !member.learner).count() == 1;
                if is_last { Err(MembershipError::LastVoter) } else { Ok(()) }
            }
            Change::Update { id, peer_urls } => self.validate_update(*id, peer_urls),
        }
    }

    pub(crate) fn validate_update(&self, id: MemberId, peer_urls: &[String]) -> Result<(), MembershipError> {
        self.require_member(id)?;
        self.validate_urls(id, peer_urls)
    }

    fn validate_add(&self, member: &MemberRecord) -> Result<(), MembershipError> {
        if self.removed.contains(&member.id) {
            return Err(MembershipError::Removed);
        }
        // Zero means "no member" wherever an id is used.
        if member.id == MemberId::default() || self.records.contains_key(&member.id) {
            return Err(MembershipError::Exists);
        }
        self.validate_urls(member.id, &member.peer_urls)?;
        let learners = self.records.values().filter(|known| known.learner).count();
        if member.learner && learners >= LEARNERS_MAX {
            return Err(MembershipError::TooManyLearners);
        }
        Ok(())
    }

    fn validate_urls(&self, id: MemberId, peer_urls: &[String]) -> Result<(), MembershipError> {
        let peer_urls: BTreeSet<&String> = peer_urls.iter().collect();
        let mut others = self.records.values().filter(|other| other.id != id);
        if others.any(|other| other.peer_urls.iter().any(|url| peer_urls.contains(url))) {
            Err(MembershipError::UrlExists)
        } else {
            Ok(())
        }
    }

    /// Returns a current member.
    pub(crate) fn require_member(&self, id: MemberId) -> Result<&MemberRecord, MembershipError> {
        if self.removed.contains(&id) {
            return Err(MembershipError::Removed);
        }
        self.records.get(&id).ok_or(MembershipError::NotFound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, learner: bool) -> MemberRecord {
        MemberRecord {
            id: MemberId(id),
            name: format!("m{id}"),
            peer_urls: vec![format!("http://m{id}:2380")],
            client_urls: Vec::new(),
            learner,
        }
    }

    fn member_list(members: &[MemberRecord], removed: &[u64]) -> MemberList {
        MemberList {
            records: members.iter().map(|member| (member.id, member.clone())).collect(),
            removed: removed.iter().map(|id| MemberId(*id)).collect(),
            ..MemberList::default()
        }
    }

    fn peer_url_change(id: u64, url: &str) -> Change {
        Change::Update { id: MemberId(id), peer_urls: vec![url.to_owned()] }
    }

    #[test]
    fn learner_beyond_the_limit_is_refused() {
        let mut members: Vec<MemberRecord> =
            (2..2 + LEARNERS_MAX as u64).map(|id| member(id, true)).collect();
        members.push(member(1, false));
        let member_list = member_list(&members, &[]);
        let add = |learner| member_list.validate_change(&Change::Add(member(99, learner)));
        assert_eq!((add(true), add(false)), (Err(MembershipError::TooManyLearners), Ok(())));
    }

    #[test]
    fn each_invalid_member_change_has_its_own_error() {
        use MembershipError::*;
        let member_list = member_list(&[member(1, false), member(2, true)], &[9]);
        let at = |id, url: &str| MemberRecord { peer_urls: vec![url.to_owned()], ..member(id, false) };
        for (change, expect) in [
            (Change::Add(member(3, false)), Ok(())),
            (Change::Add(member(3, true)), Ok(())),
            (Change::Add(member(1, false)), Err(Exists)),
            (Change::Add(member(9, false)), Err(Removed)),
            (Change::Add(member(0, false)), Err(Exists)),
            (Change::Add(at(3, "http://m2:2380")), Err(UrlExists)),
            (Change::Promote(MemberId(2)), Ok(())),
            (Change::Promote(MemberId(1)), Err(NotLearner)),
            (Change::Promote(MemberId(3)), Err(NotFound)),
            (Change::Promote(MemberId(9)), Err(Removed)),
            (Change::Remove(MemberId(2)), Ok(())),
            (Change::Remove(MemberId(1)), Err(LastVoter)),
            (Change::Remove(MemberId(3)), Err(NotFound)),
            (Change::Remove(MemberId(9)), Err(Removed)),
            (peer_url_change(1, "http://new:2380"), Ok(())),
            (peer_url_change(1, "http://m1:2380"), Ok(())),
            (peer_url_change(1, "http://m2:2380"), Err(UrlExists)),
            (peer_url_change(3, "http://m2:2380"), Err(NotFound)),
            (peer_url_change(9, "http://new:2380"), Err(Removed)),
        ] {
            assert_eq!(member_list.validate_change(&change), expect, "{change:?}");
        }
    }
}
