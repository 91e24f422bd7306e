//! State that the threads of a member share.

pub(crate) mod events;
pub(crate) mod in_flight;
pub(crate) mod leader_clock;
pub(crate) mod lock_service;
pub(crate) mod peer_registry;
pub(crate) mod read_batch;
pub(crate) mod replicated;
pub(crate) mod status;
pub(crate) mod stop_signal;
pub(crate) mod ticket;
