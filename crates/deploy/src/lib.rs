//! Decides how a cluster gets from its observed state to its description, for `admin/apply` and `member`.
//!
//! [`next_step`] is a pure function. Its caller carries out one step, observes again, and asks again. Nothing is recorded between
//! runs except on the machines, so a run that was interrupted needs no repair: the next one sees how far it got.
//!
//! INVARIANT: a voter is stopped only if the others have served for [`PAUSE`] and keep a quorum, by the cluster's own member
//! list. The exceptions are a restore, a cluster in which the run has seen nobody serve for [`ELECTION_TIMEOUT`], and [`Consent::Pause`].
//! INVARIANT: no member is stopped before the settings have passed their check on every machine.
//! INVARIANT: a machine that does not answer is never taken for an empty one, and its member is never removed for that reason.

mod plan;
mod planner;
mod problem;
mod state;
mod step;
#[cfg(test)]
mod tests;

pub use self::plan::plan;
pub use self::planner::{ELECTION_TIMEOUT, PAUSE, next_step};
pub use self::problem::Problem;
pub use self::state::{
    Check, Cluster, Data, DescribedMember, Machine, Member, Process, Restored, Scope, Site, State, Target,
};
pub use self::step::{Consent, Launch, Step};
