//! The v2 API on v3 data: shows the v3 keys below a prefix as a v2 tree, applies v2 writes to them, and converts their
//! changes into v2 events. docs/decisions and docs/COMPATIBILITY.md define and explain the mapping.
//!
//! The bridge has no state of its own: keys, revisions and leases are those of v3, so both APIs see the same data. It
//! is deterministic and does not use HTTP; the current time is an argument.
//!
//! INVARIANT: a v2 write never changes a key that is not visible in v2.
//! INVARIANT: a successful write creates exactly one revision; a refused write changes nothing.

mod change;
mod event_hint;
mod events;
mod expire;
mod layout;
mod listing;
mod page;
mod read;
mod tree;

use types::v2::Timestamp;
use types::{Index, LeaseId};

pub use change::{ApplyError, WriteContext, WriteOutcome, apply, is_directory};
pub use events::{EventBuilder, EventHistoryChunk, SEEK_CHANGES_MAX};
pub use expire::expire;
pub use layout::Layout;
pub use read::{get_file, get_page};

/// A lease that a write granted for the TTL of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantedLease {
    /// The ID.
    pub id: LeaseId,
    /// The TTL in seconds.
    pub ttl: i64,
    /// The time of expiration.
    pub deadline: Timestamp,
}

/// A lease that no longer exists, with the log index of its grant.
pub type RevokedLease = (LeaseId, Index);

#[cfg(test)]
mod tests;
