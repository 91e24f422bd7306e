//! Tests the table (restarts, damage, the order of errors) and the lessor, which must not end a lease too early.

use backend::{Options, Store};
use types::v2::Timestamp;
use types::{Index, LeaseId, Term};

use super::*;

const LIMIT: ExpiryBatchLimit = ExpiryBatchLimit { leases_max: 100, keys_max: 100 };

fn lease_info(ttl: i64, born: u64) -> LeaseInfo {
    LeaseInfo { ttl, remaining: 0, born: Index(born), deadline: None }
}

fn open_store(options: &Options) -> Store {
    Store::open_in_memory(options).expect("open")
}

#[test]
fn granted_leases_survive_restart() {
    let options = Options::in_memory();
    let store = self::open_store(&options);
    let leases = Leases::open(&store).expect("open");
    let mut batch = store.batch();
    for (id, ttl) in [(7, 10), (-7, 20), (i64::MAX, TTL_MAX_SECONDS), (i64::MIN, 2)] {
        leases.apply_grant(LeaseId(id), lease_info(ttl, 3), &mut batch).expect("granted");
    }
    leases.apply_checkpoint(LeaseId(-7), Index(3), 12, &mut batch).expect("there");
    assert_eq!(leases.apply_checkpoint(LeaseId(7), Index(4), 5, &mut batch), Err(LeaseError::NotFound));
    leases.apply_key_move(b"b", LeaseId::NONE, LeaseId(7));
    leases.apply_key_move(b"a", LeaseId::NONE, LeaseId(7));
    leases.apply_key_move(b"c", LeaseId::NONE, LeaseId(7));
    leases.apply_key_move(b"c", LeaseId(7), LeaseId(-7));
    assert_eq!((leases.keys(LeaseId(7)), leases.key_count(LeaseId(-7))), (vec!["a".into(), "b".into()], 1));
    let mut revoke = |born| {
        let revoked = leases.apply_revoke(LeaseId(i64::MIN), Some(Index(born)), &mut batch);
        revoked.map(|(born, keys)| (born, keys.count()))
    };
    assert_eq!(revoke(4), Err(LeaseError::NotFound));
    assert_eq!(revoke(3), Ok((Index(3), 0)));
    store.write(batch).expect("write");
    let expect = [
        (LeaseId(-7), LeaseInfo { remaining: 12, ..lease_info(20, 3) }),
        (LeaseId(7), lease_info(10, 3)),
        (LeaseId(i64::MAX), lease_info(TTL_MAX_SECONDS, 3)),
    ];
    assert_eq!(leases.list(), expect);
    store.flush().expect("flush");
    store.close();
    let leases = Leases::open(&self::open_store(&options)).expect("open");
    assert_eq!(leases.list(), expect);
    leases.attach_recovered_key(LeaseId(7), b"a").expect("it is there");
    let error = leases.attach_recovered_key(LeaseId(8), b"a\0").expect_err("it is not there");
    assert_eq!(
        error.to_string(),
        r"the key a\x00 refers to lease 0000000000000008, which does not exist: the database is damaged"
    );
}

#[test]
fn grant_errors_come_in_the_order_of_etcd() {
    let store = self::open_store(&Options::in_memory());
    let leases = Leases::open(&store).expect("open");
    let mut batch = store.batch();
    let mut grant = |id, ttl| leases.apply_grant(LeaseId(id), lease_info(ttl, 1), &mut batch);
    assert_eq!(grant(1, 5), Ok(()));
    assert_eq!(grant(0, TTL_MAX_SECONDS + 1), Err(LeaseError::NotFound));
    assert_eq!(grant(1, TTL_MAX_SECONDS + 1), Err(LeaseError::TtlTooLarge));
    assert_eq!(grant(1, 5), Err(LeaseError::Exists));
}

#[test]
fn row_checksum_detects_any_flipped_bit() {
    let key = row::key(LeaseId(5));
    let row = row::encode(&key, &lease_info(9, 2));
    assert_eq!(row::decode(&key, &row), Some((LeaseId(5), lease_info(9, 2))));
    for bit in 0..row.len() * 8 {
        let mut bad = row.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(row::decode(&key, &bad), None, "bit {bit}");
    }
    assert_eq!(row::decode(&row::key(LeaseId(6)), &row), None);
    assert!(row::key(LeaseId(-1)) < row::key(LeaseId(0)) && row::key(LeaseId(0)) < row::key(LeaseId(1)));
}

/// The lessor of a leader in term 1 since 0 ms. The leases 1, 2, … have these properties and were granted at their id.
fn leader_lessor(every_ms: Option<u64>, leases: &[LeaseInfo]) -> Lessor {
    let mut lessor = Lessor::new(every_ms);
    let list = (1..).zip(leases).map(|(id, info)| (LeaseId(id), *info));
    lessor.tick(0, Some(Term(1)), false, || list.collect());
    lessor
}

fn tick_between(lessor: &mut Lessor, from_ms: u64, to_ms: u64) {
    for now_ms in (from_ms..=to_ms).step_by(100) {
        lessor.tick(now_ms, lessor.term(), false, Vec::new);
    }
}

fn expired_ids(lessor: &mut Lessor, now_ms: u64) -> Vec<i64> {
    lessor.take_expired(now_ms, LIMIT, |_| 1).iter().map(|lease| lease.id.0).collect()
}

#[test]
fn lease_expires_after_its_ttl_and_not_before() {
    let mut lessor = self::leader_lessor(None, &[lease_info(2, 1), lease_info(3, 2), lease_info(3, 3)]);
    tick_between(&mut lessor, 0, 3000);
    assert_eq!(expired_ids(&mut lessor, 1999), [0; 0]);
    assert_eq!(expired_ids(&mut lessor, 2000), [1]);
    assert_eq!(expired_ids(&mut lessor, 2000), [0; 0], "only once");
    assert_eq!(lessor.renew(LeaseId(1), 2000), RenewalResult::Pending);
    assert_eq!(lessor.renew(LeaseId(2), 2500), RenewalResult::Renewed(3));
    assert_eq!(lessor.remaining_ms(LeaseId(2), 2600), Some(2900));
    assert_eq!(expired_ids(&mut lessor, 3000), [3]);
    lessor.on_lease_revoked(LeaseRef { id: LeaseId(1), born: Index(1) });
    assert_eq!(lessor.renew(LeaseId(1), 3000), RenewalResult::Missing);
    // A new lease with the same id lives on when the end of the old one is reported late.
    lessor.on_lease_granted(LeaseId(1), &lease_info(2, 9), 3000);
    lessor.on_lease_revoked(LeaseRef { id: LeaseId(1), born: Index(1) });
    lessor.on_lease_granted(LeaseId(1), &lease_info(2, 1), 3000);
    assert_eq!(lessor.renew(LeaseId(1), 3100), RenewalResult::Renewed(2));
    lessor.requeue(&[LeaseRef { id: LeaseId(3), born: Index(3) }]);
    assert_eq!(expired_ids(&mut lessor, 3100), [3]);
}

#[test]
fn new_leader_resets_ttl_and_stall_extends_by_its_length() {
    let mut lessor = self::leader_lessor(None, &[lease_info(2, 1)]);
    tick_between(&mut lessor, 0, 1500);
    lessor.tick(1600, None, false, Vec::new);
    assert_eq!(
        (expired_ids(&mut lessor, 9000), lessor.renew(LeaseId(1), 1600)),
        (vec![], RenewalResult::Missing)
    );
    lessor.tick(1700, Some(Term(2)), false, || vec![(LeaseId(1), lease_info(2, 1))]);
    tick_between(&mut lessor, 1800, 3600);
    assert_eq!(expired_ids(&mut lessor, 3699), [0; 0]);
    // The process is stopped for a minute, 100 ms before the end.
    lessor.tick(63_600, Some(Term(2)), false, Vec::new);
    assert_eq!(lessor.remaining_ms(LeaseId(1), 63_600), Some(100));
    // Applying lags for ten seconds.
    for now_ms in (63_650..73_650).step_by(100) {
        lessor.tick(now_ms, Some(Term(2)), true, Vec::new);
        assert_eq!(expired_ids(&mut lessor, now_ms), [0; 0]);
    }
    lessor.tick(73_650, Some(Term(2)), false, Vec::new);
    assert_eq!((expired_ids(&mut lessor, 73_699), expired_ids(&mut lessor, 73_700)), (vec![], vec![1]));
}

#[test]
fn renewal_counts_from_its_arrival() {
    let mut lessor = self::leader_lessor(None, &[lease_info(2, 1), lease_info(2, 2)]);
    tick_between(&mut lessor, 0, 1900);
    lessor.renewal_arrived(LeaseId(1), 1900);
    tick_between(&mut lessor, 2000, 3800);
    assert_eq!(expired_ids(&mut lessor, 3800), [2]);
    lessor.renewal_arrived(LeaseId(2), 3800);
    assert_eq!(lessor.renew(LeaseId(2), 3800), RenewalResult::Pending);
    assert_eq!(lessor.renew(LeaseId(1), 3800), RenewalResult::Renewed(2));
}

#[test]
fn expired_leases_are_returned_in_limited_batches() {
    let mut lessor =
        self::leader_lessor(None, &[lease_info(2, 1), lease_info(2, 2), lease_info(2, 3), lease_info(2, 4)]);
    tick_between(&mut lessor, 0, 2000);
    let limit = ExpiryBatchLimit { leases_max: 3, keys_max: 10 };
    let mut take = || {
        let keys = |id: LeaseId| if id.0 == 2 { 11 } else { 1 };
        lessor.take_expired(2000, limit, keys).iter().map(|lease| lease.id.0).collect::<Vec<_>>()
    };
    assert_eq!([take(), take(), take(), take()], [vec![1], vec![2], vec![3, 4], vec![]]);
}

#[test]
fn renewal_requires_checkpoint_reset_first() {
    let mut lessor = self::leader_lessor(Some(5000), &[lease_info(20, 1), lease_info(5, 2)]);
    tick_between(&mut lessor, 0, 5000);
    assert_eq!(lessor.renew(LeaseId(1), 2000), RenewalResult::Renewed(20));
    assert_eq!(lessor.take_due_checkpoints(5000, 10), []);
    tick_between(&mut lessor, 5100, 7000);
    let lease = LeaseRef { id: LeaseId(1), born: Index(1) };
    let checkpoint = Checkpoint { lease, remaining: 15 };
    assert_eq!(lessor.take_due_checkpoints(7000, 10), [checkpoint]);
    // The checkpoint is not in the log yet. If its reset came first, the checkpoint would undo the renewal.
    assert_eq!(lessor.renew(LeaseId(1), 7000), RenewalResult::Pending);
    lessor.on_checkpoint_applied(&checkpoint);
    assert_eq!(lessor.renew(LeaseId(1), 7000), RenewalResult::Checkpointed(lease));
    lessor.on_checkpoint_applied(&Checkpoint { remaining: 0, ..checkpoint });
    assert_eq!(lessor.renew(LeaseId(1), 7100), RenewalResult::Renewed(20));
    // A later leader only gives it the time that the checkpoint left.
    let left = LeaseInfo { remaining: 15, ..lease_info(20, 1) };
    let mut lessor = self::leader_lessor(None, &[left]);
    tick_between(&mut lessor, 0, 15_000);
    assert_eq!((expired_ids(&mut lessor, 14_999), expired_ids(&mut lessor, 15_000)), (vec![], vec![1]));
}

#[test]
fn deadline_survives_restart_and_renewal_clears_it() {
    let options = Options::in_memory();
    let store = self::open_store(&options);
    let leases = Leases::open(&store).expect("open");
    let mut batch = store.batch();
    let info = LeaseInfo { deadline: Some(Timestamp(-5)), ..lease_info(20, 3) };
    for id in [1, 2] {
        leases.apply_grant(LeaseId(id), info, &mut batch).expect("granted");
    }
    leases.apply_checkpoint(LeaseId(2), Index(3), 0, &mut batch).expect("there");
    store.write(batch).expect("write");
    store.flush().expect("flush");
    store.close();
    let leases = Leases::open(&self::open_store(&options)).expect("open");
    assert_eq!(leases.get(LeaseId(1)), Some(info));
    assert_eq!(leases.get(LeaseId(2)), Some(self::lease_info(20, 3)));
}

/// A wall clock that shows `ms` milliseconds after some date.
fn wall_clock_at(ms: i64) -> Timestamp {
    const WALL_MS: i64 = 1_700_000_000_000;
    Timestamp((WALL_MS + ms) * 1_000_000)
}

#[test]
fn deadline_follows_wall_clock_steps() {
    let mut lessor = Lessor::new(None);
    let fixed = LeaseInfo { deadline: Some(wall_clock_at(30_000)), ..lease_info(30, 1) };
    lessor.set_wall_clock(1_000, wall_clock_at(0));
    lessor.tick(1_000, Some(Term(1)), false, || vec![(LeaseId(1), fixed), (LeaseId(2), lease_info(30, 2))]);
    assert!(lessor.take_expired(1_000, LIMIT, |_| 1).is_empty());
    // The clock was slow, and is corrected. The other lease does not depend on it.
    lessor.set_wall_clock(1_500, wall_clock_at(40_000));
    assert_eq!(lessor.remaining_ms(LeaseId(1), 1_500), Some(0));
    assert_eq!(lessor.take_expired(1_500, LIMIT, |_| 1), [LeaseRef { id: LeaseId(1), born: Index(1) }]);
    lessor.requeue(&[LeaseRef { id: LeaseId(1), born: Index(1) }]);
    // It is set back, so the time has not come yet.
    lessor.set_wall_clock(2_000, wall_clock_at(10_000));
    assert!(lessor.take_expired(2_000, LIMIT, |_| 1).is_empty());
    assert_eq!(lessor.remaining_ms(LeaseId(1), 2_000), Some(20_001));
}

#[test]
fn fixed_deadline_survives_leader_change_and_stall_until_renewal() {
    let mut lessor = Lessor::new(Some(1_000));
    let fixed = LeaseInfo { deadline: Some(wall_clock_at(10_000)), ..lease_info(10, 1) };
    let all = || vec![(LeaseId(1), fixed), (LeaseId(2), lease_info(10, 2))];
    // There is a new leader at 4 s. It does not extend the deadline, whatever its clock is.
    lessor.set_wall_clock(77_000, wall_clock_at(4_000));
    lessor.tick(77_000, Some(Term(1)), false, all);
    assert_eq!(lessor.remaining_ms(LeaseId(1), 77_000), Some(6_001));
    assert_eq!(lessor.remaining_ms(LeaseId(2), 77_000), Some(10_000));
    // A stall gives the other leases their full TTL again.
    lessor.tick(82_000, Some(Term(1)), false, Vec::new);
    let due = lessor.take_expired(83_001, LIMIT, |_| 1);
    assert_eq!(due, [LeaseRef { id: LeaseId(1), born: Index(1) }]);
    lessor.requeue(&due);
    // A renewal requires that the deadline is removed first.
    assert_eq!(lessor.renew(LeaseId(1), 83_001), RenewalResult::Checkpointed(due[0]));
    lessor.on_checkpoint_applied(&Checkpoint { lease: due[0], remaining: 0 });
    assert_eq!(lessor.renew(LeaseId(1), 83_001), RenewalResult::Renewed(10));
    assert!(lessor.take_expired(83_002, LIMIT, |_| 1).is_empty());
}

#[test]
fn expired_lease_gets_no_checkpoint_until_it_is_renewed() {
    let mut lessor = leader_lessor(Some(300_000), &[lease_info(600, 1)]);
    assert_eq!(lessor.take_due_checkpoints(600_000, 10), []);
    assert_eq!(lessor.renew(LeaseId(1), 600_000), RenewalResult::Renewed(600));
    assert_eq!(lessor.take_due_checkpoints(900_000, 10).len(), 1);
}
