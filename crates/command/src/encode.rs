//! Encodes commands as records. Values are shared, and copied only once, to the final buffer.

use bytes::Bytes;
use prost::Message;
use types::v2::{Condition, Expiry, Write};
use types::{
    AlarmKind, Author, Compare, CompareResult, CompareTarget, DeleteRange, KeyRange, MemberRecord, Put,
    RangeEnd, RangeQuery, Revision, SortOrder, SortTarget, Txn, TxnOp,
};

use crate::record::{
    AlarmRecord, CommandRecord, CompareRecord, CompareTargetRecord, DeleteRangeRecord, KeyRangeRecord,
    LeaseCheckpointListRecord, LeaseCheckpointRecord, LeaseGrantRecord, LeaseRevokeListRecord,
    LeaseRevokeRecord, MemberInfoRecord, Operation, PutRecord, RangeQueryRecord, TxnOpRecord, TxnOperation,
    TxnRecord, UpdateMemberRecord, V2WriteRecord,
};
use crate::{Checkpoint, Command, Revocation, auth, v2_author, v2auth};

pub(crate) fn encode(command: &Command, author: &Author, more_copies: u32) -> Bytes {
    let operation = match command {
        Command::Put(put) => Operation::Put(put_record(put)),
        Command::DeleteRange(delete) => Operation::DeleteRange(delete_range_record(delete)),
        Command::Txn(txn) => Operation::Txn(txn_record(txn)),
        Command::Compact(revision) => Operation::Compact(*revision),
        Command::V2 { write, now } => Operation::V2(V2WriteRecord { now: now.0, ..v2_write_record(write) }),
        Command::BridgedV2 { prefix, write, now, lease } => Operation::V2(V2WriteRecord {
            now: now.0,
            prefix: Some(prefix.clone()),
            lease: lease.0,
            ..v2_write_record(write)
        }),
        Command::SetMember(member) => Operation::SetMember(member_info_record(member)),
        Command::AddMember(member) => Operation::AddMember(member_info_record(member)),
        Command::PromoteMember(id) => Operation::PromoteMember(id.0),
        Command::RemoveMember(id) => Operation::RemoveMember(id.0),
        Command::UpdateMember { id, peer_urls } => {
            Operation::UpdateMember(UpdateMemberRecord { id: id.0, peer_urls: peer_urls.clone() })
        }
        Command::Alarm { raise, member, kind } => {
            Operation::Alarm(AlarmRecord { raise: *raise, member: member.0, kind: alarm_kind_code(*kind) })
        }
        Command::GrantLease { id, ttl } => Operation::GrantLease(LeaseGrantRecord { id: id.0, ttl: *ttl }),
        Command::RevokeLeases(leases) => Operation::RevokeLeases(lease_revoke_list_record(leases, None)),
        Command::ExpireBridged { prefix, leases } => {
            Operation::RevokeLeases(lease_revoke_list_record(leases, Some(prefix.clone())))
        }
        Command::CheckpointLeases(leases) => Operation::CheckpointLeases(LeaseCheckpointListRecord {
            leases: leases.iter().map(lease_checkpoint_record).collect(),
        }),
        Command::V2Auth(change) => Operation::V2Auth(v2auth::to_record(change)),
        Command::Auth(change) => Operation::Auth(auth::to_record(change)),
        Command::RaiseLevel(level) => Operation::RaiseLevel(*level),
        Command::CheckHash => Operation::CheckHash(true),
        Command::NameHistory(id) => Operation::NameHistory(id.0),
        Command::Site(change) => Operation::Site(change.to_record()),
    };
    let copies = count_rewritten_values(command).saturating_add(more_copies);
    let mut record = CommandRecord { operation: Some(operation), copies, ..CommandRecord::default() };
    match author {
        Author::Nobody => {}
        Author::User(identity) => {
            (record.user, record.auth_revision) = (identity.user.clone(), identity.revision);
        }
        Author::Member => record.internal = true,
        Author::V2(author) => record.v2_author = Some(v2_author::to_record(author)),
    }
    record.encode_length_delimited_to_vec().into()
}

/// The number of stored values that a command writes again, at most.
fn count_rewritten_values(command: &Command) -> u32 {
    match command {
        Command::Put(put) => u32::from(put.ignore_value),
        Command::Txn(txn) => count_rewritten_txn_values(txn),
        Command::V2 { write, .. } | Command::BridgedV2 { write, .. } => match write {
            Write::Set { refresh, .. }
            | Write::Update { refresh, .. }
            | Write::CompareAndSwap { refresh, .. } => u32::from(*refresh),
            _ => 0,
        },
        _ => 0,
    }
}

fn count_rewritten_txn_values(txn: &Txn) -> u32 {
    let of = |op: &TxnOp| match op {
        TxnOp::Put(put) => u32::from(put.ignore_value),
        TxnOp::Txn(txn) => count_rewritten_txn_values(txn),
        TxnOp::Range(_) | TxnOp::Delete(_) => 0,
    };
    txn.success.iter().chain(&txn.failure).map(of).fold(0, u32::saturating_add)
}

fn lease_revoke_list_record(leases: &[Revocation], prefix: Option<Bytes>) -> LeaseRevokeListRecord {
    LeaseRevokeListRecord { leases: leases.iter().map(lease_revoke_record).collect(), prefix }
}

fn lease_revoke_record(lease: &Revocation) -> LeaseRevokeRecord {
    LeaseRevokeRecord { id: lease.id.0, born: lease.born.map_or(0, |born| born.0) }
}

fn lease_checkpoint_record(lease: &Checkpoint) -> LeaseCheckpointRecord {
    LeaseCheckpointRecord { id: lease.id.0, born: lease.born.0, remaining: lease.remaining }
}

fn put_record(put: &Put) -> PutRecord {
    PutRecord {
        key: put.key.as_bytes().clone(),
        value: put.value.clone(),
        lease: put.lease.0,
        prev_kv: put.prev_kv,
        ignore_value: put.ignore_value,
        ignore_lease: put.ignore_lease,
    }
}

fn key_range_record(range: &KeyRange) -> KeyRangeRecord {
    let (end_kind, end) = match &range.end {
        RangeEnd::Single => (0, Bytes::new()),
        RangeEnd::Before(end) => (1, end.clone()),
        RangeEnd::Unbounded => (2, Bytes::new()),
    };
    KeyRangeRecord { start: range.start.clone(), end_kind, end }
}

fn delete_range_record(delete: &DeleteRange) -> DeleteRangeRecord {
    DeleteRangeRecord { range: Some(key_range_record(&delete.range)), prev_kv: delete.prev_kv }
}

fn txn_record(txn: &Txn) -> TxnRecord {
    TxnRecord {
        compare: txn.compare.iter().map(compare_record).collect(),
        success: txn.success.iter().map(op_record).collect(),
        failure: txn.failure.iter().map(op_record).collect(),
    }
}

fn compare_record(compare: &Compare) -> CompareRecord {
    let result = match compare.result {
        CompareResult::Equal => 0,
        CompareResult::Greater => 1,
        CompareResult::Less => 2,
        CompareResult::NotEqual => 3,
    };
    let target = match &compare.target {
        CompareTarget::Version(version) => CompareTargetRecord::Version(*version),
        CompareTarget::Create(revision) => CompareTargetRecord::Create(*revision),
        CompareTarget::Mod(revision) => CompareTargetRecord::Mod(*revision),
        CompareTarget::Value(value) => CompareTargetRecord::Value(value.clone()),
        CompareTarget::Lease(lease) => CompareTargetRecord::Lease(*lease),
    };
    CompareRecord { range: Some(key_range_record(&compare.range)), result, target: Some(target) }
}

fn op_record(op: &TxnOp) -> TxnOpRecord {
    let operation = match op {
        TxnOp::Range(query) => TxnOperation::Range(range_query_record(query)),
        TxnOp::Put(put) => TxnOperation::Put(put_record(put)),
        TxnOp::Delete(delete) => TxnOperation::DeleteRange(delete_range_record(delete)),
        TxnOp::Txn(txn) => TxnOperation::Txn(txn_record(txn)),
    };
    TxnOpRecord { operation: Some(operation) }
}

fn range_query_record(query: &RangeQuery) -> RangeQueryRecord {
    let number = |revision: Option<Revision>| revision.map_or(0, |revision| revision.0);
    RangeQueryRecord {
        range: Some(key_range_record(&query.range)),
        limit: query.limit,
        revision: number(query.at),
        order: match query.order {
            SortOrder::None => 0,
            SortOrder::Ascend => 1,
            SortOrder::Descend => 2,
        },
        target: match query.target {
            SortTarget::Key => 0,
            SortTarget::Version => 1,
            SortTarget::Create => 2,
            SortTarget::Mod => 3,
            SortTarget::Value => 4,
        },
        keys_only: query.keys_only,
        count_only: query.count_only,
        min_mod: number(query.mod_bounds.min),
        max_mod: number(query.mod_bounds.max),
        min_create: number(query.create_bounds.min),
        max_create: number(query.create_bounds.max),
    }
}

fn v2_write_record(write: &Write) -> V2WriteRecord {
    let expires = |expiry: &Expiry| match expiry {
        Expiry::Never => None,
        Expiry::At(at) => Some(at.0),
    };
    let when = |condition: &Condition| (condition.prev_value.clone(), condition.prev_index);
    match write.clone() {
        Write::Set { path, value, dir, expiry, refresh } => V2WriteRecord {
            kind: 1,
            path: path.as_str().to_owned(),
            value,
            dir,
            expires_at: expires(&expiry),
            refresh,
            ..V2WriteRecord::default()
        },
        Write::Create { path, value, dir, expiry, in_order } => V2WriteRecord {
            kind: 2,
            path: path.as_str().to_owned(),
            value,
            dir,
            expires_at: expires(&expiry),
            in_order,
            ..V2WriteRecord::default()
        },
        Write::Update { path, value, expiry, refresh } => V2WriteRecord {
            kind: 3,
            path: path.as_str().to_owned(),
            value,
            expires_at: expires(&expiry),
            refresh,
            ..V2WriteRecord::default()
        },
        Write::CompareAndSwap { path, condition, value, expiry, refresh } => {
            let (prev_value, prev_index) = when(&condition);
            V2WriteRecord {
                kind: 4,
                path: path.as_str().to_owned(),
                value,
                expires_at: expires(&expiry),
                refresh,
                prev_value,
                prev_index,
                ..V2WriteRecord::default()
            }
        }
        Write::Delete { path, dir, recursive } => V2WriteRecord {
            kind: 5,
            path: path.as_str().to_owned(),
            dir,
            recursive,
            ..V2WriteRecord::default()
        },
        Write::CompareAndDelete { path, condition } => {
            let (prev_value, prev_index) = when(&condition);
            V2WriteRecord {
                kind: 6,
                path: path.as_str().to_owned(),
                prev_value,
                prev_index,
                ..V2WriteRecord::default()
            }
        }
        // An expiry uses its own time instead of the command's `now`.
        Write::Expire { now, nodes_max } => V2WriteRecord {
            kind: 7,
            expires_at: Some(now.0),
            // Absent means no limit, as in earlier versions without this field.
            nodes_max: (nodes_max != u64::MAX).then_some(nodes_max),
            ..V2WriteRecord::default()
        },
    }
}

fn member_info_record(member: &MemberRecord) -> MemberInfoRecord {
    MemberInfoRecord {
        id: member.id.0,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        learner: member.learner,
    }
}

fn alarm_kind_code(kind: AlarmKind) -> u32 {
    match kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    }
}
