//! Requests to the v3 keyspace and their responses, after validation.

use bytes::Bytes;

use crate::{Key, KeyRange, LeaseId, Revision};

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value; also empty if only keys were requested.
    pub value: Bytes,
    /// The revision at which the key was last created.
    pub create_revision: Revision,
    /// The revision of this version.
    pub mod_revision: Revision,
    /// The number of writes since the key was created; the first one makes it 1.
    pub version: u64,
    /// The attached lease, if any.
    pub lease: LeaseId,
}

/// The sort order of a range response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// By key, ascending, as stored. With another target than the key, a member turns it into [`Self::Ascend`].
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// The sort target of a range response. Equal values are sorted by key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The create revision.
    Create,
    /// The mod revision.
    Mod,
    /// The value.
    Value,
}

/// Inclusive revision bounds; `None` means no bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RevisionBounds {
    /// The lower bound.
    pub min: Option<Revision>,
    /// The upper bound.
    pub max: Option<Revision>,
}

impl RevisionBounds {
    /// Whether a revision is within the bounds.
    pub fn contains(&self, revision: Revision) -> bool {
        self.min.is_none_or(|min| revision >= min) && self.max.is_none_or(|max| revision <= max)
    }

    /// Whether there is a bound.
    pub fn is_bounded(&self) -> bool {
        self.min.is_some() || self.max.is_some()
    }
}

/// A read of a range of keys at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeQuery {
    /// The keys.
    pub range: KeyRange,
    /// The maximum number of pairs; 0 means no limit. Applied after sorting and filtering.
    pub limit: u64,
    /// The revision to read; `None` is the current one.
    pub at: Option<Revision>,
    /// The sort order.
    pub order: SortOrder,
    /// The sort target.
    pub target: SortTarget,
    /// Do not return values.
    pub keys_only: bool,
    /// Only return the count.
    pub count_only: bool,
    /// A filter on the mod revision. As in etcd, it does not affect the count.
    pub mod_bounds: RevisionBounds,
    /// A filter on the create revision. As in etcd, it does not affect the count.
    pub create_bounds: RevisionBounds,
}

impl RangeQuery {
    /// All keys in `range` at the current revision.
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            limit: 0,
            at: None,
            order: SortOrder::None,
            target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            mod_bounds: RevisionBounds::default(),
            create_bounds: RevisionBounds::default(),
        }
    }
}

/// The result of a range read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeReply {
    /// The pairs, sorted as requested.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit excluded pairs.
    pub more: bool,
    /// The number of keys in the range at that revision, ignoring limit and filters.
    pub count: u64,
}

/// A write of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key.
    pub key: Key,
    /// The value; may be empty.
    pub value: Bytes,
    /// The lease to attach; [`LeaseId::NONE`] detaches the current one.
    pub lease: LeaseId,
    /// Return the previous pair.
    pub prev_kv: bool,
    /// Keep the current value; the key must exist.
    pub ignore_value: bool,
    /// Keep the current lease; the key must exist.
    pub ignore_lease: bool,
}

/// The result of a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutReply {
    /// The previous pair, if it was requested and existed.
    pub prev_kv: Option<KeyValue>,
}

/// A deletion of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    /// The keys.
    pub range: KeyRange,
    /// Return the deleted pairs.
    pub prev_kv: bool,
}

/// The result of a deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteReply {
    /// The number of deleted keys.
    pub deleted: u64,
    /// The deleted pairs, sorted by key, if they were requested.
    pub prev_kvs: Vec<KeyValue>,
}

/// How the stored value must relate to the given one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompareResult {
    /// Equal.
    #[default]
    Equal,
    /// The stored value is greater.
    Greater,
    /// The stored value is less.
    Less,
    /// Not equal.
    NotEqual,
}

/// What is compared, with the given value. Numbers are signed as on the wire, since a client may compare with a
/// negative one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    /// The version; 0 for a key that does not exist.
    Version(i64),
    /// The create revision; 0 for a key that does not exist.
    Create(i64),
    /// The mod revision; 0 for a key that does not exist.
    Mod(i64),
    /// The value. For a missing key every comparison of the value fails, including "not equal".
    Value(Bytes),
    /// The lease; 0 for a key that does not exist or has none.
    Lease(i64),
}

/// A condition. It must be true for every key in the range; an empty range is treated as one missing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The keys.
    pub range: KeyRange,
    /// The relation.
    pub result: CompareResult,
    /// What is compared, and with which value.
    pub target: CompareTarget,
}

/// The maximum nesting depth of transactions, including the outermost one. It limits all recursion over transactions,
/// and is well below the nesting limit of the protobuf decoder, so every logged transaction can be decoded. etcd has no
/// such limit.
pub const TXN_DEPTH_MAX: usize = 32;

/// Conditions, with the operations to execute if all of them are true, and those to execute otherwise. All conditions,
/// including those of nested transactions, are checked against the state before the transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// The conditions. An empty list is true.
    pub compare: Vec<Compare>,
    /// Executed in order if all conditions are true.
    pub success: Vec<TxnOp>,
    /// Executed in order otherwise.
    pub failure: Vec<TxnOp>,
}

impl Txn {
    /// Whether the transaction needs no log entry: it has only ranges, and no nested transaction (etcd's rule).
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| matches!(op, TxnOp::Range(_)))
    }
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOp {
    /// A read; it sees the results of the operations before it.
    Range(RangeQuery),
    /// A write.
    Put(Put),
    /// A deletion.
    Delete(DeleteRange),
    /// A nested transaction.
    Txn(Txn),
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnReply {
    /// Whether all conditions were true.
    pub succeeded: bool,
    /// The results of the executed operations, in order.
    pub responses: Vec<TxnResponse>,
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResponse {
    /// The revision that the operation read or created. etcd returns it in the header of the nested response.
    pub revision: Revision,
    /// The result.
    pub reply: OpReply,
}

/// The result of an operation, by kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpReply {
    /// A range.
    Range(RangeReply),
    /// A put.
    Put(PutReply),
    /// A deletion.
    Delete(DeleteReply),
    /// A nested transaction.
    Txn(TxnReply),
}
