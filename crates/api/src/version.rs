//! The etcd API version that Kvorum reports. Clients use it to detect features, so these are etcd's version numbers,
//! not Kvorum's.

/// The server version in `/version` and in Status responses.
pub const SERVER: &str = "3.7.1";

/// The cluster version: the version that all members support.
pub const CLUSTER: &str = "3.7.0";

/// The storage version.
pub const STORAGE: &str = "3.7.0";
