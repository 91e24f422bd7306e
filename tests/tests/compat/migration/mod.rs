//! Migration from etcd to Kvorum and back, with both etcd versions: after restoring a snapshot, the data at every
//! revision, the leases and the users must be the same.

mod data;
mod data_dirs;
mod server_kind;
mod snapshots;
