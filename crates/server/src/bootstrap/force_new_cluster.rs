//! `--force-new-cluster`: makes this member the only one, when most of the others are permanently lost.
//!
//! First it applies its whole WAL, including entries that may not have been committed, so that no acknowledged write
//! that it has is lost. Then it begins a new history, because others may have continued the old one, and removes them from
//! the member list.
//!
//! INVARIANT: this can be repeated safely, even after a crash in the middle.

use apply::{ApplyError, Entry, ForceNewClusterError, StateMachine};
use consensus::entry_commands;
use types::{FORCED_TERMS, HistoryId, Index, MemberId, Term};
use wal::{AppendError, Batch, Durability, HardState, ReadError, Wal};

use crate::backup::owner::load_history;

/// Entries are applied in batches of up to this many bytes of WAL.
const BATCH_BYTES_MAX: u64 = 4 << 20;

/// Why a new cluster could not be forced.
#[derive(Debug, thiserror::Error)]
pub enum ForceClusterError {
    /// The WAL cannot be read.
    #[error("cannot read the log")]
    Read(#[from] ReadError),
    /// An entry cannot be applied.
    #[error("cannot apply the entries of the log")]
    Apply(#[from] ApplyError),
    /// The other members cannot be removed.
    #[error(transparent)]
    Forsake(#[from] ForceNewClusterError),
    /// The WAL cannot be written.
    #[error("cannot write the log")]
    Append(#[from] AppendError),
}

/// Applies the whole WAL and removes the other members. Returns the resulting hard state (term, vote, commit).
pub(crate) fn force_new_cluster(
    machine: &mut StateMachine,
    wal: &mut Wal,
    member: MemberId,
    provisional: HistoryId,
) -> Result<HardState, ForceClusterError> {
    let (reader, last) = (wal.reader(), wal.last_index());
    while machine.position().index.0 < last {
        let next = machine.position().index.0 + 1;
        let run = reader.entries(next, last + 1, BATCH_BYTES_MAX)?;
        let entries: Vec<Entry> = run
            .into_iter()
            .map(|entry| Entry {
                index: Index(entry.index),
                term: Term(entry.term),
                data: entry_commands(entry),
                awaited: Vec::new(),
            })
            .collect();
        machine.apply(&entries)?;
    }
    let parent = load_history(machine.store(), provisional).map_err(ApplyError::from)?.id;
    machine.fork_history(HistoryId(rand::random()), parent).map_err(ApplyError::from)?;
    machine.force_new_cluster(member)?;
    // The lost members may have continued the history with the next terms.
    let term = wal.hard_state().term.saturating_add(FORCED_TERMS);
    let hard_state = HardState { term, vote: 0, commit: last };
    let mut batch = Batch::new();
    batch.hard_state(hard_state);
    wal.append(&mut batch, Durability::Synced)?;
    tracing::warn!(
        { "local-member-id" } = %member, applied = last,
        "forced a new cluster: this member is now the only one; never start the others with their old data again"
    );
    Ok(hard_state)
}
