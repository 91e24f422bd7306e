//! Tracks the command that a timed job has proposed, so that the job knows when it may propose the next one.
//!
//! A timed job is a function from the time and an observation to a command and a deadline. It does no I/O: its caller proposes the
//! command, and reports a [`ProposalStatus`] in each later observation. Times count from any fixed moment.

use std::time::Duration;

/// What is known about the last command of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProposalStatus {
    /// There is no outcome yet.
    #[default]
    Pending,
    /// It was applied.
    Applied,
    /// It has had no effect, and never will.
    Rejected,
    /// No outcome will arrive, but it may be in the log.
    Unknown,
}

/// At most one proposal in flight, with what its job needs to remember about it.
#[derive(Debug)]
pub struct ProposalTracker<T = ()> {
    timeout: Duration,
    in_flight: Option<(T, Duration)>,
}

impl<T> Default for ProposalTracker<T> {
    fn default() -> Self {
        Self { timeout: Self::RETRY_INTERVAL, in_flight: None }
    }
}

impl<T> ProposalTracker<T> {
    /// By default, a proposal is given up if it is still pending after this time.
    const RETRY_INTERVAL: Duration = Duration::from_secs(2);

    /// A tracker that waits for as long as a proposal is pending.
    pub fn without_timeout() -> Self {
        Self { timeout: Duration::MAX, in_flight: None }
    }

    /// Whether the job may propose a command.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    /// Records a proposal.
    pub fn start(&mut self, now: Duration, proposal: T) {
        debug_assert!(self.is_idle(), "only one proposal is in flight");
        self.in_flight = Some((proposal, now));
    }

    /// Ends the proposal unless it is pending and within its timeout. Returns it, with the time at which it was made.
    pub fn finish(&mut self, now: Duration, status: ProposalStatus) -> Option<(T, Duration)> {
        self.in_flight.take_if(|(_, since)| {
            status != ProposalStatus::Pending || now.saturating_sub(*since) >= self.timeout
        })
    }
}
