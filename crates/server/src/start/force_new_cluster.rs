//! Makes this member the only one, when most of the others are permanently lost: for `--force-new-cluster`, and for the plan
//! of a recovery.
//!
//! First it applies its whole WAL, including entries that may not have been committed, so that no acknowledged write
//! that it has is lost. Then it begins a new history, because others may have continued the old one.
//!
//! INVARIANT: a plan can be repeated safely, even after a crash in the middle.

use std::path::Path;
use std::time::Duration;

use apply::{ApplyError, Entry, ForceNewClusterError, ForkPlan, RecoveryOptions, StateMachine};
use backend::{Store, StoreError};
use datadir::{DataDirError, RecoveryFile};
use raft_node::entry_commands;
use types::{ClockError, HistoryId, Index, MemberRecord, RevisionClock, Term};
use wal::{AppendError, Batch, Durability, HardState, ReadError, Wal};

use crate::storage::log_members::members_at_log_end;

/// Entries are applied in batches of up to this many bytes of WAL.
const BATCH_BYTES_MAX: u64 = 4 << 20;
/// The free space for the flush of the fork itself.
const FORK_BYTES: u64 = 256 << 10;
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(1);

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
    /// The revision cannot jump.
    #[error(
        "--force-new-cluster is refused, because {0}. Set the clock. If it is right, remove the flag, and run `kvorum recover` \
         with --bump-revision=1000000000"
    )]
    Clock(ClockError),
    /// The members cannot be read.
    #[error("cannot read the members from the log")]
    Members(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// The recovery that this start has to finish, if there is one.
pub(crate) fn read_recovery_plan(member_dir: &Path) -> Result<Option<ForkPlan>, DataDirError> {
    let damaged = |_| DataDirError::Damaged { path: member_dir.join(RecoveryFile::Plan.name()) };
    RecoveryFile::Plan
        .read(member_dir)?
        .map(|json| serde_json::from_slice(&json).map_err(damaged))
        .transpose()
}

/// The plan of `--force-new-cluster` for the member `own`. Applies the entries that are known to be committed.
///
/// Only another voter can have acknowledged writes that this member lacks. Without one, nothing jumps.
pub(crate) fn plan_forced_start(
    machine: &mut StateMachine,
    wal: &Wal,
    own: MemberRecord,
    wall_ns: i64,
) -> Result<ForkPlan, ForceClusterError> {
    let HardState { term, commit, .. } = wal.hard_state();
    let (members, _) = members_at_log_end(machine.store(), &wal.reader(), Index(wal.last_index()))
        .map_err(ForceClusterError::Members)?;
    // An entry that has removed a voter may not be committed.
    let removes_voter =
        members.iter().chain(&machine.members().list()).any(|member| member.id != own.id && !member.learner);
    let clock = RevisionClock::for_fork(wall_ns, Term(term));
    let mut plan = ForkPlan::new(HistoryId(rand::random()), own, Term(term), None, clock.ok());
    if removes_voter {
        clock.map_err(ForceClusterError::Clock)?;
        apply_wal(machine, wal, commit.min(wal.last_index()))?;
        plan.forced = Some(RecoveryOptions {
            committed_revision: machine.mvcc().revision().0,
            committed_v2_index: machine.v2().index(),
            ..RecoveryOptions::default()
        });
    }
    Ok(plan)
}

/// Applies the entries up to `last`.
fn apply_wal(machine: &mut StateMachine, wal: &Wal, last: u64) -> Result<(), ForceClusterError> {
    let reader = wal.reader();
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
        machine.replay(&entries, None)?;
    }
    Ok(())
}

/// Applies the whole WAL and carries out `plan`. Returns the resulting hard state (term, vote, commit).
pub(crate) fn force_new_cluster(
    machine: &mut StateMachine,
    wal: &mut Wal,
    plan: &ForkPlan,
    provisional: HistoryId,
) -> Result<HardState, ForceClusterError> {
    let last = wal.last_index();
    apply_wal(machine, wal, last)?;
    flush_when_it_fits(machine.store()).map_err(ApplyError::from)?;
    fail::fail_point!("before-fork");
    machine.fork(plan, provisional)?;
    fail::fail_point!("after-fork");
    let hard_state = HardState { term: plan.term.0.max(wal.hard_state().term), vote: 0, commit: last };
    let mut batch = Batch::new();
    batch.hard_state(hard_state);
    wal.append(&mut batch, Durability::Synced)?;
    fail::fail_point!("after-fork-term");
    if plan.recovery.is_some() {
        tracing::warn!(
            { "local-member-id" } = %plan.member.id, applied = last, revision = machine.mvcc().revision().0,
            "recovered the cluster from a lost quorum: this member is the only voter until the others have joined again"
        );
    } else {
        tracing::warn!(
            { "local-member-id" } = %plan.member.id, applied = last,
            "forced a new cluster: this member is now the only one; never start the others with their old data again"
        );
    }
    if plan.forced.is_some() {
        tracing::warn!(
            revision = machine.mvcc().revision().0,
            "the removed voters may have had later writes, so the revision has jumped, earlier ones count as compacted, and the \
             old leases end. Remove --force-new-cluster, and restart flanneld on every host if you use Flannel"
        );
    }
    Ok(hard_state)
}

/// The fork is in no log, so all rows have to be flushed. A flush that failed would fail again at each start.
fn flush_when_it_fits(store: &Store) -> Result<(), StoreError> {
    if !store.flush_if_fits(FORK_BYTES)? {
        tracing::error!(
            { "needed-bytes" } = store.unflushed_bytes(),
            "the disk has no room to store the new cluster: free some space, and this member continues"
        );
        while !store.flush_if_fits(FORK_BYTES)? {
            // Reason to sleep: nothing announces free disk space.
            std::thread::sleep(DISK_POLL_INTERVAL);
        }
    }
    Ok(())
}
