//! The policy of every queue: how its capacity is shared, and which waiter is next. There is no clock, lock or task here.
//!
//! Waiters are ordered by a [`WfqSchedule`]: by client, within a client in turn by connection, and within a connection in their order.
//! A client or connection that holds something gets more only while it leaves enough free for others (dynamic
//! thresholds, as in the shared buffer of a switch). Otherwise its turn is skipped. If the next waiter lacks only free
//! capacity, nobody overtakes it, so that large requests do not starve.
//!
//! A client may read its responses in the order of its requests, although they reach the queue in another one. So a
//! connection's share does not apply to a response that is older than all those which hold it.
//!
//! The memory that requests hold while they wait is shared by the same rule. That limits the length of the queue.
//!
//! INVARIANT: the holders together have at most the capacity, unless there is only one, or the capacity was lowered.
//! INVARIANT: there are waiters only while some capacity is held.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};

use rustc_hash::FxHashMap;

use crate::client::{ClientIdentity, Flow};
use crate::wfq::{WfqSchedule, WfqSlot};

/// A client may hold this many times what stays free. Alone, it gets three quarters.
const CLIENT_FACTOR: usize = 3;
/// The same for a connection. Alone, it gets half.
const CONNECTION_FACTOR: usize = 1;

/// Holders and waiters of one capacity. `W` identifies a waiter to the caller.
pub(crate) struct FairQueue<W> {
    capacity: usize,
    queued_max: usize,
    total: FlowUsage,
    clients: HashMap<ClientIdentity, ClientQueue<W>>,
    /// The clients with waiters.
    turns: WfqSchedule<ClientIdentity>,
    /// Numbers the waiters.
    counter: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct FlowUsage {
    /// The part of the capacity that is held.
    used: usize,
    /// The memory of the waiters, in bytes.
    queued: usize,
}

struct ClientQueue<W> {
    load: FlowUsage,
    turn: Option<WfqSlot>,
    connections: FxHashMap<u64, ConnectionQueue<W>>,
    /// The connections with waiters.
    turns: WfqSchedule<u64>,
}

struct ConnectionQueue<W> {
    load: FlowUsage,
    turn: Option<WfqSlot>,
    requests: ConnectionRequests<W>,
}

struct ConnectionRequests<W> {
    /// By [`Flow::order`] and number.
    waiters: BTreeMap<(Option<u64>, u64), Waiter<W>>,
    /// What the holders with a [`Flow::order`] hold.
    ordered_holders: BTreeMap<u64, usize>,
}

impl<W> ConnectionRequests<W> {
    fn add_holder(&mut self, order: Option<u64>, amount: usize) {
        if let Some(order) = order {
            *self.ordered_holders.entry(order).or_default() += amount;
        }
    }

    fn release(&mut self, order: Option<u64>, amount: usize) {
        if let Some(Entry::Occupied(mut held)) = order.map(|order| self.ordered_holders.entry(order)) {
            *held.get_mut() -= amount;
            if *held.get() == 0 {
                held.remove();
            }
        }
    }

    fn is_next_waiter_oldest(&self) -> bool {
        let waiter = self.waiters.keys().next().and_then(|(order, _)| *order);
        waiter.zip(self.ordered_holders.keys().next()).is_some_and(|(waiter, holder)| waiter < *holder)
    }
}

struct Waiter<W> {
    amount: usize,
    queued: usize,
    handle: W,
}

/// What keeps a request from getting its amount.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExceededLimit {
    Connection,
    Client,
    Capacity,
}

/// Which limit `amount` more would exceed, if all together, its client and its connection hold `held`.
fn exceeded_limit(capacity: usize, held: [usize; 3], amount: usize) -> Option<ExceededLimit> {
    let [total, client, connection] = held;
    let free = capacity.saturating_sub(total.saturating_add(amount));
    let is_over = |held: usize, factor| held > 0 && held.saturating_add(amount) > free.saturating_mul(factor);
    if is_over(connection, CONNECTION_FACTOR) {
        Some(ExceededLimit::Connection)
    } else if is_over(client, CLIENT_FACTOR) {
        Some(ExceededLimit::Client)
    } else {
        (total > 0 && total.saturating_add(amount) > capacity).then_some(ExceededLimit::Capacity)
    }
}

impl<W> FairQueue<W> {
    pub(crate) fn new(capacity: usize, queued_max: usize) -> Self {
        let (clients, turns) = (HashMap::new(), WfqSchedule::new());
        Self { capacity, queued_max, total: FlowUsage::default(), clients, turns, counter: 0 }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Holders keep what they have. [`Self::pop`] must follow.
    pub(crate) fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
    }

    pub(crate) fn set_queued_max(&mut self, bytes: usize) {
        self.queued_max = bytes;
    }

    pub(crate) fn used_capacity(&self) -> usize {
        self.total.used
    }

    /// The client that holds most.
    pub(crate) fn heaviest_client(&self) -> Option<&ClientIdentity> {
        self.clients.iter().max_by_key(|(_, client)| client.load).map(|(name, _)| name)
    }

    /// Gives `amount` to the flow, if that needs no waiting and overtakes nobody.
    pub(crate) fn try_acquire(&mut self, flow: &Flow, amount: usize) -> bool {
        let is_overtaking = !self.turns.is_empty() && self.would_overtake_waiter(flow);
        let capacity = self.capacity;
        self.update_flow(flow, |loads, requests| {
            let fits = !is_overtaking
                && exceeded_limit(capacity, loads.each_ref().map(|load| load.used), amount).is_none();
            if fits {
                for load in loads {
                    load.used += amount;
                }
                requests.add_holder(flow.order, amount);
            }
            fits
        })
    }

    /// Adds a waiter that holds `queued` bytes meanwhile, and returns its number. `None` if the queue is full for it.
    pub(crate) fn push(&mut self, flow: &Flow, amount: usize, queued: usize, handle: W) -> Option<u64> {
        self.counter += 1;
        let (number, queued_max) = (self.counter, self.queued_max);
        self.update_flow(flow, |loads, requests| {
            if exceeded_limit(queued_max, loads.each_ref().map(|load| load.queued), queued).is_some() {
                return None;
            }
            for load in loads {
                load.queued += queued;
            }
            requests.waiters.insert((flow.order, number), Waiter { amount, queued, handle });
            Some(number)
        })
    }

    /// Removes a waiter. Returns false if it has been served already.
    pub(crate) fn cancel(&mut self, flow: &Flow, number: u64) -> bool {
        self.update_flow(flow, |loads, requests| {
            let waiter = requests.waiters.remove(&(flow.order, number));
            waiter.map(|waiter| loads.into_iter().for_each(|load| load.queued -= waiter.queued)).is_some()
        })
    }

    /// Takes back what the flow was given, or a part of it.
    pub(crate) fn release(&mut self, flow: &Flow, amount: usize) {
        self.update_flow(flow, |loads, requests| {
            for load in loads {
                load.used -= amount;
            }
            requests.release(flow.order, amount);
        });
    }

    /// Serves the next waiter, if it can be served. Must be called after each change, until it returns `None`.
    pub(crate) fn pop(&mut self) -> Option<(u64, W)> {
        let (flow, None) = self.next_flow()? else { return None };
        // Both lose their turn here, and get a new one if they have more waiters.
        let client = self.clients.get_mut(&flow.client)?;
        self.turns.mark_served(&mut client.turn);
        client.turns.mark_served(&mut client.connections.get_mut(&flow.connection)?.turn);
        self.update_flow(&flow, |loads, requests| {
            let ((order, number), waiter) = requests.waiters.pop_first()?;
            requests.add_holder(order, waiter.amount);
            for load in loads {
                load.used += waiter.amount;
                load.queued -= waiter.queued;
            }
            Some((number, waiter.handle))
        })
    }

    /// The first flow that its shares allow to be served, and whether it still lacks free capacity.
    fn next_flow(&self) -> Option<(Flow, Option<ExceededLimit>)> {
        self.turns.iter().find_map(|(name, _)| {
            let (connection, limit) = self.next_connection(self.clients.get(name)?)?;
            (limit != Some(ExceededLimit::Client))
                .then(|| (Flow { client: name.clone(), connection, order: None }, limit))
        })
    }

    /// The first connection of a client that its own share allows to be served, and what else keeps it waiting.
    fn next_connection(&self, client: &ClientQueue<W>) -> Option<(u64, Option<ExceededLimit>)> {
        client.turns.iter().find_map(|(number, amount)| {
            let connection = client.connections.get(number)?;
            let own = if connection.requests.is_next_waiter_oldest() { 0 } else { connection.load.used };
            let held = [self.total.used, client.load.used, own];
            let limit = exceeded_limit(self.capacity, held, *amount);
            (limit != Some(ExceededLimit::Connection)).then_some((*number, limit))
        })
    }

    /// Whether another request waits for what a new request of this flow would take.
    fn would_overtake_waiter(&self, flow: &Flow) -> bool {
        let own = self.clients.get(&flow.client).is_some_and(|client| {
            client.connections.get(&flow.connection).is_some_and(|connection| connection.turn.is_some())
                || self.next_connection(client).is_some()
        });
        own || self.next_flow().is_some()
    }

    /// Changes the loads and the waiters of a flow. Then schedules it if it has waiters, and removes it if it is idle.
    fn update_flow<T>(
        &mut self,
        flow: &Flow,
        change: impl FnOnce([&mut FlowUsage; 3], &mut ConnectionRequests<W>) -> T,
    ) -> T {
        let client = self.clients.entry(flow.client.clone()).or_insert_with(|| ClientQueue {
            load: FlowUsage::default(),
            turn: None,
            connections: FxHashMap::default(),
            turns: WfqSchedule::new(),
        });
        let connection = client.connections.entry(flow.connection).or_insert_with(|| ConnectionQueue {
            load: FlowUsage::default(),
            turn: None,
            requests: ConnectionRequests { waiters: BTreeMap::new(), ordered_holders: BTreeMap::new() },
        });
        let result =
            change([&mut self.total, &mut client.load, &mut connection.load], &mut connection.requests);
        let next = connection.requests.waiters.first_key_value().map(|(_, waiter)| waiter.amount);
        client.turns.set_next_request_size(&mut connection.turn, &flow.connection, next);
        if next.is_none() && connection.load.used == 0 {
            client.connections.remove(&flow.connection);
        }
        self.turns.set_next_request_size(
            &mut client.turn,
            &flow.client,
            client.turns.iter().next().map(|(_, amount)| *amount),
        );
        if client.connections.is_empty() {
            self.clients.remove(&flow.client);
        }
        result
    }
}

#[cfg(test)]
mod tests;
