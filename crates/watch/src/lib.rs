//! Watches: delivers changes to all watchers in order. Slow readers never delay fast ones.
//!
//! One [`Hub`] manages all watches of a member. A watch is either *synced*, and receives changes as they are applied,
//! or *lagging*, and receives them from the history. A watch lags if it starts in the past, if the outbox of its stream
//! is full, or if the hub missed some changes. Lagging watches form cohorts: all watches of a cohort need the same next
//! part of the history, so one read serves all of them. Cohorts that reach the same revision are merged, and a cohort
//! that has caught up with the synced watches becomes synced.
//!
//! The hub is a pure state machine without threads or a clock: requests, changes and parts of the history go in, and
//! replies are placed in the outboxes of the streams. [`Hub::next_fetch`] tells which part of the history to read next.
//!
//! INVARIANT: a watch receives every event that matches its range and filters from its start revision on, exactly once,
//! in order of revisions, with all events of a revision in one reply; or it receives a cancellation.
//! INVARIANT: a progress reply for a revision is sent after all events up to that revision.
//! INVARIANT: outboxes are bounded, and the hub never waits for a reader.

mod hub;
mod limits;
mod outbox;

mod backpressure;
mod deliver;
mod lagging;
mod large_revision;
mod progress;
mod retention;

mod arena;
mod batch;
mod id_table;
mod index;
mod interval_tree;
mod watcher;

#[cfg(test)]
mod tests;

pub use backpressure::Backpressure;
pub use hub::{Hub, HubCounts, StreamId};
pub use lagging::{FetchedHistory, HistoryFetch};
pub use large_revision::StoredEvents;
pub use limits::Limits;
pub use outbox::{Body, CloseReason, Outbox, Reply, TakeResult};
pub use retention::{HistoryDemand, StallTimer};
