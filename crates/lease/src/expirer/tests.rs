//! Steps the expirer of a leader that has one lease.

use backend::{Options, Store};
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

    fn start_and_renew(&mut self) {
        self.lessor.tick(0, self.seen.confirmed_term, false, || self.leases.list());
        assert!(matches!(self.lessor.renew(LEASE.id, 0), RenewalResult::Renewed(_)));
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
    leader.start_and_renew();
    let first = leader.next_command(ProposalStatus::Pending, 301).expect("a checkpoint is due");
    assert_eq!(first.checkpoints, [Checkpoint { lease: LEASE, remaining: 300 }]);
    leader.lessor.on_checkpoint_applied(&first.checkpoints[0]);
    let second = leader.next_command(ProposalStatus::Applied, 301).expect("the lease has expired");
    assert_eq!((second.expired, leader.now.as_secs()), (vec![LEASE], 600));
}

#[test]
fn lease_does_not_end_while_an_earlier_query_or_entry_waits() {
    let mut leader = Leader { lessor: Lessor::new(None), ..Leader::with_lease(2) };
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
    let mut leader = Leader { lessor: Lessor::new(None), ..Leader::with_lease(2) };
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

#[test]
fn dead_lease_ends_although_leaders_change_more_often_than_the_interval() {
    let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
    for (ttl, term_seconds) in [(10, 6), (60, 40), (3600, 45), (3600, 200), (86_400, 3600)] {
        let mut leader = Leader::with_lease(ttl);
        loop {
            leader.seen.confirmed_term = Some(Term(1 + leader.now.as_secs() / term_seconds));
            // Checkpoints follow after 1, 3, 7, ... times the first wait, so a third of each term counts at least.
            assert!(leader.now.as_secs() < 3 * ttl as u64, "a lease of {ttl} s, terms of {term_seconds} s");
            let Some(command) = leader.next_command(ProposalStatus::Applied, 1) else { continue };
            let [checkpoint] = command.checkpoints[..] else { break };
            let remaining = checkpoint.remaining;
            leader
                .leases
                .apply_checkpoint(LEASE.id, LEASE.born, remaining, &mut store.batch())
                .expect("exists");
            leader.lessor.on_checkpoint_applied(&checkpoint);
        }
        assert!(leader.now.as_secs() >= ttl as u64, "a lease of {ttl} s has ended after {:?}", leader.now);
    }
}

#[test]
fn short_lease_that_this_leader_has_renewed_gets_no_checkpoint() {
    let mut leader = Leader::with_lease(300);
    leader.start_and_renew();
    assert_eq!(
        leader.next_command(ProposalStatus::Pending, 301).map(|command| command.expired),
        Some(vec![LEASE])
    );
}

#[test]
fn no_checkpoint_is_saved_while_space_is_short() {
    let mut leader = Leader::with_lease(600);
    leader.seen.is_short_of_space = true;
    assert_eq!(leader.next_command(ProposalStatus::Pending, 400), None);
    leader.seen.is_short_of_space = false;
    assert_eq!(
        leader.next_command(ProposalStatus::Pending, 1).map(|command| command.checkpoints.len()),
        Some(1)
    );
}

#[test]
fn no_checkpoint_is_saved_while_the_leader_lags_steadily() {
    let mut leader = Leader::with_lease(6000);
    leader.start_and_renew();
    // An entry is appended every second, and applied ten seconds later.
    for second in 10..400 {
        (leader.seen.last, leader.seen.applied) = (Index(second), Index(second - 10));
        assert_eq!(leader.next_command(ProposalStatus::Pending, 1), None, "at {:?}", leader.now);
    }
    leader.seen.applied = leader.seen.last;
    assert_eq!(
        leader.next_command(ProposalStatus::Pending, 1).map(|command| command.checkpoints.len()),
        Some(1)
    );
}
