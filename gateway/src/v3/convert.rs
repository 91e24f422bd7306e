//! Converts messages to typed requests, with etcd's checks in etcd's order, and typed replies to messages.
//!
//! INVARIANT: a converted request is well-formed, and needs no further validation.

use api::{ApiError, Header};
use bytes::Bytes;
use proto::{etcdserverpb as pb, mvccpb};
use types::{
    Compare, CompareResult, CompareTarget, DeleteRange, DeleteReply, Key, KeyRange, KeyValue, LeaseId,
    MemberRecord, OpReply, Put, PutReply, RangeQuery, RangeReply, Revision, RevisionBounds, SortOrder,
    SortTarget, TXN_DEPTH_MAX, Txn, TxnOp, TxnReply, TxnResponse,
};

use crate::v3::txn_check;

pub(crate) fn key_from_proto(bytes: Bytes) -> Result<Key, ApiError> {
    Key::new(bytes).ok_or(ApiError::EmptyKey)
}

/// A range request, also within a transaction.
pub(crate) fn range_from_proto(request: pb::RangeRequest) -> Result<RangeQuery, ApiError> {
    use pb::range_request::{SortOrder as WireOrder, SortTarget as WireTarget};
    let key = key_from_proto(request.key)?;
    let order = WireOrder::try_from(request.sort_order).map_err(|_| ApiError::InvalidSortOption)?;
    let target = WireTarget::try_from(request.sort_target).map_err(|_| ApiError::InvalidSortOption)?;
    Ok(RangeQuery {
        range: KeyRange::from_wire(key, request.range_end),
        // A negative limit means no limit.
        limit: u64::try_from(request.limit).unwrap_or(0),
        at: Revision::from_wire(request.revision),
        order: match order {
            WireOrder::None => SortOrder::None,
            WireOrder::Ascend => SortOrder::Ascend,
            WireOrder::Descend => SortOrder::Descend,
        },
        target: match target {
            WireTarget::Key => SortTarget::Key,
            WireTarget::Version => SortTarget::Version,
            WireTarget::Create => SortTarget::Create,
            WireTarget::Mod => SortTarget::Mod,
            WireTarget::Value => SortTarget::Value,
        },
        keys_only: request.keys_only,
        count_only: request.count_only,
        mod_bounds: revision_bounds(request.min_mod_revision, request.max_mod_revision),
        create_bounds: revision_bounds(request.min_create_revision, request.max_create_revision),
    })
}

/// Zero means no bound. A negative bound is below all keys, like the revision of the empty keyspace. It is replaced by
/// that one, because the log cannot tell revision 0 from no bound.
fn revision_bounds(min: i64, max: i64) -> RevisionBounds {
    let bound = |wire| (wire != 0).then(|| Revision::from_wire(wire).unwrap_or(Revision::FIRST));
    RevisionBounds { min: bound(min), max: bound(max) }
}

/// A put request, also within a transaction.
pub(crate) fn put_from_proto(request: pb::PutRequest) -> Result<Put, ApiError> {
    let key = key_from_proto(request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(ApiError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(ApiError::LeaseProvided);
    }
    Ok(Put {
        key,
        value: request.value,
        lease: LeaseId(request.lease),
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    })
}

/// A delete request, also within a transaction.
pub(crate) fn delete_range_from_proto(request: pb::DeleteRangeRequest) -> Result<DeleteRange, ApiError> {
    let range = KeyRange::from_wire(key_from_proto(request.key)?, request.range_end);
    Ok(DeleteRange { range, prev_kv: request.prev_kv })
}

/// A transaction, and whether all of its ranges are serializable reads.
pub(crate) fn txn_from_proto(request: pb::TxnRequest, ops_max: usize) -> Result<(Txn, bool), ApiError> {
    let mut serializable = true;
    let txn = nested_txn_from_proto(request, ops_max, TXN_DEPTH_MAX, &mut serializable)?;
    txn_check::check_duplicate_keys(&txn)?;
    Ok((txn, serializable))
}

/// A nested transaction can have as many operations as its parent leaves.
fn nested_txn_from_proto(
    request: pb::TxnRequest,
    ops_max: usize,
    depth_max: usize,
    serializable: &mut bool,
) -> Result<Txn, ApiError> {
    let Some(depth_left) = depth_max.checked_sub(1) else { return Err(ApiError::TooManyOps) };
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(ops_left) = ops_max.checked_sub(longest) else { return Err(ApiError::TooManyOps) };
    let compare = request.compare.into_iter().map(self::compare_from_proto).collect::<Result<_, _>>()?;
    let mut branch = |ops: Vec<pb::RequestOp>| -> Result<Vec<TxnOp>, ApiError> {
        ops.into_iter().map(|op| txn_op_from_proto(op, ops_left, depth_left, serializable)).collect()
    };
    Ok(Txn { compare, success: branch(request.success)?, failure: branch(request.failure)? })
}

fn txn_op_from_proto(
    op: pb::RequestOp,
    ops_max: usize,
    depth_max: usize,
    serializable: &mut bool,
) -> Result<TxnOp, ApiError> {
    use pb::request_op::Request;
    Ok(match op.request {
        Some(Request::RequestRange(request)) => {
            *serializable &= request.serializable;
            TxnOp::Range(range_from_proto(request)?)
        }
        Some(Request::RequestPut(request)) => TxnOp::Put(put_from_proto(request)?),
        Some(Request::RequestDeleteRange(request)) => TxnOp::Delete(delete_range_from_proto(request)?),
        Some(Request::RequestTxn(request)) => {
            TxnOp::Txn(nested_txn_from_proto(request, ops_max, depth_max, serializable)?)
        }
        None => return Err(ApiError::KeyNotFound),
    })
}

/// A missing value counts as zero or empty. So does one for another target, if [`super::ignored`] has let it pass.
fn compare_from_proto(compare: pb::Compare) -> Result<Compare, ApiError> {
    use pb::compare::{CompareResult as WireResult, CompareTarget as WireTarget, TargetUnion as Union};
    let range = KeyRange::from_wire(key_from_proto(compare.key)?, compare.range_end);
    let result = match WireResult::try_from(compare.result) {
        Ok(WireResult::Equal) => Some(CompareResult::Equal),
        Ok(WireResult::Greater) => Some(CompareResult::Greater),
        Ok(WireResult::Less) => Some(CompareResult::Less),
        Ok(WireResult::NotEqual) => Some(CompareResult::NotEqual),
        Err(_) => None,
    };
    let union = compare.target_union;
    let target = match WireTarget::try_from(compare.target) {
        Ok(WireTarget::Version) => {
            CompareTarget::Version(if let Some(Union::Version(version)) = union { version } else { 0 })
        }
        Ok(WireTarget::Create) => {
            CompareTarget::Create(if let Some(Union::CreateRevision(at)) = union { at } else { 0 })
        }
        Ok(WireTarget::Mod) => {
            CompareTarget::Mod(if let Some(Union::ModRevision(at)) = union { at } else { 0 })
        }
        Ok(WireTarget::Value) => {
            CompareTarget::Value(if let Some(Union::Value(value)) = union { value } else { Bytes::new() })
        }
        Ok(WireTarget::Lease) => {
            CompareTarget::Lease(if let Some(Union::Lease(lease)) = union { lease } else { 0 })
        }
        Err(_) => return Ok(compare_for_unknown_target(range, result)),
    };
    Ok(match result {
        Some(result) => Compare { range, result, target },
        None => compare_for_unknown_result(range, &target),
    })
}

/// In etcd, an unknown comparison is true, except for the value of a missing key.
fn compare_for_unknown_result(range: KeyRange, target: &CompareTarget) -> Compare {
    let version = if matches!(target, CompareTarget::Value(_)) { 0 } else { -1 };
    Compare { range, result: CompareResult::Greater, target: CompareTarget::Version(version) }
}

/// In etcd, an unknown target is equal to the given value.
fn compare_for_unknown_target(range: KeyRange, result: Option<CompareResult>) -> Compare {
    let holds = matches!(result, None | Some(CompareResult::Equal));
    let result = if holds { CompareResult::Greater } else { CompareResult::Less };
    Compare { range, result, target: CompareTarget::Version(-1) }
}

/// The header of a response.
pub(crate) fn header_to_proto(header: Header) -> pb::ResponseHeader {
    pb::ResponseHeader {
        cluster_id: header.cluster.0,
        member_id: header.member.0,
        revision: header.revision.to_wire(),
        raft_term: header.term.0,
    }
}

/// The header of a response within a transaction only has the revision. For nested transactions, it is empty.
fn txn_op_header(revision: Revision) -> pb::ResponseHeader {
    pb::ResponseHeader { revision: revision.to_wire(), ..Default::default() }
}

fn saturating_i64(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// A key-value pair.
pub(crate) fn key_value_to_proto(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision.to_wire(),
        mod_revision: kv.mod_revision.to_wire(),
        version: saturating_i64(kv.version),
        value: kv.value,
        lease: kv.lease.0,
    }
}

/// The response to a range request.
pub(crate) fn range_reply_to_proto(header: pb::ResponseHeader, reply: RangeReply) -> pb::RangeResponse {
    pb::RangeResponse {
        header: Some(header),
        kvs: reply.kvs.into_iter().map(key_value_to_proto).collect(),
        more: reply.more,
        count: saturating_i64(reply.count),
    }
}

/// The response to a put request.
pub(crate) fn put_reply_to_proto(header: pb::ResponseHeader, reply: PutReply) -> pb::PutResponse {
    pb::PutResponse { header: Some(header), prev_kv: reply.prev_kv.map(key_value_to_proto) }
}

/// The response to a delete request.
pub(crate) fn delete_reply_to_proto(
    header: pb::ResponseHeader,
    reply: DeleteReply,
) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header: Some(header),
        deleted: saturating_i64(reply.deleted),
        prev_kvs: reply.prev_kvs.into_iter().map(key_value_to_proto).collect(),
    }
}

/// The response to a transaction.
pub(crate) fn txn_reply_to_proto(header: pb::ResponseHeader, reply: TxnReply) -> pb::TxnResponse {
    let responses = reply.responses.into_iter().map(op_response_to_proto).collect();
    pb::TxnResponse { header: Some(header), succeeded: reply.succeeded, responses }
}

fn op_response_to_proto(TxnResponse { revision, reply }: TxnResponse) -> pb::ResponseOp {
    use pb::response_op::Response;
    let header = txn_op_header(revision);
    let response = match reply {
        OpReply::Range(reply) => Response::ResponseRange(range_reply_to_proto(header, reply)),
        OpReply::Put(reply) => Response::ResponsePut(put_reply_to_proto(header, reply)),
        OpReply::Delete(reply) => Response::ResponseDeleteRange(delete_reply_to_proto(header, reply)),
        OpReply::Txn(reply) => {
            Response::ResponseTxn(txn_reply_to_proto(txn_op_header(Revision::default()), reply))
        }
    };
    pb::ResponseOp { response: Some(response) }
}

/// A member of the cluster.
pub(crate) fn member_to_proto(record: MemberRecord) -> pb::Member {
    pb::Member {
        id: record.id.0,
        name: record.name,
        peer_ur_ls: record.peer_urls,
        client_ur_ls: record.client_urls,
        is_learner: record.learner,
    }
}

#[cfg(test)]
#[path = "convert_tests.rs"]
mod tests;
