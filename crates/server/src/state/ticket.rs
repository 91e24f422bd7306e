//! Tickets: they accompany requests through consensus, and return the outcome.

use std::sync::Arc;

use audit::{Record, Verdict};
use command::{CommandError, Effect, Outcome};
use raft_node::ProposeError;
use stdx::ProposalStatus;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use types::{MemberId, Term};

use crate::metrics::write_stages::RequestTimings;
use crate::state::in_flight::PendingWrite;

/// The ticket of a write. It keeps its permit from the scheduler until there is an outcome, even if the client is gone.
pub(crate) struct WriteTicket {
    reply: Option<oneshot::Sender<Result<Outcome, ProposeError>>>,
    pending: Option<PendingWrite>,
    timings: Option<Box<RequestTimings>>,
    audit: Option<Arc<Record>>,
}

impl WriteTicket {
    /// For a client that waits.
    pub(crate) fn for_client(
        reply: oneshot::Sender<Result<Outcome, ProposeError>>,
        pending: PendingWrite,
    ) -> Self {
        Self {
            reply: Some(reply),
            pending: Some(pending),
            timings: RequestTimings::start_if_sampled(),
            audit: None,
        }
    }

    /// For a command of the member's own whose outcome does not matter.
    pub(crate) fn without_reply() -> Self {
        Self { reply: None, pending: None, timings: None, audit: None }
    }

    /// For a command of the member's own whose outcome matters.
    pub(crate) fn with_reply(reply: oneshot::Sender<Result<Outcome, ProposeError>>) -> Self {
        Self { reply: Some(reply), pending: None, timings: None, audit: None }
    }

    /// Keeps the line of `record` back until there is an outcome, or there will be none.
    pub(crate) fn with_audit_record(self, record: Option<Arc<Record>>) -> Self {
        if let Some(record) = &record {
            record
                .entry()
                .set_write_outcome(Verdict::Unknown("this member has not learned the outcome".into()));
        }
        Self { audit: record, ..self }
    }

    pub(crate) fn audit_record(&self) -> Option<&Record> {
        self.audit.as_deref()
    }

    /// Whether somebody still waits for the outcome.
    pub(crate) fn has_waiter(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| !reply.is_closed())
    }

    /// Whether it is a client's write, and the client has left or has got an error.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.pending.is_some() && !self.has_waiter()
    }

    /// The measured times, if this write is measured.
    pub(crate) fn timings(&mut self) -> Option<&mut RequestTimings> {
        self.timings.as_deref_mut()
    }

    /// Takes out the measured times.
    pub(crate) fn take_timings(&mut self) -> Option<Box<RequestTimings>> {
        self.timings.take()
    }

    /// Sends the outcome, if the client is still waiting.
    pub(crate) fn send_outcome(self, outcome: Outcome) {
        self.complete(Ok(outcome));
    }

    /// Reports that the write was certainly not executed.
    pub(crate) fn reject_proposal(self, why: ProposeError) {
        if let Some(record) = &self.audit {
            record.entry().set_write_outcome(Verdict::Failed("it has not entered the log".into()));
        }
        self.complete(Err(why));
    }

    fn complete(self, result: Result<Outcome, ProposeError>) {
        // This comes first: a client that has its answer must not wait for the same write.
        drop(self.pending);
        // The caller's thread then has the last reference, and the work of writing the line.
        drop(self.audit);
        if let Some(reply) = self.reply {
            // The client may be gone.
            let _ = reply.send(result);
        }
    }
}

/// Gets the outcome of the last command of a timed job.
#[derive(Default)]
pub(crate) struct OutcomeReceiver(Option<oneshot::Receiver<Result<Outcome, ProposeError>>>);

impl OutcomeReceiver {
    /// The ticket for the next command.
    pub(crate) fn new_ticket(&mut self) -> WriteTicket {
        let (reply, outcome) = oneshot::channel();
        self.0 = Some(outcome);
        WriteTicket::with_reply(reply)
    }

    /// The status of the command, and its result if it was applied. An outcome is reported only once.
    pub(crate) fn poll(&mut self) -> (ProposalStatus, Option<Result<Effect, CommandError>>) {
        match self.0.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Ok(Ok(outcome))) => (ProposalStatus::Applied, Some(outcome.result)),
            Some(Ok(Err(_))) => (ProposalStatus::Rejected, None),
            Some(Err(TryRecvError::Empty)) => (ProposalStatus::Pending, None),
            Some(Err(TryRecvError::Closed)) | None => (ProposalStatus::Unknown, None),
        }
    }
}

/// The leader that was confirmed after a read had arrived, and its term.
pub(crate) type ConfirmedLeader = (Term, MemberId);

/// The ticket of a read, which waits until it is released.
pub(crate) struct ReadTicket {
    pub(crate) release: oneshot::Sender<ConfirmedLeader>,
    /// Whether it waits until the read index is applied, or only until the leader is confirmed.
    pub(crate) waits_for_apply: bool,
}

impl ReadTicket {
    /// Whether somebody still waits for the release.
    pub(crate) fn has_waiter(&self) -> bool {
        !self.release.is_closed()
    }

    /// Lets the read continue.
    pub(crate) fn complete_read(self, leader: ConfirmedLeader) {
        // The client may be gone.
        let _ = self.release.send(leader);
    }
}
