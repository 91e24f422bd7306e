//! Converts entries of etcd's WAL into commands.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use command::{Checkpoint, Command, Revocation};
use prost::Message;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use types::v2::{Condition, Expiry, Path, Timestamp, Write};
use types::{
    Access, AlarmKind, AuthChange, Author, Compare, CompareResult, CompareTarget, DeleteRange, Identity,
    Index, Key, KeyRange, LeaseId, MemberId, Permission, Put, RangeQuery, Revision, Txn, TxnOp,
};

use crate::messages::{Entry, InternalRequest, V2Request};
use crate::v2_tree::to_utf8_like_go;
use crate::version::EtcdVersion;

/// etcd's default of `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;
/// etcd raises the TTL of a lease to one and a half election timeouts: by default, to this many seconds.
const LEASE_TTL_MIN: i64 = 2;

/// The content of an entry.
pub(crate) enum EntryRequest {
    V2(V2RequestEffect),
    V3(Box<InternalRequest>),
}

/// Where a v3 request comes from.
pub(crate) struct RequestContext {
    pub(crate) cluster: u64,
    pub(crate) index: Index,
    pub(crate) version: EtcdVersion,
    /// Whether the cluster had more than one member.
    pub(crate) has_peers: bool,
}

/// The effect of a v2 request.
pub(crate) enum V2RequestEffect {
    /// A write to client keys.
    Keys(Write, Timestamp),
    /// A change of users or roles, with its path below `/2`.
    Users(String, Box<V2Request>),
    /// A change of the members or of the cluster's version.
    Cluster,
    /// No effect.
    Nothing,
}

/// `None` if the entry cannot be decoded.
pub(crate) fn decode_entry(entry: &Entry) -> Option<EntryRequest> {
    Some(match entry.kind {
        0 if entry.data.is_empty() => EntryRequest::V2(V2RequestEffect::Nothing),
        0 => match InternalRequest::decode(entry.data.clone()) {
            Ok(InternalRequest { v2: Some(request), .. }) => EntryRequest::V2(convert_v2(&request)),
            Ok(request) if request.cluster_version.is_some() || request.member_attributes.is_some() => {
                EntryRequest::V2(V2RequestEffect::Cluster)
            }
            Ok(request) => EntryRequest::V3(Box::new(request)),
            Err(_) => EntryRequest::V2(convert_v2(&V2Request::decode(entry.data.clone()).ok()?)),
        },
        1 => EntryRequest::V2(V2RequestEffect::Cluster),
        _ => return None,
    })
}

/// Converts a v2 request.
fn convert_v2(request: &V2Request) -> V2RequestEffect {
    let now = Timestamp(request.time);
    if request.method == "SYNC" {
        return V2RequestEffect::Keys(Write::Expire { now, nodes_max: u64::MAX }, now);
    }
    let path = to_utf8_like_go(&request.path);
    if let Some(path) = path.strip_prefix("/2") {
        // Directories have a slash at the end.
        return V2RequestEffect::Users(path.trim_end_matches('/').to_owned(), Box::new(request.clone()));
    }
    let Some(path) = path.strip_prefix("/1") else {
        return if request.method == "PUT" { V2RequestEffect::Cluster } else { V2RequestEffect::Nothing };
    };
    let path = Path::clean(path);
    let value = request.value.clone();
    let expiry =
        if request.expiration == 0 { Expiry::Never } else { Expiry::At(Timestamp(request.expiration)) };
    let (dir, refresh, recursive) = (request.dir, request.refresh, request.recursive);
    let condition = Condition {
        prev_value: (!request.prev_value.is_empty()).then(|| request.prev_value.clone()),
        prev_index: (request.prev_index != 0).then_some(request.prev_index),
    };
    let write = match (request.method.as_str(), request.prev_exists) {
        ("POST", _) => {
            Write::Create { path, value, dir, expiry: expiry.never_if_before_2000(), in_order: true }
        }
        ("PUT", Some(false)) => {
            Write::Create { path, value, dir, expiry: expiry.never_if_before_2000(), in_order: false }
        }
        ("PUT", Some(true)) if condition.is_empty() => Write::Update { path, value, expiry, refresh },
        ("PUT", None) if condition.is_empty() => {
            Write::Set { path, value, dir, expiry: expiry.never_if_before_2000(), refresh }
        }
        ("PUT", _) => Write::CompareAndSwap { path, condition, value, expiry, refresh },
        ("DELETE", _) if condition.is_empty() => Write::Delete { path, dir, recursive },
        ("DELETE", _) => Write::CompareAndDelete { path, condition },
        _ => return V2RequestEffect::Nothing,
    };
    V2RequestEffect::Keys(write, now)
}

/// The user who sent a v3 request.
pub(crate) fn request_author(request: &InternalRequest) -> Author {
    let header = request.header.as_ref().filter(|header| !header.user.is_empty());
    header.map_or(Author::Nobody, |header| {
        Author::User(Identity { user: header.user.clone(), revision: header.auth_revision })
    })
}

/// Converts a v3 request. Returns `None` if it changes nothing. `born` returns the log index at which a lease was
/// granted.
pub(crate) fn convert_v3(
    request: InternalRequest,
    origin: &RequestContext,
    born: impl Fn(LeaseId) -> Option<Index>,
) -> Option<Command> {
    if let Some(request) = request.put {
        return convert_put(request).map(Command::Put);
    }
    if let Some(request) = request.delete_range {
        return convert_delete(request).map(Command::DeleteRange);
    }
    if let Some(request) = request.txn {
        let mut txn = convert_txn(request)?;
        // Before 3.7, only the member that answers the client looks at the outermost reads. The others, which are the
        // majority, execute the transaction even if such a read is denied or its revision is compacted.
        if origin.has_peers && origin.version < EtcdVersion::V3_7 {
            for branch in [&mut txn.success, &mut txn.failure] {
                branch.retain(|op| !matches!(op, TxnOp::Range(_)));
            }
        }
        return Some(Command::Txn(txn));
    }
    if let Some(request) = request.compaction {
        return Some(Command::Compact(request.revision));
    }
    if let Some(request) = request.lease_grant {
        return Some(Command::GrantLease { id: LeaseId(request.id), ttl: request.ttl.max(LEASE_TTL_MIN) });
    }
    if let Some(request) = request.lease_revoke {
        return Some(Command::RevokeLeases(vec![Revocation { id: LeaseId(request.id), born: None }]));
    }
    if let Some(request) = request.lease_checkpoint {
        let checkpoint = |one: pb::LeaseCheckpoint| {
            let id = LeaseId(one.id);
            Some(Checkpoint { id, born: born(id)?, remaining: one.remaining_ttl })
        };
        return Some(Command::CheckpointLeases(
            request.checkpoints.into_iter().filter_map(checkpoint).collect(),
        ));
    }
    if let Some(request) = request.alarm {
        return convert_alarm(&request);
    }
    convert_auth(request, origin).map(Command::Auth)
}

fn convert_alarm(request: &pb::AlarmRequest) -> Option<Command> {
    use pb::alarm_request::AlarmAction;
    let raise = match AlarmAction::try_from(request.action).ok()? {
        AlarmAction::Get => return None,
        AlarmAction::Activate => true,
        AlarmAction::Deactivate => false,
    };
    let kind = match pb::AlarmType::try_from(request.alarm).ok()? {
        pb::AlarmType::None => return None,
        pb::AlarmType::Nospace => AlarmKind::NoSpace,
        pb::AlarmType::Corrupt => AlarmKind::Corrupt,
    };
    Some(Command::Alarm { raise, member: MemberId(request.member_id), kind })
}

fn convert_auth(request: InternalRequest, origin: &RequestContext) -> Option<AuthChange> {
    if request.auth_enable.is_some() {
        return Some(AuthChange::Enable);
    }
    if request.auth_disable.is_some() {
        return Some(AuthChange::Disable);
    }
    if let Some(request) = request.user_add {
        let has_none = request.options.is_some_and(|options| options.no_password);
        let hash = if has_none {
            None
        } else {
            Some(password_hash(request.hashed_password, &request.password, origin)?)
        };
        return Some(AuthChange::AddUser { name: request.name, hash });
    }
    if let Some(request) = request.user_delete {
        return Some(AuthChange::DeleteUser { name: request.name });
    }
    if let Some(request) = request.user_password {
        let hash = password_hash(request.hashed_password, &request.password, origin)?;
        return Some(AuthChange::SetPassword { name: request.name, hash });
    }
    if let Some(request) = request.user_grant {
        return Some(AuthChange::GrantRole { user: request.user, role: request.role });
    }
    if let Some(request) = request.user_revoke {
        return Some(AuthChange::RevokeRole { user: request.name, role: request.role });
    }
    if let Some(request) = request.role_add {
        return Some(AuthChange::AddRole { name: request.name });
    }
    if let Some(request) = request.role_delete {
        return Some(AuthChange::DeleteRole { name: request.role });
    }
    if let Some(request) = request.role_revoke {
        return Some(AuthChange::RevokePermission {
            role: request.role,
            key: request.key,
            range_end: request.range_end,
        });
    }
    let request = request.role_grant?;
    let granted = request.perm?;
    let access = match Type::try_from(granted.perm_type).ok()? {
        Type::Read => Access::Read,
        Type::Write => Access::Write,
        Type::Readwrite => Access::ReadWrite,
    };
    let permission = Permission { access, key: granted.key, range_end: granted.range_end };
    Some(AuthChange::GrantPermission { role: request.name, permission })
}

/// Since 3.5, the WAL contains the base64-encoded hash; before that, the password itself.
fn password_hash(hashed: String, password: &str, origin: &RequestContext) -> Option<String> {
    // Since 3.5, changing a password to the empty one stores an empty hash, which nothing matches.
    if hashed.is_empty() && (!password.is_empty() || origin.version < EtcdVersion::V3_5) {
        // The salt is unique, and yet copies of a directory are imported to the same state.
        let salt = (u128::from(origin.cluster) << 64 | u128::from(origin.index.0)).to_be_bytes();
        return bcrypt::hash_with_salt(password, BCRYPT_COST, salt).ok().map(|hash| hash.to_string());
    }
    if hashed.starts_with('$') {
        return Some(hashed);
    }
    String::from_utf8(STANDARD.decode(hashed).ok()?).ok()
}

fn convert_key(bytes: Bytes) -> Option<Key> {
    Key::new(bytes)
}

fn convert_put(request: pb::PutRequest) -> Option<Put> {
    Some(Put {
        key: convert_key(request.key)?,
        value: request.value,
        lease: LeaseId(request.lease),
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    })
}

fn convert_delete(request: pb::DeleteRangeRequest) -> Option<DeleteRange> {
    Some(DeleteRange {
        range: KeyRange::from_wire(convert_key(request.key)?, request.range_end),
        prev_kv: request.prev_kv,
    })
}

fn convert_txn(request: pb::TxnRequest) -> Option<Txn> {
    let branch = |ops: Vec<pb::RequestOp>| ops.into_iter().map(convert_txn_op).collect::<Option<_>>();
    Some(Txn {
        compare: request.compare.into_iter().map(convert_compare).collect::<Option<_>>()?,
        success: branch(request.success)?,
        failure: branch(request.failure)?,
    })
}

fn convert_txn_op(op: pb::RequestOp) -> Option<TxnOp> {
    use pb::request_op::Request;
    Some(match op.request? {
        Request::RequestPut(request) => TxnOp::Put(convert_put(request)?),
        Request::RequestDeleteRange(request) => TxnOp::Delete(convert_delete(request)?),
        Request::RequestTxn(request) => TxnOp::Txn(convert_txn(request)?),
        Request::RequestRange(request) => {
            // The result of a read is not needed, but a read without permission or at an invalid revision fails the
            // whole transaction. Unlike elsewhere, a negative revision counts as an old one.
            let range = KeyRange::from_wire(convert_key(request.key)?, request.range_end);
            let at = (request.revision != 0).then(|| Revision(request.revision.max(0) as u64));
            TxnOp::Range(RangeQuery { at, count_only: true, ..RangeQuery::new(range) })
        }
    })
}

fn convert_compare(compare: pb::Compare) -> Option<Compare> {
    use pb::compare::{CompareResult as WireResult, CompareTarget as WireTarget, TargetUnion as Union};
    let range = KeyRange::from_wire(convert_key(compare.key)?, compare.range_end);
    let result = match WireResult::try_from(compare.result).ok()? {
        WireResult::Equal => CompareResult::Equal,
        WireResult::Greater => CompareResult::Greater,
        WireResult::Less => CompareResult::Less,
        WireResult::NotEqual => CompareResult::NotEqual,
    };
    let target = match (WireTarget::try_from(compare.target).ok()?, compare.target_union) {
        (WireTarget::Version, Some(Union::Version(number))) => CompareTarget::Version(number),
        (WireTarget::Version, _) => CompareTarget::Version(0),
        (WireTarget::Create, Some(Union::CreateRevision(number))) => CompareTarget::Create(number),
        (WireTarget::Create, _) => CompareTarget::Create(0),
        (WireTarget::Mod, Some(Union::ModRevision(number))) => CompareTarget::Mod(number),
        (WireTarget::Mod, _) => CompareTarget::Mod(0),
        (WireTarget::Value, Some(Union::Value(value))) => CompareTarget::Value(value),
        (WireTarget::Value, _) => CompareTarget::Value(Bytes::new()),
        (WireTarget::Lease, Some(Union::Lease(number))) => CompareTarget::Lease(number),
        (WireTarget::Lease, _) => CompareTarget::Lease(0),
    };
    Some(Compare { range, result, target })
}
