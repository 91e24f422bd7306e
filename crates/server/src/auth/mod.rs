//! Tokens and passwords.

pub(crate) mod authenticator;
pub(crate) mod fair_queue;
pub mod passwords;
pub(crate) mod token_sync;
