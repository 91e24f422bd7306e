//! Tests renewals at a leader that has not applied its whole log.

use backend::{Options, Store};
use types::Term;

use super::*;
use crate::{LeaseInfo, LeaseRef, Leases, Lessor, RenewalResult};

const TERM: Term = Term(2);
const APPLIED: Index = Index(10);
const BORN: Index = Index(3);
const PLAIN: LeaseId = LeaseId(1);
const CHECKPOINTED: LeaseId = LeaseId(2);
const UNKNOWN: LeaseId = LeaseId(3);

struct Leader {
    lessor: Lessor,
    leases: Leases,
    backlog: Backlog,
}

impl Leader {
    /// Its log has one unapplied entry for each change.
    fn new(is_started: bool, changes: &[(LeaseId, LeaseChange)]) -> Self {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let (leases, mut lessor, mut backlog) = (Leases::default(), Lessor::new(None), Backlog::default());
        for (id, remaining) in [(PLAIN, 0), (CHECKPOINTED, 5)] {
            let info = LeaseInfo { ttl: 60, remaining, born: BORN, deadline: None };
            leases.apply_grant(id, info, &mut store.batch()).expect("granted");
        }
        lessor.tick(0, is_started.then_some(TERM), false, || leases.list());
        backlog.on_appended(APPLIED, Vec::new(), APPLIED);
        for (index, change) in (APPLIED.0 + 1..).zip(changes) {
            backlog.on_appended(Index(index), vec![*change], APPLIED);
        }
        Self { lessor, leases, backlog }
    }

    fn renew(&mut self, id: LeaseId, committed: u64) -> RenewalResult {
        let changes = self.backlog.changes(&[id], APPLIED, Index(committed)).expect("known")[0];
        self.lessor.renewal_arrived(id, 1000);
        self.lessor.renew_confirmed(TERM, id, changes, &self.leases, 1000)
    }
}

#[test]
fn renewal_waits_only_for_entries_on_its_own_lease() {
    for is_started in [true, false] {
        let renew = |id, changes: &[_]| Leader::new(is_started, changes).renew(id, 20);
        assert_eq!(renew(PLAIN, &[(UNKNOWN, LeaseChange::End)]), RenewalResult::Renewed(60));
        assert_eq!(renew(PLAIN, &[(PLAIN, LeaseChange::Grant)]), RenewalResult::Renewed(60));
        assert_eq!(renew(PLAIN, &[(PLAIN, LeaseChange::End)]), RenewalResult::Pending);
        assert_eq!(renew(PLAIN, &[(PLAIN, LeaseChange::Checkpoint)]), RenewalResult::Pending);
        assert_eq!(renew(UNKNOWN, &[(UNKNOWN, LeaseChange::Grant)]), RenewalResult::Pending);
        assert_eq!(renew(UNKNOWN, &[(UNKNOWN, LeaseChange::End)]), RenewalResult::Missing);
        let lease = LeaseRef { id: CHECKPOINTED, born: BORN };
        assert_eq!(renew(CHECKPOINTED, &[]), RenewalResult::Checkpointed(lease));
    }
}

#[test]
fn reset_counts_when_it_is_committed_and_no_checkpoint_follows() {
    let (reset, checkpoint) =
        ((CHECKPOINTED, LeaseChange::Reset(BORN)), (CHECKPOINTED, LeaseChange::Checkpoint));
    let renew = |changes: &[_], committed| Leader::new(true, changes).renew(CHECKPOINTED, committed);
    assert_eq!(renew(&[reset], 10), RenewalResult::Pending);
    assert_eq!(renew(&[reset], 11), RenewalResult::Renewed(60));
    assert_eq!(renew(&[reset, checkpoint], 12), RenewalResult::Pending);
    assert_eq!(renew(&[(CHECKPOINTED, LeaseChange::Reset(Index(1)))], 11), RenewalResult::Pending);
    // The lessor could still start with the time of the checkpoint.
    assert_eq!(Leader::new(false, &[reset]).renew(CHECKPOINTED, 11), RenewalResult::Pending);
}

#[test]
fn renewal_before_the_lessor_starts_counts_in_full() {
    let mut leader = Leader::new(false, &[]);
    assert_eq!(leader.renew(PLAIN, 10), RenewalResult::Renewed(60));
    // Its thread has read the clock before the renewal.
    leader.lessor.tick(900, Some(TERM), false, || leader.leases.list());
    assert_eq!(leader.lessor.remaining_ms(PLAIN, 1000), Some(60_000));
    leader.lessor.tick(1000, None, false, Vec::new);
    assert_eq!(leader.renew(PLAIN, 10), RenewalResult::Pending, "it was deposed");
}

#[test]
fn replaced_and_applied_entries_are_forgotten_and_older_ones_are_unknown() {
    let mut backlog =
        Leader::new(true, &[(UNKNOWN, LeaseChange::Grant), (UNKNOWN, LeaseChange::End)]).backlog;
    let grant = |backlog: &Backlog, applied| {
        backlog.changes(&[UNKNOWN], Index(applied), Index(applied)).map(|changes| changes[0].sole_grant())
    };
    assert_eq!(grant(&backlog, 10), Some(None));
    backlog.on_appended(Index(12), Vec::new(), APPLIED);
    assert_eq!(
        [8, 10, 11].map(|applied| grant(&backlog, applied)),
        [None, Some(Some(Index(11))), Some(None)]
    );
    backlog.on_appended(Index(13), Vec::new(), Index(11));
    assert!(backlog.in_log_order.is_empty() && backlog.by_lease.is_empty());
}
