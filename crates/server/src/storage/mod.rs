//! Opens and replaces the database.

pub(crate) mod databases;
pub(crate) mod directory_guard;
pub(crate) mod key_index_cache;
pub(crate) mod load;
pub(crate) mod log_auth;
pub(crate) mod log_members;
