//! Names of earlier releases.

#[deprecated(note = "use `WriteOutcome`")]
pub type Written = crate::WriteOutcome;
#[deprecated(note = "use `GrantedLease`")]
pub type Granted = crate::GrantedLease;
#[deprecated(note = "use `RevokedLease`")]
pub type Ended = crate::RevokedLease;
#[deprecated(note = "use `EventBuilder`")]
pub type News<'a> = crate::EventBuilder<'a>;
#[deprecated(note = "use `PastEvents`")]
pub type Missed = crate::PastEvents;
