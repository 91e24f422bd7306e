//! What a request will need to read its rows, and the memory that they have once they are read.

use command::Command;
use mvcc::Mvcc;
use types::{CompareTarget, KeyRange, KeyValue, OpReply, RangeQuery, RangeReply, Txn, TxnOp, TxnReply};

/// The memory of a pair besides its key and value.
const PAIR_BYTES: usize = size_of::<KeyValue>() + 16;
/// Of a transaction with more ranges, only so many are estimated, and stand for the others.
const RANGES_MAX: usize = 32;

/// The expected cost of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadCost {
    /// Keys that it visits.
    pub(crate) keys: u64,
    /// The memory for its response, with a margin.
    pub(crate) bytes: usize,
    /// The size of one pair.
    pub(crate) pair_bytes: usize,
    /// Its time may have nothing to do with these figures, because it reads the history or values that it drops.
    pub(crate) is_uncertain: bool,
}

impl ReadCost {
    pub(crate) fn for_range(mvcc: &Mvcc, query: &RangeQuery) -> Self {
        let estimate = mvcc.estimate_range_cost(query);
        let bytes = (estimate.pairs as usize).saturating_mul(estimate.pair_bytes + PAIR_BYTES);
        let is_costly = query.at.is_some() || query.target == types::SortTarget::Value;
        Self {
            keys: estimate.visited,
            bytes: bytes.saturating_add(bytes / 4),
            pair_bytes: estimate.pair_bytes,
            is_uncertain: is_costly && query.range.as_single().is_none(),
        }
    }

    /// The cost of the compares, and of the more expensive branch.
    pub(crate) fn for_txn(mvcc: &Mvcc, txn: &Txn) -> Self {
        let [success, failure] = [&txn.success, &txn.failure]
            .map(|ops| Self::for_queries(mvcc, &RequestRangeQueries::from_ops(ops)));
        let mut cost = if success.bytes > failure.bytes { success } else { failure };
        cost.keys = success.keys.max(failure.keys);
        cost.is_uncertain = success.is_uncertain || failure.is_uncertain;
        for compare in &txn.compare {
            let keys = if compare.range.as_single().is_some() { 1 } else { mvcc.count(&compare.range) };
            cost.keys += keys;
            cost.is_uncertain |= keys > 1 && matches!(compare.target, CompareTarget::Value(_));
        }
        cost
    }

    /// The size of the largest response that has previous values of deleted keys. They are lost if the whole does not fit.
    pub(crate) fn for_deleting_branches(mvcc: &Mvcc, txn: &Txn) -> Self {
        let branches = [&txn.success, &txn.failure].into_iter();
        Self::for_largest_branch(mvcc, branches.filter(|ops| ops.iter().any(deletes_with_prev_kv)))
    }

    /// Estimates every operation, because a sample could miss the only large one.
    fn for_largest_branch<'a>(mvcc: &Mvcc, branches: impl IntoIterator<Item = &'a Vec<TxnOp>>) -> Self {
        let add = |sum: Self, op: &TxnOp| {
            let cost = match op {
                TxnOp::Txn(txn) => Self::for_largest_branch(mvcc, [&txn.success, &txn.failure]),
                op => Self::for_queries(mvcc, &RequestRangeQueries::from_ops(std::slice::from_ref(op))),
            };
            // A sorted or filtered range visits more keys than it returns.
            let keys = cost.keys.min((cost.bytes / (cost.pair_bytes + PAIR_BYTES)) as u64);
            Self { keys: sum.keys + keys, bytes: sum.bytes.saturating_add(cost.bytes), ..sum }
        };
        let costs = branches.into_iter().map(|ops| ops.iter().fold(Self::default(), add));
        costs.max_by_key(|cost| cost.bytes).unwrap_or_default()
    }

    pub(crate) fn for_queries(mvcc: &Mvcc, rows: &RequestRangeQueries) -> Self {
        let step = rows.0.len().div_ceil(RANGES_MAX).max(1);
        rows.0.iter().step_by(step).map(|query| Self::for_range(mvcc, query)).fold(
            Self::default(),
            |sum, cost| Self {
                keys: sum.keys.saturating_add(cost.keys.saturating_mul(step as u64)),
                bytes: sum.bytes.saturating_add(cost.bytes.saturating_mul(step)),
                pair_bytes: sum.pair_bytes.max(cost.pair_bytes),
                is_uncertain: sum.is_uncertain || cost.is_uncertain,
            },
        )
    }
}

fn deletes_with_prev_kv(op: &TxnOp) -> bool {
    match op {
        TxnOp::Delete(delete) => delete.prev_kv,
        TxnOp::Txn(txn) => txn.success.iter().chain(&txn.failure).any(deletes_with_prev_kv),
        TxnOp::Range(_) | TxnOp::Put(_) => false,
    }
}

/// The rows that a request may return, as queries.
#[derive(Clone, Default)]
pub(crate) struct RequestRangeQueries(Vec<RangeQuery>);

impl RequestRangeQueries {
    pub(crate) fn from_command(command: &Command) -> Self {
        let mut rows = Self::default();
        match command {
            Command::Put(put) if put.prev_kv => {
                rows.0.push(RangeQuery::new(KeyRange::single(put.key.clone())));
            }
            Command::DeleteRange(delete) if delete.prev_kv => {
                rows.0.push(RangeQuery::new(delete.range.clone()));
            }
            Command::Txn(txn) => rows.add(txn.success.iter().chain(&txn.failure)),
            _ => {}
        }
        rows
    }

    fn from_ops(ops: &[TxnOp]) -> Self {
        let mut rows = Self::default();
        rows.add(ops.iter());
        rows
    }

    fn add<'a>(&mut self, ops: impl Iterator<Item = &'a TxnOp>) {
        for op in ops {
            match op {
                TxnOp::Range(query) => self.0.push(query.clone()),
                TxnOp::Put(put) if put.prev_kv => {
                    self.0.push(RangeQuery::new(KeyRange::single(put.key.clone())));
                }
                TxnOp::Delete(delete) if delete.prev_kv => self.0.push(RangeQuery::new(delete.range.clone())),
                TxnOp::Txn(txn) => self.add(txn.success.iter().chain(&txn.failure)),
                TxnOp::Put(_) | TxnOp::Delete(_) => {}
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it is at most one pair.
    pub(crate) fn is_single_key(&self) -> bool {
        matches!(self.0.as_slice(), [query] if query.range.as_single().is_some())
    }
}

/// The memory of a response.
pub(crate) fn range_reply_bytes(reply: &RangeReply) -> usize {
    reply.kvs.iter().map(|kv| kv.key.len() + kv.value.len() + PAIR_BYTES).sum()
}

/// The memory of the response to a transaction that only reads.
pub(crate) fn txn_reply_bytes(reply: &TxnReply) -> usize {
    let bytes =
        |reply: &OpReply| if let OpReply::Range(range) = reply { range_reply_bytes(range) } else { 0 };
    reply.responses.iter().map(|response| bytes(&response.reply)).sum()
}
