//! Commands for authentication, users and roles.

pub(crate) mod enable;
pub(crate) mod role;
pub(crate) mod user;
