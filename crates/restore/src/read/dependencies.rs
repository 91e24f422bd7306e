//! The part of the state on which the selected keys, the revision and the index of v2 depend, when some entries are replayed.
//!
//! A key is *tracked* if a command can behave differently because of it: it is compared, deleted, or attached to a lease that a
//! command names. A selected key is also tracked if a command writes it. The temporary database has only tracked keys, and of most
//! of them not the value. A put of any other key only has to use up its revision.
//!
//! In v2, each successful write uses up an index, which becomes the name of an in-order key. So all directories are tracked, and
//! all files that expire or can make a write fail. Leases, users and alarms are always complete.
//!
//! INVARIANT: tracking more keys than necessary does not change the result.

use std::collections::HashSet;
use std::sync::OnceLock;

use apply::{ApplyError, Entry, Position};
use bytes::Bytes;
use command::{Command, decode_commands};
use mvcc::{Version, VersionData};
use snap::SnapshotHeader;
use types::{CompareTarget, HistoryId, Key, KeyRange, LeaseId, Put, Revision, Txn, TxnOp, v2};

use super::key_set::KeySet;
use super::{BackupNode, Selection, parent};
use crate::RestoreError;
use crate::bump::{CLOCK_TERM_MIN, RESTORED_INDEX};
use crate::replay::ReplayState;

/// Stands for a v2 value that does not matter. It is not empty, because a directory accepts only an empty one.
const UNUSED_V2_VALUE: Bytes = Bytes::from_static(b"-");

/// See the module documentation. It learns from the entries that are replayed on it.
pub(super) struct Dependencies {
    selection: Selection,
    head: SnapshotHeader,
    position: Position,
    history: Option<HistoryId>,
    /// The id that the plan expects the history to get.
    planned_history: Option<HistoryId>,
    keys: KeySet,
    /// The keys whose values are read.
    values: KeySet,
    leases: HashSet<LeaseId>,
    tracks_all_leases: bool,
    /// The paths that are written, and those above them.
    paths: KeySet,
    /// The directories whose files are all tracked.
    directories: KeySet,
    /// The paths whose values are compared, and their directories.
    path_values: KeySet,
    /// One of the keys that are not tracked. It takes the puts of all of them.
    placeholder: OnceLock<Key>,
}

impl ReplayState for Dependencies {
    fn position(&self) -> Position {
        self.position
    }

    /// That of the snapshot: only a real replay tells which commands succeed.
    fn revision(&self) -> Revision {
        self.head.revision
    }

    fn history(&self) -> Result<Option<HistoryId>, RestoreError> {
        Ok(self.history)
    }

    fn replay(&mut self, entries: &[Entry], _: Option<Revision>) -> Result<(), RestoreError> {
        for entry in entries {
            let commands = decode_commands(entry.data.clone())
                .map_err(|source| ApplyError::Entry { index: entry.index, source })?;
            for authored in &commands {
                self.add_command(&authored.command);
            }
            if self.position.index == RESTORED_INDEX && entry.term.0 >= CLOCK_TERM_MIN {
                // The first entry after a restore gives the history its id without a command.
                self.history = self.planned_history;
            }
            self.position = Position { index: entry.index, term: entry.term };
        }
        Ok(())
    }
}

impl Dependencies {
    pub(super) fn new(
        selection: Selection,
        head: SnapshotHeader,
        planned_history: Option<HistoryId>,
    ) -> Self {
        Self {
            selection,
            head,
            position: Position { index: head.id.index, term: head.id.term },
            history: None,
            planned_history,
            keys: KeySet::default(),
            values: KeySet::default(),
            leases: HashSet::new(),
            tracks_all_leases: false,
            paths: KeySet::default(),
            directories: KeySet::default(),
            path_values: KeySet::default(),
            placeholder: OnceLock::new(),
        }
    }

    fn add_command(&mut self, command: &Command) {
        match command {
            Command::Put(put) => self.add_put(put),
            Command::DeleteRange(delete) => self.keys.insert_range(&delete.range),
            Command::Txn(txn) => self.add_txn(txn),
            Command::RevokeLeases(revoked) => self.leases.extend(revoked.iter().map(|lease| lease.id)),
            Command::BridgedV2 { prefix, .. } | Command::ExpireBridged { prefix, .. } => {
                let tree = KeyRange::with_prefix(prefix.clone());
                self.keys.insert_range(&tree);
                self.values.insert_range(&tree);
                // The bridge ends the leases of the nodes that it changes.
                self.tracks_all_leases = true;
            }
            Command::V2 { write, .. } if self.selection.v2.is_some() => self.add_v2_write(write),
            Command::NameHistory(id) => self.history = self.history.or(Some(*id)),
            // These read no keys.
            Command::V2 { .. }
            | Command::Compact(_)
            | Command::SetMember(_)
            | Command::AddMember(_)
            | Command::PromoteMember(_)
            | Command::RemoveMember(_)
            | Command::UpdateMember { .. }
            | Command::Alarm { .. }
            | Command::GrantLease { .. }
            | Command::CheckpointLeases(_)
            | Command::V2Auth(_)
            | Command::Auth(_)
            | Command::RaiseLevel(_)
            | Command::CheckHash
            | Command::Site(_) => {}
        }
    }

    fn add_put(&mut self, put: &Put) {
        let key = put.key.as_bytes();
        if put.lease.is_some() {
            // Its author needs the permission for all keys of that lease.
            self.leases.insert(put.lease);
        }
        if put.ignore_value {
            self.values.insert(key);
        }
        if put.lease.is_some() || put.ignore_value || put.ignore_lease || self.selection.has_key(key) {
            self.keys.insert(key);
        }
    }

    fn add_txn(&mut self, txn: &Txn) {
        for compare in &txn.compare {
            self.keys.insert_range(&compare.range);
            if matches!(compare.target, CompareTarget::Value(_)) {
                self.values.insert_range(&compare.range);
            }
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                TxnOp::Put(put) => self.add_put(put),
                TxnOp::Delete(delete) => self.keys.insert_range(&delete.range),
                TxnOp::Txn(inner) => self.add_txn(inner),
                TxnOp::Range(_) => {}
            }
        }
    }

    fn add_v2_write(&mut self, write: &v2::Write) {
        let (path, reads_children, reads_value) = match write {
            v2::Write::Set { path, .. } | v2::Write::Update { path, .. } => (path, false, false),
            v2::Write::Create { path, in_order, .. } => (path, *in_order, false),
            v2::Write::Delete { path, dir, recursive } => (path, *dir && !*recursive, false),
            v2::Write::CompareAndSwap { path, condition, .. }
            | v2::Write::CompareAndDelete { path, condition } => {
                (path, false, condition.prev_value.is_some())
            }
            v2::Write::Expire { .. } => return,
        };
        let upwards = || std::iter::successors(Some(path.as_str()), |&path| parent(path));
        upwards().for_each(|path| self.paths.insert(path.as_bytes()));
        if reads_children {
            self.directories.insert(path.as_str().as_bytes());
        }
        if reads_value {
            // An in-order write names only the directory.
            upwards().take(2).for_each(|path| self.path_values.insert(path.as_bytes()));
        }
    }

    /// What the database needs of a version in the snapshot. It must be called for all of them, in the order of the changes.
    pub(super) fn filter_version<'v>(&mut self, version: &Version<'v>) -> Option<Version<'v>> {
        let lease = LeaseId(version.held.map_or(0, |held| held.lease));
        if lease.is_some() && (self.tracks_all_leases || self.leases.contains(&lease)) {
            self.keys.insert(version.key);
        }
        let strip = |held: VersionData<'v>| {
            if self.values.contains(version.key) { held } else { VersionData { value: &[], ..held } }
        };
        self.keys.contains(version.key).then(|| Version { held: version.held.map(strip), ..*version })
    }

    /// Whether the database needs a node of the snapshot.
    pub(super) fn tracks_node(&self, node: &BackupNode) -> bool {
        node.value.is_none()
            || node.expiration.is_some()
            || self.paths.contains(node.path.as_str().as_bytes())
            || parent(node.path.as_str()).is_some_and(|above| self.directories.contains(above.as_bytes()))
    }

    /// Replaces a value of v2 that does not matter. For an in-order write, `path` is the directory.
    pub(super) fn filter_v2_value(&self, path: &v2::Path, value: &mut Bytes) {
        let is_needed = self.selection.has_node(path)
            || self.selection.leads_through(path)
            || self.path_values.contains(path.as_str().as_bytes());
        if !is_needed && !value.is_empty() {
            *value = UNUSED_V2_VALUE;
        }
    }

    /// What has to be applied of a command that was authorized.
    pub(super) fn filter_command(&self, mut command: Command) -> Option<Command> {
        match &mut command {
            Command::Put(put) => self.filter_put(put),
            Command::Txn(txn) => self.filter_txn(txn),
            Command::V2 { .. } if self.selection.v2.is_none() => return None,
            Command::V2 {
                write:
                    v2::Write::Set { path, value, .. }
                    | v2::Write::Create { path, value, .. }
                    | v2::Write::Update { path, value, .. }
                    | v2::Write::CompareAndSwap { path, value, .. },
                ..
            } => self.filter_v2_value(path, value),
            _ => {}
        }
        Some(command)
    }

    fn filter_put(&self, put: &mut Put) {
        let key = put.key.as_bytes();
        if !self.selection.has_key(key) && !self.values.contains(key) {
            put.value = Bytes::new();
        }
        if !self.keys.contains(key) {
            put.key = self.placeholder.get_or_init(|| put.key.clone()).clone();
        }
    }

    fn filter_txn(&self, txn: &mut Txn) {
        for branch in [&mut txn.success, &mut txn.failure] {
            let mut has_placeholder = false;
            branch.retain_mut(|op| match op {
                TxnOp::Put(put) => {
                    self.filter_put(put);
                    // One put uses up the revision.
                    self.placeholder.get() != Some(&put.key) || !std::mem::replace(&mut has_placeholder, true)
                }
                TxnOp::Txn(inner) => {
                    self.filter_txn(inner);
                    true
                }
                TxnOp::Delete(_) | TxnOp::Range(_) => true,
            });
        }
    }
}
