//! Users, roles and their permissions for key ranges, and the tokens that authenticate users.
//!
//! This crate only makes decisions: the server checks permissions before it serves a request, and again when a command
//! is applied. Users and roles are replicated; tokens are local to each member. The time is always an argument. Signing
//! keys are passed in, and random numbers for signatures come from the crypto library.
//!
//! INVARIANT: once the changed rows are staged and written, the rows on disk and the data in memory are equal.
//! INVARIANT: every change of permissions increases the revision, and invalidates earlier decisions.

mod state;

mod accounts;
mod changed_rows;
mod export_import;
mod ranges;
mod rights;
mod row;
mod row_cost;

pub mod tokens;

pub use changed_rows::ChangedRows;
pub use export_import::{RoleRecord, UserRecord, stage_role, stage_state, stage_user};
pub use ranges::Ranges;
pub use rights::{Permissions, Rights};
pub use state::{Auth, OpenError};

/// The maximum number of users, and of roles. It affects how entries are applied, so it must never change.
pub const NAMES_MAX: usize = 65_536;

#[cfg(test)]
mod tests;
