//! Writes the changes of the source to the destination. Revisions that arrive during a write become one transaction.
//!
//! With a position, the keys of a batch are read at the destination first, to see that they are as the mirror has left
//! them, and the write compares their revisions. The next batch is read during that write, so that a distant destination
//! takes one batch for each round trip.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use tokio::time::sleep;

use super::change::{Action, Batch};
use super::feed::{Feed, FeedEnd};
use super::position::{MirrorPosition, MirrorState};
use super::write::ModRevisions;
use super::{COMPACTED_TEXT, MISSING_CHANGES_HINT, Mirror, RETRY_DELAY, foreign_write_error};
use crate::error::{CliError, CliResult, exit};

impl Mirror {
    /// Mirrors changes from revision `start` on, over whatever the destination has.
    pub(super) async fn follow_without_position(&self, start: i64) -> CliResult {
        self.progress.start_following(start - 1);
        let mut feed = Feed::open(self, start).await;
        loop {
            let batch = feed.next_batch().await.map_err(|end| match end {
                FeedEnd::Disconnected => CliError::general("the watch has ended"),
                FeedEnd::Compacted => compacted_error(),
                FeedEnd::Failed(error) => error,
            })?;
            for part in self.txn_room().split(&batch.changes) {
                feed.receive_during(self.overwrite(part, None)).await?;
            }
            self.progress.set_mirrored_revision(batch.revision);
        }
    }

    /// Mirrors the changes from `--rev` on, or those after the position.
    pub(super) async fn follow_without_copy(&self, position: &mut MirrorPosition) -> CliResult {
        if position.state().is_none() {
            let source = self.identify_source().await?;
            if !self.flags.overwrite && self.flags.position.is_none() {
                self.refuse_copy_of_another_source(source.revision).await?;
            }
            let target = self.call_with_retry(&self.target, position.read_request()).await?;
            let state = MirrorState {
                revision: source.revision.min(self.flags.rev - 1),
                is_complete: true,
                history: source.history,
                digest: None,
                dest_start_revision: Some(target.header.map_or(0, |header| header.revision)),
            };
            self.write_if_unchanged(&[], &ModRevisions::new(), position, state).await?;
        }
        self.follow_until_compacted(position).await?;
        let mut failure = compacted_error();
        failure.details.push(MISSING_CHANGES_HINT.to_owned());
        Err(failure)
    }

    /// Mirrors the changes after the position, until the source no longer has the next ones.
    pub(super) async fn follow_until_compacted(&self, position: &mut MirrorPosition) -> CliResult {
        loop {
            // The source may not have reached `--rev` yet.
            let revision = position.state().map_or(0, |state| state.revision).max(self.flags.rev.max(1) - 1);
            self.progress.start_following(revision);
            // The watch comes first: it waits for a source that is down, which may return as another one.
            let mut feed = Feed::open(self, revision + 1).await;
            if self.flags.rev > 0 {
                self.check_source_ids(position).await?;
            } else if !self.check_history(position).await? {
                return Ok(());
            }
            match self.write_feed(&mut feed, position).await? {
                FeedEnd::Disconnected => {
                    // The last change of a quiet prefix may be compacted, which would cost a new copy.
                    if position.state().is_some_and(|state| state.revision.max(revision) < feed.confirmed) {
                        let batch = Batch { revision: feed.confirmed, changes: Vec::new() };
                        self.write_batch(&batch, &ModRevisions::new(), position).await?;
                    }
                    sleep(RETRY_DELAY).await;
                }
                FeedEnd::Compacted => return Ok(()),
                FeedEnd::Failed(error) => return Err(error),
            }
        }
    }

    async fn write_feed(
        &self,
        feed: &mut Feed<'_>,
        position: &mut MirrorPosition,
    ) -> Result<FeedEnd, CliError> {
        let mut checked: Option<(Batch, ModRevisions)> = None;
        loop {
            let next = match checked {
                Some(_) => feed.take_batch(),
                None => match feed.next_batch().await {
                    Ok(batch) => Some(batch),
                    Err(end) => return Ok(end),
                },
            };
            let last_write = position.mod_revision();
            let dest_start = position.state().and_then(|state| state.dest_start_revision);
            let write = async {
                match checked.take() {
                    Some((batch, expected)) => self.write_batch(&batch, &expected, position).await,
                    None => Ok(ModRevisions::new()),
                }
            };
            let read = self.read_keys(next.as_ref().map_or(&[], |batch| batch.changes.as_slice()));
            let (written, found) = feed.receive_during(async { tokio::join!(write, read) }).await;
            let (written, found) = (written?, found?);
            if let Some(batch) = next {
                let expected = expected_revisions(&batch, &found, &written, last_write, dest_start)
                    .map_err(|key| foreign_write_error(key))?;
                checked = Some((batch, expected));
            }
        }
    }

    /// Returns the new revisions of its keys.
    async fn write_batch(
        &self,
        batch: &Batch,
        expected: &ModRevisions,
        position: &mut MirrorPosition,
    ) -> Result<ModRevisions, CliError> {
        let before = position.state().cloned().unwrap_or_default();
        let digest = before.digest.map(|digest| digest.after(&batch.changes));
        let after = MirrorState { revision: batch.revision, digest, ..before.clone() };
        let changes: Vec<_> =
            batch.changes.iter().filter(|change| expected.contains_key(&change.key)).cloned().collect();
        let parts = if changes.is_empty() { vec![&changes[..]] } else { self.txn_room().split(&changes) };
        let (mut parts, mut written) = (parts.into_iter(), ModRevisions::new());
        while let Some(part) = parts.next() {
            let state = if parts.len() == 0 { &after } else { &before };
            let revision = self.write_if_unchanged(part, expected, position, state.clone()).await?;
            let revision = |is_put: bool| if is_put { revision } else { 0 };
            written.extend(part.iter().map(|change| (change.key.clone(), revision(change.value.is_some()))));
        }
        self.progress.set_mirrored_revision(batch.revision);
        Ok(written)
    }
}

fn compacted_error() -> CliError {
    CliError::new(exit::INTERRUPTED, COMPACTED_TEXT)
}

/// The keys of a batch that are to be written, with the revisions that they must have then, or a key that another client has changed. `found` was
/// read while the mirror wrote the keys in `written`; `last_write` is the revision of its write before that. A mirror that has made no
/// copy knows nothing about keys that are missing, or not newer than `dest_start`.
fn expected_revisions<'a>(
    batch: &'a Batch,
    found: &BTreeMap<Bytes, KeyValue>,
    written: &ModRevisions,
    last_write: i64,
    dest_start: Option<i64>,
) -> Result<ModRevisions, &'a Bytes> {
    let mut expected = ModRevisions::new();
    for change in &batch.changes {
        let found = found.get(&change.key);
        let is_unknown = dest_start.is_some_and(|start| found.is_none_or(|pair| pair.mod_revision <= start));
        let action = if is_unknown { Action::Write } else { change.action(found, last_write) };
        let revision = match (written.get(&change.key), action) {
            (Some(revision), _) => *revision,
            (None, Action::Write) => found.map_or(0, |pair| pair.mod_revision),
            (None, Action::Skip) => continue,
            (None, Action::Stop) => return Err(&change.key),
        };
        expected.insert(change.key.clone(), revision);
    }
    Ok(expected)
}
