//! The lease of `lock` and `elect`: keeps it alive, and says when what it holds can no longer be relied on.
//!
//! A waiter has nothing to lose, so it waits through any outage, until a member says that its lease has ended. A holder
//! gives up at its [`Deadline`], because it cannot tell an outage from being cut off.

use std::time::Duration;

use bytes::Bytes;
use client::{Call, Client, LeaseRenewer, Watch};
use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, WatchCreateRequest};
use proto::mvccpb::event::EventType;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::deadline::{self, Deadline, POLL_INTERVAL};
use crate::commands::support::signal::StopSignal;
use crate::error::{CliError, CliResult};
use crate::output::eprint_line;
use crate::session::Session;

/// The more often a lease is renewed, the more of its TTL is left when an election begins.
const RENEWALS_PER_TTL: u32 = 10;

/// The timeout for revoking the lease at the end.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a holder reads its key, and the timeout of that. Its watch may be at a member that hangs.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a holder must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The lease may expire soon.
    NotRenewed,
    /// Another client may be the holder already.
    KeyDeleted,
}

impl Loss {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::NotRenewed => "the lease could not be renewed in time",
            Self::KeyDeleted => "the key was deleted, or its lease has ended",
        }
    }
}

/// A lease that is kept alive until this value is dropped.
pub(super) struct LeaseSession {
    pub(super) lease: i64,
    client: Client,
    /// The sender is dropped when a member says that the lease has ended.
    deadline: watch::Receiver<Deadline>,
    renewing: AbortHandle,
}

impl LeaseSession {
    /// Grants a lease with this TTL and keeps it alive.
    pub(super) async fn grant(session: &Session, ttl: i64) -> Result<Self, CliError> {
        let (client, sent_at) = (session.client.clone(), deadline::now());
        let granted = client.call(LeaseGrantRequest { ttl, id: 0 }, session.long_command_timeout()).await?;
        let ttl = Duration::from_secs(granted.ttl.unsigned_abs());
        let (sender, deadline) = watch::channel(Deadline::new(sent_at, ttl));
        let renewing = tokio::spawn(renew_until_ended(LeaseRenewer::new(&client, granted.id), ttl, sender));
        Ok(Self { lease: granted.id, client, deadline, renewing: renewing.abort_handle() })
    }

    /// The current deadline, and each later one.
    pub(super) fn deadlines(&self) -> watch::Receiver<Deadline> {
        self.deadline.clone()
    }

    /// Sends a request that waits for a lock or a leadership. Returns only with a deadline that is still ahead.
    pub(super) async fn acquire<C: Call>(&self, request: C) -> Result<C::Reply, CliError> {
        let expired = || CliError::general("session expired");
        let reply = tokio::select! {
            reply = self.client.call(request, None) => reply?,
            () = self.wait_ended() => return Err(expired()),
        };
        // After an outage, the answer can arrive before the next renewal.
        let has_time =
            |deadline: &Deadline| deadline.time_left() > deadline.kill_at.saturating_sub(deadline.stop_at);
        self.deadlines().wait_for(has_time).await.map_err(|_| expired())?;
        Ok(reply)
    }

    /// Prints `key`, and holds it until a signal arrives. After an error, the caller must exit without delay, because
    /// that is how its user learns of the loss.
    pub(super) async fn show_and_hold(
        &self,
        session: &Session,
        key: &Bytes,
        stop: &mut StopSignal,
    ) -> CliResult {
        let lost = |loss: Loss| CliError {
            details: vec![loss.reason().to_owned()],
            ..CliError::general("session expired")
        };
        let show = async {
            let reply =
                self.client.call(RangeRequest { key: key.clone(), ..Default::default() }, None).await?;
            if reply.kvs.is_empty() {
                return Err(CliError::general("lock lost on init"));
            }
            session.show(&reply).map(|()| reply.header.map_or(0, |header| header.revision))
        };
        let hold = async {
            match show.await {
                Ok(revision) => {
                    self.wait_deleted(key, revision).await;
                    lost(Loss::KeyDeleted)
                }
                Err(failure) => {
                    self.revoke().await;
                    failure
                }
            }
        };
        let wait_deadline = async {
            while !self.deadline.borrow().time_left().is_zero() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            failure = hold => Err(failure),
            () = wait_deadline => Err(lost(Loss::NotRenewed)),
            () = stop.recv() => Ok(()),
        }
    }

    /// Waits until a member says that `key`, which existed at `revision`, or the lease is gone.
    pub(super) async fn wait_deleted(&self, key: &Bytes, revision: i64) {
        let poll = async {
            sleep(KEY_CHECK_INTERVAL).await;
            while !self.is_deleted(key).await {
                sleep(KEY_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = self.watch_deletion(key, revision) => {}
            () = poll => {}
            () = self.wait_ended() => {}
        }
    }

    /// Whether a member says that `key` does not exist.
    pub(super) async fn is_deleted(&self, key: &Bytes) -> bool {
        let request = RangeRequest { key: key.clone(), keys_only: true, ..Default::default() };
        self.client.call(request, Some(KEY_CHECK_INTERVAL)).await.is_ok_and(|reply| reply.kvs.is_empty())
    }

    async fn watch_deletion(&self, key: &Bytes, revision: i64) {
        let mut create =
            WatchCreateRequest { key: key.clone(), start_revision: revision + 1, ..Default::default() };
        loop {
            // A command that ends at once needs no watch, and so no second login.
            sleep(POLL_INTERVAL).await;
            let mut watch = Watch::open(&self.client, create.clone());
            while let Some(Ok(reply)) = watch.next().await {
                if reply.events.iter().any(|event| event.r#type() == EventType::Delete) {
                    return;
                }
            }
            // The history may have been compacted. Reading the key covers the gap.
            create.start_revision = 0;
            sleep(KEY_CHECK_INTERVAL).await;
        }
    }

    async fn wait_ended(&self) {
        let mut deadlines = self.deadlines();
        while deadlines.changed().await.is_ok() {}
    }

    /// Revokes the lease, which also deletes its keys. Does not wait for longer than the lease would last anyway.
    pub(super) async fn revoke(&self) {
        self.renewing.abort();
        let timeout = self.deadline.borrow().time_left().min(REVOKE_TIMEOUT);
        if !timeout.is_zero() {
            // Ignore errors: the lease expires anyway.
            let _lost = self.client.call(LeaseRevokeRequest { id: self.lease }, Some(timeout)).await;
        }
    }
}

impl Drop for LeaseSession {
    fn drop(&mut self) {
        self.renewing.abort();
    }
}

async fn renew_until_ended(mut renewer: LeaseRenewer, ttl: Duration, deadlines: watch::Sender<Deadline>) {
    let mut was_refused = false;
    loop {
        let (started, started_since_boot) = (Instant::now(), deadline::now());
        match renewer.renew().await {
            Ok(renewal) if renewal.response.ttl <= 0 => return,
            Ok(renewal) => {
                // Counted forwards, so that a sleep of the machine can only make it too early.
                let sent_at = started_since_boot + renewal.sent_at.duration_since(started);
                let ttl = Duration::from_secs(renewal.response.ttl.unsigned_abs());
                deadlines.send_replace(Deadline::new(sent_at, ttl));
            }
            // A refusal may pass, and takes nothing from the time that is left.
            Err(error) if !std::mem::replace(&mut was_refused, true) => {
                eprint_line(&format!(
                    "warning: the renewal of the lease was refused: {}",
                    CliError::from(error).text.unwrap_or_default()
                ));
            }
            Err(_) => {}
        }
        sleep_until(started + ttl / RENEWALS_PER_TTL).await;
    }
}
