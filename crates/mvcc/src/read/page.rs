//! Paged reads: as many pairs of a range as fit into a page, and the start of the next page.
//!
//! Pages are read from the rows, so their cost does not depend on what is written in the meantime. The index only finds the
//! next key behind a long run of removed rows.

use std::ops::ControlFlow;

use backend::{Direction, Family};
use bytes::Bytes;
use types::{KeyRange, KeyValue, Revision};

use crate::history::SkipLimits;
use crate::read::range_query::{BytesArena, KeySource, KeyVisitor, RangeEntry};
use crate::read::view::{KeyspaceView, resolve_revision};
use crate::{Damage, Mvcc, ReadError, history};

/// The approximate overhead of a pair, in bytes.
const PAIR_BYTES: usize = 64;
/// Stepping over this many removed rows costs more than a lookup in the index and a new cursor.
const SKIP_LIMITS: SkipLimits = SkipLimits { absent_keys: u64::MAX, removed_rows: 256 };

/// The limits of a page. It always contains at least one pair, if there is one.
#[derive(Clone, Copy, Debug)]
pub struct PageLimits {
    /// The maximum number of pairs. Must not be zero.
    pub keys_max: usize,
    /// The page is full when it has reached this size in bytes.
    pub bytes_max: usize,
    /// Whether to omit the values.
    pub keys_only: bool,
}

/// A part of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The pairs, in key order.
    pub kvs: Vec<KeyValue>,
    /// The rest of the range, starting with an existing key. `None` if the range is complete.
    pub rest: Option<KeyRange>,
}

impl Mvcc {
    /// Validates the revision of a request. Returns it (by default the current one), and the current revision.
    pub fn resolve_revision(&self, at: Option<Revision>) -> Result<(Revision, Revision), ReadError> {
        let state = self.state.read();
        Ok((resolve_revision(at, state.revision, state.compacted)?, state.revision))
    }

    /// The first page of `range` at the revision `at`.
    pub fn page(&self, range: &KeyRange, at: Revision, limits: PageLimits) -> Result<Page, ReadError> {
        let view = self.view();
        let at = resolve_revision(Some(at), view.revision, view.compacted)?;
        let mut page = Page { kvs: Vec::new(), rest: None };
        if range.is_empty() {
            return Ok(page);
        }
        let (mut arena, mut bytes) = (BytesArena::new(), 0);
        let mut visit = |key: &[u8], meta, value: Option<&[u8]>| {
            if page.kvs.len() >= limits.keys_max || bytes >= limits.bytes_max && !page.kvs.is_empty() {
                page.rest = Some(KeyRange { start: Bytes::copy_from_slice(key), end: range.end.clone() });
                return ControlFlow::Break(());
            }
            let value = if limits.keys_only { &[] } else { value.unwrap_or_default() };
            bytes += key.len() + value.len() + PAIR_BYTES;
            let (key, value) = (arena.store(key), Some(arena.store(value)));
            page.kvs.push(RangeEntry { key, meta, value }.into_kv());
            ControlFlow::Continue(())
        };
        if limits.keys_only {
            view.at_revision(at).visit_range(range, Direction::Forward, &mut visit)?;
        } else {
            self.visit_rows(&view, range, at, &mut visit)?;
        }
        Ok(page)
    }

    /// Visits the keys of a range with their values, without filling the caches.
    fn visit_rows(
        &self,
        view: &KeyspaceView<'_>,
        range: &KeyRange,
        at: Revision,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<(), ReadError> {
        let (rows, index, mut rest) =
            (view.snapshot.without_cache_fill(), view.at_revision(at), range.clone());
        while let Some(left) = history::scan_forward(&rows, &rest, at, SKIP_LIMITS, visit)? {
            let mut next = None;
            index.visit_range(&left, Direction::Forward, &mut |key, meta, _| {
                next = Some((key.to_vec(), meta));
                ControlFlow::Break(())
            })?;
            let Some((key, meta)) = next else { break };
            // A new cursor could stop before this key again, because it also counts the rows that are newer than the view.
            let version = self.read_version(Some(&rows), &key, meta.modified)?;
            let version = version.ok_or_else(|| Damage::missing_row(Family::Keys, &key))?;
            let flow = visit(&key, meta, Some(&version.value));
            let Some(after) = history::range_after(range, &key).filter(|_| flow.is_continue()) else { break };
            rest = after;
        }
        Ok(())
    }
}
