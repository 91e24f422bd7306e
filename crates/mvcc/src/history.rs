//! Reads from the rows: the values of known versions, and the state at an old revision.
//!
//! No function here steps over more than [`STEPS_MAX`] unwanted rows before it seeks, so the cost of a read does not
//! depend on the length of a key's history.

pub(crate) mod versions;

use std::ops::ControlFlow;

use bytes::Bytes;
use store::{Cursor, Direction, Family, Moment, Span};
use types::{KeyRange, RangeEnd, RangeQuery, RangeReply, Revision};

use self::versions::STEPS_MAX;
use crate::cache::{Stored, ValueCache};
use crate::room::Room;
use crate::row::{self, Kind, Meta, Position, Record};
use crate::select::{self, Entry, Visit};
use crate::{Damage, Mvcc, ReadError};

/// Answers a query for one key whose current version is known. Returns `None` if the row does not exist (any more).
pub(crate) fn single(
    mvcc: &Mvcc,
    key: &[u8],
    meta: Option<Meta>,
    query: &RangeQuery,
) -> Result<Option<RangeReply>, ReadError> {
    let Some(meta) = meta else { return Ok(Some(RangeReply::default())) };
    let mut reply = RangeReply { kvs: Vec::new(), more: false, count: 1 };
    if query.count_only || !select::admits(query, &meta) {
        return Ok(Some(reply));
    }
    let key = Bytes::copy_from_slice(key);
    let value = if query.keys_only {
        Some(Bytes::new())
    } else {
        let Some(value) = mvcc.current_value(&key, meta.modified)? else { return Ok(None) };
        Some(value)
    };
    reply.kvs.push(Entry { key, meta, value }.into_kv());
    Ok(Some(reply))
}

/// Fetches the values of entries, which must be in key order and have rows, until the room is used up.
pub(crate) fn fetch(
    cache: &ValueCache,
    moment: &Moment<'_>,
    entries: &mut [&mut Entry],
    room: &Room,
) -> Result<(), ReadError> {
    let mut missed = 0;
    for at in 0..entries.len() {
        let Some(cached) = cache.get(entries[at].meta.modified) else { continue };
        if missed < at {
            fetch_rows(cache, moment, &mut entries[missed..at], room)?;
            if room.is_used_up() {
                return Ok(());
            }
        }
        room.take(cached.value.len());
        entries[at].value = Some(cached.value);
        if room.is_used_up() {
            return Ok(());
        }
        missed = at + 1;
    }
    fetch_rows(cache, moment, &mut entries[missed..], room)
}

/// Like [`fetch`], for values that are not in the cache.
fn fetch_rows(
    cache: &ValueCache,
    moment: &Moment<'_>,
    entries: &mut [&mut Entry],
    room: &Room,
) -> Result<(), ReadError> {
    versions::read(moment, entries, |entry| (&entry.key, entry.meta.modified), &mut |entry, record| {
        let record = record.ok_or_else(|| Damage::missing(Family::Keys, &entry.key))?;
        entry.value = Some(cache.keep(Stored::of(record, entry.meta.modified)));
        room.take(record.value.len());
        Ok(if room.is_used_up() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })
}

/// Visits the state of the keys in a range at the revision `at`.
pub(crate) fn walk(
    moment: &Moment<'_>,
    range: &KeyRange,
    at: Revision,
    direction: Direction,
    visit: &mut Visit<'_>,
) -> Result<(), ReadError> {
    match direction {
        Direction::Forward => walk_within(moment, range, at, u64::MAX, visit).map(drop),
        Direction::Backward => walk_down(moment, range, at, visit),
    }
}

/// Like [`walk`] forward, for rows that are unlikely to be read again soon.
pub(crate) fn walk_once(
    moment: &Moment<'_>,
    range: &KeyRange,
    at: Revision,
    visit: &mut Visit<'_>,
) -> Result<(), ReadError> {
    walk_up(moment.scan_once(Family::Keys, &span_of(range)), at, u64::MAX, visit).map(drop)
}

/// Like [`walk`] forward. After `absent_max` keys that do not exist at `at`, it returns the rest of the range instead.
pub(crate) fn walk_within(
    moment: &Moment<'_>,
    range: &KeyRange,
    at: Revision,
    absent_max: u64,
    visit: &mut Visit<'_>,
) -> Result<Option<KeyRange>, ReadError> {
    let next =
        walk_up(moment.scan(Family::Keys, &span_of(range), Direction::Forward), at, absent_max, visit)?;
    Ok(next.map(|start| KeyRange { start, end: range.end.clone() }))
}

/// Moves a forward cursor past the rows of the current user key.
pub(crate) fn leave(cursor: &mut Cursor<'_>, prefix: &[u8]) {
    for _ in 0..STEPS_MAX {
        cursor.step();
        if cursor.key().is_none_or(|row_key| !row_key.starts_with(prefix)) {
            return;
        }
    }
    let mut past = Vec::with_capacity(prefix.len());
    row::past(prefix, &mut past);
    cursor.seek(&past);
}

/// Moves a forward cursor to the row `wanted`, or to the first one after it.
fn approach(cursor: &mut Cursor<'_>, wanted: &[u8]) {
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

/// Returns the next key if `absent_left` is used up.
fn walk_up(
    mut cursor: Cursor<'_>,
    at: Revision,
    mut absent_left: u64,
    visit: &mut Visit<'_>,
) -> Result<Option<Bytes>, ReadError> {
    let (mut prefix, mut key, mut wanted) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(row_key) = cursor.key() {
        prefix.clear();
        prefix.extend_from_slice(row::prefix_of(row_key)?);
        if absent_left == 0 {
            row::unescape(&prefix, &mut key)?;
            return Ok(Some(key.into()));
        }
        absent_left -= 1;
        row::row_key_behind(&prefix, Position::end_of(at), &mut wanted);
        approach(&mut cursor, &wanted);
        let Some((row_key, record)) = cursor.row() else { break };
        if !row_key.starts_with(&prefix) {
            continue;
        }
        let present = &mut |key: &[u8], meta, value: Option<&[u8]>| {
            absent_left += 1;
            visit(key, meta, value)
        };
        if emit(&prefix, row_key, record, &mut key, present)?.is_break() {
            return Ok(None);
        }
        leave(&mut cursor, &prefix);
    }
    cursor.finish()?;
    Ok(None)
}

/// Uses two cursors, since the newest row of a key comes first: one finds the keys, the other the versions.
fn walk_down(
    moment: &Moment<'_>,
    range: &KeyRange,
    at: Revision,
    visit: &mut Visit<'_>,
) -> Result<(), ReadError> {
    let span = span_of(range);
    let mut keys = moment.scan(Family::Keys, &span, Direction::Backward);
    let mut versions = moment.scan(Family::Keys, &span, Direction::Forward);
    let (mut prefix, mut key, mut wanted) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(row_key) = keys.key() {
        prefix.clear();
        prefix.extend_from_slice(row::prefix_of(row_key)?);
        row::row_key_behind(&prefix, Position::end_of(at), &mut wanted);
        versions.seek(&wanted);
        if let Some((row_key, record)) = versions.row()
            && row_key.starts_with(&prefix)
            && emit(&prefix, row_key, record, &mut key, visit)?.is_break()
        {
            return Ok(());
        }
        versions.finish()?;
        keys.seek(&prefix);
    }
    Ok(keys.finish()?)
}

fn emit(
    prefix: &[u8],
    row_key: &[u8],
    record: &[u8],
    key: &mut Vec<u8>,
    visit: &mut Visit<'_>,
) -> Result<ControlFlow<()>, ReadError> {
    let record = Record::decode(row_key, record)?;
    if record.kind == Kind::Deleted {
        return Ok(ControlFlow::Continue(()));
    }
    row::unescape(prefix, key)?;
    Ok(visit(key, record.meta(row::position_of(row_key)?), Some(record.value)))
}

fn span_of(range: &KeyRange) -> Span {
    let mut lower = Vec::new();
    row::bound(&range.start, &mut lower);
    let upper = match &range.end {
        RangeEnd::Unbounded => None,
        RangeEnd::Before(end) => {
            let mut upper = Vec::new();
            row::bound(end, &mut upper);
            Some(upper)
        }
        RangeEnd::Single => {
            let mut upper = Vec::new();
            row::row_key(&range.start, Position::default(), &mut upper);
            Some(upper)
        }
    };
    Span { lower: Some(lower), upper }
}
