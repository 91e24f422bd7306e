//! Commands that need no cluster.

pub(crate) mod completion;
pub(crate) mod context;
pub(crate) mod man;
pub(crate) mod options;
pub(crate) mod tls;
pub(crate) mod version;
