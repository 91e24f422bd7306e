//! Gets the versions of a key from etcd or an older member, with a watch that starts at the compacted revision.
//!
//! A watch has no end. If the key exists, its current version is the last event. Otherwise, the answer to a progress request says
//! that all events have arrived.

use std::time::Duration;

use bytes::Bytes;
use client::Watch;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchResponse};
use proto::mvccpb::Event;
use tokio::time::{interval, timeout};

use super::{VersionList, incomplete, revision_of, written_pair};
use crate::commands::kv::watch::cancel_reason;
use crate::error::{CliError, CliResult};
use crate::session::Session;

/// The default time limit for each answer. To find the next event, the server may read its whole history.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(1);
/// etcd drops progress requests while a watch catches up, so they are repeated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// etcd takes this for compacted even before its first compaction, which it counts as -1.
const ALWAYS_COMPACTED: i64 = -2;

/// A watch on one key that the server has created.
struct KeyWatch<'a> {
    session: &'a Session,
    watch: Watch,
    member: u64,
}

/// Adds the versions of `key` to `list`.
pub(super) async fn replay_versions(key: &Bytes, list: &mut VersionList<'_>) -> CliResult {
    let session = list.session;
    let current =
        session.call(RangeRequest { key: key.clone(), keys_only: true, ..Default::default() }).await?;
    list.unprinted.header = current.header;
    let newest = current.kvs.first().map(|pair| pair.mod_revision);
    let Some(compacted) = replay_from(1, key, newest, list).await? else { return Ok(()) };
    if list.is_empty {
        list.unprinted.compact_revision = compacted;
        // The version that the key had then can still be read, but a watch gets it only if it was written at that revision.
        let request = RangeRequest { key: key.clone(), revision: compacted, ..Default::default() };
        let older = session
            .call(request)
            .await
            .map_err(incomplete)?
            .kvs
            .into_iter()
            .filter(|pair| pair.mod_revision < compacted);
        list.add(older.map(|pair| Event { kv: Some(pair), ..Event::default() }).collect())?;
        if newest.is_some_and(|newest| newest < compacted)
            || replay_from(compacted, key, newest, list).await?.is_none()
        {
            return Ok(());
        }
    }
    Err(incomplete(CliError::general("the history was compacted while it was read")))
}

/// Adds the events from `start` on. `newest` is the revision of the key's current version. Returns the compacted revision if
/// that has ended the watch.
async fn replay_from(
    start: i64,
    key: &Bytes,
    newest: Option<i64>,
    list: &mut VersionList<'_>,
) -> Result<Option<i64>, CliError> {
    let session = list.session;
    let (mut watch, created) = KeyWatch::open(session, key, start).await?;
    if created.canceled {
        return compacted_revision(&created).map(Some);
    }
    let is_ordered = newest.is_some() || session.client.orders_progress_after_events(watch.member).await;
    let (last, mut exists, mut was_quiet) = (newest.unwrap_or(list.last_revision()), false, false);
    loop {
        let reply = watch.next(newest.is_none()).await?;
        if reply.canceled {
            return compacted_revision(&reply).map(Some);
        }
        if let Some(event) = reply.events.last() {
            let is_complete = revision_of(event) >= last && !reply.fragment;
            (exists, was_quiet) = (written_pair(event).is_some(), false);
            list.add(reply.events)?;
            if is_complete {
                return Ok(None);
            }
        } else if newest.is_none() && !exists && reply.header.is_some_and(|header| header.revision >= last) {
            if is_ordered || was_quiet {
                return Ok(None);
            }
            // Older versions of etcd answer too early, so the answer counts only if a whole pass has brought no event.
            watch.wait_for_catch_up_pass(key).await?;
            was_quiet = true;
        }
    }
}

fn is_progress(reply: &WatchResponse) -> bool {
    reply.events.is_empty() && !reply.created && !reply.canceled
}

/// The compacted revision, if that is why a watch was canceled.
fn compacted_revision(canceled: &WatchResponse) -> Result<i64, CliError> {
    if canceled.compact_revision > 0 {
        return Ok(canceled.compact_revision);
    }
    Err(incomplete(CliError::general(cancel_reason(canceled))))
}

impl<'a> KeyWatch<'a> {
    /// Also returns the server's first answer.
    async fn open(
        session: &'a Session,
        key: &Bytes,
        start_revision: i64,
    ) -> Result<(Self, WatchResponse), CliError> {
        let create =
            WatchCreateRequest { key: key.clone(), start_revision, fragment: true, ..Default::default() };
        let mut watch =
            Self { session, watch: Watch::open_without_resuming(&session.client, create), member: 0 };
        let created = watch.next(false).await?;
        watch.member = created.header.map_or(0, |header| header.member_id);
        Ok((watch, created))
    }

    /// The next answer. With `asks_progress`, one without events comes if the watch has caught up.
    async fn next(&mut self, asks_progress: bool) -> Result<WatchResponse, CliError> {
        let limit = self
            .session
            .globals
            .command_timeout
            .map_or(Some(ANSWER_TIMEOUT), |_| self.session.long_command_timeout());
        let (progress, mut ticks) = (self.watch.progress(), interval(PROGRESS_INTERVAL));
        // The first tick is immediate. Events that are under way need no request.
        ticks.tick().await;
        let answer = async {
            let mut has_asked = false;
            loop {
                tokio::select! {
                    biased;
                    answer = self.watch.next() => {
                        // The answer to an earlier request says nothing about the time since.
                        if has_asked || !matches!(&answer, Some(Ok(reply)) if is_progress(reply)) {
                            return answer;
                        }
                    }
                    _ = ticks.tick(), if asks_progress => {
                        progress.request();
                        has_asked = true;
                    }
                }
            }
        };
        match timeout(limit.unwrap_or(Duration::MAX), answer).await {
            Ok(Some(answer)) => Ok(answer?),
            Ok(None) => Err(incomplete(CliError::general("the connection was lost"))),
            Err(_) => Err(incomplete(CliError::general(
                "the server has not answered in time; raise --command-timeout",
            ))),
        }
    }

    /// etcd serves all watches that lag in passes, and a pass begins by canceling those at a compacted revision. So when two
    /// such watches were canceled one after the other, a whole pass has run.
    async fn wait_for_catch_up_pass(&self, key: &Bytes) -> CliResult {
        for _ in 0..2 {
            let (mut probe, mut answer) = Self::open(self.session, key, ALWAYS_COMPACTED).await?;
            if probe.member != self.member {
                return Err(incomplete(CliError::general(
                    "another member has answered; name only one in --endpoints",
                )));
            }
            while !answer.canceled {
                answer = probe.next(false).await?;
            }
        }
        Ok(())
    }
}
