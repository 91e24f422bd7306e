//! Names of earlier releases.

#![allow(missing_docs, reason = "each names its replacement")]

#[deprecated(note = "use `CampaignReply`")]
pub type Elected = crate::CampaignReply;
#[deprecated(note = "use `LockReply`")]
pub type LockHeld = crate::LockReply;
