//! Commands for authentication, users and roles.

pub(crate) mod enable;
pub(crate) mod role;
mod setup;
pub(crate) mod user;
