//! The write path of v2 and v3: authorize, admit, propose, await.

use std::time::Instant;

use api::{Caller, Consistency, Fault};
use apply::grows;
use bytes::Bytes;
use command::{Command, Outcome, Refused};
use consensus::{Kind, ProposeError};
use telemetry::Counter;
use tokio::sync::oneshot;
use tokio::time::timeout;
use types::{Alarm, AlarmKind, AuthRefusal, Author, MemberId};

use crate::auth::authenticator::{self, ROUNDS_MAX};
use crate::member::Member;
use crate::service::admit::{key_of, set_prefix};
use crate::service::error::refused;
use crate::state::space::raise;
use crate::state::ticket::WriteTicket;

/// Counts a proposal as failed if its client gives up before there is an outcome.
struct Unanswered<'a>(Option<&'a Counter>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(failed) = self.0 {
            failed.increment(1);
        }
    }
}

impl Member {
    /// Executes a write of v2, whose users the gateway has checked.
    pub(crate) async fn write(&self, command: Command) -> Result<Outcome, Fault> {
        self.check_corrupt(true)?;
        self.check_space(&command).await?;
        self.propose(command.encode(), Kind::Normal).await
    }

    /// Executes a write in the client's name.
    pub(crate) async fn write_for(&self, caller: &Caller, command: Command) -> Result<Outcome, Fault> {
        self.propose_for(caller, command, Kind::Normal, true).await
    }

    /// Proposes a command in the caller's name. Retries if users or roles changed before it was applied. With
    /// `served`, the command is rejected while this member is corrupt.
    pub(crate) async fn propose_for(
        &self,
        caller: &Caller,
        command: Command,
        kind: Kind,
        served: bool,
    ) -> Result<Outcome, Fault> {
        // A corrupt member refuses strangers too, and a stranger raises no NOSPACE alarm.
        self.check_corrupt(served)?;
        let author = self.core.identify(caller)?;
        let timer = command.label().map(|label| self.metrics.work.durations.request(label));
        self.check_space(&command).await?;
        let mut author = self.authorize_write(caller, author, &command).await?;
        set_prefix(key_of(&command));
        self.reserve_rows(&command).await?;
        let mut rounds = 1..ROUNDS_MAX;
        let outcome = loop {
            let outcome = self.propose(command.encode_by(&author), kind).await?;
            if !matches!(outcome.result, Err(Refused::Auth(AuthRefusal::OldRevision)))
                || rounds.next().is_none()
            {
                break outcome;
            }
            let again = self.core.identify(caller)?;
            if again == author {
                break outcome;
            }
            author = again;
        };
        if let Some(timer) = timer {
            timer.succeed(Instant::now());
        }
        Ok(outcome)
    }

    fn check_corrupt(&self, served: bool) -> Result<(), Fault> {
        if served && self.core.shared.is_corrupt() { Err(Fault::Corrupt) } else { Ok(()) }
    }

    async fn check_space(&self, command: &Command) -> Result<(), Fault> {
        if self.core.write_space.is_full() && grows(command) {
            Err(self.refuse_for_space().await)
        } else {
            Ok(())
        }
    }

    /// Refuses what applying would refuse, so that strangers cannot fill the log. Returns the author for the command.
    async fn authorize_write(
        &self,
        caller: &Caller,
        author: Author,
        command: &Command,
    ) -> Result<Author, Fault> {
        if self.core.judge(&author, command).is_ok() {
            return Ok(author);
        }
        // The local state may be old.
        self.catch_up(Consistency::Linearizable).await?;
        let author = self.core.identify(caller)?;
        match self.core.judge(&author, command) {
            Ok(()) => Ok(author),
            // Users or roles have just changed. A signed token keeps its revision, and stays refused.
            Err(AuthRefusal::OldRevision) if self.core.identify(caller)? != author => Ok(author),
            Err(why) => Err(authenticator::refused(why)),
        }
    }

    /// Proposes a command and waits for its outcome.
    pub(crate) async fn propose(&self, data: Bytes, kind: Kind) -> Result<Outcome, Fault> {
        if data.len() > self.settings.limits.request_bytes_max {
            return Err(Fault::RequestTooLarge);
        }
        if self.core.shared.has_ended() {
            return Err(Fault::Stopped);
        }
        let mut pending = self.core.in_flight.write(data.len());
        pending.permit = self.admit_write(&data).await?;
        let (reply, outcome) = oneshot::channel();
        let ticket = WriteTicket::waited_for(reply, pending);
        if self.core.driver.queue_proposal(data, kind, ticket).map_err(refused)? {
            self.core.step_soon();
        }
        let mut unanswered = Unanswered(Some(&self.metrics.proposals_failed));
        let outcome = timeout(self.settings.request_timeout, outcome).await;
        unanswered.0 = None;
        match outcome {
            Ok(Ok(Ok(outcome))) if outcome.lacks_rows => Err(Fault::Unsent),
            Ok(Ok(Ok(outcome))) => Ok(outcome),
            Ok(Ok(Err(why))) => {
                self.metrics.proposals_failed.increment(1);
                Err(self.not_taken(why))
            }
            // The ticket was dropped without an outcome: the member is stopping, or a snapshot replaced its state.
            Ok(Err(_)) => Err(if self.core.shared.has_ended() { Fault::Stopped } else { Fault::TimedOut }),
            Err(_) => {
                self.metrics.proposals_failed.increment(1);
                Err(self.timed_out())
            }
        }
    }

    fn not_taken(&self, why: ProposeError) -> Fault {
        match why {
            ProposeError::Overtaken | ProposeError::NotLeader => Fault::LeaderChanged,
            ProposeError::ChangePending => Fault::ChangePending,
            ProposeError::NotCaughtUp => Fault::LearnerNotReady,
            ProposeError::NoRoom if self.core.shared.leader() == MemberId(0) => self.timed_out(),
            ProposeError::NoRoom => Fault::TooManyRequests,
        }
    }
}

impl Member {
    /// Returns the error for a write that needs space. If the quota is exceeded, raises the alarm first.
    #[cold]
    pub(crate) async fn refuse_for_space(&self) -> Fault {
        let alarm = Alarm { member: self.id, kind: AlarmKind::NoSpace };
        let write_space = &self.core.write_space;
        if !write_space.needs_alarm() {
            return Fault::NoSpace;
        }
        let is_raised = self.core.state.load().alarms.contains(alarm);
        if !is_raised && let Some(_raising) = write_space.begin_raising() {
            // The client gets the same error if this fails, and the next write tries again.
            let _raised = self.propose(raise(alarm).encode_by(&Author::Member), Kind::Normal).await;
        }
        Fault::NoSpace
    }
}
