//! Refuses writes that add to what stays in memory, while that fills the smallest voter.
//!
//! This happens before the log, because applying must not depend on a member's memory.

use std::sync::atomic::Ordering;

use api::ApiError;
use command::Command;
use memory::MemoryPlan;
use types::v2::{Expiry, Path, Write};
use types::{Key, KeyRange, LeaseId, Put, RangeQuery, Txn, TxnOp};
use v2bridge::Layout;

use super::accounts::grows_accounts;
use super::estimate_txn;
use crate::member::Member;
use crate::state::replicated::ReplicatedState;

/// A v2 value is of about equal size if it is longer by at most this fraction, and this many bytes.
const REPLACEMENT_DIVISOR: usize = 8;
const REPLACEMENT_BYTES: usize = 256;
/// The memory of a v2 directory that a write creates, besides its path.
const DIRECTORY_BYTES: usize = 1 << 10;
/// A longer key exceeds a block of RocksDB, which then holds it in the indexes and bounds of all files that it merges.
const LONG_KEY_BYTES: usize = 8 << 10;
/// That was measured to need this many times its length, but at most this many times the length of all such keys.
const LONG_KEY_FACTOR: usize = 400;
const LONG_KEYS_FACTOR: usize = 10;

/// What a write adds to the memory of every member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Growth {
    #[default]
    None,
    /// An existing key gets a lease, or a slightly longer v2 value. Users and roles count as small too, so that an operator
    /// can still grant permissions while keys fill the memory.
    Small,
    Any,
}

impl Member {
    /// Fails if the command writes a very long key, and the database would lack the memory to merge its files.
    /// Otherwise such a key counts against later ones.
    pub(super) fn check_key_lengths(&self, command: &Command) -> Result<(), ApiError> {
        let (memory, bytes) = (&self.node.memory, longest_written_key(command));
        // Clients of v2 renew a lock by writing it again.
        let is_v2 = matches!(command, Command::V2 { .. } | Command::BridgedV2 { .. });
        if bytes <= LONG_KEY_BYTES || is_v2 && growth(&self.node.state.load(), command) == Growth::None {
            return Ok(());
        }
        let add_if_fits = |earlier_bytes: usize| {
            let total = earlier_bytes + bytes;
            memory.has_room_for((bytes * LONG_KEY_FACTOR).min(total * LONG_KEYS_FACTOR)).then_some(total)
        };
        if memory.long_keys_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add_if_fits).is_ok() {
            return Ok(());
        }
        self.metrics.growth_refused.increment(1);
        Err(ApiError::no_memory(format!(
            "for more keys of {bytes} bytes; nothing was written; use shorter keys, delete keys and compact, \
             or raise the memory limit"
        )))
    }

    /// Fails if the command would add to the memory of a full voter.
    pub(super) fn check_growth(&self, command: &Command) -> Result<(), ApiError> {
        let memory = &self.node.memory;
        let (is_full, fragmented) = (memory.is_full(), memory.excess_fragmentation());
        let Some((capacity, voter)) =
            (is_full || fragmented.is_some()).then(|| memory.smallest_voter()).flatten()
        else {
            return Ok(());
        };
        let (state, bytes) = (self.node.state.load(), memory.resident_bytes());
        let allowed =
            if bytes < MemoryPlan::small_growth_max(capacity) { Growth::Small } else { Growth::None };
        if growth(&state, command) <= allowed {
            return Ok(());
        }
        self.metrics.growth_refused.increment(1);
        let fragmented = fragmented.filter(|_| !is_full);
        let voter = if fragmented.is_some() { self.id } else { voter };
        let name =
            state.members.list().into_iter().find(|member| member.id == voter).map(|member| member.name);
        let (name, used) = (name.unwrap_or_default(), bytes >> 20);
        let accounts = state.accounts_bytes();
        Err(ApiError::no_memory(match fragmented {
            None if accounts > bytes / 2 => format!(
                "for more keys, users and roles: users and roles use {} MiB, and member {name} ({voter}) has room for {} MiB; \
                 nothing was written; delete users, roles or permissions, or raise the memory limit of that member",
                accounts >> 20,
                capacity >> 20
            ),
            None => format!(
                "for more keys: keys and leases use {used} MiB, and member {name} ({voter}) has room for {} MiB; \
                 nothing was written; delete keys, or raise the memory limit of that member; `kvorumctl keys stat` shows where the keys are",
                capacity >> 20
            ),
            Some(bytes) => format!(
                "for more keys: keys and leases use {used} MiB, and member {name} ({voter}) cannot reuse {} MiB \
                 of deleted ones; nothing was written; delete keys, or restart that member; `kvorumctl keys stat` shows where the keys are",
                bytes >> 20
            ),
        }))
    }
}

/// The memory for applying a v2 write that its size does not show: the value that a refresh writes again, and the parents
/// that it may create.
pub(crate) fn hidden_v2_bytes(state: &ReplicatedState, command: &Command) -> usize {
    let Command::V2 { write, .. } = command else { return 0 };
    match write {
        Write::Set { path, refresh: true, .. }
        | Write::Update { path, refresh: true, .. }
        | Write::CompareAndSwap { path, refresh: true, .. } => state.v2.value_len(path).unwrap_or(0),
        Write::Set { path, .. } | Write::Create { path, .. } => {
            path.as_str().match_indices('/').map(|(parent_bytes, _)| parent_bytes + DIRECTORY_BYTES).sum()
        }
        _ => 0,
    }
}

fn longest_written_key(command: &Command) -> usize {
    match command {
        Command::Put(put) => put.key.as_bytes().len(),
        Command::Txn(txn) => max_of_puts(txn, |put| put.key.as_bytes().len()),
        Command::V2 { write, .. } | Command::BridgedV2 { write, .. } => match write {
            Write::Set { path, refresh: false, .. } | Write::Create { path, .. } => path.as_str().len(),
            _ => 0,
        },
        _ => 0,
    }
}

fn growth(state: &ReplicatedState, command: &Command) -> Growth {
    match command {
        Command::Put(put) => put_growth(state, put),
        Command::Txn(txn) => max_of_puts(txn, |put| put_growth(state, put)),
        Command::GrantLease { .. } => Growth::Any,
        Command::Auth(_) | Command::V2Auth(_) if grows_accounts(state, command) => Growth::Small,
        Command::V2 { write, .. } => tree_growth(state, write),
        Command::BridgedV2 { prefix, write, .. } => v2_growth(write, |path, _, expiry| {
            let layout = Layout::new(prefix.clone());
            let has_lease = expiry != Expiry::Never;
            [layout.file_key(path), layout.dir_marker_key(path)]
                .into_iter()
                .find_map(|key| replacement_growth(state, Key::new(key)?, has_lease))
        }),
        _ => Growth::None,
    }
}

/// Whether the write adds a node to the v2 tree, or makes a value longer.
pub(super) fn grows_v2_tree(state: &ReplicatedState, write: &Write) -> bool {
    tree_growth(state, write) > Growth::None
}

fn tree_growth(state: &ReplicatedState, write: &Write) -> Growth {
    v2_growth(write, |path, new_bytes, _| {
        let old_bytes = state.v2.value_len(path)?;
        Some(match new_bytes.saturating_sub(old_bytes) {
            0 => Growth::None,
            more if more <= old_bytes / REPLACEMENT_DIVISOR + REPLACEMENT_BYTES => Growth::Small,
            _ => Growth::Any,
        })
    })
}

fn max_of_puts<T: Ord + Default>(txn: &Txn, of_put: impl Fn(&Put) -> T) -> T {
    estimate_txn(txn, &|op| if let TxnOp::Put(put) = op { of_put(put) } else { T::default() }, T::max)
}

fn put_growth(state: &ReplicatedState, put: &Put) -> Growth {
    replacement_growth(state, put.key.clone(), put.lease.is_some()).unwrap_or(Growth::Any)
}

/// `None` if the v3 key does not exist. Its value is not kept in memory.
fn replacement_growth(state: &ReplicatedState, key: Key, has_lease: bool) -> Option<Growth> {
    // Without values, this reads only the index, and cannot fail.
    let (_, found) =
        state.mvcc.range(&RangeQuery { keys_only: true, ..RangeQuery::new(KeyRange::single(key)) }).ok()?;
    Some(if found.kvs.first()?.lease == LeaseId::NONE && has_lease { Growth::Small } else { Growth::None })
}

/// `replace` gives the growth of an existing node by a value of some length. A write that is going to fail gets its own error.
fn v2_growth(write: &Write, replace: impl Fn(&Path, usize, Expiry) -> Option<Growth>) -> Growth {
    match write {
        Write::Create { in_order: true, .. } => Growth::Any,
        Write::Create { path, .. } => replace(path, 0, Expiry::Never).unwrap_or(Growth::Any),
        Write::Set { path, value, expiry, refresh: false, .. } => {
            replace(path, value.len(), *expiry).unwrap_or(Growth::Any)
        }
        Write::Set { path, value, expiry, .. }
        | Write::Update { path, value, expiry, .. }
        | Write::CompareAndSwap { path, value, expiry, .. } => {
            replace(path, value.len(), *expiry).unwrap_or_default()
        }
        Write::Delete { .. } | Write::CompareAndDelete { .. } | Write::Expire { .. } => Growth::None,
    }
}
