//! A connection below HTTP: its listener, its timeouts, and what is read ahead.

pub(crate) mod activity;
pub(crate) mod authority;
pub(crate) mod chunk_merger;
pub(crate) mod drain;
pub(crate) mod read_ahead;
pub(crate) mod request_target;
pub(crate) mod send_buffer;
pub(crate) mod startup;
pub(crate) mod upgrade;
