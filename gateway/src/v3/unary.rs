//! The v3 calls, from request message to response message, for both gRPC and JSON.

use std::sync::Arc;

use api::{ApiError, Caller, Code, Compact, Consistency, Downgrade, KvHash, Member, MemberHash};
use proto::{etcdserverpb as pb, kvorumpb};
use types::Revision;

use crate::status::RpcError;
use crate::v3::convert;

/// Rejects calls that a learner does not support.
pub(crate) fn require_voter(member: &Arc<dyn Member>) -> Result<(), ApiError> {
    if member.is_learner() { Err(ApiError::LearnerUnsupported) } else { Ok(()) }
}

/// The consistency of a read, according to the request's `serializable` flag.
pub(crate) fn read_consistency(serializable: bool) -> Consistency {
    if serializable { Consistency::Serializable } else { Consistency::Linearizable }
}

pub(crate) async fn range(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::RangeRequest,
) -> Result<pb::RangeResponse, RpcError> {
    let consistency = read_consistency(request.serializable);
    if consistency == Consistency::Linearizable {
        require_voter(member)?;
    }
    let reply = member.range(caller, convert::range_from_proto(request)?, consistency).await?;
    Ok(convert::range_reply_to_proto(convert::header_to_proto(reply.header), reply.body))
}

pub(crate) async fn put(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::PutRequest,
) -> Result<pb::PutResponse, RpcError> {
    require_voter(member)?;
    let reply = member.put(caller, convert::put_from_proto(request)?).await?;
    Ok(convert::put_reply_to_proto(convert::header_to_proto(reply.header), reply.body))
}

pub(crate) async fn delete_range(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, RpcError> {
    require_voter(member)?;
    let reply = member.delete_range(caller, convert::delete_range_from_proto(request)?).await?;
    Ok(convert::delete_reply_to_proto(convert::header_to_proto(reply.header), reply.body))
}

pub(crate) async fn txn(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::TxnRequest,
) -> Result<pb::TxnResponse, RpcError> {
    require_voter(member)?;
    let (txn, serializable) = convert::txn_from_proto(request, member.limits().txn_ops_max)?;
    let reply = member.txn(caller, txn, serializable).await?;
    Ok(convert::txn_reply_to_proto(convert::header_to_proto(reply.header), reply.body))
}

pub(crate) async fn compact(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, RpcError> {
    require_voter(member)?;
    let compact = Compact { revision: request.revision, physical: request.physical };
    let reply = member.compact(caller, compact).await?;
    Ok(pb::CompactionResponse { header: Some(convert::header_to_proto(reply.header)) })
}

pub(crate) async fn status(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::StatusRequest,
) -> Result<pb::StatusResponse, RpcError> {
    let reply = member.status(caller).await?;
    let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let status = reply.body;
    Ok(pb::StatusResponse {
        header: Some(convert::header_to_proto(reply.header)),
        version: api::version::SERVER.to_owned(),
        db_size: bytes(status.db_bytes),
        leader: status.leader.0,
        raft_index: status.raft_index.0,
        raft_term: status.raft_term.0,
        raft_applied_index: status.raft_applied_index.0,
        errors: status.errors.into_iter().chain(status.alarms.iter().map(ToString::to_string)).collect(),
        db_size_in_use: bytes(status.db_bytes_in_use),
        is_learner: status.learner,
        storage_version: api::version::STORAGE.to_owned(),
        db_size_quota: bytes(status.db_bytes_quota),
        downgrade_info: Some(pb::DowngradeInfo::default()),
    })
}

pub(crate) async fn hash(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::HashRequest,
) -> Result<pb::HashResponse, RpcError> {
    require_voter(member)?;
    let reply = member.hash(caller).await?;
    Ok(pb::HashResponse { header: Some(convert::header_to_proto(reply.header)), hash: reply.body })
}

pub(crate) async fn hash_kv(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::HashKvRequest,
) -> Result<pb::HashKvResponse, RpcError> {
    require_voter(member)?;
    let reply = member.hash_kv(caller, Revision::from_wire(request.revision)).await?;
    let KvHash { hash, compacted, revision } = reply.body;
    // etcd returns -1 before the first compaction.
    let compact_revision = if compacted == Revision::default() { -1 } else { compacted.to_wire() };
    let header = Some(convert::header_to_proto(reply.header));
    Ok(pb::HashKvResponse { header, hash, compact_revision, hash_revision: revision.to_wire() })
}

pub(crate) async fn compare_members(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: kvorumpb::CompareMembersRequest,
) -> Result<kvorumpb::CompareMembersResponse, RpcError> {
    require_voter(member)?;
    let reply = member.compare_members(caller).await?;
    let hash_to_proto = |one: MemberHash| kvorumpb::MemberHash {
        id: one.id.0,
        name: one.name,
        has_hash: one.hash.is_some(),
        hash: one.hash.unwrap_or_default(),
        problem: one.problem.unwrap_or_default().to_owned(),
    };
    Ok(kvorumpb::CompareMembersResponse {
        header: Some(convert::header_to_proto(reply.header)),
        index: reply.body.index.0,
        members: reply.body.members.into_iter().map(hash_to_proto).collect(),
    })
}

pub(crate) async fn level_raise(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: kvorumpb::LevelRaiseRequest,
) -> Result<kvorumpb::LevelRaiseResponse, RpcError> {
    let refused = |obstacles| RpcError::new(Code::FailedPrecondition, format!("kvorum: {obstacles}"));
    let reply = member.raise_level(caller).await?.map_err(refused)?;
    let header = Some(convert::header_to_proto(reply.header));
    Ok(kvorumpb::LevelRaiseResponse { header, previous_level: reply.body.previous, level: reply.body.level })
}

pub(crate) async fn defragment(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse, RpcError> {
    require_voter(member)?;
    member.defragment(caller).await?;
    // This response has no header in any version of etcd.
    Ok(pb::DefragmentResponse::default())
}

pub(crate) async fn downgrade(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::DowngradeRequest,
) -> Result<pb::DowngradeResponse, RpcError> {
    use pb::downgrade_request::DowngradeAction as Wire;
    require_voter(member)?;
    let action = match Wire::try_from(request.action) {
        Ok(Wire::Validate) => Downgrade::Validate(request.version),
        Ok(Wire::Enable) => Downgrade::Enable(request.version),
        Ok(Wire::Cancel) => Downgrade::Cancel,
        Err(_) => return Err(RpcError::new(Code::Unknown, "etcdserver: unknown method")),
    };
    let reply = member.downgrade(caller, action).await?;
    Ok(pb::DowngradeResponse { header: Some(convert::header_to_proto(reply.header)), version: reply.body })
}
