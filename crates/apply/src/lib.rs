//! The state machine: one deterministic function from (state, entry) to (state, outcome).
//!
//! A run of consecutive committed entries becomes one database batch, which includes the applied index. There is no clock,
//! randomness, thread or configuration: members that applied the same entries have the same state.
//!
//! INVARIANT: the effects of an entry and its index are written to the database together.
//! INVARIANT: entries are applied in order, each of them once. An entry that cannot be decoded stops the member.

mod authorize;
mod content_hash;
mod conversion;
#[doc(hidden)]
mod deprecated;
mod error;
mod fingerprint;
mod fork;
mod history;
mod level;
mod position;
mod rebase;
mod site;

use std::sync::Arc;

use auth::Auth;
use bridge::{Layout, WriteContext, WriteOutcome};
use bytes::Bytes;
use command::{
    Command, CommandError, CommandWithAuthor, Effect, EntryItem, GrantedLease, Outcome, Revocation,
    V2BridgeWriteResult, decode_entry_items,
};
use lease::{LeaseInfo, Leases};
use members::{Change, Members};
use mvcc::{Changes, LeaseMove, Mvcc, Writer};
use quota::Alarms;
use store::{Batch, Store, StoreError};
use types::v2;
use types::{Alarm, AlarmKind, Index, LeaseId, MemberRecord, Revision, Term, Txn, TxnOp};
use v2auth::V2Auth;
use v2store::V2Store;

pub use authorize::{authorize, authorize_txn};
pub use content_hash::{HASH_STEP_BYTES, content_hash};
pub use conversion::EtcdConversionRecord;
#[doc(hidden)]
pub use deprecated::*;
pub use error::{ApplyError, ForceNewClusterError, OpenError, RestoreClusterError};
pub use fingerprint::{FINGERPRINTS_MAX, Fingerprint, Fingerprints};
pub use fork::{ForkPlan, RecoveryOptions, load_recovery_record};
pub use history::load_cluster_history;
pub use level::cluster_level;
pub use mvcc::{IndexPart, KeyIndexLoader, LoadedIndexPart};
pub use position::{Position, PositionError};
pub use rebase::restored_data_hash;
pub use site::apply_site_change;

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
/// The same for all commands of an entry. A member admits less than this at once, unless its estimates were far too low.
const ENTRY_ROWS_BYTES_MAX: usize = 2 * ROWS_BYTES_MAX;
/// The rows of a command may have this size, even if others in the same entry have used up the limit.
const ROWS_BYTES_MIN: usize = 16 << 10;
/// A run ends with the entry whose outcomes bring their rows to this size, in bytes.
const RUN_ROWS_BYTES_MAX: usize = 16 << 20;
/// A run ends with the entry whose changes bring the batch to about this size, in bytes. Entries can be much smaller than
/// their changes, if these write stored values again.
const RUN_BATCH_BYTES_MAX: usize = 16 << 20;

/// The result of applying a run of entries.
#[derive(Default)]
pub struct AppliedBatch {
    /// The outcomes of the commands, entry by entry.
    pub outcomes: Vec<Vec<Outcome>>,
    /// The changes of the v3 keyspace. Readers can see them already.
    pub changes: Changes,
}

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
    position: Position,
    fingerprint: Fingerprint,
    fingerprints: Arc<Fingerprints>,
    is_hash_due: bool,
    command_labels: Vec<Option<&'static str>>,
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
    /// keyspace can skip `leap` revisions, see [`Writer::bump_revision`], and v2 then skips as many indexes. It starts at the first level. Everything else stays the
    /// same, including alarms and the position, after which the log continues.
    pub fn restore_cluster(
        &mut self,
        members: &[MemberRecord],
        leap: Option<u64>,
    ) -> Result<(), RestoreClusterError> {
        if self.position == Position::default() {
            return Err(RestoreClusterError::Empty);
        }
        let mut writer = self.mvcc.begin_write();
        if let Some(leap) = leap {
            let revision = writer.revision();
            writer.bump_revision(leap).map_err(|_| RestoreClusterError::Leap { revision, leap })?;
        }
        let mut batch = self.store.batch();
        writer.stage(&mut batch);
        if let Some(leap) = leap {
            self.v2.bump_index(leap, &mut batch);
        }
        self.members.replace_all(members, &mut batch);
        batch.delete(store::Family::Meta, types::LEVEL_ROW);
        self.fingerprint = self.fingerprint.chain_restore(members, leap);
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

    /// Whether the last applied entry asks for a [`content_hash`]. A raise of the level does too, as the first check of
    /// a new, restored or upgraded cluster. Such an entry ends its run.
    pub fn is_hash_due(&self) -> bool {
        self.is_hash_due
    }

    /// The [`Command::label`] for each outcome of the last run.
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
        let mut batch = self.store.batch();
        let mut writer = self.mvcc.begin_write();
        let mut position = self.position;
        let mut outcomes = Vec::new();
        let mut fingerprint = self.fingerprint;
        let mut fingerprints = Vec::new();
        let (mut rows_bytes, mut values_bytes) = (0, 0);
        let mut is_hash_due = false;
        self.command_labels.clear();
        for entry in run {
            let is_full =
                rows_bytes >= RUN_ROWS_BYTES_MAX || values_bytes + batch.size_bytes() >= RUN_BATCH_BYTES_MAX;
            if end.is_some_and(|end| writer.revision() >= end) || is_full || is_hash_due {
                break;
            }
            if entry.index.0 != position.index.0 + 1 {
                return Err(ApplyError::Gap { applied: position.index, got: entry.index });
            }
            position = Position { index: entry.index, term: entry.term };
            let commands = decode_entry_items(entry.data.clone())
                .map_err(|source| ApplyError::Entry { index: entry.index, source })?;
            let mut rows_left = ENTRY_ROWS_BYTES_MAX;
            let changes_before = writer.changes().len();
            let mut executor = CommandExecutor {
                index: entry.index,
                writer: &mut writer,
                v2: &self.v2,
                v2_auth: &self.v2_auth,
                members: &self.members,
                alarms: &self.alarms,
                leases: &self.leases,
                auth: &self.auth,
            };
            let mut done = Vec::with_capacity(commands.len());
            for (number, step) in commands.into_iter().enumerate() {
                if end.is_some_and(|end| executor.writer.revision() >= end) {
                    break;
                }
                let EntryItem::Command(authored) = step else {
                    is_hash_due |= !matches!(step, EntryItem::Site(..));
                    self.command_labels.push(None);
                    done.push(executor.apply_control_item(step, &self.store, &mut batch)?);
                    continue;
                };
                self.command_labels.push(authored.command.label());
                let is_awaited = entry.awaited.binary_search(&number).is_ok();
                let rows_max = if is_awaited { rows_left.clamp(ROWS_BYTES_MIN, ROWS_BYTES_MAX) } else { 0 };
                executor.writer.limit_response_bytes(rows_max);
                let outcome = executor.apply(authored, &mut batch);
                rows_left = rows_left.saturating_sub(rows_max - executor.writer.response_bytes_left());
                done.push(outcome.map_err(|source| ApplyError::Mvcc { index: entry.index, source })?);
            }
            rows_bytes += ENTRY_ROWS_BYTES_MAX - rows_left;
            let changes = writer.changes().get(changes_before..).unwrap_or_default();
            values_bytes += changes.iter().map(|change| change.value().len()).sum::<usize>();
            fingerprint = fingerprint.chain_entry(entry, &done, changes);
            fingerprints.push(fingerprint);
            outcomes.push(done);
        }
        writer.stage(&mut batch);
        self.v2.stage(&mut batch);
        position.write_to_batch(fingerprint, &mut batch);
        self.store.write(batch)?;
        let changes = writer.publish();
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

struct CommandExecutor<'a, 'w> {
    index: Index,
    writer: &'a mut Writer<'w>,
    v2: &'a V2Store,
    v2_auth: &'a V2Auth,
    members: &'a Members,
    alarms: &'a Alarms,
    leases: &'a Leases,
    auth: &'a Auth,
}

impl<'w> CommandExecutor<'_, 'w> {
    fn apply(
        &mut self,
        authored: CommandWithAuthor,
        batch: &mut Batch<'_>,
    ) -> Result<Outcome, mvcc::WriteError> {
        let CommandWithAuthor { author, command } = authored;
        let result = match authorize::authorize(self.auth, self.leases, &author, &command) {
            _ if is_refused_under_nospace(&command) && self.alarms.is_raised(AlarmKind::NoSpace) => {
                Err(CommandError::NoSpace)
            }
            Err(why) => Err(CommandError::Auth(why)),
            Ok(()) => self.execute(command, batch)?,
        };
        for LeaseMove { key, source, target } in self.writer.take_lease_moves() {
            self.leases.apply_key_move(&key, source, target);
        }
        Ok(Outcome { revision: self.revision(), result, lacks_rows: self.writer.take_rows_omitted_flag() })
    }

    /// Executes an item that is not a command.
    fn apply_control_item(
        &self,
        step: EntryItem,
        store: &Store,
        batch: &mut Batch<'_>,
    ) -> Result<Outcome, ApplyError> {
        // The effect without any content.
        let mut result = Ok(Effect::SetMember);
        match step {
            EntryItem::RaiseLevel(level) => level::raise_cluster_level(store, level, batch)?,
            EntryItem::CheckHash => {}
            EntryItem::NameHistory(id) => history::set_history_id(store, id, self.index, batch)?,
            EntryItem::Site(author, change) => {
                result = self.auth.require_root(&author).map_err(CommandError::Auth).and_then(|()| {
                    apply_site_change(self.members, change, batch).map_err(CommandError::Member)?;
                    Ok(Effect::Members(self.members.list()))
                });
            }
            _ => {
                return Err(ApplyError::Entry {
                    index: self.index,
                    source: command::DecodeError::Unknown("step"),
                });
            }
        }
        Ok(Outcome { revision: self.revision(), result, lacks_rows: false })
    }

    fn execute(
        &mut self,
        command: Command,
        batch: &mut Batch<'_>,
    ) -> Result<Result<Effect, CommandError>, mvcc::WriteError> {
        Ok(match command {
            Command::Put(put) if put.lease.is_some() && !self.leases.contains(put.lease) => {
                Err(CommandError::LeaseNotFound)
            }
            Command::Put(put) => separate_command_error(self.writer.put(&put))?.map(Effect::Put),
            Command::DeleteRange(delete) => {
                separate_command_error(self.writer.delete_range(&delete))?.map(Effect::DeleteRange)
            }
            Command::Txn(txn) => {
                let exists = |lease| self.leases.contains(lease);
                separate_command_error(self.writer.txn_with_leases(&txn, &exists))?.map(Effect::Txn)
            }
            Command::Compact(revision) => {
                separate_command_error(self.writer.compact(revision))?.map(|()| Effect::Compact)
            }
            Command::V2 { write, now } => Ok(Effect::V2(self.v2.apply(&write, now, batch))),
            Command::V2Auth(change) => {
                let verdict = self.v2_auth.apply(&change, batch);
                self.v2.skip_indexes(verdict.indexes);
                Ok(Effect::V2Auth(verdict.result))
            }
            Command::BridgedV2 { prefix, write, now, lease } => {
                self.apply_bridged_v2_write(prefix, &write, now, lease, batch)?
            }
            Command::ExpireBridged { prefix, leases } => {
                self.expire_bridged_v2_keys(prefix, &leases, batch)?
            }
            Command::SetMember(member) => {
                let done = self.members.apply_member_attributes(&member, batch);
                batch.delete(store::Family::Meta, &conversion::unpublished_member_key(member.id));
                done.map(|()| Effect::SetMember).map_err(CommandError::Member)
            }
            Command::AddMember(member) => {
                let done = self.change_members(&Change::Add(member.clone()), batch);
                for url in member.peer_urls.iter().filter(|_| done.is_ok()) {
                    batch.delete(store::Family::Meta, &fork::vacant_url_key(url));
                }
                done
            }
            Command::PromoteMember(id) => self.change_members(&Change::Promote(id), batch),
            Command::UpdateMember { id, peer_urls } => {
                self.change_members(&Change::Update { id, peer_urls }, batch)
            }
            Command::RemoveMember(id) => {
                let done = self.change_members(&Change::Remove(id), batch);
                if done.is_ok() {
                    self.alarms.disarm_member(id, batch);
                }
                done
            }
            Command::Alarm { raise, member, kind } => {
                let done = self.alarms.apply_alarm(raise, Alarm { member, kind }, batch);
                Ok(Effect::Alarms(done.into_iter().collect()))
            }
            Command::GrantLease { id, ttl } => self.grant_lease(id, ttl, batch),
            Command::RevokeLeases(leases) => self.revoke_leases(&leases, batch),
            Command::CheckpointLeases(mut leases) => {
                leases.retain(|lease| {
                    self.leases.apply_checkpoint(lease.id, lease.born, lease.remaining, batch).is_ok()
                });
                Ok(Effect::Checkpointed(leases))
            }
            Command::Auth(change) => {
                self.auth.apply(change, self.index, batch).map(Effect::Auth).map_err(CommandError::Auth)
            }
        })
    }

    fn grant_lease(&self, id: LeaseId, ttl: i64, batch: &mut Batch<'_>) -> Result<Effect, CommandError> {
        let born = self.index;
        self.leases
            .apply_grant(id, LeaseInfo { ttl, remaining: 0, born, deadline: None }, batch)
            .map_err(from_lease_error)?;
        Ok(Effect::Granted { id, ttl, born })
    }

    fn revoke_leases(
        &mut self,
        leases: &[Revocation],
        batch: &mut Batch<'_>,
    ) -> Result<Effect, CommandError> {
        let mut revoked = Vec::new();
        for lease in leases {
            let Ok((born, keys)) = self.leases.apply_revoke(lease.id, lease.born, batch) else { continue };
            self.writer.delete_keys(keys);
            revoked.push((lease.id, born));
        }
        if revoked.is_empty() { Err(CommandError::LeaseNotFound) } else { Ok(Effect::Revoked(revoked)) }
    }

    fn apply_bridged_v2_write(
        &mut self,
        prefix: Bytes,
        write: &v2::Write,
        now: v2::Timestamp,
        lease: LeaseId,
        batch: &mut Batch<'_>,
    ) -> Result<Result<Effect, CommandError>, mvcc::WriteError> {
        let layout = Layout::new(prefix);
        let mut context = self.bridge_write_context(&layout, batch);
        let WriteOutcome { result, granted, ended } = match bridge::apply(&mut context, write, now, lease) {
            Ok(written) => written,
            Err(bridge::ApplyError::Lease(why)) => return Ok(Err(from_lease_error(why))),
            Err(bridge::ApplyError::Keyspace(error)) => return Err(error),
        };
        let born = self.index;
        let granted = granted.map(|bridge::GrantedLease { id, ttl, deadline }| GrantedLease {
            id,
            ttl,
            born,
            deadline,
        });
        let (prefix, result) = (layout.prefix().clone(), result.map(Arc::new));
        Ok(Ok(Effect::Bridged(V2BridgeWriteResult { prefix, result, granted, ended })))
    }

    fn expire_bridged_v2_keys(
        &mut self,
        prefix: Bytes,
        leases: &[Revocation],
        batch: &mut Batch<'_>,
    ) -> Result<Result<Effect, CommandError>, mvcc::WriteError> {
        let layout = Layout::new(prefix);
        let mut context = self.bridge_write_context(&layout, batch);
        let mut revoked = Vec::new();
        for lease in leases {
            revoked.append(&mut bridge::expire(&mut context, lease.id, lease.born)?);
        }
        Ok(if revoked.is_empty() { Err(CommandError::LeaseNotFound) } else { Ok(Effect::Revoked(revoked)) })
    }

    fn bridge_write_context<'r, 'b, 's>(
        &'r mut self,
        layout: &'r Layout,
        batch: &'b mut Batch<'s>,
    ) -> WriteContext<'r, 'w, 'b, 's> {
        WriteContext { layout, writer: self.writer, leases: self.leases, batch, born: self.index }
    }

    fn change_members(&self, change: &Change, batch: &mut Batch<'_>) -> Result<Effect, CommandError> {
        self.members.apply_change(change, batch).map_err(CommandError::Member)?;
        Ok(Effect::Members(self.members.list()))
    }

    fn revision(&self) -> Revision {
        self.writer.revision()
    }
}

/// Whether a command needs space: writes that may add a v3 version, and new leases. Deletes and compactions do not.
pub fn is_refused_under_nospace(command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::GrantLease { .. } => true,
        Command::Txn(txn) => contains_put(txn),
        Command::BridgedV2 { write, .. } => {
            !matches!(write, v2::Write::Delete { .. } | v2::Write::CompareAndDelete { .. })
        }
        _ => false,
    }
}

// Checks both branches, because a rejection must not depend on what is stored. The depth of transactions is limited.
fn contains_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        TxnOp::Put(_) => true,
        TxnOp::Txn(inner) => contains_put(inner),
        TxnOp::Range(_) | TxnOp::Delete(_) => false,
    })
}

fn from_lease_error(why: lease::LeaseError) -> CommandError {
    match why {
        lease::LeaseError::NotFound => CommandError::LeaseNotFound,
        lease::LeaseError::Exists => CommandError::LeaseExists,
        lease::LeaseError::TtlTooLarge => CommandError::LeaseTtlTooLarge,
        lease::LeaseError::TooMany => CommandError::TooManyLeases,
    }
}

// A rejected request is an outcome. Any other error stops the member.
fn separate_command_error<T>(
    result: Result<T, mvcc::WriteError>,
) -> Result<Result<T, CommandError>, mvcc::WriteError> {
    match result {
        Ok(done) => Ok(Ok(done)),
        Err(mvcc::WriteError::Refused(why)) => Ok(Err(match why {
            mvcc::RequestError::KeyNotFound => CommandError::KeyNotFound,
            mvcc::RequestError::LeaseNotFound => CommandError::LeaseNotFound,
            mvcc::RequestError::Compacted => CommandError::Compacted,
            mvcc::RequestError::FutureRevision => CommandError::FutureRevision,
        })),
        Err(fatal) => Err(fatal),
    }
}

#[cfg(test)]
mod tests;
