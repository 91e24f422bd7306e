//! The state machine: one deterministic function from (state, entry) to (state, outcome).
//!
//! A run of consecutive committed entries becomes one database batch, which includes the applied index. There is no clock,
//! randomness, thread or configuration: members that applied the same entries have the same state.
//!
//! INVARIANT: the effects of an entry and its index are committed by one batch. Rows of the v3 history may precede it.
//! INVARIANT: entries are applied in order, each of them once. An entry that cannot be decoded stops the member.

mod authorize;
mod budget;
mod content_hash;
mod conversion;
mod error;
mod executor;
mod fingerprint;
mod first_entry;
mod fork;
mod guest_rights;
mod history;
mod level;
mod position;
mod rebase;
mod records;
mod site;
mod v2_users;

use std::sync::Arc;

use auth::Auth;
use backend::{Store, StoreError};
use bytes::Bytes;
use command::{Command, Outcome, decode_commands};
use lease::Leases;
use membership::Members;
use mvcc::{Changes, IndexPart, KeyIndexLoader, LoadedIndexPart, Mvcc};
use quota::Alarms;
use types::{Index, MemberRecord, Revision, Term};
use v2auth::V2Auth;
use v2store::V2Store;

use budget::{ENTRY_ROWS_BYTES_MAX, limit_v2_rows, v2_history_bytes};
use executor::{ChangedRecords, CommandExecutor, move_leased_keys};

pub use authorize::{Authorizer, NodeCondition, authorize, authorize_txn};
pub use budget::MemoryBudget;
pub use content_hash::{HASH_STEP_BYTES, content_hash};
pub use conversion::EtcdConversionRecord;
pub use error::{ApplyError, ForceNewClusterError, OpenError, RestoreClusterError};
pub use executor::is_refused_under_nospace;
pub use fingerprint::{FINGERPRINTS_MAX, Fingerprint, Fingerprints};
pub use first_entry::{PendingHistory, last_jump};
pub use fork::{ForkPlan, RecoveryOptions, load_recovery_record};
pub use guest_rights::GuestRights;
pub use history::load_cluster_history;
pub use level::cluster_level;
pub use position::{Position, PositionError};
pub use rebase::{Rebase, restored_data_hash};
pub use records::{RECORD_BYTES_MAX, Records};
pub use site::apply_site_change;
pub use v2_users::{PathRights, SAME_NAMES, V2Users, hash_checksum};

/// A committed entry of the log.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its index; one more than that of the previous entry.
    pub index: Index,
    /// The term in which it was proposed.
    pub term: Term,
    /// Encoded commands, possibly none.
    pub data: Bytes,
    /// The positions of the commands whose outcomes somebody waits for, ascending. For the others, rows that are only
    /// needed for a response are not read.
    pub awaited: Vec<usize>,
}

/// The maximum size of the rows in the outcome of a command, in bytes. More are not sent: [`Outcome::lacks_rows`].
pub const ROWS_BYTES_MAX: usize = 256 << 20;
/// The rows of a command may have this size, even if others in the same entry have used up the limit.
const ROWS_BYTES_MIN: usize = 16 << 10;
/// A v2 outcome keeps this many bytes of values, also if nobody waits for it.
const UNAWAITED_V2_BYTES_MAX: usize = 256;
/// A run ends with the entry that brings its changes, its batch and the rows in its outcomes to about this size, in bytes.
/// Entries can be much smaller than that.
const RUN_BYTES_MAX: usize = 2 << 20;

/// The result of applying a run of entries.
#[derive(Default)]
pub struct AppliedBatch {
    /// The outcomes of the commands, entry by entry.
    pub outcomes: Vec<Vec<Outcome>>,
    /// The changes of the v3 keyspace. Readers can see them already.
    pub changes: Changes,
}

/// Replaces a command that has been authorized, or drops it.
pub type CommandFilter = Box<dyn Fn(Command) -> Option<Command> + Send + Sync>;

/// The whole replicated state. Any thread can read it at any time; a single caller applies entries.
pub struct StateMachine {
    store: Arc<Store>,
    mvcc: Arc<Mvcc>,
    v2: Arc<V2Store>,
    v2_auth: Arc<V2Auth>,
    members: Arc<Members>,
    alarms: Arc<Alarms>,
    leases: Arc<Leases>,
    auth: Arc<Auth>,
    guest_rights: GuestRights,
    position: Position,
    fingerprint: Fingerprint,
    fingerprints: Arc<Fingerprints>,
    is_hash_due: bool,
    command_labels: Vec<Option<&'static str>>,
    budget: MemoryBudget,
    filter: Option<CommandFilter>,
    pending: Option<PendingHistory>,
}

impl StateMachine {
    /// Opens the state as of the last flushed batch.
    pub fn open(store: Arc<Store>) -> Result<Self, OpenError> {
        Self::open_with_index_loader(store, None, 1, |parts| parts.into_iter().map(IndexPart::read).collect())
    }

    /// Like [`Self::open`], with the index of keys from an inventory, or in up to `parts_max` parts, which `read` can
    /// read with as many threads: see [`Mvcc::open_with_index_loader`].
    pub fn open_with_index_loader(
        store: Arc<Store>,
        inventory: Option<KeyIndexLoader>,
        parts_max: usize,
        read: impl FnOnce(Vec<IndexPart<'_>>) -> Vec<Result<LoadedIndexPart, mvcc::OpenError>>,
    ) -> Result<Self, OpenError> {
        let (position, fingerprint) = Position::load_with_fingerprint(&store)?.unwrap_or_default();
        let fingerprints = Arc::new(Fingerprints::default());
        fingerprints.reset(position.index, fingerprint);
        let (mvcc, leases) = open_keyspace(&store, inventory, parts_max, read)?;
        Ok(Self {
            position,
            fingerprint,
            fingerprints,
            is_hash_due: false,
            command_labels: Vec::new(),
            budget: MemoryBudget::default(),
            filter: None,
            guest_rights: GuestRights::default(),
            pending: first_entry::load_pending(&store)?,
            mvcc: Arc::new(mvcc),
            leases: Arc::new(leases),
            v2: Arc::new(V2Store::open(&store).map_err(OpenError::V2)?),
            v2_auth: Arc::new(V2Auth::open(&store).map_err(OpenError::V2Auth)?),
            members: Arc::new(Members::open(&store).map_err(OpenError::Members)?),
            alarms: Arc::new(Alarms::open(&store).map_err(OpenError::Alarms)?),
            auth: Arc::new(Auth::open(&store).map_err(OpenError::Auth)?),
            store,
        })
    }

    /// Limits the memory for applying entries. [`AppliedBatch::changes`] may then be [spilled](Changes::are_spilled).
    #[must_use]
    pub fn with_memory_budget(mut self, budget: MemoryBudget) -> Self {
        self.set_memory_budget(budget);
        self
    }

    /// For a reader of backups, which needs only a part of the state. No member may run on the result.
    #[must_use]
    pub fn with_command_filter(self, filter: CommandFilter) -> Self {
        Self { filter: Some(filter), ..self }
    }

    /// Like [`Self::with_memory_budget`], between two runs.
    pub fn set_memory_budget(&mut self, budget: MemoryBudget) {
        self.v2.limit_history(budget.limit_bytes);
        self.budget = budget;
    }

    /// The approximate size of what always stays in memory: the index of keys, the leases with their keys, the v2 tree, users
    /// and roles. The history of v2 has its own bound, and is left out, so that every deletion lowers the result. Cheap.
    pub fn resident_bytes(&self) -> usize {
        let accounts_bytes = self.auth.memory_bytes() + self.v2_auth.memory_bytes();
        self.mvcc.index_bytes() + self.leases.memory_bytes() + self.v2.tree_bytes() + accounts_bytes
    }

    /// Initializes the state of a new cluster with its members and `position`. Repeating this is harmless.
    pub fn bootstrap(&mut self, position: Position, members: &[MemberRecord]) -> Result<(), StoreError> {
        let mut batch = self.store.batch();
        for member in members {
            self.members.add_initial(member.clone(), &mut batch);
        }
        let fingerprint = Fingerprint::from_members(members);
        position.write_to_batch(fingerprint, &mut batch);
        self.store.write(batch)?;
        self.position = position;
        self.fingerprint = fingerprint;
        self.fingerprints.reset(position.index, fingerprint);
        self.store.flush()
    }

    /// Durably gives the state to a new cluster, which has these members, and no removed members. The v3
    /// keyspace can skip `bump_revision` revisions, see [`mvcc::Writer::bump_revision`], and v2 then skips as many indexes. It starts at the first level. Everything else stays the
    /// same, including alarms and the position, after which the log continues.
    pub fn restore_cluster(
        &mut self,
        members: &[MemberRecord],
        bump_revision: Option<u64>,
    ) -> Result<(), RestoreClusterError> {
        if self.position == Position::default() {
            return Err(RestoreClusterError::Empty);
        }
        let mut writer = self.mvcc.begin_write();
        if let Some(bump_revision) = bump_revision {
            let revision = writer.revision();
            writer
                .bump_revision(bump_revision)
                .map_err(|_| RestoreClusterError::BumpRevision { revision, bump_revision })?;
        }
        let mut batch = self.store.batch();
        writer.stage(&mut batch);
        if let Some(bump_revision) = bump_revision {
            self.v2.bump_index(bump_revision, &mut batch);
        }
        self.members.replace_all(members, &mut batch);
        batch.delete(backend::Family::Meta, types::LEVEL_ROW);
        self.fingerprint = self.fingerprint.chain_restore(members, bump_revision);
        self.position.write_to_batch(self.fingerprint, &mut batch);
        self.store.write(batch)?;
        writer.publish();
        self.fingerprints.reset(self.position.index, self.fingerprint);
        self.store.flush()?;
        Ok(())
    }

    /// The last applied entry. Its effects may not be on disk yet.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The v3 keyspace.
    pub fn mvcc(&self) -> &Arc<Mvcc> {
        &self.mvcc
    }

    /// The v2 keyspace.
    pub fn v2(&self) -> &Arc<V2Store> {
        &self.v2
    }

    /// The users and roles of v2.
    pub fn v2_auth(&self) -> &Arc<V2Auth> {
        &self.v2_auth
    }

    /// The members.
    pub fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// The alarms.
    pub fn alarms(&self) -> &Arc<Alarms> {
        &self.alarms
    }

    /// The leases.
    pub fn leases(&self) -> &Arc<Leases> {
        &self.leases
    }

    /// Users and roles.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.auth
    }

    /// The latest fingerprints, for comparing members.
    pub fn fingerprints(&self) -> &Arc<Fingerprints> {
        &self.fingerprints
    }

    /// Whether the last applied entry asks for a [`content_hash`]. A raise of the level and the first entry after a restore
    /// do too, as the first check of a new, restored or upgraded cluster. Such an entry ends its run.
    pub fn is_hash_due(&self) -> bool {
        self.is_hash_due
    }

    /// The [`command::Command::label`] for each outcome of the last run.
    pub fn command_labels(&self) -> &[Option<&'static str>] {
        &self.command_labels
    }

    /// The underlying database.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Applies a run of entries as one batch. If the outcomes or the changes become too large, only the first entries are
    /// applied: those that have outcomes.
    pub fn apply<'e>(
        &mut self,
        run: impl IntoIterator<Item = &'e Entry>,
    ) -> Result<AppliedBatch, ApplyError> {
        self.apply_until_revision(run, None)
    }

    /// Applies all entries, in several batches if necessary, up to the command that brings the v3 keyspace to revision
    /// `end`. For callers that need no outcomes.
    pub fn replay(&mut self, mut entries: &[Entry], end: Option<Revision>) -> Result<(), ApplyError> {
        while !entries.is_empty() && end.is_none_or(|end| self.mvcc.revision() < end) {
            let applied = self.apply_until_revision(entries, end)?.outcomes.len();
            entries = entries.get(applied..).unwrap_or_default();
        }
        Ok(())
    }

    /// Like [`Self::apply`], up to the command that brings the v3 keyspace to revision `end`. The rest of the run is
    /// ignored, even within an entry, so a member of a running cluster must not use this.
    fn apply_until_revision<'e>(
        &mut self,
        run: impl IntoIterator<Item = &'e Entry>,
        end: Option<Revision>,
    ) -> Result<AppliedBatch, ApplyError> {
        let response_memory = self.budget.response_memory_bytes(self.resident_bytes());
        let measure_threshold = || (self.budget.measure_spill_threshold)(&self.store);
        let on_spill = |moves| {
            move_leased_keys(&self.leases, moves);
            (self.budget.on_spill)(&self.store);
        };
        let mut batch = self.store.batch();
        let mut writer = self.mvcc.begin_write();
        writer.spill_above(self.budget.spill_bytes, &on_spill);
        writer.defer_spill(&measure_threshold);
        let mut position = self.position;
        let mut outcomes = Vec::new();
        let mut fingerprint = self.fingerprint;
        let mut fingerprints = Vec::new();
        let mut outcomes_bytes = 0;
        let mut is_hash_due = false;
        let mut first_revision = None;
        let records = Records { members: &self.members, v2_auth: &self.v2_auth };
        self.command_labels.clear();
        for entry in run {
            let is_full = writer.has_spilled()
                || outcomes_bytes + writer.unstaged_bytes() + batch.size_bytes() >= RUN_BYTES_MAX;
            if end.is_some_and(|end| writer.revision() >= end) || is_full || is_hash_due {
                break;
            }
            if entry.index.0 != position.index.0 + 1 {
                return Err(ApplyError::Gap { applied: position.index, got: entry.index });
            }
            position = Position { index: entry.index, term: entry.term };
            let commands = decode_commands(entry.data.clone())
                .map_err(|source| ApplyError::Entry { index: entry.index, source })?;
            if let Some(pending) = self.pending {
                self.begin_history(pending, entry, &mut writer, &mut batch)?;
                (first_revision, is_hash_due) = (Some(writer.revision()), true);
            }
            let mut rows_left = response_memory.unwrap_or(ENTRY_ROWS_BYTES_MAX);
            let (revision_before, mut digest) = (writer.revision(), fingerprint.begin_entry(entry));
            let failed = |source| ApplyError::Mvcc { index: entry.index, source };
            let mut executor = CommandExecutor {
                index: entry.index,
                store: &self.store,
                writer: &mut writer,
                v2: &self.v2,
                v2_auth: &self.v2_auth,
                members: &self.members,
                alarms: &self.alarms,
                leases: &self.leases,
                auth: &self.auth,
                guest_rights: &self.guest_rights,
                changed: ChangedRecords::default(),
                filter: self.filter.as_ref(),
            };
            let mut done = Vec::with_capacity(commands.len());
            for (number, authored) in commands.into_iter().enumerate() {
                if end.is_some_and(|end| executor.writer.revision() >= end) {
                    break;
                }
                let is_awaited = entry.awaited.binary_search(&number).is_ok();
                let rows_max = if is_awaited { rows_left.clamp(ROWS_BYTES_MIN, ROWS_BYTES_MAX) } else { 0 };
                match response_memory {
                    Some(_) => executor.writer.limit_response_memory(rows_max),
                    None => executor.writer.limit_response_bytes(rows_max),
                }
                is_hash_due |= matches!(
                    authored.command,
                    Command::RaiseLevel(_) | Command::CheckHash | Command::NameHistory(_)
                );
                self.command_labels.push(authored.command.label());
                let mut outcome = executor.apply(authored, &mut batch)?;
                digest.add_outcome(&outcome);
                records.add_to_fingerprint(&outcome, &mut digest);
                let rows_bytes = rows_max - executor.writer.response_bytes_left()
                    + records.copy_if_small(&mut outcome, rows_max.min(rows_left))
                    + limit_v2_rows(&mut outcome, rows_max.max(UNAWAITED_V2_BYTES_MAX));
                rows_left = rows_left.saturating_sub(rows_bytes);
                outcomes_bytes += rows_bytes + v2_history_bytes(&outcome);
                done.push(outcome);
            }
            executor.finish(&mut batch);
            writer
                .for_each_change_after(revision_before, &mut |change| digest.add_change(change))
                .map_err(failed)?;
            fingerprint = digest.finish();
            fingerprints.push(fingerprint);
            outcomes.push(done);
        }
        writer.stage(&mut batch);
        self.v2.stage(&mut batch);
        position.write_to_batch(fingerprint, &mut batch);
        self.store.write(batch)?;
        let mut changes = writer.publish();
        if let Some(revision) = first_revision {
            // The skipped revisions have no changes, and nobody watches yet.
            (changes.after, self.pending) = (revision, None);
        }
        self.leases.drop_revoked();
        (self.position, self.fingerprint, self.is_hash_due) = (position, fingerprint, is_hash_due);
        self.fingerprints.extend(position.index, &fingerprints);
        Ok(AppliedBatch { outcomes, changes })
    }
}

/// Opens the keyspace, and the leases with their attached keys.
fn open_keyspace(
    store: &Arc<Store>,
    inventory: Option<KeyIndexLoader>,
    parts_max: usize,
    read: impl FnOnce(Vec<IndexPart<'_>>) -> Vec<Result<LoadedIndexPart, mvcc::OpenError>>,
) -> Result<(Mvcc, Leases), OpenError> {
    let leases = Leases::open(store).map_err(OpenError::Leases)?;
    let mut attached = Ok(());
    let mvcc =
        Mvcc::open_with_index_loader(Arc::clone(store), inventory, parts_max, read, &mut |lease, key| {
            if attached.is_ok() {
                attached = leases.attach_recovered_key(lease, key);
            }
        });
    attached.map_err(OpenError::Leases)?;
    Ok((mvcc.map_err(OpenError::Mvcc)?, leases))
}

#[cfg(test)]
mod tests;
