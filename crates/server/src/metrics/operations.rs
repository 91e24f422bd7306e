//! Counts what this member has applied and read, with etcd's names, including older ones that dashboards still use.
//!
//! As in etcd, a write counts on every member that applies it. So does a key that is deleted when a lease ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use apply::{AppliedBatch, Entry};
use command::{Command, Effect, Outcome, V2BridgeWriteResult, decode_commands};
use mvcc::{Mvcc, ReadError};
use telemetry::{Counter, Gauge, Registry};
use types::v2::{self, Action};
use types::{EventKind, OpReply, TxnReply};

/// The labels of v2 writes.
const V2_WRITE_ACTIONS: [Action; 6] = [
    Action::Set,
    Action::Create,
    Action::Update,
    Action::Delete,
    Action::CompareAndSwap,
    Action::CompareAndDelete,
];

/// The counters.
pub(crate) struct OperationCounters {
    ranges: AliasedCounter,
    puts: AliasedCounter,
    deletes: AliasedCounter,
    txns: AliasedCounter,
    put_bytes: AtomicU64,
    put_bytes_gauge: Gauge,
    writes: Vec<(Action, Counter, Counter)>,
    /// Reads of one node, and recursive reads: all, and the failed ones.
    reads: [(Counter, Counter); 2],
    expires: Counter,
    count_events: Counter,
    v2_watches: Counter,
}

/// A number with several names.
struct AliasedCounter {
    number: AtomicU64,
    names: Vec<Counter>,
}

impl AliasedCounter {
    fn new(registry: &Registry, help: &'static str, names: &[&'static str]) -> Self {
        let names = names.iter().map(|name| registry.counter(name, help, &[])).collect();
        Self { number: AtomicU64::new(0), names }
    }

    fn add(&self, more: u64) {
        if more > 0 {
            self.number.fetch_add(more, Ordering::Relaxed);
        }
    }

    fn publish_to_registry(&self) {
        let number = self.number.load(Ordering::Relaxed);
        self.names.iter().for_each(|name| name.absolute(number));
    }
}

/// The operations of one request.
#[derive(Default)]
struct RequestOpCounts {
    ranges: u64,
    puts: u64,
    deletes: u64,
    /// Keys that were deleted.
    removed: u64,
}

impl RequestOpCounts {
    fn from_txn(reply: &TxnReply) -> Self {
        let mut ops = Self::default();
        ops.add(reply);
        ops
    }

    // The depth is limited, because that of transactions is.
    fn add(&mut self, reply: &TxnReply) {
        for response in &reply.responses {
            match &response.reply {
                OpReply::Range(_) => self.ranges += 1,
                OpReply::Put(_) => self.puts += 1,
                OpReply::Delete(delete) => {
                    self.deletes += 1;
                    self.removed += delete.deleted;
                }
                OpReply::Txn(inner) => self.add(inner),
            }
        }
    }

    fn sum(&self) -> u64 {
        self.ranges + self.puts + self.deletes
    }
}

impl OperationCounters {
    /// Registers all metrics.
    pub(crate) fn new(registry: &Registry) -> Self {
        let count = |help, names: &[&'static str]| AliasedCounter::new(registry, help, names);
        let labelled = |name, help, action: &str| registry.counter(name, help, &[("action", action)]);
        let reads = |action| {
            let done = labelled(
                "etcd_debugging_store_reads_total",
                "v2 reads, including those that found nothing.",
                action,
            );
            let help = "v2 reads that found nothing.";
            (done, labelled("etcd_debugging_store_reads_failed_total", help, action))
        };
        let writes = V2_WRITE_ACTIONS.map(|action| {
            let label = action.as_str();
            let done = labelled(
                "etcd_debugging_store_writes_total",
                "v2 writes that were applied, including failed ones.",
                label,
            );
            let help = "v2 writes that failed when they were applied.";
            (action, done, labelled("etcd_debugging_store_writes_failed_total", help, label))
        });
        Self {
            ranges: count("Ranges read.", &["etcd_mvcc_range_total", "etcd_debugging_mvcc_range_total"]),
            puts: count("Puts applied.", &["etcd_mvcc_put_total", "etcd_debugging_mvcc_put_total"]),
            deletes: count(
                "Deletes applied.",
                &["etcd_mvcc_delete_total", "etcd_debugging_mvcc_delete_total"],
            ),
            txns: count(
                "Transactions with more than one operation, read or applied.",
                &["etcd_mvcc_txn_total", "etcd_debugging_mvcc_txn_total"],
            ),
            put_bytes: AtomicU64::new(0),
            put_bytes_gauge: registry.gauge(
                "etcd_debugging_mvcc_total_put_size_in_bytes",
                "Size of all keys and values that were put since the start, in bytes.",
                &[],
            ),
            writes: writes.into_iter().collect(),
            reads: [reads("get"), reads("getRecursive")],
            v2_watches: registry.counter(
                "etcd_debugging_store_watch_requests_total",
                "Waits for v2 events that were requested.",
                &[],
            ),
            count_events: registry.counter(
                "etcd_debugging_mvcc_events_total",
                "Events sent to watchers.",
                &[],
            ),
            expires: registry.counter("etcd_debugging_store_expires_total", "v2 nodes that expired.", &[]),
        }
    }

    /// Counts a range that was read.
    pub(crate) fn count_range(&self) {
        self.ranges.add(1);
    }

    /// Counts a read-only transaction.
    pub(crate) fn count_read_txn(&self, reply: &TxnReply) {
        self.count_ops(&RequestOpCounts::from_txn(reply));
    }

    /// Counts a batch of applied entries.
    /// `before` has the keyspace's numbers of keys and of published changes from before the batch.
    pub(crate) fn count_applied_batch(
        &self,
        applied: &AppliedBatch,
        mvcc: &Mvcc,
        before: (u64, u64),
    ) -> Result<(), ReadError> {
        let mut removed = 0;
        for Outcome { result, .. } in applied.outcomes.iter().flatten() {
            let ops = match result {
                Ok(Effect::Put(_)) => RequestOpCounts { puts: 1, ..RequestOpCounts::default() },
                Ok(Effect::DeleteRange(reply)) => {
                    RequestOpCounts { deletes: 1, removed: reply.deleted, ..RequestOpCounts::default() }
                }
                Ok(Effect::Txn(reply)) => RequestOpCounts::from_txn(reply),
                Ok(Effect::V2(Ok(events))) => {
                    self.count_v2_writes(events);
                    continue;
                }
                Ok(Effect::Bridged(V2BridgeWriteResult { result: Ok(event), .. })) => {
                    self.count_v2_writes(std::slice::from_ref(event));
                    continue;
                }
                _ => continue,
            };
            removed += ops.removed;
            self.count_ops(&ops);
        }
        let (mut put_bytes, mut gone) = (0, 0);
        let changes = &applied.changes;
        let count = mvcc.published_changes() - before.1;
        // If each change has removed a key, there is no need to read spilled ones again.
        if mvcc.key_count() + count == before.0 {
            gone = count;
        } else {
            mvcc.for_each_change(changes, changes.after, changes.until, &mut |change| match change.kind() {
                EventKind::Put => put_bytes += (change.key().len() + change.value().len()) as u64,
                EventKind::Delete => gone += 1,
            })?;
        }
        self.put_bytes.fetch_add(put_bytes, Ordering::Relaxed);
        // Keys that no request deleted were deleted with their lease.
        self.deletes.add(u64::saturating_sub(gone, removed));
        Ok(())
    }

    /// Counts a request to wait for v2 events.
    pub(crate) fn count_v2_watch(&self) {
        self.v2_watches.increment(1);
    }

    /// Counts events that were sent to a watcher.
    pub(crate) fn count_events(&self, count: usize) {
        self.count_events.increment(count as u64);
    }

    /// Counts a v2 read.
    pub(crate) fn count_v2_read(&self, recursive: bool, found: bool) {
        let (done, failed) = &self.reads[usize::from(recursive)];
        done.increment(1);
        if !found {
            failed.increment(1);
        }
    }

    /// Counts a v2 write that was rejected.
    pub(crate) fn count_v2_rejected(&self, write: Action) {
        if let Some((_, done, failed)) = self.writes.iter().find(|(action, ..)| *action == write) {
            done.increment(1);
            failed.increment(1);
        }
    }

    /// Copies the numbers to the registry.
    pub(crate) fn publish_to_registry(&self) {
        for count in [&self.ranges, &self.puts, &self.deletes, &self.txns] {
            count.publish_to_registry();
        }
        self.put_bytes_gauge.set(self.put_bytes.load(Ordering::Relaxed) as f64);
    }

    fn count_ops(&self, ops: &RequestOpCounts) {
        self.ranges.add(ops.ranges);
        self.puts.add(ops.puts);
        self.deletes.add(ops.deletes);
        if ops.sum() > 1 {
            self.txns.add(1);
        }
    }

    fn count_v2_writes(&self, events: &[Arc<v2::Event>]) {
        for event in events {
            if event.action == Action::Expire {
                self.expires.increment(1);
            } else if let Some((_, done, _)) = self.writes.iter().find(|(action, ..)| *action == event.action)
            {
                done.increment(1);
            }
        }
    }
}

/// The actions of the v2 writes that have failed in an entry. An error does not name its action, so such an entry is decoded again.
pub(crate) fn rejected_v2_actions(entry: &Entry, outcomes: &[Outcome]) -> impl Iterator<Item = Action> {
    let is_rejected = |outcome: &Outcome| {
        matches!(
            outcome.result,
            Ok(Effect::V2(Err(_)) | Effect::Bridged(V2BridgeWriteResult { result: Err(_), .. }))
        )
    };
    let items =
        outcomes.iter().any(is_rejected).then(|| decode_commands(entry.data.clone()).unwrap_or_default());
    items.into_iter().flatten().zip(outcomes).filter_map(move |(item, outcome)| {
        let (Command::V2 { write, .. } | Command::BridgedV2 { write, .. }) = &item.command else {
            return None;
        };
        is_rejected(outcome).then(|| v2_write_action(write))
    })
}

/// The action of a write.
fn v2_write_action(write: &v2::Write) -> Action {
    match write {
        v2::Write::Set { .. } => Action::Set,
        v2::Write::Create { .. } => Action::Create,
        v2::Write::Update { .. } => Action::Update,
        v2::Write::CompareAndSwap { .. } => Action::CompareAndSwap,
        v2::Write::Delete { .. } => Action::Delete,
        v2::Write::CompareAndDelete { .. } => Action::CompareAndDelete,
        v2::Write::Expire { .. } => Action::Expire,
    }
}
