//! The write path of v2 and v3: authorize, admit, propose, await.

use std::sync::Arc;
use std::time::Instant;

use admission::{Permit, QueueKind};
use api::{ApiError, Caller, Consistency};
use apply::is_refused_under_nospace;
use bytes::Bytes;
use command::{Command, CommandError, Outcome};
use consensus::{ProposalKind, ProposeError};
use telemetry::Counter;
use tokio::sync::oneshot;
use tokio::time::timeout_at;
use types::{Alarm, AlarmKind, AuthOpError, Author, MemberId};

use crate::auth::authenticator::{self, AUTH_ATTEMPTS_MAX};
use crate::member::Member;
use crate::service::admission_control::{first_command_key, set_request_key_prefix};
use crate::service::error::map_queue_error;
use crate::service::growth::hidden_v2_bytes;
use crate::space::budget::raise_alarm_command;
use crate::space::deletion_guard;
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
    /// Executes a write of v2, whose users the gateway has checked.
    pub(crate) async fn write_v2(&self, command: Command) -> Result<Outcome, ApiError> {
        self.reject_if_corrupt(true)?;
        self.check_space_quota(&command).await?;
        deletion_guard::check_deletion_fits(&self.node.state, &self.node.memory, &command)?;
        self.check_key_lengths(&command)?;
        let hidden_bytes = hidden_v2_bytes(&self.node.state.load(), &command);
        self.propose(command.encode_with_weight(hidden_bytes), ProposalKind::Normal).await
    }

    /// Executes a write in the client's name.
    pub(crate) async fn write_as_caller(
        &self,
        caller: &Caller,
        command: Command,
    ) -> Result<Outcome, ApiError> {
        self.propose_as_caller(caller, command, ProposalKind::Normal, true).await
    }

    /// Proposes a command in the caller's name. Retries if users or roles changed before it was applied. With
    /// `served`, the command is rejected while this member is corrupt.
    pub(crate) async fn propose_as_caller(
        &self,
        caller: &Caller,
        command: Command,
        kind: ProposalKind,
        served: bool,
    ) -> Result<Outcome, ApiError> {
        // A corrupt member refuses invalid credentials too, and a caller with those raises no NOSPACE alarm.
        self.reject_if_corrupt(served)?;
        let author = self.node.identify_caller(caller)?;
        let timer = command.label().map(|label| self.metrics.work.durations.start_request(label));
        self.check_space_quota(&command).await?;
        let mut author = self.authorize_write(caller, author, &command).await?;
        set_request_key_prefix(first_command_key(&command));
        deletion_guard::check_deletion_fits(&self.node.state, &self.node.memory, &command)?;
        self.check_key_lengths(&command)?;
        self.reserve_write_response(&command).await?;
        let mut attempts = 1..AUTH_ATTEMPTS_MAX;
        let outcome = loop {
            let outcome = self.propose(command.encode_with_author(&author), kind).await?;
            if !matches!(outcome.result, Err(CommandError::Auth(AuthOpError::OldRevision)))
                || attempts.next().is_none()
            {
                break outcome;
            }
            let again = self.node.identify_caller(caller)?;
            if again == author {
                break outcome;
            }
            author = again;
        };
        if let Some(timer) = timer {
            timer.record_success(Instant::now());
        }
        Ok(outcome)
    }

    fn reject_if_corrupt(&self, served: bool) -> Result<(), ApiError> {
        if served && self.node.shared.is_corrupt() { Err(ApiError::Corrupt) } else { Ok(()) }
    }

    async fn check_space_quota(&self, command: &Command) -> Result<(), ApiError> {
        if self.node.write_space.is_full()
            && is_refused_under_nospace(command)
            && !self.unblocks_compaction(command)
        {
            Err(self.raise_no_space_error().await)
        } else {
            Ok(())
        }
    }

    /// The rows of a deletion are only removed by a compaction at a later revision. So that there can be one, a member
    /// without space admits a put without a value while everything else is compacted.
    fn unblocks_compaction(&self, command: &Command) -> bool {
        let mvcc = &self.node.state.load().mvcc;
        matches!(command, Command::Put(put) if put.value.is_empty() && !put.ignore_value)
            && mvcc.compacted_revision() == mvcc.revision()
    }

    /// Refuses what applying would refuse, so that unauthorized clients cannot fill the log. Returns the author for the command.
    async fn authorize_write(
        &self,
        caller: &Caller,
        author: Author,
        command: &Command,
    ) -> Result<Author, ApiError> {
        if self.node.authorize_command(&author, command).is_ok() {
            return Ok(author);
        }
        // The local state may be old.
        self.wait_until_caught_up(Consistency::Linearizable).await?;
        let author = self.node.identify_caller(caller)?;
        match self.node.authorize_command(&author, command) {
            Ok(()) => Ok(author),
            // Users or roles have just changed. A signed token keeps its revision, and stays refused.
            Err(AuthOpError::OldRevision) if self.node.identify_caller(caller)? != author => Ok(author),
            Err(why) => Err(authenticator::auth_error(why)),
        }
    }

    /// Proposes a command and waits for its outcome.
    pub(crate) fn propose(
        &self,
        data: Bytes,
        kind: ProposalKind,
    ) -> impl Future<Output = Result<Outcome, ApiError>> {
        self.propose_with_record(data, kind, audit::current())
    }

    pub(crate) async fn propose_with_record(
        &self,
        data: Bytes,
        kind: ProposalKind,
        record: Option<Arc<audit::Record>>,
    ) -> Result<Outcome, ApiError> {
        if data.len() > self.settings.limits.request_bytes_max {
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
            // Only now, because the writes that it has waited for have used memory.
            self.check_growth(&data)?;
            let bytes = pending.permit.as_ref().map_or(0, Permit::amount);
            let large_since = (QueueKind::for_write(bytes) == QueueKind::LargeWrites).then(Instant::now);
            let (reply, outcome) = oneshot::channel();
            let ticket = WriteTicket::for_client(reply, pending).with_audit_record(record.clone());
            if self.node.driver.queue_proposal(data.clone(), kind, ticket).map_err(map_queue_error)? {
                self.node.schedule_raft_step();
            }
            let mut unanswered = FailedProposalGuard(Some(&self.metrics.proposals_failed));
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.settings.request_timeout);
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
            Ok(Ok(Ok(outcome))) if outcome.lacks_rows => Err(ApiError::Unsent),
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

impl Member {
    /// Returns the error for a write that needs space. If the quota is exceeded, raises the alarm first.
    #[cold]
    pub(crate) async fn raise_no_space_error(&self) -> ApiError {
        let alarm = Alarm { member: self.id, kind: AlarmKind::NoSpace };
        let write_space = &self.node.write_space;
        if !write_space.needs_alarm() || self.node.state.load().members.is_learner(self.id) {
            return ApiError::NoSpace;
        }
        let is_raised = self.node.state.load().alarms.contains(alarm);
        if !is_raised && let Some(_raising) = write_space.try_begin_raising_alarm() {
            // The client gets the same error if this fails, and the next write tries again.
            let raise = raise_alarm_command(alarm).encode_with_author(&Author::Member);
            let _raised = self.propose_with_record(raise, ProposalKind::Normal, None).await;
        }
        ApiError::NoSpace
    }
}
