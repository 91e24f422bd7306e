//! Protobuf messages that etcd only uses in its WAL and snapshots.

use bytes::Bytes;
use proto::etcdserverpb as pb;

/// A record of the WAL. Entries and checksums are stored in records.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WalRecord {
    #[prost(int64, tag = "1")]
    pub(crate) kind: i64,
    #[prost(uint32, tag = "2")]
    pub(crate) crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) data: Bytes,
}

/// A log entry.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Entry {
    /// 0 is a request, 1 and 2 are membership changes.
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

/// A membership change.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ConfChange {
    /// 0 adds a member, 1 removes it, 2 updates it, 3 adds a learner.
    #[prost(int32, tag = "2")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(crate) member: u64,
    /// The member as JSON, except in a removal.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) context: Bytes,
}

/// The owner of a WAL, at the start of each of its files.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct WalMetadata {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) cluster: u64,
}

/// Raft's durable state.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct HardState {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) commit: u64,
}

/// The WAL's record of a snapshot.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct WalSnapshotRecord {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
}

/// A member publishes its name and its client URLs.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SetMemberAttributes {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) attributes: Option<MemberAttributes>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct MemberAttributes {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "2")]
    pub(crate) client_urls: Vec<String>,
}

/// A snapshot file: the encoded [`Snapshot`] and its checksum.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub(crate) crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) data: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
    #[prost(message, optional, tag = "2")]
    pub(crate) metadata: Option<SnapshotMetadata>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    pub(crate) conf_state: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) term: u64,
}

/// Raft's members, as protobuf in a snapshot and as JSON in the database. etcd never enters a joint configuration.
#[derive(Clone, PartialEq, prost::Message, serde::Deserialize)]
#[serde(default)]
pub(crate) struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) learners: Vec<u64>,
}

/// A v2 request.
#[expect(clippy::struct_excessive_bools, reason = "as defined by etcd")]
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct V2Request {
    #[prost(string, tag = "2")]
    pub(crate) method: String,
    // These are texts, but etcd does not check that they are UTF-8.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) value: Bytes,
    #[prost(bool, tag = "5")]
    pub(crate) dir: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) prev_value: Bytes,
    #[prost(uint64, tag = "7")]
    pub(crate) prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub(crate) prev_exists: Option<bool>,
    /// In nanoseconds since 1970-01-01 UTC; 0 means never.
    #[prost(int64, tag = "9")]
    pub(crate) expiration: i64,
    /// Distinguishes a v2 request from an [`InternalRequest`] one, which has no field with this number.
    #[prost(bool, tag = "10")]
    pub(crate) wait: bool,
    #[prost(bool, tag = "12")]
    pub(crate) recursive: bool,
    /// The clock of the proposer, in the same unit as `expiration`.
    #[prost(int64, tag = "15")]
    pub(crate) time: i64,
    #[prost(bool, tag = "17")]
    pub(crate) refresh: bool,
}

/// The author of a request.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RequestHeader {
    #[prost(string, tag = "2")]
    pub(crate) user: String,
    #[prost(uint64, tag = "3")]
    pub(crate) auth_revision: u64,
}

/// A request without relevant content; only its presence matters.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct EmptyRequest {}

/// The lowest minor version of all members, such as `3.5.0`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ClusterVersion {
    #[prost(string, tag = "1")]
    pub(crate) version: String,
}

/// A request; exactly one of the fields after the header is set.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct InternalRequest {
    #[prost(message, optional, tag = "100")]
    pub(crate) header: Option<RequestHeader>,
    #[prost(message, optional, tag = "2")]
    pub(crate) v2: Option<V2Request>,
    #[prost(message, optional, tag = "4")]
    pub(crate) put: Option<pb::PutRequest>,
    #[prost(message, optional, tag = "5")]
    pub(crate) delete_range: Option<pb::DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    pub(crate) txn: Option<pb::TxnRequest>,
    #[prost(message, optional, tag = "7")]
    pub(crate) compaction: Option<pb::CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    pub(crate) lease_grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    pub(crate) lease_revoke: Option<pb::LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    pub(crate) alarm: Option<pb::AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    pub(crate) lease_checkpoint: Option<pb::LeaseCheckpointRequest>,
    #[prost(message, optional, tag = "1000")]
    pub(crate) auth_enable: Option<EmptyRequest>,
    #[prost(message, optional, tag = "1011")]
    pub(crate) auth_disable: Option<EmptyRequest>,
    #[prost(message, optional, tag = "1100")]
    pub(crate) user_add: Option<pb::AuthUserAddRequest>,
    #[prost(message, optional, tag = "1101")]
    pub(crate) user_delete: Option<pb::AuthUserDeleteRequest>,
    #[prost(message, optional, tag = "1103")]
    pub(crate) user_password: Option<pb::AuthUserChangePasswordRequest>,
    #[prost(message, optional, tag = "1104")]
    pub(crate) user_grant: Option<pb::AuthUserGrantRoleRequest>,
    #[prost(message, optional, tag = "1105")]
    pub(crate) user_revoke: Option<pb::AuthUserRevokeRoleRequest>,
    #[prost(message, optional, tag = "1200")]
    pub(crate) role_add: Option<pb::AuthRoleAddRequest>,
    #[prost(message, optional, tag = "1201")]
    pub(crate) role_delete: Option<pb::AuthRoleDeleteRequest>,
    #[prost(message, optional, tag = "1203")]
    pub(crate) role_grant: Option<pb::AuthRoleGrantPermissionRequest>,
    #[prost(message, optional, tag = "1204")]
    pub(crate) role_revoke: Option<pb::AuthRoleRevokePermissionRequest>,
    /// The cluster version and the attributes of a member. etcd 3.5 also writes these to the v2 tree.
    #[prost(message, optional, tag = "1300")]
    pub(crate) cluster_version: Option<ClusterVersion>,
    #[prost(message, optional, tag = "1301")]
    pub(crate) member_attributes: Option<SetMemberAttributes>,
}
