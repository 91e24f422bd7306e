//! Names of earlier releases.

/// The input of the program.
#[deprecated(note = "use `Invocation`")]
pub type World = crate::invocation::Invocation;
