//! Decoders for untrusted data, as functions of bytes: [`TARGETS`]. They are used by two programs: `fuzz`, in which
//! libFuzzer searches for inputs (`make fuzz`), and the test `replay`, which runs the saved inputs in `corpus/`.
//!
//! A target panics if it finds an error: the decoder panicked, encoding the decoded value gives a different result, a
//! request got no response in time, or an input used more than twice the memory that the decoder's limit allows.
//!
//! INVARIANT: a target is deterministic, regardless of earlier inputs.

mod certificates;
mod connections;
mod files;
mod logs;
mod peers;
mod snapshot_rows;
mod target;
mod tokens;

pub use target::{TARGETS, Target};
