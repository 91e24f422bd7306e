//! The errors, one enum per operation.

use backend::StoreError;
use command::DecodeError;
use types::{Index, MemberId, Revision};

use crate::PositionError;

/// The state could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The applied position cannot be read.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// The v3 keyspace cannot be read.
    #[error("cannot open the v3 keyspace")]
    Mvcc(#[source] mvcc::OpenError),
    /// The v2 keyspace cannot be read.
    #[error("cannot open the v2 keyspace")]
    V2(#[source] v2store::OpenError),
    /// The v2 users cannot be read.
    #[error("cannot open the v2 users")]
    V2Auth(#[source] v2auth::OpenError),
    /// The member list cannot be read.
    #[error("cannot open the member list")]
    Members(#[source] membership::OpenError),
    /// The alarms cannot be read.
    #[error("cannot open the alarms")]
    Alarms(#[source] quota::OpenError),
    /// Users and roles cannot be read.
    #[error("cannot open users and roles")]
    Auth(#[source] auth::OpenError),
    /// The leases cannot be read.
    #[error("cannot open the leases")]
    Leases(#[source] lease::OpenError),
}

/// Entries could not be applied. The member must stop, because its state is unknown.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// An entry is missing, or was delivered twice.
    #[error("entry {got} was delivered after entry {applied}")]
    Gap {
        /// The last applied index.
        applied: Index,
        /// The delivered index.
        got: Index,
    },
    /// An entry contains something that this version cannot decode.
    #[error("cannot decode entry {index}")]
    Entry {
        /// The index of the entry.
        index: Index,
        /// The reason.
        #[source]
        source: DecodeError,
    },
    /// The v3 keyspace is damaged or cannot be read.
    #[error("cannot apply entry {index} to the v3 keyspace")]
    Mvcc {
        /// The index of the entry.
        index: Index,
        /// The reason.
        #[source]
        source: mvcc::WriteError,
    },
    /// The batch could not be written.
    #[error("cannot write the effects of entries")]
    Store(#[from] StoreError),
}

/// A member could not be made the only one of its cluster.
#[derive(Debug, thiserror::Error)]
pub enum ForceNewClusterError {
    /// It is not in the member list.
    #[error("{0} is not a member of the cluster, so it cannot continue alone")]
    NotAMember(MemberId),
    /// The batch could not be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The state could not be given to a new cluster.
#[derive(Debug, thiserror::Error)]
pub enum RestoreClusterError {
    /// The state is empty.
    #[error("nothing was ever applied to this state")]
    Empty,
    /// The revision would be too large.
    #[error("the revision {revision} cannot be raised by {bump_revision}")]
    BumpRevision {
        /// The current revision.
        revision: Revision,
        /// The requested increase.
        bump_revision: u64,
    },
    /// The batch could not be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}
