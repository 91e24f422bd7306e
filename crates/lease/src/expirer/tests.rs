//! Steps the expirer of a leader that has one lease.

use store::{Options, Store};
use types::LeaseId;

use super::*;
use crate::{LeaseInfo, RenewalResult};

const LEASE: LeaseRef = LeaseRef { id: LeaseId(1), born: Index(1) };

#[derive(Default)]
struct Leader {
    expirer: Expirer,
    lessor: Lessor,
    leases: Leases,
    seen: ExpiryObservation,
    now: Duration,
}

impl Leader {
    fn with_lease(ttl: i64) -> Self {
        let mut leader = Self { lessor: Lessor::new(Some(300_000)), ..Self::default() };
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let info = LeaseInfo { ttl, born: LEASE.born, ..LeaseInfo::default() };
        leader.leases.apply_grant(LEASE.id, info, &mut store.batch()).expect("granted");
        leader.seen.confirmed_term = Some(Term(1));
        leader
    }

    /// Reports the `status` of the last command, and returns the next one within `seconds`.
    fn next_command(&mut self, status: ProposalStatus, seconds: u64) -> Option<ExpiryCommand> {
        let (end, mut command) = (self.now + Duration::from_secs(seconds), None);
        self.seen.proposal = status;
        while command.is_none() && self.now < end {
            (command, self.now) = self.expirer.step(self.now, &self.seen, &mut self.lessor, &self.leases);
        }
        command
    }
}

#[test]
fn lease_that_expires_at_its_second_checkpoint_is_ended() {
    let mut leader = Leader::with_lease(600);
    let first = leader.next_command(ProposalStatus::Pending, 301).expect("a checkpoint is due");
    assert_eq!(first.checkpoints, [Checkpoint { lease: LEASE, remaining: 300 }]);
    leader.lessor.on_checkpoint_applied(&first.checkpoints[0]);
    let second = leader.next_command(ProposalStatus::Applied, 301).expect("the lease has expired");
    assert_eq!((second.expired, leader.now.as_secs()), (vec![LEASE], 600));
}

#[test]
fn lease_does_not_end_while_an_earlier_query_or_entry_waits() {
    let mut leader = Leader::with_lease(2);
    let query = leader.lessor.register_query();
    leader.seen.last = Index(5);
    assert_eq!(leader.next_command(ProposalStatus::Pending, 10), None);
    leader.seen.applied = Index(5);
    assert_eq!(leader.next_command(ProposalStatus::Pending, 10), None);
    drop(query);
    leader.seen.last = Index(6);
    assert_eq!(leader.next_command(ProposalStatus::Pending, 10), None);
    leader.seen.applied = Index(6);
    assert!(leader.next_command(ProposalStatus::Pending, 3).is_some());
}

#[test]
fn command_without_an_effect_is_repeated_only_in_its_term() {
    let mut leader = Leader::with_lease(2);
    let command = leader.next_command(ProposalStatus::Pending, 3).expect("the lease has expired");
    assert_eq!(leader.next_command(ProposalStatus::Pending, 10), None);
    for status in [ProposalStatus::Unknown, ProposalStatus::Rejected] {
        assert_eq!(leader.next_command(status, 1).as_ref(), Some(&command));
        assert_eq!(leader.lessor.renew(LEASE.id, leader.now.as_millis() as u64), RenewalResult::Pending);
    }
    leader.seen.confirmed_term = Some(Term(2));
    assert_eq!(leader.next_command(ProposalStatus::Unknown, 2), None);
    assert_eq!(leader.next_command(ProposalStatus::Unknown, 1).map(|command| command.term), Some(Term(2)));
}
