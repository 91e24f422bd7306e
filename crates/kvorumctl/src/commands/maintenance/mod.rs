//! Commands that back up, check and shrink stored data.

pub(crate) mod alarm;
pub(crate) mod backup;
mod bump;
pub(crate) mod defrag;
pub(crate) mod hashkv;
mod nospace;
pub(crate) mod snapshot;
