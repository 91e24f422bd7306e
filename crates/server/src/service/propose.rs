//! The write path of v2 and v3: check, admit, propose, await. [`super::write_checks`] lists the checks.

use std::sync::Arc;
use std::time::Instant;

use admission::{Permit, QueueKind};
use api::{ApiError, Caller, V2Writer};
use apply::Records;
use bytes::Bytes;
use command::{Command, CommandError, Outcome};
use raft_node::{ProposalKind, ProposeError};
use telemetry::Counter;
use tokio::sync::oneshot;
use tokio::time::timeout_at;
use types::{AuthOpError, Author, MemberId};

use crate::auth::authenticator::AUTH_ATTEMPTS_MAX;
use crate::member::Member;
use crate::service::error::map_queue_error;
use crate::service::write_checks::WriteOrigin;
use crate::service::write_checks::growth::hidden_v2_bytes;
use crate::service::write_checks::size::fits_without_extras;
use crate::state::ticket::WriteTicket;

/// Counts a proposal as failed if its client gives up before there is an outcome.
struct FailedProposalGuard<'a>(Option<&'a Counter>);

impl Drop for FailedProposalGuard<'_> {
    fn drop(&mut self) {
        if let Some(failed) = self.0 {
            failed.increment(1);
        }
    }
}

impl Member {
    /// Executes a write of v2, which the gateway has found to be permitted.
    pub(crate) fn write_v2(
        &self,
        writer: &V2Writer,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, ApiError>> {
        self.write(WriteOrigin::V2(writer), command, ProposalKind::Normal)
    }

    /// Executes a write in the client's name.
    pub(crate) fn write_as_caller(
        &self,
        caller: &Caller,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, ApiError>> {
        self.write(WriteOrigin::V3(caller), command, ProposalKind::Normal)
    }

    /// Checks and proposes a client's command. Retries if users or roles changed before it was applied.
    pub(super) async fn write(
        &self,
        origin: WriteOrigin<'_>,
        command: Command,
        kind: ProposalKind,
    ) -> Result<Outcome, ApiError> {
        let mut checked = self.check_write(origin, &command).await?;
        let mut attempts = 1..AUTH_ATTEMPTS_MAX;
        let mut outcome = loop {
            let data = command
                .encode_with_weight(&checked.author, hidden_v2_bytes(&self.node.state.load(), &command));
            let outcome = self.admit_and_propose(data, kind, audit::current(), Some(&command)).await?;
            // Credentials of v2 may have been verified against another password, or not at all.
            let may_be_outdated = matches!(
                (&outcome.result, &checked.author),
                (Err(CommandError::Auth(AuthOpError::OldRevision)), _)
                    | (Err(CommandError::Auth(_)), Author::V2(_))
            );
            if !may_be_outdated || attempts.next().is_none() {
                break outcome;
            }
            match self.fit_to_cluster_level(self.identify_author(origin, &command).await?) {
                Some(again) if again != checked.author => checked.author = again,
                _ => break outcome,
            }
        };
        if outcome.lacks_rows {
            // Boxed, so that other writes need no memory for it.
            Box::pin(self.copy_reported_record(&mut outcome, checked.record_bytes)).await?;
        }
        if let Some(timer) = checked.timer {
            timer.record_success(Instant::now());
        }
        Ok(outcome)
    }

    /// Proposes a command that needs neither space nor memory, and waits for its outcome.
    pub(crate) fn propose(
        &self,
        data: Bytes,
        kind: ProposalKind,
    ) -> impl Future<Output = Result<Outcome, ApiError>> {
        self.propose_with_record(data, kind, audit::current())
    }

    pub(crate) fn propose_with_record(
        &self,
        data: Bytes,
        kind: ProposalKind,
        record: Option<Arc<audit::Record>>,
    ) -> impl Future<Output = Result<Outcome, ApiError>> {
        self.admit_and_propose(data, kind, record, None)
    }

    /// `client_write` is the command in `data`, if it has checks left to pass.
    async fn admit_and_propose(
        &self,
        data: Bytes,
        kind: ProposalKind,
        record: Option<Arc<audit::Record>>,
        client_write: Option<&Command>,
    ) -> Result<Outcome, ApiError> {
        let bytes_max = self.node.config.api.limits.request_bytes_max;
        if data.len() > bytes_max && !client_write.is_some_and(|write| fits_without_extras(write, bytes_max))
        {
            return Err(ApiError::RequestTooLarge);
        }
        if self.node.shared.has_failed_or_was_removed() {
            return Err(ApiError::Stopped);
        }
        self.wait_for_leader_on_standby().await?;
        let mut deadline = None;
        let outcome = loop {
            let mut pending = self.node.in_flight.start_write(data.len());
            pending.permit = self.admit_write(&data).await?;
            if let Some(command) = client_write {
                self.check_admitted_write(command)?;
            }
            let bytes = pending.permit.as_ref().map_or(0, Permit::amount);
            let large_since = (QueueKind::for_write(bytes) == QueueKind::LargeWrites).then(Instant::now);
            let (reply, outcome) = oneshot::channel();
            let ticket = WriteTicket::for_client(reply, pending).with_audit_record(record.clone());
            if self.node.driver.queue_proposal(data.clone(), kind, ticket).map_err(map_queue_error)? {
                self.node.schedule_raft_step();
            }
            let mut unanswered = FailedProposalGuard(Some(&self.metrics.proposals_failed));
            let deadline =
                *deadline.get_or_insert_with(|| Instant::now() + self.node.config.raft.request_timeout());
            let outcome = timeout_at(deadline.into(), outcome).await;
            unanswered.0 = None;
            if let Some(admitted) = large_since {
                self.record_large_write(bytes, admitted);
            }
            // Another leader's entry has taken its place, so it is in no log. A membership change would need its checks again.
            if !matches!((&outcome, kind), (Ok(Ok(Err(ProposeError::Overtaken))), ProposalKind::Normal)) {
                break outcome;
            }
        };
        match outcome {
            Ok(Ok(Ok(outcome))) if outcome.lacks_rows && !Records::is_reported_by(&outcome) => {
                Err(ApiError::Unsent)
            }
            Ok(Ok(Ok(outcome))) => Ok(outcome),
            Ok(Ok(Err(why))) => {
                self.metrics.proposals_failed.increment(1);
                Err(self.map_propose_error(why))
            }
            // The ticket was dropped without an outcome: the member is stopping, or a snapshot replaced its state.
            Ok(Err(_)) => Err(if self.node.shared.has_failed_or_was_removed() {
                ApiError::Stopped
            } else {
                ApiError::TimedOut
            }),
            Err(_) => {
                self.metrics.proposals_failed.increment(1);
                Err(self.timeout_error())
            }
        }
    }

    fn map_propose_error(&self, why: ProposeError) -> ApiError {
        match why {
            ProposeError::Overtaken => self.timeout_error(),
            ProposeError::NotLeader => ApiError::LeaderChanged,
            ProposeError::ChangePending => ApiError::ChangePending,
            ProposeError::NotCaughtUp => ApiError::LearnerNotReady,
            ProposeError::NoRoom if self.node.shared.leader() == MemberId(0) => self.timeout_error(),
            ProposeError::NoRoom => ApiError::TooManyRequests,
        }
    }
}
