//! Names of earlier releases.

#![allow(deprecated, reason = "they refer to each other")]

use std::sync::Arc;

use bytes::Bytes;

use crate::driver::Driver;
use crate::driver::stepper::DynStepper;
#[deprecated(note = "use `DriverError` and `QueueError`")]
pub use crate::driver::{DriverError as Failure, QueueError as Refused};
use crate::proposal::ProposalKind;
#[deprecated(note = "use `ProposeError`")]
pub use crate::proposal::ProposeError as NotTaken;
#[deprecated(note = "use `RaftState`")]
pub use crate::status::RaftState as Standing;

/// Steps the replica when it is dropped.
#[deprecated(note = "use `Driver::step`")]
#[must_use = "the replica is stepped when the nudge is dropped"]
pub struct Nudge(Arc<dyn DynStepper>);

impl Drop for Nudge {
    fn drop(&mut self) {
        self.0.step_and_write();
    }
}

#[doc(hidden)]
impl<W: Send + 'static, R: Send + 'static> Driver<W, R> {
    #[deprecated(note = "use `Driver::queue_proposal` and `Driver::step`")]
    pub fn propose(&self, data: Bytes, kind: ProposalKind, ticket: W) -> Result<Option<Nudge>, Refused> {
        Ok(self.queue_proposal(data, kind, ticket)?.then(|| Nudge(self.stepper())))
    }

    #[deprecated(note = "use `Driver::queue_read` and `Driver::step`")]
    pub fn read(&self, ticket: R) -> Result<Option<Nudge>, Refused> {
        Ok(self.queue_read(ticket)?.then(|| Nudge(self.stepper())))
    }
}
