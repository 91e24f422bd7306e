//! Writes the WAL: everything that was queued during the last sync is written together, with one sync.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use stdx::panic_text;
use types::Index;
use wal::{AppendError, Batch, Durability, HardState, Wal};

use crate::driver::DriverError;
use crate::driver::stepper::ReplicaStepper;
use crate::mailbox::Mailbox;
use crate::replica::WalAppend;
use crate::snapshot::SnapshotMeta;
use crate::sync::Stopwatch;

/// A job for the WAL.
pub(crate) enum WalJob {
    /// Write this and make it durable.
    Append(WalAppend),
    /// Entries up to this index are no longer needed.
    Release(u64),
}

/// How long the WAL thread polls for more work: a client that waits for each of its writes sends the next one within
/// this time. With other voters, one of their responses has to arrive first, which takes longer. And if several members
/// share a machine, polling would take the CPU time that they need.
const POLL_TIME_MAX: Duration = Duration::from_micros(100);
/// The value of finding work while polling: it avoids waking a sleeping thread.
const POLL_HIT_CREDIT: Duration = Duration::from_micros(150);
/// The limit of the credit for polling.
const POLL_CREDIT_MAX: Duration = Duration::from_millis(1);
/// If polling does not pay off, it is tried again after this many writes.
const POLL_RETRY_WRITES: u32 = 64;

/// Runs until the mailbox is closed or the WAL has failed. A failure is final: the content of the disk is unknown then,
/// so nothing more may be acknowledged.
pub(crate) fn run<W: Send + 'static, R: Send + 'static>(
    mut wal: Wal,
    jobs: &Mailbox<WalJob>,
    stepper: &ReplicaStepper<W, R>,
) {
    let (mut batch, mut taken, mut spinner) = (Batch::new(), Vec::new(), AdaptiveSpinner::default());
    while jobs.take(&mut taken, None) {
        // A bug while writing must stop the member too: a leader without a WAL would keep its followers, but commit
        // nothing.
        let write = || run_jobs(&mut wal, &mut batch, taken.drain(..), |meta| stepper.sink.install(meta));
        let written = catch_unwind(AssertUnwindSafe(write));
        match written.unwrap_or_else(|panic| Err(DriverError::Writing(panic_text(&*panic)))) {
            // This thread steps the replica with the result, so that waiting proposals become the next job.
            Ok(Some(durable)) => {
                stepper.step_after_write(durable);
                if stepper.is_single_voter() {
                    spinner.spin_wait(jobs);
                }
            }
            Ok(None) => {}
            Err(error) => return stepper.close_after_failure(error),
        }
    }
    // With an extra record, the next start can distinguish damage in the last acknowledged record from a torn write.
    batch.clear();
    batch.hard_state(wal.hard_state());
    if let Err(error) = wal.append(&mut batch, Durability::Synced) {
        tracing::warn!(%error, "cannot write the last record of the log; no acknowledged write is lost");
    }
}

/// Polls for work as long as that pays off.
struct AdaptiveSpinner {
    // The balance of polling in nanoseconds: the value of the work found, minus the time spent.
    credit_ns: i64,
    skipped: u32,
}

impl Default for AdaptiveSpinner {
    fn default() -> Self {
        Self { credit_ns: saturating_nanos(POLL_CREDIT_MAX), skipped: 0 }
    }
}

impl AdaptiveSpinner {
    fn spin_wait(&mut self, jobs: &Mailbox<WalJob>) {
        if self.credit_ns <= 0 && self.skipped < POLL_RETRY_WRITES {
            self.skipped += 1;
            return;
        }
        self.skipped = 0;
        let began = Stopwatch::now();
        let value = if jobs.spin_wait(POLL_TIME_MAX) { POLL_HIT_CREDIT } else { Duration::ZERO };
        let limit = saturating_nanos(POLL_CREDIT_MAX);
        let gain = saturating_nanos(value) - saturating_nanos(began.elapsed());
        self.credit_ns = (self.credit_ns + gain).clamp(-saturating_nanos(POLL_TIME_MAX), limit);
    }
}

fn saturating_nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).unwrap_or(i64::MAX)
}

/// Executes all jobs. Returns the number of the last append that is durable.
fn run_jobs(
    wal: &mut Wal,
    batch: &mut Batch,
    jobs: impl Iterator<Item = WalJob>,
    install: impl FnMut(&SnapshotMeta) -> Result<(), String>,
) -> Result<Option<u64>, DriverError> {
    let mut release = None;
    let appends = jobs.filter_map(|job| match job {
        WalJob::Append(append) => Some(append),
        WalJob::Release(index) => {
            release = Some(index);
            None
        }
    });
    let durable = persist_appends(wal, batch, appends, install)?;
    if let Some(index) = release {
        wal.release(index)?;
    }
    Ok(durable)
}

/// Writes appends in order, with one sync. Returns the number of the last one, up to which they are durable. `install`
/// durably activates the state of a snapshot; it is called before the WAL is reset to the snapshot.
///
/// Used by both the WAL thread and the simulator.
pub fn persist_appends(
    wal: &mut Wal,
    batch: &mut Batch,
    appends: impl Iterator<Item = WalAppend>,
    mut install: impl FnMut(&SnapshotMeta) -> Result<(), String>,
) -> Result<Option<u64>, DriverError> {
    let mut durable = None;
    let mut hard_state = None;
    // The last index in the batch.
    let mut last = None;
    batch.clear();
    for append in appends {
        durable = Some(append.number);
        hard_state = append.hard_state().or(hard_state);
        if let Some(mark) = &append.snapshot {
            // The snapshot replaces everything that was to be written before, except for term and vote.
            batch.clear();
            last = None;
            install(mark).map_err(|reason| DriverError::Install { index: mark.index, reason })?;
            reset_to_snapshot(wal, mark, hard_state)?;
        }
        let first = append.entries.first().map(|entry| entry.index);
        if first.zip(last).is_some_and(|(first, last)| first <= last) {
            // A batch can contain only one entry per index, so the replaced entries are written first.
            wal.append(batch, Durability::Later)?;
            batch.clear();
        }
        append.add_to_batch(batch);
        last = append.entries.last().map(|entry| entry.index).or(last);
    }
    if durable.is_some() {
        wal.append(batch, Durability::Synced)?;
    }
    Ok(durable)
}

/// Empties the WAL, which continues after an installed snapshot.
pub(crate) fn reset_to_snapshot(
    wal: &mut Wal,
    mark: &SnapshotMeta,
    hard_state: Option<HardState>,
) -> Result<(), AppendError> {
    let Index(index) = mark.index;
    let hard_state = hard_state.unwrap_or(wal.hard_state());
    let commit = hard_state.commit.max(index);
    wal.reset_to_snapshot(index, mark.term.0, Some(HardState { commit, ..hard_state }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use raft::eraftpb::{Entry, HardState};
    use types::Term;
    use wal::Identity;
    use wal::sim::SimDisk;

    use super::*;

    fn open_wal() -> Wal {
        let identity = Identity { cluster: 1, member: 7, salt: 3 };
        let config = wal::Config { background: false, ..wal::Config::new(identity) };
        Wal::open(Arc::new(SimDisk::default()), &config).expect("the log opens").0
    }

    fn wal_append(number: u64, term: u64, indexes: std::ops::RangeInclusive<u64>) -> WalAppend {
        let entries = indexes.map(|index| Entry { index, term, ..Entry::default() }).collect();
        WalAppend { number, snapshot: None, entries, hard_state: None }
    }

    #[test]
    fn persist_writes_entry_and_its_replacement_in_one_call() {
        let mut wal = open_wal();
        let appends = [wal_append(1, 1, 1..=4), wal_append(2, 1, 5..=5), wal_append(3, 2, 3..=3)];
        let durable = persist_appends(&mut wal, &mut Batch::new(), appends.into_iter(), |_| Ok(()))
            .expect("the disk works");
        assert_eq!(durable, Some(3));
        assert_eq!((wal.last_index(), wal.reader().term(2), wal.reader().term(3)), (3, Some(1), Some(2)));
    }

    #[test]
    fn persist_keeps_vote_queued_before_snapshot() {
        let mut wal = open_wal();
        let vote = HardState { term: 5, vote: 2, ..HardState::default() };
        let mark = SnapshotMeta {
            index: Index(9),
            term: Term(4),
            voters: Vec::new(),
            learners: Vec::new(),
            id: Bytes::new(),
        };
        let appends = [
            WalAppend { hard_state: Some(vote), ..wal_append(1, 1, 1..=2) },
            WalAppend { snapshot: Some(mark), ..wal_append(2, 5, 10..=10) },
        ];
        persist_appends(&mut wal, &mut Batch::new(), appends.into_iter(), |_| Ok(()))
            .expect("the disk works");
        let kept = wal.hard_state();
        assert_eq!((kept.term, kept.vote, kept.commit), (5, 2, 9));
        assert_eq!((wal.first_index(), wal.last_index()), (10, 10));
    }
}
