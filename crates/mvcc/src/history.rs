//! Reads from the rows: the values of known versions, and the state at an old revision.
//!
//! No function here steps over more than a few unwanted rows before it seeks, so the cost of a read does not
//! depend on the length of a key's history.

pub(crate) mod versions;

use std::ops::ControlFlow;

use backend::{Cursor, Direction, Family, ReadSnapshot, Span};
use bytes::Bytes;
use types::{KeyRange, RangeEnd, RangeQuery, RangeReply, Revision};

use self::versions::{STEPS_MAX, TOMBSTONES_MAX};
use crate::read::budget::ResponseBudget;
use crate::read::cache::{StoredVersion, ValueCache};
use crate::read::range_query::{self, BytesArena, KeyVisitor, RangeEntry};
use crate::row::{self, ChangeKind, ChangePosition, KeyMeta, VersionRecord};
use crate::{Damage, Mvcc, ReadError};

/// Answers a query for one key whose current version is known. Returns `None` if the row does not exist (any more).
pub(crate) fn read_single_key(
    mvcc: &Mvcc,
    key: &[u8],
    meta: Option<KeyMeta>,
    query: &RangeQuery,
) -> Result<Option<RangeReply>, ReadError> {
    let Some(meta) = meta else { return Ok(Some(RangeReply::default())) };
    let mut reply = RangeReply { kvs: Vec::new(), more: false, count: 1 };
    if query.count_only || !range_query::passes_filters(query, &meta) {
        return Ok(Some(reply));
    }
    let key = Bytes::copy_from_slice(key);
    let value = if query.keys_only {
        Some(Bytes::new())
    } else {
        let Some(value) = mvcc.current_value(&key, meta.modified)? else { return Ok(None) };
        Some(value)
    };
    reply.kvs.push(RangeEntry { key, meta, value }.into_kv());
    Ok(Some(reply))
}

/// Fetches the values of entries, which must be in key order and have rows, until the budget is used up. The first entry
/// always gets its value. Cached values are taken first, so that one cursor reads all others.
pub(crate) fn fetch_values(
    cache: &ValueCache,
    snapshot: &ReadSnapshot<'_>,
    entries: &mut [&mut RangeEntry],
    budget: &ResponseBudget,
) -> Result<(), ReadError> {
    let mut missed = Vec::new();
    for entry in entries {
        let Some(cached) = cache.get(entry.meta.modified) else {
            missed.push(&mut **entry);
            continue;
        };
        budget.consume(cached.value.len());
        entry.value = Some(cached.value);
        if budget.is_used_up() {
            break;
        }
    }
    if missed.is_empty() {
        return Ok(());
    }
    let may_evict = cache.may_evict_for_read(missed.len());
    let fills_values = may_evict || !cache.is_full();
    let uncached = (!may_evict && snapshot.is_block_cache_full()).then(|| snapshot.without_cache_fill());
    let mut arena = BytesArena::new();
    versions::read_version_rows(
        uncached.as_ref().unwrap_or(snapshot),
        &mut missed,
        |entry| (&entry.key, entry.meta.modified),
        &mut |entry, record| {
            let record = record.ok_or_else(|| Damage::missing_row(Family::Keys, &entry.key))?;
            entry.value = Some(if fills_values {
                cache.insert(StoredVersion::new(record, entry.meta.modified))
            } else {
                arena.store(record.value)
            });
            budget.consume(record.value.len());
            Ok(if budget.is_used_up() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        },
    )
}

/// Visits the state of the keys in a range at the revision `at`.
pub(crate) fn scan_at_revision(
    snapshot: &ReadSnapshot<'_>,
    range: &KeyRange,
    at: Revision,
    direction: Direction,
    visit: &mut KeyVisitor<'_>,
) -> Result<(), ReadError> {
    match direction {
        Direction::Forward => scan_with_skip_limit(snapshot, range, at, u64::MAX, visit).map(drop),
        Direction::Backward => scan_backward(snapshot, range, at, u64::MAX, visit).map(drop),
    }
}

/// Like [`scan_at_revision`] forward. It returns the rest of the range instead after `absent_max` keys that do not exist at `at`,
/// or after about as many consecutive rows that a compaction has removed, but RocksDB has not dropped yet.
pub(crate) fn scan_with_skip_limit(
    snapshot: &ReadSnapshot<'_>,
    range: &KeyRange,
    at: Revision,
    absent_max: u64,
    visit: &mut KeyVisitor<'_>,
) -> Result<Option<KeyRange>, ReadError> {
    scan_forward(snapshot, range, at, SkipLimits { absent_keys: absent_max, removed_rows: absent_max }, visit)
}

/// What a scan steps over before it leaves the rest of its range to the index.
#[derive(Clone, Copy)]
pub(crate) struct SkipLimits {
    /// Keys that have rows, but do not exist at the revision.
    pub(crate) absent_keys: u64,
    /// Consecutive rows that were removed. It must not be 0.
    pub(crate) removed_rows: u64,
}

/// The part of a range that follows one of its keys.
pub(crate) fn range_after(range: &KeyRange, key: &[u8]) -> Option<KeyRange> {
    let rest = KeyRange { start: [key, b"\0"].concat().into(), end: range.end.clone() };
    (range.as_single().is_none() && !rest.is_empty()).then_some(rest)
}

/// Moves a forward cursor past the rows of the current user key.
pub(crate) fn skip_key(cursor: &mut Cursor<'_>, prefix: &[u8]) {
    for _ in 0..STEPS_MAX {
        cursor.step();
        if cursor.key().is_none_or(|row_key| !row_key.starts_with(prefix)) {
            return;
        }
    }
    let mut past = Vec::with_capacity(prefix.len());
    row::upper_bound(prefix, &mut past);
    cursor.seek(&past);
}

/// Finds the versions that keys had at a revision. The keys must come in the given direction.
pub(crate) struct VersionFinder<'a> {
    snapshot: &'a ReadSnapshot<'a>,
    range: KeyRange,
    at: Revision,
    direction: Direction,
    /// Opened for the first key.
    cursor: Option<Cursor<'a>>,
    /// Whether the cursor is at the key just before the next one, so that a few steps may reach that.
    is_near: bool,
    wanted: Vec<u8>,
}

impl<'a> VersionFinder<'a> {
    pub(crate) fn new(
        snapshot: &'a ReadSnapshot<'a>,
        range: &KeyRange,
        at: Revision,
        direction: Direction,
    ) -> Self {
        Self {
            snapshot,
            range: range.clone(),
            at,
            direction,
            cursor: None,
            is_near: false,
            wanted: Vec::new(),
        }
    }

    /// Notes that the caller has passed a key whose row it does not need.
    pub(crate) fn skip_key(&mut self) {
        self.is_near = false;
    }

    /// Visits `key` with the version that it had, if any.
    pub(crate) fn visit_version(
        &mut self,
        key: &[u8],
        visit: &mut KeyVisitor<'_>,
    ) -> Result<ControlFlow<()>, ReadError> {
        let (wanted, is_forward) = (&mut self.wanted, self.direction == Direction::Forward);
        row::row_key(key, ChangePosition::last_in_revision(self.at), wanted);
        let is_near = std::mem::replace(&mut self.is_near, is_forward) || is_forward && self.cursor.is_none();
        let cursor = self.cursor.get_or_insert_with(|| {
            let span = row_span(&self.range);
            let span = if is_forward { Span { lower: Some(wanted.clone()), ..span } } else { span };
            self.snapshot.scan_with_tombstone_limit(Family::Keys, &span, Direction::Forward, TOMBSTONES_MAX)
        });
        // The cursor passes the older versions of one key, and the newer ones of the next.
        let mut steps_left = if is_near { 2 * STEPS_MAX } else { 0 };
        while steps_left > 0 && cursor.key().is_some_and(|row_key| row_key < wanted.as_slice()) {
            cursor.step();
            steps_left -= 1;
        }
        if steps_left == 0 || cursor.key().is_none() {
            cursor.seek(wanted);
        }
        // A seek can meet removed rows too. The rest of this visit then steps over any number of them.
        if cursor.key().is_none() && cursor.hit_skip_limit() {
            *cursor = self.snapshot.scan(Family::Keys, &row_span(&self.range), Direction::Forward);
            cursor.seek(wanted);
        }
        let prefix = row::user_key_prefix(wanted)?;
        if let Some((row_key, record)) = cursor.row().filter(|(row_key, _)| row_key.starts_with(prefix)) {
            let record = VersionRecord::decode(row_key, record)?;
            if record.kind != ChangeKind::Deleted {
                return Ok(visit(key, record.meta(row::decode_position(row_key)?), Some(record.value)));
            }
        }
        cursor.finish()?;
        Ok(ControlFlow::Continue(()))
    }
}

/// Moves a forward cursor to the row `wanted`, or to the first one after it.
fn advance_to_row(cursor: &mut Cursor<'_>, wanted: &[u8]) {
    for _ in 0..STEPS_MAX {
        match cursor.key() {
            Some(row_key) if row_key < wanted => cursor.step(),
            _ => return,
        }
    }
    if cursor.key().is_some_and(|row_key| row_key < wanted) {
        cursor.seek(wanted);
    }
}

/// Like [`scan_at_revision`] forward. Returns the rest of the range if a limit is reached. That may be the whole range.
pub(crate) fn scan_forward(
    snapshot: &ReadSnapshot<'_>,
    range: &KeyRange,
    at: Revision,
    limits: SkipLimits,
    visit: &mut KeyVisitor<'_>,
) -> Result<Option<KeyRange>, ReadError> {
    let mut cursor = snapshot.scan_with_tombstone_limit(
        Family::Keys,
        &row_span(range),
        Direction::Forward,
        limits.removed_rows,
    );
    let (mut prefix, mut key, mut wanted) = (Vec::new(), Vec::new(), Vec::new());
    let (mut absent_left, mut is_visited) = (limits.absent_keys, false);
    while let Some(row_key) = cursor.key() {
        prefix.clear();
        prefix.extend_from_slice(row::user_key_prefix(row_key)?);
        is_visited = false;
        if absent_left == 0 {
            break;
        }
        absent_left -= 1;
        row::row_key_from_prefix(&prefix, ChangePosition::last_in_revision(at), &mut wanted);
        advance_to_row(&mut cursor, &wanted);
        let Some((row_key, record)) = cursor.row() else { break };
        if !row_key.starts_with(&prefix) {
            continue;
        }
        let present = &mut |key: &[u8], meta, value: Option<&[u8]>| {
            absent_left += 1;
            visit(key, meta, value)
        };
        if visit_row(&prefix, row_key, record, &mut key, present)?.is_break() {
            return Ok(None);
        }
        is_visited = true;
        skip_key(&mut cursor, &prefix);
    }
    // A read that must not wait for the disk ends with the same status, which is an error if nobody continues the range.
    let hit_limit = limits.removed_rows < u64::MAX && cursor.hit_skip_limit();
    if cursor.key().is_none() && !hit_limit {
        cursor.finish()?;
        return Ok(None);
    }
    if prefix.is_empty() {
        return Ok(Some(range.clone()));
    }
    row::unescape_user_key(&prefix, &mut key)?;
    Ok(if is_visited {
        range_after(range, &key)
    } else {
        Some(KeyRange { start: key.into(), end: range.end.clone() })
    })
}

/// Like [`scan_at_revision`] backward. It returns the rest of the range instead after `absent_max` keys that do not exist at `at`.
///
/// Uses two cursors, since the newest row of a key comes first: one finds the keys, the other the versions.
pub(crate) fn scan_backward(
    snapshot: &ReadSnapshot<'_>,
    range: &KeyRange,
    at: Revision,
    absent_max: u64,
    visit: &mut KeyVisitor<'_>,
) -> Result<Option<KeyRange>, ReadError> {
    let span = row_span(range);
    let mut keys = snapshot.scan(Family::Keys, &span, Direction::Backward);
    let mut versions = snapshot.scan(Family::Keys, &span, Direction::Forward);
    let (mut prefix, mut key, mut wanted, mut absent_left) = (Vec::new(), Vec::new(), Vec::new(), absent_max);
    while let Some(row_key) = keys.key() {
        prefix.clear();
        prefix.extend_from_slice(row::user_key_prefix(row_key)?);
        if absent_left == 0 {
            row::unescape_user_key(&prefix, &mut key)?;
            key.push(0);
            return Ok(Some(KeyRange { start: range.start.clone(), end: RangeEnd::Before(key.into()) }));
        }
        absent_left -= 1;
        row::row_key_from_prefix(&prefix, ChangePosition::last_in_revision(at), &mut wanted);
        versions.seek(&wanted);
        let present = &mut |key: &[u8], meta, value: Option<&[u8]>| {
            absent_left += 1;
            visit(key, meta, value)
        };
        if let Some((row_key, record)) = versions.row()
            && row_key.starts_with(&prefix)
            && visit_row(&prefix, row_key, record, &mut key, present)?.is_break()
        {
            return Ok(None);
        }
        versions.finish()?;
        keys.seek(&prefix);
    }
    keys.finish()?;
    Ok(None)
}

fn visit_row(
    prefix: &[u8],
    row_key: &[u8],
    record: &[u8],
    key: &mut Vec<u8>,
    visit: &mut KeyVisitor<'_>,
) -> Result<ControlFlow<()>, ReadError> {
    let record = VersionRecord::decode(row_key, record)?;
    if record.kind == ChangeKind::Deleted {
        return Ok(ControlFlow::Continue(()));
    }
    row::unescape_user_key(prefix, key)?;
    Ok(visit(key, record.meta(row::decode_position(row_key)?), Some(record.value)))
}

pub(crate) fn row_span(range: &KeyRange) -> Span {
    let mut lower = Vec::new();
    row::lower_bound(&range.start, &mut lower);
    let upper = match &range.end {
        RangeEnd::Unbounded => None,
        RangeEnd::Before(end) => {
            let mut upper = Vec::new();
            row::lower_bound(end, &mut upper);
            Some(upper)
        }
        RangeEnd::Single => {
            let mut upper = Vec::new();
            row::row_key(&range.start, ChangePosition::default(), &mut upper);
            Some(upper)
        }
    };
    Span { lower: Some(lower), upper }
}
