//! What a command in the log may do to a lease.

use crate::Index;

/// What a command does to a lease, unless it is refused when it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseChange {
    /// It grants the lease.
    Grant,
    /// It revokes the lease, or ends it because it has expired.
    End,
    /// It records that the lease has less than its full TTL left.
    Checkpoint,
    /// It removes the checkpoint of the lease that was granted at this index.
    Reset(Index),
}
