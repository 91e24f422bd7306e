//! The commands as protobuf messages. Field numbers never change; docs/FORMATS.md lists them.
//!
//! These are not etcd's wire messages, so that the API can change independently of the log.

use bytes::Bytes;
use prost::{Message, Oneof};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CommandRecord {
    #[prost(
        oneof = "Operation",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 20, 21, 22, 23, 24, 25"
    )]
    pub(crate) operation: Option<Operation>,
    /// The user, and the auth revision at which the user was authenticated. Empty if there is none.
    #[prost(string, tag = "16")]
    pub(crate) user: String,
    #[prost(uint64, tag = "17")]
    pub(crate) auth_revision: u64,
    /// An internal task of a member.
    #[prost(bool, tag = "18")]
    pub(crate) internal: bool,
    /// The number of stored values that it writes again.
    #[prost(fixed32, tag = "19")]
    pub(crate) copies: u32,
    #[prost(message, optional, tag = "26")]
    pub(crate) v2_author: Option<V2AuthorRecord>,
}

/// `kind`: 0 unverified, 1 guest, 2 certificate, 3 password, 4 token.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct V2AuthorRecord {
    #[prost(uint32, tag = "1")]
    pub(crate) kind: u32,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(fixed32, tag = "3")]
    pub(crate) hash_checksum: u32,
    #[prost(uint64, tag = "4")]
    pub(crate) auth_revision: u64,
    #[prost(string, optional, tag = "5")]
    pub(crate) raw_path: Option<String>,
    #[prost(bool, tag = "6")]
    pub(crate) recursive: bool,
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub(crate) bridge_prefix: Option<Bytes>,
}

/// The one field of a [`CommandRecord`] that [`crate::weight`] needs.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CopiesRecord {
    #[prost(fixed32, tag = "19")]
    pub(crate) copies: u32,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Operation {
    #[prost(message, tag = "1")]
    Put(PutRecord),
    #[prost(message, tag = "2")]
    DeleteRange(DeleteRangeRecord),
    #[prost(message, tag = "3")]
    Txn(TxnRecord),
    #[prost(sint64, tag = "4")]
    Compact(i64),
    #[prost(message, tag = "5")]
    V2(V2WriteRecord),
    #[prost(message, tag = "6")]
    SetMember(MemberInfoRecord),
    #[prost(message, tag = "7")]
    AddMember(MemberInfoRecord),
    #[prost(fixed64, tag = "8")]
    PromoteMember(u64),
    #[prost(fixed64, tag = "9")]
    RemoveMember(u64),
    #[prost(message, tag = "10")]
    UpdateMember(UpdateMemberRecord),
    #[prost(message, tag = "11")]
    Alarm(AlarmRecord),
    #[prost(message, tag = "12")]
    GrantLease(LeaseGrantRecord),
    #[prost(message, tag = "13")]
    RevokeLeases(LeaseRevokeListRecord),
    #[prost(message, tag = "14")]
    CheckpointLeases(LeaseCheckpointListRecord),
    #[prost(message, tag = "20")]
    V2Auth(V2AuthRecord),
    #[prost(message, tag = "21")]
    Auth(AuthRecord),
    #[prost(uint32, tag = "22")]
    RaiseLevel(u32),
    #[prost(bool, tag = "23")]
    CheckHash(bool),
    #[prost(fixed64, tag = "24")]
    NameHistory(u64),
    #[prost(message, tag = "25")]
    Site(SiteRecord),
}

/// `kind`: 1 sets a member's site, 2 activates a site, 3 demotes a member.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SiteRecord {
    #[prost(uint32, tag = "1")]
    pub(crate) kind: u32,
    #[prost(fixed64, tag = "2")]
    pub(crate) member: u64,
    #[prost(string, optional, tag = "3")]
    pub(crate) site: Option<String>,
    #[prost(string, optional, tag = "4")]
    pub(crate) previous: Option<String>,
    #[prost(bool, tag = "5")]
    pub(crate) may_bootstrap: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutRecord {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
    #[prost(sfixed64, tag = "3")]
    pub(crate) lease: i64,
    #[prost(bool, tag = "4")]
    pub(crate) prev_kv: bool,
    #[prost(bool, tag = "5")]
    pub(crate) ignore_value: bool,
    #[prost(bool, tag = "6")]
    pub(crate) ignore_lease: bool,
}

/// `end_kind`: 0 single, 1 before `end`, 2 unbounded.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyRangeRecord {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) start: Bytes,
    #[prost(uint32, tag = "2")]
    pub(crate) end_kind: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) end: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeleteRangeRecord {
    #[prost(message, optional, tag = "1")]
    pub(crate) range: Option<KeyRangeRecord>,
    #[prost(bool, tag = "2")]
    pub(crate) prev_kv: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TxnRecord {
    #[prost(message, repeated, tag = "1")]
    pub(crate) compare: Vec<CompareRecord>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) success: Vec<TxnOpRecord>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) failure: Vec<TxnOpRecord>,
}

/// `result`: 0 equal, 1 greater, 2 less, 3 not equal.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CompareRecord {
    #[prost(message, optional, tag = "1")]
    pub(crate) range: Option<KeyRangeRecord>,
    #[prost(uint32, tag = "2")]
    pub(crate) result: u32,
    #[prost(oneof = "CompareTargetRecord", tags = "3, 4, 5, 6, 7")]
    pub(crate) target: Option<CompareTargetRecord>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum CompareTargetRecord {
    #[prost(sint64, tag = "3")]
    Version(i64),
    #[prost(sint64, tag = "4")]
    Create(i64),
    #[prost(sint64, tag = "5")]
    Mod(i64),
    #[prost(bytes = "bytes", tag = "6")]
    Value(Bytes),
    #[prost(sint64, tag = "7")]
    Lease(i64),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TxnOpRecord {
    #[prost(oneof = "TxnOperation", tags = "1, 2, 3, 4")]
    pub(crate) operation: Option<TxnOperation>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum TxnOperation {
    #[prost(message, tag = "1")]
    Range(RangeQueryRecord),
    #[prost(message, tag = "2")]
    Put(PutRecord),
    #[prost(message, tag = "3")]
    DeleteRange(DeleteRangeRecord),
    #[prost(message, tag = "4")]
    Txn(TxnRecord),
}

/// `order`: 0 none, 1 ascend, 2 descend. `target`: 0 key, 1 version, 2 create, 3 mod, 4 value. Bounds and
/// revision: 0 is absent.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeQueryRecord {
    #[prost(message, optional, tag = "1")]
    pub(crate) range: Option<KeyRangeRecord>,
    #[prost(uint64, tag = "2")]
    pub(crate) limit: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) revision: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) order: u32,
    #[prost(uint32, tag = "5")]
    pub(crate) target: u32,
    #[prost(bool, tag = "6")]
    pub(crate) keys_only: bool,
    #[prost(bool, tag = "7")]
    pub(crate) count_only: bool,
    #[prost(uint64, tag = "8")]
    pub(crate) min_mod: u64,
    #[prost(uint64, tag = "9")]
    pub(crate) max_mod: u64,
    #[prost(uint64, tag = "10")]
    pub(crate) min_create: u64,
    #[prost(uint64, tag = "11")]
    pub(crate) max_create: u64,
}

/// `kind`: 1 set, 2 create, 3 update, 4 compare and swap, 5 delete, 6 compare and delete, 7 expire. Fields that a kind
/// does not use are absent.
#[allow(clippy::struct_excessive_bools, reason = "each is a field of the stored format")]
#[derive(Clone, PartialEq, Message)]
pub(crate) struct V2WriteRecord {
    #[prost(uint32, tag = "1")]
    pub(crate) kind: u32,
    #[prost(string, tag = "2")]
    pub(crate) path: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) value: Bytes,
    #[prost(bool, tag = "4")]
    pub(crate) dir: bool,
    #[prost(sint64, optional, tag = "5")]
    pub(crate) expires_at: Option<i64>,
    #[prost(bool, tag = "6")]
    pub(crate) in_order: bool,
    #[prost(bool, tag = "7")]
    pub(crate) refresh: bool,
    #[prost(bool, tag = "8")]
    pub(crate) recursive: bool,
    #[prost(bytes = "bytes", optional, tag = "9")]
    pub(crate) prev_value: Option<Bytes>,
    #[prost(uint64, optional, tag = "10")]
    pub(crate) prev_index: Option<u64>,
    #[prost(sint64, tag = "11")]
    pub(crate) now: i64,
    #[prost(uint64, optional, tag = "12")]
    pub(crate) nodes_max: Option<u64>,
    /// Absent for the v2 keyspace.
    #[prost(bytes = "bytes", optional, tag = "13")]
    pub(crate) prefix: Option<Bytes>,
    #[prost(sfixed64, tag = "14")]
    pub(crate) lease: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberInfoRecord {
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "3")]
    pub(crate) peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub(crate) client_urls: Vec<String>,
    #[prost(bool, tag = "5")]
    pub(crate) learner: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UpdateMemberRecord {
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, repeated, tag = "2")]
    pub(crate) peer_urls: Vec<String>,
}

/// `kind`: 1 no space, 2 corrupt.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AlarmRecord {
    #[prost(bool, tag = "1")]
    pub(crate) raise: bool,
    #[prost(fixed64, tag = "2")]
    pub(crate) member: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) kind: u32,
}

/// `ttl`: in seconds.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseGrantRecord {
    #[prost(sfixed64, tag = "1")]
    pub(crate) id: i64,
    #[prost(sint64, tag = "2")]
    pub(crate) ttl: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseRevokeListRecord {
    #[prost(message, repeated, tag = "1")]
    pub(crate) leases: Vec<LeaseRevokeRecord>,
    /// If absent, only the keys of the leases are deleted.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) prefix: Option<Bytes>,
}

/// `born`: 0 means any.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseRevokeRecord {
    #[prost(sfixed64, tag = "1")]
    pub(crate) id: i64,
    #[prost(uint64, tag = "2")]
    pub(crate) born: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseCheckpointListRecord {
    #[prost(message, repeated, tag = "1")]
    pub(crate) leases: Vec<LeaseCheckpointRecord>,
}

/// `remaining`: in seconds; 0 means the full TTL.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseCheckpointRecord {
    #[prost(sfixed64, tag = "1")]
    pub(crate) id: i64,
    #[prost(uint64, tag = "2")]
    pub(crate) born: u64,
    #[prost(sint64, tag = "3")]
    pub(crate) remaining: i64,
}

/// `kind`: 1 put user, 2 create user, 3 update user, 4 delete user, 5 create role, 6 update role, 7 delete role, 8
/// enable, 9 disable. Fields that a kind does not use are absent. `grant` also contains the rights of a new role, and
/// `grant_roles` the roles of a new user.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct V2AuthRecord {
    #[prost(uint32, tag = "1")]
    pub(crate) kind: u32,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(string, optional, tag = "3")]
    pub(crate) hash: Option<String>,
    #[prost(string, repeated, tag = "4")]
    pub(crate) grant_roles: Vec<String>,
    #[prost(string, repeated, tag = "5")]
    pub(crate) revoke_roles: Vec<String>,
    #[prost(message, optional, tag = "6")]
    pub(crate) grant: Option<V2PermissionsRecord>,
    #[prost(message, optional, tag = "7")]
    pub(crate) revoke: Option<V2PermissionsRecord>,
    #[prost(bool, tag = "8")]
    pub(crate) listed: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct V2PermissionsRecord {
    #[prost(message, optional, tag = "1")]
    pub(crate) read: Option<StringListRecord>,
    #[prost(message, optional, tag = "2")]
    pub(crate) write: Option<StringListRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StringListRecord {
    #[prost(string, repeated, tag = "1")]
    pub(crate) texts: Vec<String>,
}

/// `kind`: 1 enable, 2 disable, 3 add user, 4 delete user, 5 set password, 6 grant role, 7 revoke role, 8 add role, 9
/// delete role, 10 grant permission, 11 revoke permission, 12 authenticate. `name` is the user, and for kinds 8 to 11
/// the role. `text` is a role, a hash or a token. `access`: 0 read, 1 write, 2 both.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AuthRecord {
    #[prost(uint32, tag = "1")]
    pub(crate) kind: u32,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(string, optional, tag = "3")]
    pub(crate) text: Option<String>,
    #[prost(uint32, tag = "4")]
    pub(crate) access: u32,
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) range_end: Bytes,
    #[prost(uint64, tag = "7")]
    pub(crate) revision: u64,
    #[prost(int64, tag = "8")]
    pub(crate) issued_s: i64,
}
