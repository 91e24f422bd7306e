//! Commands for keys and their history.

pub(crate) mod compaction;
pub(crate) mod del;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod ls;
pub(crate) mod make_mirror;
pub(crate) mod put;
pub(crate) mod transfer;
pub(crate) mod txn;
pub(crate) mod watch;
