//! The long work that Raft and the periodic tasks leave to the thread `background`.

use types::Index;

/// An item of background work.
pub(crate) enum BackgroundJob {
    /// Create a snapshot.
    CreateSnapshot,
    /// Fetch the snapshot that is wanted.
    FetchSnapshot,
    /// Compare the fingerprints of all members, and raise alarms for those that differ.
    CompareAll,
    /// Compare the fingerprints of all members, and raise an alarm only for this one.
    CompareSelf,
    /// Compare the members' content after this entry, and raise alarms for those that differ.
    CompareContent(Index),
    /// Raise the cluster's level if all members support a higher one.
    NegotiateLevel,
}
