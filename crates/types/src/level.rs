//! Levels: what a version of Kvorum can understand of the other members and of the log.
//!
//! INVARIANT: a command, format or outcome of a level is used only after the log has raised the cluster to it, which
//! happens when all members support it.

/// The level of version 0.1, and of a cluster that has not recorded one.
pub const FIRST_LEVEL: u32 = 1;

/// The highest level that this version supports. Level 2 adds the log entries for levels and for hash checks, level 3
/// the one that gives the history an id. Level 4 keeps out the versions that ignore the files `peers` and `fenced`,
/// and level 5 those that ignore the record of a recovery. Level 6 adds the log entries for sites, level 7 rows that are
/// written before their entry is complete, and level 8 the jump that the first entry after a restore makes, and the logout.
/// Level 9 adds the author of a v2 write, and requires members to prove who they are.
pub const LEVEL: u32 = 9;

/// The level of the previous release. An existing cluster rises only so far by itself, so that an upgrade can be rolled back.
pub const PREVIOUS_LEVEL: u32 = 8;

/// No member serves below this level. Every version that can run beside this one supports it, so it needs nobody's answer.
pub const SERVING_LEVEL_MIN: u32 = 7;

/// The level from which a write that v2's users govern carries its author.
pub const V2_AUTHOR_LEVEL: u32 = 9;

/// The level of a restored cluster that takes its revision from the clock.
pub const REVISION_CLOCK_LEVEL: u32 = 8;

/// The level from which a simple token can be ended.
pub const LOGOUT_LEVEL: u32 = 8;

/// The storage version that snapshots for operators record. The schema of etcd 3.7 is that of 3.6, which refuses a file
/// with a later version. Older versions ignore it.
pub const SNAPSHOT_STORAGE_VERSION: &str = "3.6.0";

/// The key of the database row with the cluster's level. A restored cluster does not inherit it.
pub const LEVEL_ROW: &[u8] = b"apply/level";
