//! The calls that only the web console makes. Its reads show what this member has applied, so they need no leader.

use async_trait::async_trait;
use bytes::Bytes;
use types::v2::Path;
use types::{LeaseId, Permission};

use crate::{ApiError, Caller, V2Caller};

/// What a logout has done to the caller's token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logout {
    /// Each member refuses it as soon as it has applied the logout.
    Ended,
    /// It is signed, so it stays valid until it expires.
    Signed,
    /// It stays valid until it expires, because the cluster's level has no logout.
    LevelTooLow,
}

/// Which leases and locks are listed.
#[derive(Clone, Debug, Default)]
pub struct LeaseSelection {
    /// Only this lease, and the locks in which it takes part.
    pub lease: Option<LeaseId>,
    /// Only the locks whose keys begin with this.
    pub lock_prefix: Bytes,
    /// The maximum number of leases.
    pub leases_max: usize,
    /// The maximum number of locks.
    pub locks_max: usize,
}

/// The leases and locks that the caller may see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseOverview {
    /// The first leases, sorted by id.
    pub leases: Vec<LeaseSummary>,
    /// The number of all leases that the caller may see.
    pub lease_count: usize,
    /// Whether there are leases that the caller may not see.
    pub is_partial: bool,
    /// The first locks and elections, sorted by name, each with the number of its clients.
    pub locks: Vec<(Bytes, usize)>,
    /// Whether there are further locks.
    pub has_more_locks: bool,
}

/// A lease in a list. Times are in seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseSummary {
    /// The lease.
    pub id: LeaseId,
    /// The remaining TTL, if a leader has told it.
    pub ttl: Option<i64>,
    /// The granted TTL.
    pub granted_ttl: i64,
    /// The number of its keys.
    pub key_count: usize,
    /// The first few of them.
    pub first_keys: Vec<Bytes>,
}

/// The users and roles of v3 that the caller may see: all for root, and otherwise the caller's own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserOverview {
    /// Each user, with the names of the roles.
    pub users: Vec<(String, Vec<String>)>,
    /// Each role, with its permissions.
    pub roles: Vec<(String, Vec<Permission>)>,
    /// Whether the caller may not see the other users.
    pub is_partial: bool,
}

/// What a question about access names.
#[derive(Clone, Debug)]
pub enum AccessTarget {
    /// A key of v3.
    Key(Bytes),
    /// A file of v2.
    File(Path),
    /// A directory of v2, with all that it contains.
    Directory(Path),
}

/// What one user may do at an [`AccessTarget`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserAccess {
    /// `None` stands for a client without credentials.
    pub user: Option<String>,
    /// Whether it may be read.
    pub may_read: bool,
    /// Whether it may be written.
    pub may_write: bool,
}

/// See the module documentation.
#[async_trait]
pub trait ConsoleApi {
    /// Ends the caller's token at all members, if that is possible.
    async fn log_out(&self, caller: &Caller) -> Result<Logout, ApiError>;

    /// Lists the leases whose keys the caller may read, and the locks and elections among all keys that it may read.
    async fn lease_overview(
        &self,
        caller: &Caller,
        selection: LeaseSelection,
    ) -> Result<LeaseOverview, ApiError>;

    /// Lists the users and roles of v3.
    async fn user_overview(&self, caller: &Caller) -> Result<UserOverview, ApiError>;

    /// What the users of [`Self::user_overview`] may do, by the checks that their requests would pass.
    async fn access_of_v3_users(
        &self,
        caller: &Caller,
        target: AccessTarget,
    ) -> Result<Vec<UserAccess>, ApiError>;

    /// The same for v2's own users, for a root of v2.
    async fn access_of_v2_users(
        &self,
        caller: V2Caller,
        target: AccessTarget,
    ) -> Result<Vec<UserAccess>, ApiError>;
}
