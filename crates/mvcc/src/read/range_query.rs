//! Range queries with the semantics of etcd: count, filters, order, limit.
//!
//! They work on any [`KeySource`]: the published state, or the state that a writer sees. Values are read last, and only
//! those that are returned (except for a sort by value).

use std::cmp::Ordering;
use std::ops::ControlFlow;

use backend::Direction;
use bytes::{Bytes, BytesMut};
use types::{KeyRange, KeyValue, LeaseId, RangeQuery, RangeReply, Revision, SortOrder, SortTarget};

use crate::ReadError;
use crate::read::budget::ResponseBudget;
use crate::row::KeyMeta;

/// The number of keys that are listed before their values are fetched, if the result is in key order.
const PAGE_KEYS_MAX: usize = 1024;
/// About how many bytes of values are fetched at the same time, if they are not kept.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// What the protocol adds to a pair, in bytes, at least.
const PAIR_BYTES: usize = 16;
/// The minimum and maximum size of an allocation for many small values.
const ARENA_BYTES: (usize, usize) = (1 << 10, 64 << 10);

/// Receives each visited key: its name, its metadata, and its value if the source has already read it.
pub(crate) type KeyVisitor<'a> = dyn FnMut(&[u8], KeyMeta, Option<&[u8]>) -> ControlFlow<()> + 'a;

/// A set of keys, each in one version.
pub(crate) trait KeySource {
    /// The number of keys in a range.
    fn count(&self, range: &KeyRange) -> Result<u64, ReadError>;
    /// Visits the keys of a range in order.
    fn visit_range(
        &self,
        range: &KeyRange,
        direction: Direction,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<(), ReadError>;
    /// Fetches the missing values of entries, which are in key order, until the budget is used up: at least one.
    fn fetch_missing_values(
        &self,
        entries: &mut [&mut RangeEntry],
        budget: &ResponseBudget,
    ) -> Result<(), ReadError>;
}

/// A key of the result.
pub(crate) struct RangeEntry {
    pub(crate) key: Bytes,
    pub(crate) meta: KeyMeta,
    /// `None` until it has been fetched.
    pub(crate) value: Option<Bytes>,
}

impl RangeEntry {
    /// Its size in a response, at least.
    fn response_bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + PAIR_BYTES
    }

    pub(crate) fn into_kv(self) -> KeyValue {
        KeyValue {
            key: self.key,
            value: self.value.unwrap_or_default(),
            create_revision: Revision(self.meta.create),
            mod_revision: self.meta.modified.revision(),
            version: self.meta.version,
            lease: LeaseId(self.meta.lease),
        }
    }
}

/// Stores many small byte strings in few allocations. Large ones get their own.
pub(crate) struct BytesArena {
    buffer: BytesMut,
    next_bytes: usize,
}

impl BytesArena {
    pub(crate) fn new() -> Self {
        Self { buffer: BytesMut::new(), next_bytes: ARENA_BYTES.0 }
    }

    pub(crate) fn store(&mut self, chunk: &[u8]) -> Bytes {
        if chunk.is_empty() {
            return Bytes::new();
        }
        if chunk.len() > self.buffer.capacity() {
            if chunk.len() * 4 > self.next_bytes {
                self.next_bytes = (self.next_bytes * 2).min(ARENA_BYTES.1);
                return Bytes::copy_from_slice(chunk);
            }
            self.buffer = BytesMut::with_capacity(self.next_bytes);
            self.next_bytes = (self.next_bytes * 2).min(ARENA_BYTES.1);
        }
        self.buffer.extend_from_slice(chunk);
        self.buffer.split().freeze()
    }
}

/// Answers a query from a source.
pub(crate) fn execute_range(
    source: &dyn KeySource,
    query: &RangeQuery,
    budget: &ResponseBudget,
) -> Result<RangeReply, ReadError> {
    if query.range.is_empty() {
        return Ok(RangeReply::default());
    }
    if query.count_only {
        return Ok(RangeReply { kvs: Vec::new(), more: false, count: source.count(&query.range)? });
    }
    if !is_in_key_order(query) {
        return sorted_range(source, query, budget);
    }
    if query.limit == 0 {
        let kvs = first_kvs(source, &query.range, usize::MAX, query.keys_only, budget)?;
        return Ok(RangeReply { more: false, count: kvs.len() as u64, kvs });
    }
    let count = source.count(&query.range)?;
    let kvs = first_kvs(source, &query.range, query_limit(query), query.keys_only, budget)?;
    Ok(RangeReply { more: count > kvs.len() as u64, kvs, count })
}

/// Whether the result is the first keys of the range, in ascending order and without gaps.
fn is_in_key_order(query: &RangeQuery) -> bool {
    query.target == SortTarget::Key && query.order != SortOrder::Descend && !has_revision_filter(query)
}

/// The first pairs of a range. Reads page by page, so that little more than the result is kept in memory.
pub(crate) fn first_kvs(
    source: &dyn KeySource,
    range: &KeyRange,
    limit: usize,
    keys_only: bool,
    budget: &ResponseBudget,
) -> Result<Vec<KeyValue>, ReadError> {
    let mut kvs: Vec<KeyValue> = Vec::new();
    let mut rest = range.clone();
    loop {
        let page_max = PAGE_KEYS_MAX.min(limit - kvs.len());
        let RangeBuffer { mut entries, bytes, .. } =
            list_page(source, &rest, page_max, !keys_only, budget.remaining_bytes())?;
        budget.consume(bytes + budget.overhead(entries.len()));
        let is_last = entries.len() < page_max || entries.len() == limit - kvs.len();
        if !keys_only && !budget.is_used_up() {
            fetch_missing_values(source, &mut entries, budget)?;
        }
        if budget.should_truncate() && limit != usize::MAX {
            if kvs.is_empty() {
                // Values are fetched in the order of the keys.
                let whole = entries.iter().take_while(|entry| keys_only || entry.value.is_some()).count();
                kvs.extend(entries.drain(..whole).map(RangeEntry::into_kv));
            }
            if !kvs.is_empty() {
                return Ok(kvs);
            }
        }
        budget.check_not_used_up()?;
        kvs.extend(entries.into_iter().map(RangeEntry::into_kv));
        match kvs.last() {
            Some(last) if !is_last && range.as_single().is_none() => rest.start = next_key(&last.key),
            _ => return Ok(kvs),
        }
    }
}

/// Passes the pairs of a range to `visit` in key order, until it breaks. Keeps few of them in memory at the same time, and
/// holds no lock while it calls `visit`.
pub(crate) fn for_each_kv(
    source: &dyn KeySource,
    range: &KeyRange,
    values: bool,
    visit: &mut dyn FnMut(&RangeEntry) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    let mut rest = Some(range.clone());
    while let Some(range) = rest {
        let mut entries;
        (entries, rest) = next_page(source, range, values)?;
        while !entries.is_empty() {
            let mut ready = entries.len();
            if values {
                fetch_missing_values(source, &mut entries, &ResponseBudget::new(PAGE_BYTES_MAX))?;
                ready = entries.iter().take_while(|entry| entry.value.is_some()).count();
            }
            for entry in entries.drain(..ready) {
                if visit(&entry).is_break() {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

/// The first keys of a range in order, and the rest of the range. Values are only included if they are already read.
pub(crate) fn next_page(
    source: &dyn KeySource,
    range: KeyRange,
    values: bool,
) -> Result<(Vec<RangeEntry>, Option<KeyRange>), ReadError> {
    let RangeBuffer { entries, bytes, .. } =
        list_page(source, &range, PAGE_KEYS_MAX, values, PAGE_BYTES_MAX)?;
    let is_last = entries.len() < PAGE_KEYS_MAX && bytes < PAGE_BYTES_MAX || range.as_single().is_some();
    let rest =
        entries.last().filter(|_| !is_last).map(|last| KeyRange { start: next_key(&last.key), ..range });
    Ok((entries, rest))
}

/// Fetches the values of entries that are in key order, for a response.
pub(crate) fn fill_values(
    source: &dyn KeySource,
    entries: &mut [RangeEntry],
    budget: &ResponseBudget,
) -> Result<(), ReadError> {
    budget.consume(
        entries.iter().map(RangeEntry::response_bytes).sum::<usize>() + budget.overhead(entries.len()),
    );
    budget.check_not_used_up()?;
    fetch_missing_values(source, entries, budget)?;
    budget.check_not_used_up()
}

/// Whether a version is within the revision bounds of the query.
pub(crate) fn passes_filters(query: &RangeQuery, meta: &KeyMeta) -> bool {
    query.mod_bounds.contains(meta.modified.revision()) && query.create_bounds.contains(Revision(meta.create))
}

/// Whether the query has bounds for revisions.
pub(crate) fn has_revision_filter(query: &RangeQuery) -> bool {
    query.mod_bounds.is_bounded() || query.create_bounds.is_bounded()
}

fn query_limit(query: &RangeQuery) -> usize {
    if query.limit == 0 { usize::MAX } else { usize::try_from(query.limit).unwrap_or(usize::MAX) }
}

/// Copies of keys, and of values if they are wanted and already read.
struct RangeBuffer {
    entries: Vec<RangeEntry>,
    arena: BytesArena,
    values: bool,
    /// The size of the entries in a response, at least.
    bytes: usize,
}

impl RangeBuffer {
    fn new(values: bool) -> Self {
        Self { entries: Vec::new(), arena: BytesArena::new(), values, bytes: 0 }
    }

    fn push(&mut self, key: &[u8], meta: KeyMeta, value: Option<&[u8]>) {
        let key = self.arena.store(key);
        let value = if self.values { value.map(|value| self.arena.store(value)) } else { None };
        let entry = RangeEntry { key, meta, value };
        self.bytes += entry.response_bytes();
        self.entries.push(entry);
    }

    fn cost(&self, budget: &ResponseBudget) -> usize {
        self.bytes + budget.overhead(self.entries.len())
    }

    /// Keeps only the first `count` entries in the given order.
    fn sort_and_truncate(&mut self, count: usize, order: impl Fn(&RangeEntry, &RangeEntry) -> Ordering) {
        self.entries.sort_by(order);
        self.entries.truncate(count);
        // The remaining entries would otherwise keep the allocations alive that they share with the removed ones.
        for entry in &mut self.entries {
            entry.key = Bytes::copy_from_slice(&entry.key);
            entry.value = entry.value.as_deref().map(Bytes::copy_from_slice);
        }
        self.bytes = self.entries.iter().map(RangeEntry::response_bytes).sum();
    }
}

/// Up to `keys_max` keys of a range in order, or fewer if they reach `bytes_max`. Values are only included if they are
/// already read.
fn list_page(
    source: &dyn KeySource,
    range: &KeyRange,
    keys_max: usize,
    values: bool,
    bytes_max: usize,
) -> Result<RangeBuffer, ReadError> {
    let mut listing = RangeBuffer::new(values);
    source.visit_range(range, Direction::Forward, &mut |key, meta, value| {
        listing.push(key, meta, value);
        let has_more = listing.entries.len() < keys_max && listing.bytes < bytes_max;
        if has_more { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(listing)
}

/// Applies the filters, then sorts, then applies the limit.
fn sorted_range(
    source: &dyn KeySource,
    query: &RangeQuery,
    budget: &ResponseBudget,
) -> Result<RangeReply, ReadError> {
    let may_truncate = budget.may_truncate && query.limit > 0;
    let first = if query.target == SortTarget::Key { first_in_key_order } else { first_in_sort_order };
    let mut limit = query_limit(query);
    let mut entries = loop {
        // One entry more than the limit shows whether there is more.
        match first(source, query, limit.saturating_add(1), budget) {
            Err(ReadError::TooLarge) if may_truncate && limit > 1 => {
                limit = (limit.min(source.count(&query.range)? as usize) / 2).max(1);
            }
            entries => break entries?,
        }
    };
    let found = entries.len();
    entries.truncate(limit);
    if query.keys_only {
        for entry in &mut entries {
            entry.value = Some(Bytes::new());
        }
    }
    if may_truncate {
        fill_or_truncate(source, &mut entries, budget)?;
    } else {
        fill_values(source, &mut entries, budget)?;
    }
    let more = found > entries.len();
    // The reply reuses this allocation, which had room for all candidates. Each waiter for a lock keeps such a reply.
    entries.shrink_to_fit();
    let kvs = entries.into_iter().map(RangeEntry::into_kv).collect();
    Ok(RangeReply { kvs, more, count: source.count(&query.range)? })
}

/// Fetches the values of the first entries until the budget is used up, and drops the other entries. At least one stays.
fn fill_or_truncate(
    source: &dyn KeySource,
    entries: &mut Vec<RangeEntry>,
    budget: &ResponseBudget,
) -> Result<(), ReadError> {
    let mut filled = 0;
    while filled < entries.len() && !budget.is_used_up() {
        // A chunk is fetched in key order, so the last one may have gaps. Growing chunks lose at most half of the page to them.
        let end = entries.len().min(filled + filled.clamp(1, PAGE_KEYS_MAX));
        let chunk = entries.get_mut(filled..end).unwrap_or_default();
        let listed_bytes = chunk.iter().map(RangeEntry::response_bytes).sum();
        fetch_missing_values(source, chunk, budget)?;
        budget.consume(listed_bytes);
        filled += chunk.iter().take_while(|entry| entry.value.is_some()).count();
    }
    entries.truncate(filled);
    Ok(())
}

/// The first `enough` entries in the order of their keys, ascending or descending, that pass the filters.
fn first_in_key_order(
    source: &dyn KeySource,
    query: &RangeQuery,
    enough: usize,
    budget: &ResponseBudget,
) -> Result<Vec<RangeEntry>, ReadError> {
    let is_down = query.order == SortOrder::Descend;
    let direction = if is_down { Direction::Backward } else { Direction::Forward };
    let mut listing = RangeBuffer::new(false);
    source.visit_range(&query.range, direction, &mut |key, meta, value| {
        if passes_filters(query, &meta) {
            listing.push(key, meta, value);
        }
        let has_more = listing.entries.len() < enough && listing.cost(budget) < budget.remaining_bytes();
        if has_more { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if listing.cost(budget) >= budget.remaining_bytes() {
        Err(ReadError::TooLarge)
    } else {
        Ok(listing.entries)
    }
}

/// The first `enough` entries in another order. Every key must be visited, but not kept. Without a direction and without
/// filters, etcd sorts only the first keys: one more than the limit.
fn first_in_sort_order(
    source: &dyn KeySource,
    query: &RangeQuery,
    enough: usize,
    budget: &ResponseBudget,
) -> Result<Vec<RangeEntry>, ReadError> {
    const UNSORTED_BYTES_MIN: usize = 512 << 10;
    let by_value = query.target == SortTarget::Value;
    let order = |left: &RangeEntry, right: &RangeEntry| compare_by_sort_target(query, left, right);
    let many = enough.max(PAGE_KEYS_MAX).saturating_mul(2);
    let mut listing = RangeBuffer::new(by_value);
    // Sorting costs no more than visiting if much was added since the last time.
    let next_sort_at = |kept: usize| kept + budget.remaining_bytes().min(kept.max(UNSORTED_BYTES_MIN));
    let mut sort_at_bytes = next_sort_at(0);
    let mut keys_left = if query.order == SortOrder::None && !has_revision_filter(query) {
        query_limit(query).saturating_add(1)
    } else {
        usize::MAX
    };
    for_each_kv(source, &query.range, by_value, &mut |entry| {
        let Some(left) = keys_left.checked_sub(1) else { return ControlFlow::Break(()) };
        keys_left = left;
        if passes_filters(query, &entry.meta) {
            listing.push(&entry.key, entry.meta, entry.value.as_deref());
        }
        // Before that, sorting would remove nothing.
        let bytes_max = if listing.entries.len() > enough { sort_at_bytes } else { budget.remaining_bytes() };
        if listing.entries.len() < many && listing.cost(budget) < bytes_max {
            return ControlFlow::Continue(());
        }
        listing.sort_and_truncate(enough, order);
        sort_at_bytes = next_sort_at(listing.cost(budget));
        if listing.cost(budget) < budget.remaining_bytes() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    listing.sort_and_truncate(enough, order);
    if listing.cost(budget) >= budget.remaining_bytes() {
        Err(ReadError::TooLarge)
    } else {
        Ok(listing.entries)
    }
}

/// The sort is stable, so equal entries stay in key order.
fn compare_by_sort_target(query: &RangeQuery, left: &RangeEntry, right: &RangeEntry) -> Ordering {
    let ascending = match query.target {
        SortTarget::Key => left.key.cmp(&right.key),
        SortTarget::Version => left.meta.version.cmp(&right.meta.version),
        SortTarget::Create => left.meta.create.cmp(&right.meta.create),
        SortTarget::Mod => left.meta.modified.main.cmp(&right.meta.modified.main),
        SortTarget::Value => left.value.cmp(&right.value),
    };
    if query.order == SortOrder::Descend { ascending.reverse() } else { ascending }
}

/// Fetches the missing values in key order, whatever the order of the entries is, until the budget is used up.
fn fetch_missing_values(
    source: &dyn KeySource,
    entries: &mut [RangeEntry],
    budget: &ResponseBudget,
) -> Result<(), ReadError> {
    let mut missing: Vec<&mut RangeEntry> =
        entries.iter_mut().filter(|entry| entry.value.is_none()).collect();
    if !missing.is_sorted_by(|left, right| left.key < right.key) {
        missing.sort_by(|left, right| left.key.cmp(&right.key));
    }
    if missing.is_empty() { Ok(()) } else { source.fetch_missing_values(&mut missing, budget) }
}

/// The smallest key greater than `key`.
fn next_key(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
