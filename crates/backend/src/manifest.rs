//! RocksDB's manifest, which gets a record for each flush and compaction.
//!
//! When it is too large, the next flush or compaction first writes a new one with only the live files. That cannot be put off,
//! and its failure stops the store. So its size does not count as free space while it may be due.

use std::fs;

use crate::Store;

/// A manifest is replaced when it has reached this size, and also twice the size with which it began.
pub(crate) const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// What a manifest has beside the records of its files, at most.
const HEAD_BYTES: usize = 64 << 10;
/// What the record of a file has beside its first and last key, at most.
const RECORD_BYTES: usize = 256;

impl Store {
    /// The space to keep for a new manifest.
    pub(crate) fn next_manifest_bytes(&self) -> u64 {
        let files = self.db.live_files().unwrap_or_default();
        let keys = files.iter().flat_map(|file| [&file.start_key, &file.end_key]).flatten();
        let bytes = (keys.map(Vec::len).sum::<usize>() + files.len() * RECORD_BYTES + HEAD_BYTES) as u64;
        // Compactions can record every file again before the next measurement.
        let may_be_due =
            self.manifest_bytes().is_none_or(|current| current + 2 * bytes >= MANIFEST_BYTES_MAX as u64);
        if may_be_due { bytes } else { 0 }
    }

    fn manifest_bytes(&self) -> Option<u64> {
        let name = fs::read_to_string(self.db.path().join("CURRENT")).ok()?;
        Some(self.db.path().join(name.trim_end()).metadata().ok()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Family, Options, Span};

    #[test]
    fn manifest_stays_small_and_its_successor_fits_the_reserve() {
        const KEY_BYTES: usize = 200_000;
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path(), &Options::default()).expect("opened");
        assert_eq!(store.next_manifest_bytes(), 0);
        let mut replacements = 0;
        for step in 0..24 {
            let (before, reserve) = (store.manifest_bytes(), store.next_manifest_bytes());
            if step % 2 == 0 {
                let mut batch = store.batch();
                batch.put(Family::Keys, &vec![7; KEY_BYTES], &[step]);
                store.write(batch).and_then(|()| store.flush()).expect("flushed");
            } else {
                store.compact(Family::Keys, &Span::default());
            }
            if let Some(new) = store.manifest_bytes().filter(|new| Some(*new) < before) {
                // It also has the record of this step's file.
                assert!(new <= reserve + 2 * KEY_BYTES as u64, "{new} bytes, and a reserve of {reserve}");
                replacements += 1;
            }
        }
        assert!(replacements >= 2, "{replacements}");
    }
}
