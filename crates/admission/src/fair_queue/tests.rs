//! Shares, turns and the length of a queue.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn client_flow(client: u8, connection: u64) -> Flow {
    Flow { client: ClientIdentity::Address([10, 0, 0, client].into()), connection, order: None }
}

fn acquire_until_refused<W>(queue: &mut FairQueue<W>, flow: &Flow) -> usize {
    (0..1000).take_while(|_| queue.try_acquire(flow, 1)).count()
}

#[test]
fn connection_and_client_shares_leave_capacity_free() {
    let mut queue = FairQueue::<()>::new(256, 0);
    assert_eq!(acquire_until_refused(&mut queue, &client_flow(1, 0)), 128);
    assert_eq!(
        (1..100)
            .map(|connection| acquire_until_refused(&mut queue, &client_flow(1, connection)))
            .sum::<usize>(),
        64
    );
    assert_eq!(
        (0..100)
            .map(|connection| acquire_until_refused(&mut queue, &client_flow(2, connection)))
            .sum::<usize>(),
        48
    );
    assert!(queue.try_acquire(&client_flow(3, 0), 16));
    assert_eq!(queue.heaviest_client(), Some(&client_flow(1, 0).client));
}

#[test]
fn waiters_are_served_in_turn_by_client_and_connection() {
    let mut queue = FairQueue::new(1, 1000);
    let mut holder = client_flow(9, 9);
    assert!(queue.try_acquire(&holder, 1));
    let arrivals = [(1, 1), (1, 1), (1, 1), (1, 2), (2, 3), (2, 3), (3, 4)];
    for (position, (client, connection)) in arrivals.into_iter().enumerate() {
        let flow = client_flow(client, connection);
        queue.push(&flow, 1, 1, (position, flow.clone())).expect("the queue is short");
    }
    let order = arrivals.map(|_| {
        assert!(queue.pop().is_none());
        queue.release(&holder, 1);
        let (_, (position, next)) = queue.pop().expect("the capacity is free");
        holder = next;
        position
    });
    assert_eq!(order, [0, 4, 6, 3, 5, 1, 2]);
}

#[test]
fn smaller_requests_pass_a_larger_one_a_limited_number_of_times() {
    for (client, connection) in [(2, 2), (1, 2)] {
        let mut queue = FairQueue::new(1, 1000);
        let mut holder = (client_flow(9, 9), 1);
        assert!(queue.try_acquire(&holder.0, 1));
        let arrivals =
            [(client_flow(1, 1), 35)].into_iter().chain(vec![(client_flow(client, connection), 10); 7]);
        for (flow, amount) in arrivals {
            queue.push(&flow, amount, 1, (flow.clone(), amount)).expect("the queue is short");
        }
        let order = [(); 8].map(|()| {
            queue.release(&holder.0, holder.1);
            (_, holder) = queue.pop().expect("the capacity is free");
            holder.1
        });
        assert_eq!(order, [10, 10, 10, 10, 10, 35, 10, 10]);
    }
}

#[test]
fn small_request_overtakes_many_large_waiters() {
    let mut queue = FairQueue::new(30, 1000);
    for client in 0..20 {
        queue.push(&client_flow(client, 0), 15, 1, "large").expect("the queue is short");
    }
    assert_eq!(std::iter::from_fn(|| queue.pop()).count(), 2);
    queue.push(&client_flow(99, 0), 3, 1, "small").expect("the queue is short");
    queue.release(&client_flow(0, 0), 3);
    assert_eq!(queue.pop().map(|(_, name)| name), Some("small"));
}

#[test]
fn request_above_capacity_is_served_alone() {
    let mut queue = FairQueue::new(100, 1000);
    assert!(queue.try_acquire(&client_flow(1, 1), 10));
    queue.push(&client_flow(2, 2), 500, 1, "large").expect("the queue is short");
    assert!(queue.pop().is_none() && !queue.try_acquire(&client_flow(3, 3), 1));
    queue.release(&client_flow(1, 1), 10);
    assert_eq!(queue.pop().map(|(_, name)| name), Some("large"));
}

#[test]
fn waiters_over_their_share_do_not_block_other_flows() {
    let mut queue = FairQueue::new(100, 1000);
    assert!(queue.try_acquire(&client_flow(1, 1), 50));
    queue.push(&client_flow(1, 1), 25, 1, ()).expect("the queue is short");
    assert!(queue.pop().is_none() && queue.try_acquire(&client_flow(1, 2), 25));
    queue.push(&client_flow(1, 3), 25, 1, ()).expect("the queue is short");
    assert!(queue.pop().is_none() && queue.try_acquire(&client_flow(2, 4), 25));
}

#[test]
fn oldest_response_never_waits_for_the_share_that_later_ones_hold() {
    let flow = |order| Flow { order: Some(order), ..client_flow(1, 1) };
    let mut queue = FairQueue::new(100, 1000);
    assert_eq!((10..20).filter(|order| queue.try_acquire(&flow(*order), 10)).count(), 5);
    for order in [15, 3, 1, 2] {
        queue.push(&flow(order), 10, 1, order).expect("the queue is short");
    }
    for order in 1..=3 {
        assert_eq!(
            [queue.pop(), queue.pop()].map(|served| served.map(|(_, order)| order)),
            [Some(order), None]
        );
        queue.release(&flow(order), 10);
    }
    assert!(queue.pop().is_none());
}

#[test]
fn full_queue_refuses_only_the_flow_that_filled_it() {
    let mut queue = FairQueue::new(1, 100);
    assert!(queue.try_acquire(&client_flow(1, 1), 1));
    assert_eq!((0..200).filter_map(|_| queue.push(&client_flow(1, 1), 1, 1, ())).count(), 50);
    assert!(
        queue.push(&client_flow(1, 2), 1, 1, ()).is_some()
            && queue.push(&client_flow(2, 3), 1, 1, ()).is_some()
    );
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn random_steps_serve_all_waiters_within_capacity(
        steps in prop::collection::vec((0..4_u8, 0..3_u8, 0..3_u64, 1..120_usize), 0..200),
    ) {
        let mut queue = FairQueue::new(100, usize::MAX);
        let (mut holders, mut waiters) = (Vec::<(Flow, usize)>::new(), Vec::<(u64, Flow)>::new());
        // Each of the last steps ends a holder.
        let drain = std::iter::repeat_n((0, 0, 0, 0), steps.len());
        for (action, client, connection, amount) in steps.into_iter().chain(drain) {
            let flow = Flow { order: (amount % 3 > 0).then_some(amount as u64 % 7), ..client_flow(client, connection) };
            match action {
                0 if !holders.is_empty() => {
                    let (flow, amount) = holders.remove(amount % holders.len());
                    queue.release(&flow, amount);
                }
                1 if !waiters.is_empty() => {
                    let (number, flow) = waiters.remove(amount % waiters.len());
                    prop_assert!(queue.cancel(&flow, number));
                }
                0 | 1 => {}
                _ if queue.try_acquire(&flow, amount) => holders.push((flow, amount)),
                _ => waiters.extend(queue.push(&flow, amount, 1, (flow.clone(), amount)).map(|number| (number, flow))),
            }
            while let Some((number, holder)) = queue.pop() {
                waiters.retain(|(waiter, _)| *waiter != number);
                holders.push(holder);
            }
            prop_assert_eq!(queue.used_capacity(), holders.iter().map(|(_, amount)| amount).sum::<usize>());
            prop_assert!(queue.used_capacity() <= 100 || holders.len() == 1);
            prop_assert!(waiters.is_empty() || !holders.is_empty());
        }
        prop_assert!(waiters.is_empty() && queue.clients.is_empty() && queue.turns.is_empty());
        prop_assert_eq!((queue.total.used, queue.total.queued), (0, 0));
    }
}
