//! Names of earlier releases.

#[deprecated(note = "use `ApplyResult`")]
pub type Verdict = crate::ApplyResult;
