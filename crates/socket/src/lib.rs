//! What hyper lacks on a slow link: pings that spare a connection on which data moves, and a close that loses no response.

mod keepalive;
mod linger;
mod send_queue;

pub use keepalive::{ProgressSocket, ProgressTimer};
pub use linger::{LingeringSocket, time_on_slowest_link};
pub use send_queue::has_unsent_data;
