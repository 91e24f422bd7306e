//! Sets of keys, stored as sorted ranges that do not overlap or touch.
//!
//! INVARIANT: there are keys between the end of a range and the start of the next one.

use bytes::Bytes;
use types::{KeyRange, RangeEnd};

/// A set of keys, stored as ranges. Lookups are binary searches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges(Vec<KeyInterval>);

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
        Self(merged)
    }

    /// Whether it contains every key of `range`. If `range` is empty, it must contain the first key.
    pub fn cover(&self, range: &KeyRange) -> bool {
        let start = normalize_start_key(&range.start);
        let after = self.0.partition_point(|span| span.start.as_ref() <= start);
        let Some(span) = after.checked_sub(1).and_then(|at| self.0.get(at)) else { return false };
        let Some(end) = &span.end else { return true };
        match &range.end {
            RangeEnd::Unbounded => false,
            RangeEnd::Single => start < end.as_ref(),
            RangeEnd::Before(wanted) => start < end.as_ref() && wanted <= end,
        }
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
        let after = self.0.partition_point(|span| span.start.as_ref() <= key);
        let span = self.0.get(after.checked_sub(1)?)?;
        span.end.as_ref().is_none_or(|end| key < end.as_ref()).then_some(span)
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
