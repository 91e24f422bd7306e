//! The v3 calls, from request message to response message, for both gRPC and JSON.

use std::sync::Arc;

use api::{ApiError, Code, Compact, Consistency, Downgrade, KvHash, Member};
use proto::etcdserverpb as pb;
use types::Revision;

use crate::status::RpcError;
use crate::v3::convert;

/// A future that is compiled as a function of its own. One that awaits every call directly has 400 KB of code, and takes
/// minutes to optimize, again in each crate that serves a connection.
pub(crate) type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Executes `$run` with `$act` as the function of a unary call. Streaming calls have separate arms.
macro_rules! with_unary {
    ($rpc:expr, $act:ident => $run:expr, $($other:pat => $other_run:expr),* $(,)?) => {
        match $rpc {
            $crate::rpc::Rpc::Put => { let $act = $crate::v3::unary::put; $run }
            $crate::rpc::Rpc::Range => { let $act = $crate::v3::unary::range; $run }
            $crate::rpc::Rpc::Txn => { let $act = $crate::v3::unary::txn; $run }
            $crate::rpc::Rpc::DeleteRange => { let $act = $crate::v3::unary::delete_range; $run }
            $crate::rpc::Rpc::Compact => { let $act = $crate::v3::unary::compact; $run }
            $crate::rpc::Rpc::LeaseGrant => { let $act = $crate::v3::lease::grant; $run }
            $crate::rpc::Rpc::LeaseRevoke => { let $act = $crate::v3::lease::revoke; $run }
            $crate::rpc::Rpc::LeaseTimeToLive => { let $act = $crate::v3::lease::time_to_live; $run }
            $crate::rpc::Rpc::LeaseLeases => { let $act = $crate::v3::lease::list; $run }
            $crate::rpc::Rpc::Status => { let $act = $crate::v3::unary::status; $run }
            $crate::rpc::Rpc::Hash => { let $act = $crate::v3::unary::hash; $run }
            $crate::rpc::Rpc::HashKv => { let $act = $crate::v3::unary::hash_kv; $run }
            $crate::rpc::Rpc::MoveLeader => { let $act = $crate::v3::cluster::move_leader; $run }
            $crate::rpc::Rpc::Alarm => { let $act = $crate::v3::cluster::alarm; $run }
            $crate::rpc::Rpc::Defragment => { let $act = $crate::v3::unary::defragment; $run }
            $crate::rpc::Rpc::Downgrade => { let $act = $crate::v3::unary::downgrade; $run }
            $crate::rpc::Rpc::MemberList => { let $act = $crate::v3::cluster::member_list; $run }
            $crate::rpc::Rpc::MemberAdd => { let $act = $crate::v3::cluster::member_add; $run }
            $crate::rpc::Rpc::MemberRemove => { let $act = $crate::v3::cluster::member_remove; $run }
            $crate::rpc::Rpc::MemberUpdate => { let $act = $crate::v3::cluster::member_update; $run }
            $crate::rpc::Rpc::MemberPromote => { let $act = $crate::v3::cluster::member_promote; $run }
            $crate::rpc::Rpc::Authenticate => { let $act = $crate::v3::auth::authenticate; $run }
            $crate::rpc::Rpc::AuthEnable => { let $act = $crate::v3::auth::enable; $run }
            $crate::rpc::Rpc::AuthDisable => { let $act = $crate::v3::auth::disable; $run }
            $crate::rpc::Rpc::AuthStatus => { let $act = $crate::v3::auth::status; $run }
            $crate::rpc::Rpc::UserAdd => { let $act = $crate::v3::auth::user_add; $run }
            $crate::rpc::Rpc::UserGet => { let $act = $crate::v3::auth::user_get; $run }
            $crate::rpc::Rpc::UserList => { let $act = $crate::v3::auth::user_list; $run }
            $crate::rpc::Rpc::UserDelete => { let $act = $crate::v3::auth::user_delete; $run }
            $crate::rpc::Rpc::UserChangePassword => { let $act = $crate::v3::auth::user_change_password; $run }
            $crate::rpc::Rpc::UserGrantRole => { let $act = $crate::v3::auth::user_grant_role; $run }
            $crate::rpc::Rpc::UserRevokeRole => { let $act = $crate::v3::auth::user_revoke_role; $run }
            $crate::rpc::Rpc::RoleAdd => { let $act = $crate::v3::auth::role_add; $run }
            $crate::rpc::Rpc::RoleGet => { let $act = $crate::v3::auth::role_get; $run }
            $crate::rpc::Rpc::RoleList => { let $act = $crate::v3::auth::role_list; $run }
            $crate::rpc::Rpc::RoleDelete => { let $act = $crate::v3::auth::role_delete; $run }
            $crate::rpc::Rpc::RoleGrantPermission => { let $act = $crate::v3::auth::role_grant_permission; $run }
            $crate::rpc::Rpc::RoleRevokePermission => { let $act = $crate::v3::auth::role_revoke_permission; $run }
            $crate::rpc::Rpc::Lock => { let $act = $crate::v3::lock::lock; $run }
            $crate::rpc::Rpc::Unlock => { let $act = $crate::v3::lock::unlock; $run }
            $crate::rpc::Rpc::Campaign => { let $act = $crate::v3::lock::campaign; $run }
            $crate::rpc::Rpc::Proclaim => { let $act = $crate::v3::lock::proclaim; $run }
            $crate::rpc::Rpc::Leader => { let $act = $crate::v3::lock::leader; $run }
            $crate::rpc::Rpc::Resign => { let $act = $crate::v3::lock::resign; $run }
            $crate::rpc::Rpc::HealthCheck => { let $act = $crate::v3::health::check; $run }
            $crate::rpc::Rpc::Usage => { let $act = $crate::v3::usage::usage; $run }
            $($other => $other_run,)*
        }
    };
}
pub(crate) use with_unary;

/// Rejects calls that a learner does not support.
pub(crate) fn require_voter(member: &Arc<dyn Member>) -> Result<(), ApiError> {
    if member.is_learner() { Err(ApiError::LearnerUnsupported) } else { Ok(()) }
}

/// The consistency of a read, according to the request's `serializable` flag.
pub(crate) fn consistency(serializable: bool) -> Consistency {
    if serializable { Consistency::Serializable } else { Consistency::Linearizable }
}

pub(crate) async fn range(
    member: &Arc<dyn Member>,
    request: pb::RangeRequest,
) -> Result<pb::RangeResponse, RpcError> {
    let consistency = consistency(request.serializable);
    if consistency == Consistency::Linearizable {
        require_voter(member)?;
    }
    let reply = member.range(convert::range(request)?, consistency).await?;
    Ok(convert::range_reply(convert::header(reply.header), reply.body))
}

pub(crate) async fn put(
    member: &Arc<dyn Member>,
    request: pb::PutRequest,
) -> Result<pb::PutResponse, RpcError> {
    require_voter(member)?;
    let reply = member.put(convert::put(request)?).await?;
    Ok(convert::put_reply(convert::header(reply.header), reply.body))
}

pub(crate) async fn delete_range(
    member: &Arc<dyn Member>,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, RpcError> {
    require_voter(member)?;
    let reply = member.delete_range(convert::delete_range(request)?).await?;
    Ok(convert::delete_reply(convert::header(reply.header), reply.body))
}

pub(crate) async fn txn(
    member: &Arc<dyn Member>,
    request: pb::TxnRequest,
) -> Result<pb::TxnResponse, RpcError> {
    require_voter(member)?;
    let (txn, serializable) = convert::txn(request, member.limits().txn_ops_max)?;
    let reply = member.txn(txn, serializable).await?;
    Ok(convert::txn_reply(convert::header(reply.header), reply.body))
}

pub(crate) async fn compact(
    member: &Arc<dyn Member>,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, RpcError> {
    require_voter(member)?;
    let compact = Compact { revision: request.revision, physical: request.physical };
    let reply = member.compact(compact).await?;
    Ok(pb::CompactionResponse { header: Some(convert::header(reply.header)) })
}

pub(crate) async fn status(
    member: &Arc<dyn Member>,
    _request: pb::StatusRequest,
) -> Result<pb::StatusResponse, RpcError> {
    let reply = member.status().await?;
    let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let status = reply.body;
    Ok(pb::StatusResponse {
        header: Some(convert::header(reply.header)),
        version: api::version::SERVER.to_owned(),
        db_size: bytes(status.db_bytes),
        leader: status.leader.0,
        raft_index: status.raft_index.0,
        raft_term: status.raft_term.0,
        raft_applied_index: status.raft_applied_index.0,
        errors: status.errors,
        db_size_in_use: bytes(status.db_bytes_in_use),
        is_learner: status.learner,
        storage_version: api::version::STORAGE.to_owned(),
        db_size_quota: bytes(status.db_bytes_quota),
        downgrade_info: Some(pb::DowngradeInfo::default()),
    })
}

pub(crate) async fn hash(
    member: &Arc<dyn Member>,
    _request: pb::HashRequest,
) -> Result<pb::HashResponse, RpcError> {
    require_voter(member)?;
    let reply = member.hash().await?;
    Ok(pb::HashResponse { header: Some(convert::header(reply.header)), hash: reply.body })
}

pub(crate) async fn hash_kv(
    member: &Arc<dyn Member>,
    request: pb::HashKvRequest,
) -> Result<pb::HashKvResponse, RpcError> {
    require_voter(member)?;
    let reply = member.hash_kv(Revision::from_wire(request.revision)).await?;
    let KvHash { hash, compacted, revision } = reply.body;
    // etcd returns -1 before the first compaction.
    let compact_revision = if compacted == Revision::default() { -1 } else { compacted.to_wire() };
    let header = Some(convert::header(reply.header));
    Ok(pb::HashKvResponse { header, hash, compact_revision, hash_revision: revision.to_wire() })
}

pub(crate) async fn defragment(
    member: &Arc<dyn Member>,
    _request: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse, RpcError> {
    require_voter(member)?;
    member.defragment().await?;
    // This response has no header in any version of etcd.
    Ok(pb::DefragmentResponse::default())
}

pub(crate) async fn downgrade(
    member: &Arc<dyn Member>,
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
    let reply = member.downgrade(action).await?;
    Ok(pb::DowngradeResponse { header: Some(convert::header(reply.header)), version: reply.body })
}
