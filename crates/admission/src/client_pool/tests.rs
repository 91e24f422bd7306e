//! Tests of the pool, with a gauge that they set.

use std::pin::pin;

use tokio::time::timeout;

use super::*;
use crate::{Config, MemoryCharge, Request, Scheduler};

const MIB: usize = 1 << 20;

/// A member of 128 MiB, and a function that sets its free MiB.
fn small_member() -> (Arc<Scheduler>, impl Fn(usize)) {
    let scheduler = Scheduler::new(Config::default(), &telemetry::Registry::new());
    let free = Arc::new(AtomicUsize::new(100));
    let measured = Arc::clone(&free);
    scheduler
        .clients
        .set_gauge(move || (MemoryPlan::for_limit(Some(128 << 20)), Some(measured.load(Relaxed) * MIB)));
    (scheduler, move |mib| free.store(mib, Relaxed))
}

#[test]
fn allocations_cause_a_measurement_and_the_heaviest_is_refused_first() {
    let (scheduler, set_free) = small_member();
    let [light, heavy] = [None; 2].map(|address| scheduler.open_memory_account(address));
    set_free(21);
    let held = [light.hold(1000), heavy.hold(30 * MIB)];
    assert_eq!([light.has_room(), heavy.has_room()], [true, false]);
    assert!(scheduler.clients.used_ratio() > 1.0);
    drop(held);
    set_free(0);
    scheduler.check_memory();
    assert!(heavy.has_room(), "it is not the clients that hold the memory");
}

#[test]
fn only_as_many_connections_are_closed_as_free_the_missing_memory() {
    let (scheduler, set_free) = small_member();
    let held = [9, 20, 10].map(|mib| scheduler.open_memory_account(None).hold(mib * MIB));
    for (free, is_closed) in [(16, false), (14, false), (9, true), (9, true)] {
        set_free(free);
        scheduler.check_memory();
        assert_eq!(held.each_ref().map(MemoryCharge::is_closed), [false, is_closed, false]);
    }
}

#[tokio::test(start_paused = true)]
async fn senders_take_turns_and_only_a_stalled_reader_is_closed() {
    let (scheduler, set_free) = small_member();
    let accounts = [None; 3].map(|address| scheduler.open_memory_account(address));
    let [stalled, reading, waiting] = accounts.clone().map(Request::new);
    let _unread = stalled.admit_events(10 * MIB, false).await;
    set_free(24);
    scheduler.check_memory();
    let _sending = reading.admit_events(3 * MIB, false).await;
    assert!(!waiting.must_wait_to_send(100));
    let mut admitted = pin!(waiting.admit_events(3 * MIB, false));
    assert!(timeout(STALL_TIMEOUT, &mut admitted).await.is_err());
    for passed in [Duration::ZERO, STALL_TIMEOUT] {
        accounts[1].record_progress();
        scheduler.clients.relieve(true, Instant::now() + passed);
    }
    assert_eq!(accounts.map(|account| account.is_closed()), [true, false, false]);
    set_free(34);
    scheduler.check_memory();
    assert!(timeout(STALL_TIMEOUT, admitted).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn small_events_of_many_streams_take_turns() {
    let (scheduler, set_free) = small_member();
    set_free(24);
    scheduler.check_memory();
    let connection = Request::new(scheduler.open_memory_account(None));
    let mut unsent = Vec::new();
    while let Ok(events) = timeout(STALL_TIMEOUT, connection.admit_events(100, false)).await {
        unsent.push(events);
    }
    // Each of them needs more than 1 KiB until it is sent.
    assert!((1000..5000).contains(&unsent.len()), "{} events share a step of 5 MiB", unsent.len());
    assert!(!Request::new(scheduler.open_memory_account(None)).must_wait_to_send(4 << 10));
}

fn idle_clients(scheduler: &Arc<Scheduler>, count: usize) -> Vec<MemoryCharge> {
    (0..count).map(|_| scheduler.open_memory_account(None).hold(32 << 10)).collect()
}

#[test]
fn neighbour_closes_idle_clients_only_at_the_last_moment_and_leaves_the_smallest_pool() {
    let (scheduler, set_free) = small_member();
    scheduler.clients.set_neighbour_gauge(|| 80 * MIB);
    let idle = idle_clients(&scheduler, 600);
    for free in [14, 10, 6, 6, 6] {
        set_free(free);
        scheduler.check_memory();
        assert_eq!(scheduler.clients.pressure(), MemoryPressure::Refuse);
    }
    assert!(scheduler.clients.is_used_by_neighbours() && !idle.iter().any(MemoryCharge::is_closed));
    set_free(2);
    scheduler.check_memory();
    assert_eq!(idle.iter().position(MemoryCharge::is_closed), Some(320));
}

#[test]
fn growing_crowd_loses_its_newest_connections() {
    let (scheduler, set_free) = small_member();
    let bystander = scheduler.open_memory_account(None).hold(50 << 10);
    let mut crowd = Vec::new();
    for free in [14, 12] {
        crowd.extend(idle_clients(&scheduler, 500));
        set_free(free);
        scheduler.check_memory();
    }
    assert_eq!([&bystander, &crowd[0], &crowd[999]].map(MemoryCharge::is_closed), [false, false, true]);
}

#[tokio::test]
async fn large_response_closes_no_connection_but_its_own() {
    let (scheduler, set_free) = small_member();
    let list = Request::new(scheduler.open_memory_account(None));
    let idle = idle_clients(&scheduler, 600);
    list.reserve_memory(80 * MIB).await.expect("the queue is empty");
    for (free, is_closed) in [(14, false), (7, false), (4, true), (2, true)] {
        set_free(free);
        scheduler.check_memory();
        assert_eq!((list.account.is_closed(), idle.iter().any(MemoryCharge::is_closed)), (is_closed, false));
    }
}

#[tokio::test]
async fn response_counts_as_stalled_only_while_it_is_sent() {
    let (scheduler, set_free) = small_member();
    let list = Request::new(scheduler.open_memory_account(None));
    let _idle = idle_clients(&scheduler, 600);
    list.reserve_memory(80 * MIB).await.expect("the queue is empty");
    set_free(16);
    let is_closed_later = || {
        scheduler.check_memory();
        scheduler.clients.relieve(false, Instant::now() + STALL_TIMEOUT);
        list.account.is_closed()
    };
    assert!(!is_closed_later());
    let mut permit = list.take_reservation().expect("it is reserved");
    permit.set_stall_handler(|| ());
    assert!(is_closed_later());
}
