//! The strict reconfiguration check (`--strict-reconfig-check`): whether the cluster would still have a working quorum
//! after a change. The rules are etcd's, and use what the proposing member knows about its peers.
//!
//! It protects against operator errors, not against data loss: it is checked before a change is proposed, but not when
//! it is applied.

use std::collections::BTreeSet;
use std::time::Duration;

use types::{MemberId, MemberRecord};

use crate::rules::Change;

/// A peer is healthy if it has been connected for this long without interruption.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// The peers that this member can reach.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerConnectivity {
    /// This member.
    pub local: MemberId,
    /// The currently connected peers.
    pub connected: BTreeSet<MemberId>,
    /// The peers that have been connected for [`HEALTH_INTERVAL`].
    pub healthy: BTreeSet<MemberId>,
}

/// Why a change would put the cluster at risk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumRisk {
    /// The quorum would need members that have never started.
    NotEnoughStarted,
    /// The quorum would need members that cannot be reached.
    Unhealthy,
}

/// Checks whether `members` keep a quorum after the change.
pub fn check_strict_reconfig(
    members: &[MemberRecord],
    change: &Change,
    peers: &PeerConnectivity,
) -> Result<(), QuorumRisk> {
    let voters: Vec<&MemberRecord> = members.iter().filter(|member| !member.learner).collect();
    match change {
        Change::Add(member) => {
            // A single member can always get a second one; otherwise a cluster could never grow.
            let is_alone = voters.len() == 1 && count_started(&voters) == 1;
            if !member.learner && !is_alone && !has_quorum(count_started(&voters), voters.len() + 1) {
                return Err(QuorumRisk::NotEnoughStarted);
            }
            // A learner is counted too, because it is added to be promoted.
            let keeps_quorum =
                voters.len() == 1 || has_quorum(count_healthy(&voters, peers), voters.len() + 1);
            if keeps_quorum { Ok(()) } else { Err(QuorumRisk::Unhealthy) }
        }
        Change::Promote(_) => {
            // A learner that is being promoted has the log, so it has started.
            if has_quorum(count_started(&voters) + 1, voters.len() + 1) {
                Ok(())
            } else {
                Err(QuorumRisk::NotEnoughStarted)
            }
        }
        Change::Remove(id) => check_remove(members, &voters, *id, peers),
        Change::Update { .. } => Ok(()),
    }
}

fn check_remove(
    members: &[MemberRecord],
    voters: &[&MemberRecord],
    id: MemberId,
    peers: &PeerConnectivity,
) -> Result<(), QuorumRisk> {
    if members.iter().any(|member| member.id == id && member.learner) {
        return Ok(());
    }
    let others: Vec<&MemberRecord> = voters.iter().copied().filter(|member| member.id != id).collect();
    if others.is_empty() || !has_quorum(count_started(&others), others.len()) {
        return Err(QuorumRisk::NotEnoughStarted);
    }
    // A member that is down is not part of the working quorum.
    if id != peers.local && !peers.connected.contains(&id) {
        return Ok(());
    }
    let left = count_healthy(voters, peers).saturating_sub(1);
    if left < 1 + (voters.len() - 1) / 2 { Err(QuorumRisk::Unhealthy) } else { Ok(()) }
}

fn count_started(members: &[&MemberRecord]) -> usize {
    members.iter().filter(|member| member.is_started()).count()
}

fn count_healthy(members: &[&MemberRecord], peers: &PeerConnectivity) -> usize {
    members.iter().filter(|member| member.id == peers.local || peers.healthy.contains(&member.id)).count()
}

pub(crate) fn has_quorum(count: usize, of: usize) -> bool {
    count > of / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One voter per letter: `s` started and healthy, `c` started and just connected, `d` started and down, `n` never
    /// started. The first one is this member. Ids count from 1.
    fn parse_cluster(text: &str) -> (Vec<MemberRecord>, PeerConnectivity) {
        let mut peers = PeerConnectivity { local: MemberId(1), ..PeerConnectivity::default() };
        let mut members = Vec::new();
        for (id, kind) in (1..).zip(text.chars()) {
            let id = MemberId(id);
            let name = if kind == 'n' { String::new() } else { format!("m{id}") };
            if "sc".contains(kind) {
                peers.connected.insert(id);
            }
            if kind == 's' {
                peers.healthy.insert(id);
            }
            members.push(MemberRecord { id, name, peer_urls: vec![], client_urls: vec![], learner: false });
        }
        (members, peers)
    }

    fn assert_quorum_check(text: &str, change: &Change, expect: Result<(), QuorumRisk>) {
        let (members, peers) = parse_cluster(text);
        assert_eq!(check_strict_reconfig(&members, change, &peers), expect, "{text} {change:?}");
    }

    fn add_member_change(learner: bool) -> Change {
        Change::Add(MemberRecord {
            id: MemberId(99),
            name: String::new(),
            peer_urls: vec![],
            client_urls: vec![],
            learner,
        })
    }

    #[test]
    fn member_is_added_if_healthy_voters_are_a_quorum_afterwards() {
        let not_started = Err(QuorumRisk::NotEnoughStarted);
        for (cluster, expect) in [
            ("s", Ok(())),
            ("ss", Ok(())),
            ("sss", Ok(())),
            // When growing from one to three, the second member must start before the third is added.
            ("sn", not_started),
            ("ssn", not_started),
            ("ssd", Err(QuorumRisk::Unhealthy)),
            ("ssc", Err(QuorumRisk::Unhealthy)),
            ("ssnn", not_started),
            ("sssd", Ok(())),
            ("ssssd", Ok(())),
            ("sssdd", Err(QuorumRisk::Unhealthy)),
        ] {
            assert_quorum_check(cluster, &add_member_change(false), expect);
        }
        assert_quorum_check("sn", &add_member_change(true), Err(QuorumRisk::Unhealthy));
        assert_quorum_check("s", &add_member_change(true), Ok(()));
        assert_quorum_check("ssd", &add_member_change(true), Err(QuorumRisk::Unhealthy));
        assert_quorum_check("ssssd", &add_member_change(true), Ok(()));
    }

    #[test]
    fn removal_is_refused_only_if_it_breaks_quorum() {
        let remove = |id| Change::Remove(MemberId(id));
        let unhealthy = Err(QuorumRisk::Unhealthy);
        for (cluster, id, expect) in [
            ("s", 1, Err(QuorumRisk::NotEnoughStarted)),
            ("s", 7, Ok(())),
            ("sn", 2, Ok(())),
            ("sn", 1, Err(QuorumRisk::NotEnoughStarted)),
            ("ss", 2, Ok(())),
            ("ss", 1, Ok(())),
            ("sd", 2, Ok(())),
            ("sd", 1, unhealthy),
            ("sss", 1, Ok(())),
            ("ssd", 3, Ok(())),
            ("ssd", 2, unhealthy),
            ("ssd", 1, unhealthy),
            ("ssc", 2, unhealthy),
        ] {
            assert_quorum_check(cluster, &remove(id), expect);
        }
    }

    #[test]
    fn learner_is_always_removable_and_promotion_needs_started_quorum() {
        let (mut members, peers) = parse_cluster("sd");
        members.push(MemberRecord { id: MemberId(3), learner: true, ..members[1].clone() });
        assert_eq!(check_strict_reconfig(&members, &Change::Remove(MemberId(3)), &peers), Ok(()));
        let promote = Change::Promote(MemberId(3));
        assert_eq!(check_strict_reconfig(&members, &promote, &peers), Ok(()));
        assert_quorum_check("s", &promote, Ok(()));
        assert_quorum_check("sn", &promote, Ok(()));
        assert_quorum_check("snn", &promote, Err(QuorumRisk::NotEnoughStarted));
    }
}
