//! Estimates from a sample of rows which keys use the most space. Only for display, because it is not exact.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use backend::{Family, Span};
use bytes::Bytes;

use crate::row::{self, ChangeKind, VersionRecord};
use crate::{Mvcc, ReadError};

/// The number of positions in the key range from which the sample is taken.
const SAMPLE_POINTS_MAX: usize = 64;
/// The maximum number of prefixes that are counted separately.
const PREFIXES_MAX: usize = 1_000;
/// Only slashes within this many bytes are considered. A key without any belongs to no prefix.
const PREFIX_BYTES_MAX: usize = 64;

/// The size of rows in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceUsage {
    /// Current versions.
    pub live: u64,
    /// Old versions: replaced or deleted, but not compacted yet.
    pub history: u64,
}

/// The result of a sample.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefixSample {
    /// All rows in the sample.
    pub whole: SpaceUsage,
    /// The rows by the first two parts of their keys (`/a/b/` for `/a/b/c`), largest first.
    pub prefixes: Vec<(Bytes, SpaceUsage)>,
}

impl PrefixSample {
    /// The percentage of old versions.
    pub fn history_percent(&self) -> u64 {
        percent(self.whole.history, self.whole.live + self.whole.history)
    }

    /// The same prefixes, grouped by the first part (`/a/`).
    pub fn usage_by_first_segment(&self) -> Vec<(Bytes, SpaceUsage)> {
        let mut merged: BTreeMap<Bytes, SpaceUsage> = BTreeMap::new();
        for (prefix, usage) in &self.prefixes {
            let slash = prefix.iter().skip(1).position(|byte| *byte == b'/');
            let whole = merged.entry(prefix.slice(..slash.map_or(0, |at| at + 2))).or_default();
            whole.live += usage.live;
            whole.history += usage.history;
        }
        sort_by_size(merged)
    }

    /// The percentage that a prefix uses.
    pub fn share_percent(&self, usage: &SpaceUsage) -> u64 {
        percent(usage.live + usage.history, self.whole.live + self.whole.history)
    }
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

impl Mvcc {
    /// Samples about `rows_max` rows, spread over all keys.
    pub fn sample_prefixes(&self, rows_max: usize) -> Result<PrefixSample, ReadError> {
        let points = self.store.split_points(Family::Keys, SAMPLE_POINTS_MAX)?;
        let rows_each = rows_max / (points.len() + 1);
        let mut by_prefix: BTreeMap<Bytes, SpaceUsage> = BTreeMap::new();
        let mut whole = SpaceUsage::default();
        let bounds = |at: usize| Span {
            lower: at.checked_sub(1).and_then(|before| points.get(before).cloned()),
            upper: points.get(at).cloned(),
        };
        let snapshot = self.store.snapshot();
        let mut key = Vec::new();
        for at in 0..=points.len() {
            let span = bounds(at);
            let mut cursor = snapshot.scan_uncached(Family::Keys, &span);
            for _ in 0..rows_each {
                let Some((row_key, record)) = cursor.row() else { break };
                row::unescape_user_key(row::user_key_prefix(row_key)?, &mut key)?;
                let position = row::decode_position(row_key)?;
                let kind = VersionRecord::decode(row_key, record)?.kind;
                let current = self.state.read().index.get(&key);
                let is_live =
                    kind != ChangeKind::Deleted && current.is_some_and(|meta| meta.modified == position);
                let prefix = Bytes::copy_from_slice(two_segment_prefix(&key));
                let prefix = match by_prefix.len() {
                    PREFIXES_MAX.. if !by_prefix.contains_key(&prefix) => Bytes::new(),
                    _ => prefix,
                };
                let bytes = (row_key.len() + record.len()) as u64;
                for usage in [&mut whole, by_prefix.entry(prefix).or_default()] {
                    *(if is_live { &mut usage.live } else { &mut usage.history }) += bytes;
                }
                cursor.step();
            }
            cursor.finish()?;
        }
        Ok(PrefixSample { whole, prefixes: sort_by_size(by_prefix) })
    }
}

/// Sorts by size, largest first.
fn sort_by_size(prefixes: BTreeMap<Bytes, SpaceUsage>) -> Vec<(Bytes, SpaceUsage)> {
    let mut prefixes: Vec<_> = prefixes.into_iter().collect();
    prefixes.sort_by_key(|(_, usage)| Reverse(usage.live + usage.history));
    prefixes
}

/// The key up to and including the second slash after its first byte, or the first one if there is no second.
fn two_segment_prefix(key: &[u8]) -> &[u8] {
    let mut slashes =
        key.iter().enumerate().skip(1).take(PREFIX_BYTES_MAX).filter(|(_, byte)| **byte == b'/');
    let first = slashes.next();
    let end = slashes.next().or(first).map_or(0, |(at, _)| at + 1);
    key.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::{Options, Store};
    use types::{DeleteRange, Key, KeyRange, LeaseId, Put};

    use super::*;

    #[test]
    fn prefix_is_first_two_path_segments() {
        for (key, expect) in [
            ("/registry/events/ns/a", "/registry/events/"),
            ("/registry/a", "/registry/"),
            ("a/b/c/d", "a/b/"),
            ("a", ""),
            ("/a", ""),
            ("", ""),
        ] {
            assert_eq!(two_segment_prefix(key.as_bytes()), expect.as_bytes(), "{key}");
        }
    }

    #[test]
    fn sample_separates_live_from_history_per_prefix() {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
        let mvcc = Mvcc::open(Arc::clone(&store)).expect("opens");
        let key = |name: &str| Key::new(Bytes::copy_from_slice(name.as_bytes())).expect("not empty");
        let put = |name: &str| Put {
            key: key(name),
            value: vec![7; 1000].into(),
            lease: LeaseId::default(),
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let mut writer = mvcc.begin_write();
        for _ in 0..9 {
            writer.put(&put("/often/1/x")).expect("written");
        }
        for name in ["/seldom/1/x", "/seldom/1/y", "/gone/1/x"] {
            writer.put(&put(name)).expect("written");
        }
        let delete = DeleteRange { range: KeyRange::single(key("/gone/1/x")), prev_kv: false };
        writer.delete_range(&delete).expect("deleted");
        let mut batch = store.batch();
        writer.stage(&mut batch);
        store.write(batch).expect("written");
        writer.publish();
        let sample = mvcc.sample_prefixes(1_000).expect("readable");
        let names: Vec<_> = sample.prefixes.iter().map(|(prefix, _)| prefix.as_ref()).collect();
        assert_eq!(names, [&b"/often/1/"[..], b"/seldom/1/", b"/gone/1/"]);
        let (live, history) = (sample.whole.live / 1000, sample.whole.history / 1000);
        assert_eq!((live, history), (3, 9), "{sample:?}");
        assert_eq!(sample.history_percent(), 75);
        assert_eq!(sample.prefixes[2].1.live, 0, "a deleted key is history");
        assert_eq!(sample.usage_by_first_segment()[0].0.as_ref(), b"/often/");
    }
}
