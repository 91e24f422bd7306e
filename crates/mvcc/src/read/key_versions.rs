//! Lists the versions of one key. Its rows are adjacent, so the cost does not depend on the changes of other keys.
//!
//! INVARIANT: the result has only rows that a compaction keeps, however far the sweep has come.

use backend::{Direction, Family, Span};
use bytes::Bytes;
use types::{Event, EventKind, Key, KeyVersions, Revision};

use crate::read::range_query::RangeEntry;
use crate::read::view::{KeyspaceView, resolve_revision};
use crate::row::{self, ChangeKind, ChangePosition, VersionRecord};
use crate::{Mvcc, ReadError};

/// A page ends before it exceeds this size, unless its first revision does.
const PAGE_BYTES_MAX: usize = 512 << 10;

impl Mvcc {
    /// One page of the versions of `key`, from the revision `start` on, or from the oldest one that can be read. Fails with
    /// [`ReadError::TooLarge`] if the first revision needs more than `bytes_max`.
    pub fn key_versions(
        &self,
        key: &Key,
        start: Option<Revision>,
        bytes_max: usize,
    ) -> Result<KeyVersions, ReadError> {
        let (view, key) = (self.view(), key.as_bytes());
        let (revision, compacted) = (view.revision, view.compacted.unwrap_or_default());
        let first = match start {
            Some(_) => resolve_revision(start, revision, view.compacted)?,
            None => oldest_readable_revision(&view, key, compacted)?,
        };
        let mut page = KeyVersions { events: Vec::new(), revision, compacted, next: None };
        let mut bytes = 0;
        let mut cursor =
            view.snapshot.scan(Family::Keys, &rows_between(key, first, revision), Direction::Backward);
        while let Some((row_key, record)) = cursor.row() {
            let (position, version) =
                (row::decode_position(row_key)?, VersionRecord::decode(row_key, record)?);
            let kind = if version.kind == ChangeKind::Deleted { EventKind::Delete } else { EventKind::Put };
            let value = Some(Bytes::copy_from_slice(version.value));
            let kv = RangeEntry { key: key.clone(), meta: version.meta(position), value }.into_kv();
            let event = Event { kind, kv, prev: None };
            bytes += event.memory_bytes();
            let may_end = page.events.last().is_some_and(|last| last.kv.mod_revision < position.revision());
            if may_end && bytes > bytes_max.min(PAGE_BYTES_MAX) {
                page.next = Some(position.revision());
                break;
            }
            if bytes > bytes_max {
                return Err(ReadError::TooLarge);
            }
            page.events.push(event);
            cursor.step();
        }
        cursor.finish()?;
        Ok(page)
    }
}

/// The revision of the version that the key had at `compacted`, or `compacted` itself if it had none.
fn oldest_readable_revision(
    view: &KeyspaceView<'_>,
    key: &[u8],
    compacted: Revision,
) -> Result<Revision, ReadError> {
    let cursor =
        view.snapshot.scan(Family::Keys, &rows_between(key, Revision(0), compacted), Direction::Forward);
    let mut oldest = compacted;
    if let Some((row_key, record)) = cursor.row()
        && VersionRecord::decode(row_key, record)?.kind != ChangeKind::Deleted
    {
        oldest = row::decode_position(row_key)?.revision();
    }
    cursor.finish()?;
    Ok(oldest)
}

/// The rows of `key` from the revision `first` up to and including `last`. They sort newest first.
fn rows_between(key: &[u8], first: Revision, last: Revision) -> Span {
    let [lower, upper] = [last, Revision(first.0.saturating_sub(1))].map(|revision| {
        let mut bound = Vec::new();
        row::row_key(key, ChangePosition::last_in_revision(revision), &mut bound);
        Some(bound)
    });
    Span { lower, upper }
}
