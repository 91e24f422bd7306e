//! Tests of the memory plan.

use proptest::prelude::*;

use super::*;

fn plan(limit_mib: u64, keys_mib: usize) -> MemoryPlan {
    MemoryPlan::new(Some(limit_mib << 20), MemoryFlags::default(), keys_mib * MIB)
}

#[test]
fn sizes_at_five_limits_are_stable() {
    let row = |unit: usize, size: fn(MemoryPlan) -> usize| {
        [128, 256, 512, 1024, 4096].map(|limit| size(plan(limit, 0)) / unit)
    };
    assert_eq!(row(MIB, |plan| plan.keys.unwrap_or(0)), [64, 160, 352, 736, 3424]);
    assert_eq!(row(MIB, |plan| plan.database), [16, 32, 64, 128, 1024]);
    assert_eq!(row(MIB, |plan| plan.restored_database), [8, 16, 32, 64, 64]);
    assert_eq!(row(MIB, |plan| plan.cached_entries), [2, 4, 8, 16, 16]);
    assert_eq!(row(MIB, |plan| plan.uncommitted_entries), [4, 8, 16, 32, 32]);
    assert_eq!(row(MIB, |plan| plan.unpersisted_entries), [4, 6, 12, 24, 24]);
    assert_eq!(row(MIB, |plan| plan.unapplied_entries), [8, 16, 32, 64, 64]);
    assert_eq!(row(MIB, |plan| plan.peer_queue), [8, 16, 32, 64, 64]);
    assert_eq!(row(MIB, |plan| plan.outcomes), [64, 128, 256, 512, 2048]);
    assert_eq!(row(MIB, |plan| plan.v2_history), [8, 16, 32, 64, 256]);
    assert_eq!(row(1000, |plan| plan.watches), [250, 500, 1000, 2000, 2000]);
    assert_eq!(row(KIB, |plan| plan.watch_outbox), [512, 1024, 2048, 4096, 4096]);
    assert_eq!(row(MIB, |plan| plan.watch_revision), [1, 2, 4, 8, 32]);
    assert_eq!(row(1, |plan| plan.connections), [4096, 8192, 16_384, 20_000, 20_000]);
    assert_eq!(row(KIB, |plan| plan.stream_window), [128, 128, 256, 512, 512]);
    assert_eq!(row(MIB, |plan| plan.uploads), [8, 16, 32, 64, 64]);
    assert_eq!(row(MIB, |plan| plan.responses), [32, 64, 128, 256, 256]);
    assert_eq!(row(MIB, |plan| plan.page), [32, 64, 128, 128, 128]);
}

#[test]
fn shares_of_measured_sizes_are_stable() {
    let row = |share: fn(usize) -> usize| [32, 128, 1024].map(|size| share(size * MIB) / MIB);
    assert_eq!(row(MemoryPlan::memtables_of), [8, 32, 64]);
    assert_eq!(row(MemoryPlan::value_cache_of), [12, 48, 256]);
    assert_eq!(row(MemoryPlan::export_of), [4, 16, 16]);
    assert_eq!(row(MemoryPlan::small_growth_max), [36, 144, 1152]);
    assert_eq!(row(|free| MemoryPlan::large_entry(free).0), [4, 16, 64]);
    assert_eq!(row(|free| MemoryPlan::large_entry(free).1), [0, 0, 64]);
    let percent = |limit| (MemoryPlan::for_limit(limit).exhausted_fraction(limit) * 100.0).round() as u8;
    assert_eq!([None, Some(128 << 20), Some(1 << 30)].map(percent), [85, 84, 93]);
}

#[test]
fn keys_that_a_member_had_at_its_start_never_outgrow_it() {
    let is_outgrown = |(keys, min)| plan(128, 0).is_outgrown(keys * MIB, min * MIB);
    assert_eq!([(80, 0), (81, 0), (90, 86), (90, 85)].map(is_outgrown), [false, true, false, true]);
}

#[test]
fn queues_shrink_only_as_keys_take_their_memory() {
    assert_eq!([0, 8, 32, 64, 80].map(|keys| plan(128, keys).queue_percent), [100, 100, 50, 12, 12]);
    assert_eq!(plan(8192, 6144).queue_percent, 100);
    assert_eq!(MemoryPlan::new(None, MemoryFlags::default(), 1 << 40).queue_percent, 100);
}

#[test]
fn fixed_caches_lower_the_capacity() {
    let flags = MemoryFlags { database: Some(400 * MIB), ..MemoryFlags::default() };
    assert_eq!(
        [Some(1 << 30), None].map(|limit| MemoryPlan::new(limit, flags, 0).keys),
        [Some(592 * MIB), None]
    );
}

#[test]
fn caches_shrink_fast_and_grow_back_slowly() {
    let next = |(percent, free)| plan(128, 0).next_cache_percent(percent, free * MIB);
    assert_eq!([(100, 29), (12, 29), (50, 35), (50, 45), (100, 90)].map(next), [50, 10, 50, 51, 100]);
}

#[test]
fn pressure_rises_only_if_clients_hold_memory_that_is_missing() {
    use MemoryPressure::{Close, None, Refuse, Wait};
    let plan = plan(128, 0);
    let levels = |held| {
        [26, 24, 19, 14].map(|free| MemoryPressure::at(plan.client_room(free * MIB, held * MIB), plan.step))
    };
    assert_eq!([levels(50), levels(2)], [[None, Wait, Refuse, Close], [None; 4]]);
}

/// From 128 MiB to 1 TiB, evenly by their logarithm.
fn limits() -> impl Strategy<Value = usize> {
    (27..40, prop_oneof![Just(0), 0..1_usize << 27])
        .prop_map(|(bits, rest)| ((1 << 27) + rest) << (bits - 27))
}

proptest! {
    #[test]
    fn budgets_fit_into_the_limit(limit in limits()) {
        let capacity = MemoryPlan::for_limit(Some(limit as u64)).keys.expect("there is a limit");
        for keys in (0..=256).map(|part| capacity * part / 256) {
            let plan = MemoryPlan::new(Some(limit as u64), MemoryFlags::default(), keys);
            let sum = keys + plan.budgets().iter().sum::<usize>() + plan.clients_min;
            prop_assert!(sum <= limit, "{sum} with {keys} of keys: {plan:?}");
        }
    }

    #[test]
    fn clients_may_fill_three_quarters_of_the_limit(limit in limits()) {
        let plan = MemoryPlan::for_limit(Some(limit as u64));
        prop_assert_eq!(MemoryPressure::at(plan.client_room(limit / 4, limit), plan.step), MemoryPressure::None);
    }
}
