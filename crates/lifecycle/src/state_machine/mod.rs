//! The life cycle of a member as two state machines: [`Starting`] until its data is opened, and [`Running`] from then on.
//!
//! They own the state and the timers around [`crate::decision::decide`]. Their callers pass in the time and what has happened,
//! and carry out the actions in order.
//!
//! INVARIANT: there is no I/O here, and the time is monotonic.
//! INVARIANT: where silence is taken as an answer, a later contact corrects the result, or raises an alert on both sides.

mod advice;
mod announcements;
mod condition;
mod events;
mod joins;
mod lag;
mod pins;
mod quorum;
mod requests;
mod running;
mod split_brain;
mod starting;
mod votes;

pub use events::{Observation, RunAction, RunEvent};
pub use joins::JoinTracker;
pub use pins::{Authentication, Lookup, Verifier};
pub use running::Running;
pub use starting::{StartAction, StartEvent, Starting};
