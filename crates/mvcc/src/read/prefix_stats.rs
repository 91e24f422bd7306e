//! Adds up the rows below a prefix, a page at a time. A page can end within the history of a key.

use backend::Family;
use bytes::Bytes;
use types::{KeyGroups, KeyRange, KeyStats, PrefixStatsPage, PrefixStatsQuery};

use crate::read::view::resolve_revision;
use crate::row::{self, ChangeKind, VersionRecord};
use crate::{Mvcc, ReadError, history};

/// A page ends after this many bytes of rows, which take some tens of milliseconds.
const SCANNED_BYTES_MAX: usize = 16 << 20;
/// What a row costs besides its bytes.
const ROW_BYTES: usize = 256;
/// A page also ends when its groups need this much memory.
const GROUP_BYTES_MAX: usize = 1 << 20;

impl Mvcc {
    /// One page of the sizes below a prefix.
    pub fn prefix_stats(&self, query: &PrefixStatsQuery) -> Result<PrefixStatsPage, ReadError> {
        self.prefix_stats_up_to(query, SCANNED_BYTES_MAX)
    }

    fn prefix_stats_up_to(
        &self,
        query: &PrefixStatsQuery,
        scanned_max: usize,
    ) -> Result<PrefixStatsPage, ReadError> {
        let view = self.view();
        let mut page = PrefixStatsPage {
            at: resolve_revision(query.at, view.revision, view.compacted)?,
            groups: KeyGroups::new(query.limit),
            ..PrefixStatsPage::default()
        };
        // The continuation is the last row that was counted. It comes from the client, and can only narrow the span.
        let last = query.continuation.as_ref();
        let mut span = history::row_span(&KeyRange::with_prefix(query.prefix.clone()));
        span.lower = span.lower.max(Some([last, &[0]].concat()));
        if span.upper.is_some() && span.lower >= span.upper {
            return Ok(page);
        }
        // The rows of a key begin with the newest, so the first one that is old enough is its state.
        let is_old_enough = |row_key| row::decode_position(row_key).map(|at| at.revision() <= page.at);
        let mut has_state = is_old_enough(last).unwrap_or(false);
        let mut current = row::user_key_prefix(last).unwrap_or_default().to_vec();
        let (mut key, mut scanned) = (Vec::new(), 0);
        let mut cursor = view.snapshot.scan_uncached(Family::Keys, &span);
        while let Some((row_key, record)) = cursor.row() {
            let prefix = row::user_key_prefix(row_key)?;
            if prefix != current {
                prefix.clone_into(&mut current);
                has_state = false;
            }
            row::unescape_user_key(prefix, &mut key)?;
            let (modified, version) =
                (row::decode_position(row_key)?.revision(), VersionRecord::decode(row_key, record)?);
            let is_state = modified <= page.at && !std::mem::replace(&mut has_state, true);
            let mut stats = KeyStats::default();
            if is_state && version.kind != ChangeKind::Deleted {
                stats = KeyStats::of_key(&key, version.value, version.version, version.lease != 0, modified);
            } else {
                stats.history_bytes = (key.len() + version.value.len()) as u64;
            }
            page.groups.add_key(query, &key, &stats);
            scanned += row_key.len() + record.len() + ROW_BYTES;
            if scanned >= scanned_max || page.groups.memory_bytes() >= GROUP_BYTES_MAX {
                page.continuation = Bytes::copy_from_slice(row_key);
                break;
            }
            cursor.step();
        }
        cursor.finish()?;
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::{Options, Store};
    use types::{DeleteRange, Key, LeaseId, Put, Revision};

    use super::*;

    /// At revision 2 to 8. A size of 0 deletes.
    const WRITES: [(&str, usize); 7] =
        [("a/\0x", 10), ("a/\0x", 20), ("a/y", 5), ("b/x", 100), ("b/x", 0), ("c", 7), ("a/\0x", 30)];

    fn keyspace() -> Mvcc {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
        let mvcc = Mvcc::open(Arc::clone(&store)).expect("opens");
        let mut writer = mvcc.begin_write();
        for (name, size) in WRITES {
            let (key, value) = (Key::new(name.into()).expect("not empty"), vec![1; size].into());
            if size == 0 {
                let delete = DeleteRange { range: KeyRange::single(key), prev_kv: false };
                writer.delete_range(&delete).expect("deleted");
            } else {
                let lease = LeaseId::default();
                let put = Put { key, value, lease, prev_kv: false, ignore_value: false, ignore_lease: false };
                writer.put(&put).expect("written");
            }
        }
        let mut batch = store.batch();
        writer.stage(&mut batch);
        store.write(batch).expect("written");
        writer.publish();
        mvcc
    }

    /// Each group as its name, its keys, their values' bytes and its history's bytes.
    fn measure(mvcc: &Mvcc, prefix: &'static str, at: u64, from: &[u8], scanned_max: usize) -> Vec<String> {
        let mut query = PrefixStatsQuery {
            prefix: prefix.into(),
            separator: "/".into(),
            depth: 1,
            at: Some(Revision(at)),
            continuation: Bytes::copy_from_slice(from),
            ..PrefixStatsQuery::default()
        };
        let mut all = KeyGroups::new(0);
        loop {
            let page = mvcc.prefix_stats_up_to(&query, scanned_max).expect("readable");
            for group in page.groups.finish().0 {
                all.add_group(&group.name, group.is_key, &group.stats);
            }
            query.continuation = page.continuation;
            if query.continuation.is_empty() {
                break;
            }
        }
        let line = |group: types::KeyGroup| {
            let KeyStats { keys, value_bytes, history_bytes, .. } = group.stats;
            format!("{} {keys} {value_bytes} {history_bytes}", group.name.escape_ascii())
        };
        all.finish().0.into_iter().map(line).collect()
    }

    #[test]
    fn live_data_and_history_are_counted_apart_wherever_pages_end() {
        let mvcc = keyspace();
        for scanned_max in [1, 2 * ROW_BYTES, usize::MAX] {
            assert_eq!(measure(&mvcc, "", 8, b"", scanned_max), ["a/ 2 35 38", "b/ 0 0 106", "c 1 7 0"]);
            assert_eq!(measure(&mvcc, "", 5, b"", scanned_max), ["a/ 2 25 48", "b/ 1 100 3", "c 0 0 8"]);
            assert_eq!(measure(&mvcc, "a/", 8, b"", scanned_max), ["a/\\x00x 1 30 38", "a/y 1 5 0"]);
        }
    }

    #[test]
    fn invented_continuation_never_leaves_the_prefix() {
        let mvcc = keyspace();
        for before in [&b"\0"[..], b"a", b"a/y\0\0", b"b/"] {
            assert_eq!(measure(&mvcc, "b/", 8, before, usize::MAX), ["b/x 0 0 106"]);
        }
        for after in [&b"b0"[..], b"c", &[0xff; 40]] {
            assert_eq!(measure(&mvcc, "b/", 8, after, usize::MAX), [""; 0]);
        }
    }
}
