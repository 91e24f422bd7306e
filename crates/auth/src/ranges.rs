//! Sets of keys, stored as lists of sorted ranges. A union shares the lists of its parts, so users need no copy of their roles.
//!
//! INVARIANT: within a list, there are keys between the end of a range and the start of the next one.

use std::sync::Arc;

use bytes::Bytes;
use types::{KeyRange, RangeEnd};

/// A set of keys, stored as ranges. Lookups are binary searches.
#[derive(Clone, Debug, Default, Eq)]
pub struct Ranges(Vec<Arc<[KeyInterval]>>);

impl PartialEq for Ranges {
    fn eq(&self, other: &Self) -> bool {
        [(self, other), (other, self)].iter().all(|(all, part)| {
            part.0
                .iter()
                .flat_map(|list| list.iter())
                .all(|span| all.cover_interval(&span.start, span.end.as_deref()))
        })
    }
}

/// From `start` to `end`, exclusive. `None` means no end.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyInterval {
    start: Bytes,
    end: Option<Bytes>,
}

impl Ranges {
    /// The set of all keys in these ranges.
    pub fn new<'a>(ranges: impl Iterator<Item = &'a KeyRange>) -> Self {
        let mut spans: Vec<KeyInterval> =
            ranges.filter(|range| !range.is_empty()).map(range_to_interval).collect();
        spans.sort_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<KeyInterval> = Vec::with_capacity(spans.len());
        for span in spans {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| span.start <= *end) => {
                    last.end = max_range_end(last.end.take(), span.end);
                }
                _ => merged.push(span),
            }
        }
        Self(vec![merged.into()])
    }

    pub(crate) fn union<'a>(parts: impl Iterator<Item = &'a Self>) -> Self {
        Self(parts.flat_map(|part| &part.0).filter(|list| !list.is_empty()).cloned().collect())
    }

    /// Its memory, with its share of each list. The keys belong to the roles.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.iter().map(|list| size_of_val(list) + size_of_val(&**list) / Arc::strong_count(list)).sum()
    }

    /// Whether it contains every key of `range`. If `range` is empty, it must contain the first key.
    pub fn cover(&self, range: &KeyRange) -> bool {
        let start = normalize_start_key(&range.start);
        match &range.end {
            RangeEnd::Unbounded => self.cover_interval(start, None),
            RangeEnd::Single => self.contains(start),
            RangeEnd::Before(end) => self.cover_interval(start, Some(end)),
        }
    }

    fn cover_interval<'a>(&'a self, mut start: &'a [u8], end: Option<&[u8]>) -> bool {
        while let Some(span) = self.interval_of(start) {
            match span.end.as_deref() {
                Some(next) if end.is_none_or(|end| next < end) => start = next,
                _ => return true,
            }
        }
        false
    }

    /// Whether it contains a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.interval_of(key).is_some()
    }

    /// Whether it contains every key of a set, whose first key at or after a given one `seek` returns. It is called once for
    /// each range that has some of them.
    pub(crate) fn contains_all(&self, seek: impl Fn(&[u8]) -> Option<Bytes>) -> bool {
        let mut from: &[u8] = b"";
        while let Some(key) = seek(from) {
            let Some(span) = self.interval_of(&key) else { return false };
            let Some(end) = &span.end else { break };
            from = end;
        }
        true
    }

    fn interval_of(&self, key: &[u8]) -> Option<&KeyInterval> {
        self.0.iter().find_map(|list| {
            let after = list.partition_point(|span| span.start.as_ref() <= key);
            let span = list.get(after.checked_sub(1)?)?;
            span.end.as_ref().is_none_or(|end| key < end.as_ref()).then_some(span)
        })
    }
}

/// The first possible key.
const FIRST_KEY: &[u8] = b"\0";

fn normalize_start_key(start: &[u8]) -> &[u8] {
    if start.is_empty() { FIRST_KEY } else { start }
}

fn range_to_interval(range: &KeyRange) -> KeyInterval {
    let start = if range.start.is_empty() { Bytes::from_static(FIRST_KEY) } else { range.start.clone() };
    let end = match &range.end {
        RangeEnd::Single => Some([&range.start[..], b"\0"].concat().into()),
        RangeEnd::Before(end) => Some(end.clone()),
        RangeEnd::Unbounded => None,
    };
    KeyInterval { start, end }
}

fn max_range_end(a: Option<Bytes>, b: Option<Bytes>) -> Option<Bytes> {
    Some(a?.max(b?))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn union_covers_what_its_merged_ranges_cover() {
        let key = |byte: u8| Bytes::from(vec![byte]);
        let ends = || (1..5).map(key).map(RangeEnd::Before).chain([RangeEnd::Single, RangeEnd::Unbounded]);
        let all: Vec<_> =
            (1..4).flat_map(|start| ends().map(move |end| KeyRange { start: key(start), end })).collect();
        for number in 0..all.len().pow(3) {
            let chosen = [0, 1, 2].map(|digit| &all[number / all.len().pow(digit) % all.len()]);
            let union = Ranges::union(chosen.map(|range| Ranges::new([range].into_iter())).iter());
            let merged = Ranges::new(chosen.into_iter());
            assert_eq!(union, merged);
            assert!(all.iter().all(|range| union.cover(range) == merged.cover(range)), "{chosen:?}");
        }
    }

    #[test]
    fn contains_all_agrees_with_contains_and_seeks_once_per_range() {
        let range = |start, end| KeyRange { start: Bytes::from(vec![start]), end };
        let ranges = [
            range(2, RangeEnd::Before(Bytes::from_static(&[5]))),
            range(6, RangeEnd::Single),
            range(8, RangeEnd::Unbounded),
        ];
        let ranges = Ranges::new(ranges.iter());
        for set in 0..1 << 11 {
            let keys = || (0..11_u8).filter(|key| set >> key & 1 == 1).map(|key| Bytes::from(vec![key]));
            let seeks = Cell::new(0);
            let found = ranges.contains_all(|from| {
                seeks.set(seeks.get() + 1);
                keys().find(|key| &key[..] >= from)
            });
            assert_eq!(found, keys().all(|key| ranges.contains(&key)), "{set:b}");
            assert!(seeks.get() <= 3, "{set:b}");
        }
    }
}
