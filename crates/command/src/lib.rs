//! The commands that a log entry can contain, their stable encoding, and the results of applying them.
//!
//! A log entry contains a sequence of commands, each preceded by its length. Sequences can therefore be joined by
//! joining their bytes, and consensus does not need to know their content.
//!
//! INVARIANT: the effect of a command depends only on the command and the state. Clock values, ids and random numbers
//! are chosen before it enters the log, and are part of the command.
//! INVARIANT: a released encoding always decodes to the same command.

mod auth;
mod decode;
mod encode;
mod label;
mod lease_changes;
mod outcome;
mod record;
mod restamp;
mod site;
mod v2_author;
mod v2auth;

use bytes::Bytes;
use prost::Message as _;
use types::v2::{self, Timestamp};

use types::{
    AlarmKind, AuthChange, Author, DeleteRange, HistoryId, Index, LeaseId, MemberId, MemberRecord, Put, Txn,
};

pub use decode::{DecodeError, decode_commands};
pub use lease_changes::lease_changes;
pub use outcome::{CommandError, Effect, GrantedLease, Outcome, V2BridgeWriteResult};
pub use restamp::restamp;
pub use site::SiteChange;

/// A change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Writes a v3 key.
    Put(Put),
    /// Deletes v3 keys.
    DeleteRange(DeleteRange),
    /// Runs a v3 transaction.
    Txn(Txn),
    /// Compacts the v3 history up to a revision, as given by the client.
    Compact(i64),
    /// Writes to the v2 keyspace.
    V2 {
        /// The write. Its expiry is an absolute time.
        write: v2::Write,
        /// When the leader ordered the write, see [`restamp`]. TTLs in responses are relative to it.
        now: Timestamp,
    },
    /// A v2 write to the v3 keys below a prefix, which are shown to v2 clients as a tree.
    BridgedV2 {
        /// The prefix of the tree.
        prefix: Bytes,
        /// The write. Its expiry is an absolute time. [`v2::Write::Expire`] is not allowed here.
        write: v2::Write,
        /// When the leader ordered the write, see [`restamp`]. TTLs are relative to it.
        now: Timestamp,
        /// The id for the lease of a node that expires. If it is taken, the next free one is used.
        lease: LeaseId,
    },
    /// Updates a member's name and client URLs, as the member reports them. The other fields of the record may be
    /// outdated and are ignored.
    SetMember(MemberRecord),
    /// Adds a member. The proposer chose its id.
    AddMember(MemberRecord),
    /// Promotes a learner to a voter.
    PromoteMember(MemberId),
    /// Removes a member permanently.
    RemoveMember(MemberId),
    /// Replaces the peer URLs of a member.
    UpdateMember {
        /// The member.
        id: MemberId,
        /// All of its new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Raises or clears an alarm.
    Alarm {
        /// Whether to raise the alarm or to clear it.
        raise: bool,
        /// The member that the alarm concerns.
        member: MemberId,
        /// The kind of alarm.
        kind: AlarmKind,
    },
    /// Grants a lease. The proposer chose its id and TTL.
    GrantLease {
        /// The lease id.
        id: LeaseId,
        /// The TTL in seconds.
        ttl: i64,
    },
    /// Revokes leases and deletes their keys, with one revision per lease that has keys. Refused if none of them
    /// exists.
    RevokeLeases(Vec<Revocation>),
    /// Revokes expired leases. If a directory of the v2 tree below the prefix expires, its content is deleted too.
    ExpireBridged {
        /// The prefix of the tree.
        prefix: Bytes,
        /// The leases.
        leases: Vec<Revocation>,
    },
    /// Records the remaining TTL of leases for later leaders. Unknown leases are ignored.
    CheckpointLeases(Vec<Checkpoint>),
    /// Changes v2 users and roles. Passwords were hashed by the proposer.
    V2Auth(types::v2auth::Change),
    /// Changes v3 users and roles. Passwords were hashed by the proposer.
    Auth(AuthChange),
    /// Records that all members support this level.
    RaiseLevel(u32),
    /// Makes every member hash its stored content after this entry. Needs level 2.
    CheckHash,
    /// Records that all members support level 3, and gives the history this id unless it has one.
    NameHistory(HistoryId),
    /// Changes the sites. Needs level 6.
    Site(SiteChange),
}

/// A command and its author, whose permissions are checked when the command is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandWithAuthor {
    /// The author.
    pub author: Author,
    /// The command.
    pub command: Command,
}

/// A lease to be revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// The lease id.
    pub id: LeaseId,
    /// The log index of the grant, to revoke only that lease and not a later one with the same id.
    pub born: Option<Index>,
}

/// The remaining TTL of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The lease id.
    pub id: LeaseId,
    /// The log index of the grant.
    pub born: Index,
    /// The remaining seconds; 0 means the full TTL.
    pub remaining: i64,
}

/// A stored value that a command writes again counts as this many bytes.
const COPY_BYTES: usize = 64 << 10;

/// The size of an encoded command, for limiting the commands of an entry, whose changes are held in memory at once. A few
/// bytes can write large stored values again, so they count for more. O(1): the operation is skipped, not decoded.
pub fn weight(encoded: &[u8]) -> usize {
    let copies =
        record::CopiesRecord::decode_length_delimited(encoded).map_or(0, |record| record.copies as usize);
    encoded.len().saturating_add(copies.saturating_mul(COPY_BYTES))
}

impl Command {
    /// Encodes the command with an author, preceded by its length.
    pub fn encode(&self, author: &Author) -> Bytes {
        encode::encode(self, author, 0)
    }

    /// Like [`Self::encode`], for a command that will need `bytes` of memory which its size does not show. They count in its
    /// [`weight`].
    pub fn encode_with_weight(&self, author: &Author, bytes: usize) -> Bytes {
        encode::encode(self, author, u32::try_from(bytes / COPY_BYTES).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests;
