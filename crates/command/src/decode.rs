//! Decodes records to commands. Anything unknown is an error and never skipped: a member that guessed would diverge
//! from the others.

use bytes::{Buf, Bytes};
use prost::Message;
use types::v2::{Condition, Expiry, Path, Timestamp, Write};
use types::{
    AlarmKind, Author, Compare, CompareResult, CompareTarget, DeleteRange, HistoryId, Identity, Index, Key,
    KeyRange, LEVEL, LeaseId, MemberId, MemberRecord, Put, RangeEnd, RangeQuery, Revision, RevisionBounds,
    SortOrder, SortTarget, Txn, TxnOp,
};

use crate::record::{
    CommandRecord, CompareRecord, CompareTargetRecord, DeleteRangeRecord, KeyRangeRecord,
    LeaseCheckpointRecord, LeaseRevokeRecord, MemberInfoRecord, Operation, PutRecord, RangeQueryRecord,
    TxnOpRecord, TxnOperation, TxnRecord, V2WriteRecord,
};
use crate::{Checkpoint, Command, CommandWithAuthor, Revocation, SiteChange, auth, v2_author, v2auth};

/// Why the bytes of a log entry cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// Not valid protobuf, or truncated.
    #[error("a log entry does not contain a valid command")]
    Malformed(#[from] prost::DecodeError),
    /// The length of a command exceeds the rest of the entry.
    #[error("a command in a log entry is longer than the entry")]
    Overrun,
    /// Valid protobuf, but with a kind or a value that this version does not know.
    #[error("a log entry contains a command unknown to this version ({0}); start the version that wrote it")]
    Unknown(&'static str),
}

/// Decodes all commands of a log entry, in order. Values share the entry's memory.
pub fn decode_commands(mut data: Bytes) -> Result<Vec<CommandWithAuthor>, DecodeError> {
    let mut commands = Vec::new();
    while data.has_remaining() {
        let length = prost::decode_length_delimiter(&mut data)?;
        if length > data.remaining() {
            return Err(DecodeError::Overrun);
        }
        let mut record = CommandRecord::decode(data.split_to(length))?;
        // prost skips fields that it does not know, at any depth. Without them, the record is shorter than its bytes.
        if record.encoded_len() != length {
            return Err(DecodeError::Unknown("field"));
        }
        let author = decode_author(&mut record)?;
        commands.push(CommandWithAuthor { author, command: decode_command(record)? });
    }
    Ok(commands)
}

fn decode_author(record: &mut CommandRecord) -> Result<Author, DecodeError> {
    let user = std::mem::take(&mut record.user);
    match (record.internal, user.is_empty(), record.v2_author.take()) {
        (false, true, None) => Ok(Author::Nobody),
        (false, false, None) => Ok(Author::User(Identity { user, revision: record.auth_revision })),
        (true, true, None) => Ok(Author::Member),
        (false, true, Some(author)) => Ok(Author::V2(Box::new(v2_author::from_record(author)?))),
        _ => Err(DecodeError::Unknown("author")),
    }
}

fn decode_command(record: CommandRecord) -> Result<Command, DecodeError> {
    Ok(match record.operation.ok_or(DecodeError::Unknown("operation"))? {
        Operation::Put(record) => Command::Put(decode_put(record)?),
        Operation::DeleteRange(record) => Command::DeleteRange(decode_delete_range(record)?),
        Operation::Txn(record) => Command::Txn(decode_txn(record)?),
        Operation::Compact(revision) => Command::Compact(revision),
        Operation::V2(record) => {
            let now = Timestamp(record.now);
            let (prefix, lease) = (record.prefix.clone(), LeaseId(record.lease));
            match (prefix, decode_v2_write(record)?) {
                (None, write) => Command::V2 { write, now },
                (Some(_), Write::Expire { .. }) => return Err(DecodeError::Unknown("bridged expiry")),
                (Some(prefix), write) => Command::BridgedV2 { prefix, write, now, lease },
            }
        }
        Operation::SetMember(row) => Command::SetMember(decode_member(row)),
        Operation::AddMember(row) => Command::AddMember(decode_member(row)),
        Operation::PromoteMember(id) => Command::PromoteMember(MemberId(id)),
        Operation::RemoveMember(id) => Command::RemoveMember(MemberId(id)),
        Operation::UpdateMember(row) => {
            Command::UpdateMember { id: MemberId(row.id), peer_urls: row.peer_urls }
        }
        Operation::Alarm(row) => Command::Alarm {
            raise: row.raise,
            member: MemberId(row.member),
            kind: match row.kind {
                1 => AlarmKind::NoSpace,
                2 => AlarmKind::Corrupt,
                _ => return Err(DecodeError::Unknown("alarm")),
            },
        },
        Operation::GrantLease(row) => Command::GrantLease { id: LeaseId(row.id), ttl: row.ttl },
        Operation::RevokeLeases(row) => {
            let born = |number: u64| (number > 0).then_some(Index(number));
            let lease = |row: LeaseRevokeRecord| Revocation { id: LeaseId(row.id), born: born(row.born) };
            let leases = row.leases.into_iter().map(lease).collect();
            match row.prefix {
                None => Command::RevokeLeases(leases),
                Some(prefix) => Command::ExpireBridged { prefix, leases },
            }
        }
        Operation::CheckpointLeases(row) => {
            let lease = |row: LeaseCheckpointRecord| Checkpoint {
                id: LeaseId(row.id),
                born: Index(row.born),
                remaining: row.remaining,
            };
            Command::CheckpointLeases(row.leases.into_iter().map(lease).collect())
        }
        Operation::V2Auth(record) => Command::V2Auth(v2auth::from_record(record)?),
        Operation::Auth(record) => Command::Auth(auth::from_record(record)?),
        Operation::RaiseLevel(level) if level <= LEVEL => Command::RaiseLevel(level),
        Operation::CheckHash(true) => Command::CheckHash,
        Operation::RaiseLevel(_) | Operation::CheckHash(false) => return Err(DecodeError::Unknown("level")),
        Operation::NameHistory(id) => Command::NameHistory(HistoryId(id)),
        Operation::Site(record) => Command::Site(SiteChange::from_record(record)?),
    })
}

fn decode_put(record: PutRecord) -> Result<Put, DecodeError> {
    Ok(Put {
        key: Key::new(record.key).ok_or(DecodeError::Unknown("empty key"))?,
        value: record.value,
        lease: LeaseId(record.lease),
        prev_kv: record.prev_kv,
        ignore_value: record.ignore_value,
        ignore_lease: record.ignore_lease,
    })
}

fn decode_key_range(row: Option<KeyRangeRecord>) -> Result<KeyRange, DecodeError> {
    let row = row.ok_or(DecodeError::Unknown("missing range"))?;
    let end = match row.end_kind {
        0 => RangeEnd::Single,
        1 => RangeEnd::Before(row.end),
        2 => RangeEnd::Unbounded,
        _ => return Err(DecodeError::Unknown("range end")),
    };
    Ok(KeyRange { start: row.start, end })
}

fn decode_delete_range(record: DeleteRangeRecord) -> Result<DeleteRange, DecodeError> {
    Ok(DeleteRange { range: decode_key_range(record.range)?, prev_kv: record.prev_kv })
}

fn decode_txn(record: TxnRecord) -> Result<Txn, DecodeError> {
    Ok(Txn {
        compare: record.compare.into_iter().map(decode_compare).collect::<Result<_, _>>()?,
        success: record.success.into_iter().map(decode_txn_op).collect::<Result<_, _>>()?,
        failure: record.failure.into_iter().map(decode_txn_op).collect::<Result<_, _>>()?,
    })
}

fn decode_compare(record: CompareRecord) -> Result<Compare, DecodeError> {
    let result = match record.result {
        0 => CompareResult::Equal,
        1 => CompareResult::Greater,
        2 => CompareResult::Less,
        3 => CompareResult::NotEqual,
        _ => return Err(DecodeError::Unknown("compare result")),
    };
    let target = match record.target.ok_or(DecodeError::Unknown("compare target"))? {
        CompareTargetRecord::Version(version) => CompareTarget::Version(version),
        CompareTargetRecord::Create(revision) => CompareTarget::Create(revision),
        CompareTargetRecord::Mod(revision) => CompareTarget::Mod(revision),
        CompareTargetRecord::Value(value) => CompareTarget::Value(value),
        CompareTargetRecord::Lease(lease) => CompareTarget::Lease(lease),
    };
    Ok(Compare { range: decode_key_range(record.range)?, result, target })
}

fn decode_txn_op(record: TxnOpRecord) -> Result<TxnOp, DecodeError> {
    Ok(match record.operation.ok_or(DecodeError::Unknown("transaction operation"))? {
        TxnOperation::Range(record) => TxnOp::Range(decode_range_query(record)?),
        TxnOperation::Put(record) => TxnOp::Put(decode_put(record)?),
        TxnOperation::DeleteRange(record) => TxnOp::Delete(decode_delete_range(record)?),
        TxnOperation::Txn(record) => TxnOp::Txn(decode_txn(record)?),
    })
}

fn decode_range_query(record: RangeQueryRecord) -> Result<RangeQuery, DecodeError> {
    let revision = |number: u64| (number > 0).then_some(Revision(number));
    Ok(RangeQuery {
        range: decode_key_range(record.range)?,
        limit: record.limit,
        at: revision(record.revision),
        order: match record.order {
            0 => SortOrder::None,
            1 => SortOrder::Ascend,
            2 => SortOrder::Descend,
            _ => return Err(DecodeError::Unknown("sort order")),
        },
        target: match record.target {
            0 => SortTarget::Key,
            1 => SortTarget::Version,
            2 => SortTarget::Create,
            3 => SortTarget::Mod,
            4 => SortTarget::Value,
            _ => return Err(DecodeError::Unknown("sort target")),
        },
        keys_only: record.keys_only,
        count_only: record.count_only,
        mod_bounds: RevisionBounds { min: revision(record.min_mod), max: revision(record.max_mod) },
        create_bounds: RevisionBounds { min: revision(record.min_create), max: revision(record.max_create) },
    })
}

fn decode_v2_write(record: V2WriteRecord) -> Result<Write, DecodeError> {
    let path = Path::clean(&record.path);
    let condition = Condition { prev_value: record.prev_value, prev_index: record.prev_index };
    let expiry = record.expires_at.map_or(Expiry::Never, |at| Expiry::At(Timestamp(at)));
    let (value, dir, refresh) = (record.value, record.dir, record.refresh);
    Ok(match record.kind {
        1 => Write::Set { path, value, dir, expiry, refresh },
        2 => Write::Create { path, value, dir, expiry, in_order: record.in_order },
        3 => Write::Update { path, value, expiry, refresh },
        4 => Write::CompareAndSwap { path, condition, value, expiry, refresh },
        5 => Write::Delete { path, dir, recursive: record.recursive },
        6 => Write::CompareAndDelete { path, condition },
        7 => Write::Expire {
            now: Timestamp(record.expires_at.ok_or(DecodeError::Unknown("expiry without a time"))?),
            nodes_max: record.nodes_max.unwrap_or(u64::MAX),
        },
        _ => return Err(DecodeError::Unknown("v2 write")),
    })
}

fn decode_member(row: MemberInfoRecord) -> MemberRecord {
    MemberRecord {
        id: MemberId(row.id),
        name: row.name,
        peer_urls: row.peer_urls,
        client_urls: row.client_urls,
        learner: row.learner,
    }
}
