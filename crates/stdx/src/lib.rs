//! Small additions to the standard library: a replaceable clock, errors with their causes, messages of panics, Go's
//! duration format, text in any Unicode encoding, and batched wakeups of tasks.
//!
//! Code that reads the time gets an `Arc<dyn Clock>`, so that tests can control it.

mod bell;
mod chain;
mod clock;
mod duration;
mod panic;
mod ringing;
mod text;

pub use bell::Bell;
pub use chain::chain;
pub use clock::{Clock, ManualClock, SystemClock};
pub use duration::parse_duration;
pub use panic::panic_text;
pub use ringing::Ringing;
pub use text::{LineDecoder, decode_text};
