//! What identifies a snapshot: its last log entry, and in a file also its origin.

use std::fmt;
use std::str::FromStr;

use types::{ClusterId, Index, MemberId, Revision, Term};

/// Identifies a snapshot. Different members may have different files for the same id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// The index of the last entry.
    pub index: Index,
    /// The term of the last entry.
    pub term: Term,
}

/// The metadata in a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member that created the snapshot.
    pub member: MemberId,
    /// The last entry in the snapshot.
    pub id: SnapshotId,
    /// The revision of the v3 keyspace.
    pub revision: Revision,
}

/// The text is not a snapshot id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid snapshot name")]
pub struct ParseIdError;

impl SnapshotId {
    /// The name of the sender's directory, in the directory for snapshots.
    pub fn send_folder(&self) -> String {
        format!("{self}.send")
    }

    /// The name of the receiver's directory.
    pub fn receive_folder(&self) -> String {
        format!("{self}.recv")
    }
}

/// Index and term with sixteen hexadecimal digits each, separated by a hyphen.
impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.index.0, self.term.0)
    }
}

impl FromStr for SnapshotId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let number = |text: &str| u64::from_str_radix(text, 16).map_err(|_| ParseIdError);
        let (index, term) = text.split_once('-').ok_or(ParseIdError)?;
        let id = Self { index: Index(number(index)?), term: Term(number(term)?) };
        // Only one notation is valid, so that names can be compared as text.
        if id.to_string() == text { Ok(id) } else { Err(ParseIdError) }
    }
}
