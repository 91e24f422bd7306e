//! The invariants, one file per property. Each check only sees what it is given, and returns an error if that is not
//! allowed.
//!
//! Some are checked during the run ([`leaders`], [`durability`], [`logs`], [`committed`], [`state`], [`expiry`],
//! [`leases`], [`membership`]), others afterwards on the recorded history ([`linearizable`], [`reads`], [`event_history`],
//! [`watches`], [`lease_keys`]).

pub(crate) mod committed_log;
pub(crate) mod durability;
pub(crate) mod event_history;
pub(crate) mod leaders;
pub(crate) mod lease_keys;
pub(crate) mod leases;
pub(crate) mod linearizable;
pub(crate) mod logs;
pub(crate) mod membership;
pub(crate) mod model;
pub(crate) mod reads;
pub(crate) mod state;
pub(crate) mod v2_expiry;
pub(crate) mod watches;

use std::fmt;

/// A violated invariant.
#[derive(Clone, Debug)]
pub(crate) struct Violation {
    /// The property: the name of its file, or `start`, `heal`, `panic`.
    pub(crate) property: &'static str,
    /// The details.
    pub(crate) details: String,
}

impl Violation {
    /// Creates a violation of `property`.
    pub(crate) fn new(property: &'static str, what: impl Into<String>) -> Self {
        Self { property, details: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.details)
    }
}

/// The result of every check.
pub(crate) type CheckResult = Result<(), Violation>;

/// Returns a violation of `property` unless `holds`.
pub(crate) fn ensure_invariant(
    property: &'static str,
    holds: bool,
    what: impl FnOnce() -> String,
) -> CheckResult {
    if holds { Ok(()) } else { Err(Violation::new(property, what())) }
}

/// All checks that are made during the run.
#[derive(Default)]
pub(crate) struct InvariantCheckers {
    /// One leader per term.
    pub(crate) leaders: leaders::LeaderChecker,
    /// Logs match.
    pub(crate) logs: logs::LogChecker,
    /// Nothing committed is lost.
    pub(crate) committed: committed_log::CommittedLog,
    /// Equal state at equal index.
    pub(crate) state: state::StateChecker,
    /// Leases do not end too early, and only by a leader.
    pub(crate) leases: leases::LeaseChecker,
    /// v2 nodes do not expire too early, and only by a leader.
    pub(crate) expiry: v2_expiry::ExpiryChecker,
    /// One change at a time, and removed members stay removed.
    pub(crate) membership: membership::MembershipChecker,
}
