//! Checks that no branch of a transaction writes a key twice: with two puts of the key, or a put within a range that
//! the branch deletes. The branches of a nested transaction count for the branch that contains it. They exclude each
//! other, so both may put the same key.
//!
//! As in etcd, a deletion without an end (or whose end is not greater than its start) conflicts with no put, because
//! its end is compared as plain bytes. The result of such a transaction is still well-defined, since its operations are
//! executed in order.
//!
//! Operations are not compared with each other: a request with a million of them costs no more than sorting them.

use std::collections::{BTreeMap, HashSet};

use api::ApiError;
use types::{KeyRange, RangeEnd, Txn, TxnOp};

/// The writes of a branch.
#[derive(Default)]
struct WriteSet<'a> {
    puts: HashSet<&'a [u8]>,
    single_deletes: HashSet<&'a [u8]>,
    /// Range ends by their starts. Ranges are merged, so they neither overlap nor touch.
    range_deletes: BTreeMap<&'a [u8], &'a [u8]>,
}

/// Rejects a transaction that writes a key twice.
pub(crate) fn check_duplicate_keys(txn: &Txn) -> Result<(), ApiError> {
    collect_writes(&txn.success)?;
    collect_writes(&txn.failure)?;
    Ok(())
}

fn collect_writes(ops: &[TxnOp]) -> Result<WriteSet<'_>, ApiError> {
    let mut all = WriteSet::default();
    for op in ops {
        if let TxnOp::Delete(delete) = op {
            all.add_delete(&delete.range);
        }
    }
    for op in ops {
        if let TxnOp::Txn(txn) = op {
            all.merge_nested(collect_writes(&txn.success)?, collect_writes(&txn.failure)?)?;
        }
    }
    for op in ops {
        if let TxnOp::Put(put) = op {
            all.add_put(put.key.as_ref())?;
        }
    }
    Ok(all)
}

impl<'a> WriteSet<'a> {
    fn add_delete(&mut self, range: &'a KeyRange) {
        match &range.end {
            RangeEnd::Single => drop(self.single_deletes.insert(&range.start)),
            RangeEnd::Before(end) if end > &range.start => self.add_deleted_range(&range.start, end),
            RangeEnd::Before(_) | RangeEnd::Unbounded => {}
        }
    }

    /// Adds a range, and merges it with those that it overlaps or touches, each of which is removed.
    fn add_deleted_range(&mut self, start: &'a [u8], end: &'a [u8]) {
        let (mut start, mut end) = (start, end);
        while let Some((&other_start, &other_end)) = self.range_deletes.range(..=end).next_back() {
            if other_end < start {
                break;
            }
            start = start.min(other_start);
            end = end.max(other_end);
            self.range_deletes.remove(other_start);
        }
        self.range_deletes.insert(start, end);
    }

    fn is_deleted(&self, key: &[u8]) -> bool {
        self.single_deletes.contains(key)
            || self.range_deletes.range(..=key).next_back().is_some_and(|(_, &end)| key < end)
    }

    fn add_put(&mut self, key: &'a [u8]) -> Result<(), ApiError> {
        if self.is_deleted(key) || !self.puts.insert(key) { Err(ApiError::DuplicateKey) } else { Ok(()) }
    }

    /// Adds the writes of both branches of a nested transaction.
    fn merge_nested(&mut self, then: Self, otherwise: Self) -> Result<(), ApiError> {
        for &key in &then.puts {
            self.add_put(key)?;
        }
        for key in otherwise.puts {
            if self.is_deleted(key) || (!self.puts.insert(key) && !then.puts.contains(key)) {
                return Err(ApiError::DuplicateKey);
            }
        }
        for deletes in [then.single_deletes, otherwise.single_deletes] {
            self.single_deletes.extend(deletes);
        }
        for (start, end) in then.range_deletes.into_iter().chain(otherwise.range_deletes) {
            self.add_deleted_range(start, end);
        }
        Ok(())
    }
}
