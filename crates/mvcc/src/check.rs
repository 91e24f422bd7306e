//! A consistency check of the whole history, which reads every row once.
//!
//! Every change has a row in two column families. Instead of looking up each row in the other family, both families are
//! hashed, and only if the hashes differ are the unmatched rows searched.

use std::hash::{DefaultHasher, Hash, Hasher};

use backend::{Family, ReadSnapshot, Span, Store, StoreError};
use types::{LeaseId, Revision};

use crate::row::{self, ChangeKind, ChangePosition, EventRecord, VersionRecord};
use crate::{Damage, OpenError, read_revision_state, uncommitted};

/// The result of the check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The number of versions of all keys.
    pub versions: u64,
    /// The number of keys at the current revision.
    pub keys: u64,
    /// The damage found, up to the limit.
    pub damages: Vec<Damage>,
}

/// Reads every row of the history in a store that is not being written. Calls `leased` for every live key that is
/// attached to a lease. Returns at most `damages_max` damages. An error of the store ends the check.
pub fn check(
    store: &Store,
    damages_max: usize,
    leased: &mut dyn FnMut(LeaseId, &[u8]),
) -> Result<CheckReport, StoreError> {
    let (checked, snapshot) = (CheckReport::default(), store.snapshot());
    let mut check = Checker { checked, damages_max, revision: Revision(u64::MAX), is_open: false };
    match read_revision_state(store).and_then(|_| uncommitted::read_revision(&snapshot)) {
        Ok(stored) => (check.revision, check.is_open) = stored,
        Err(OpenError::Store(error)) => return Err(error),
        Err(OpenError::Damage(damage)) => check.add_damage(damage),
    }
    let of_keys = check.check_key_rows(&snapshot, leased)?;
    let of_revisions = check.check_revision_rows(&snapshot)?;
    if of_keys != of_revisions && check.checked.damages.is_empty() {
        check.find_orphan_versions(&snapshot)?;
        check.find_orphan_changes(&snapshot)?;
    }
    Ok(check.checked)
}

/// A summary of a family: the number of changes, and a hash over them that does not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ColumnFamilyDigest {
    rows: u64,
    hashes: u64,
}

impl ColumnFamilyDigest {
    fn add(&mut self, key: &[u8], at: ChangePosition, kind: ChangeKind) {
        // The seed is fixed, so both families have the same hash.
        let mut hasher = DefaultHasher::new();
        (key, at.main, at.sub, kind as u8).hash(&mut hasher);
        self.rows += 1;
        self.hashes = self.hashes.wrapping_add(hasher.finish());
    }
}

struct Checker {
    checked: CheckReport,
    damages_max: usize,
    /// The revision of the last change.
    revision: Revision,
    /// Whether there may be uncommitted rows after it.
    is_open: bool,
}

impl Checker {
    fn add_damage(&mut self, damage: Damage) {
        if self.checked.damages.len() < self.damages_max {
            self.checked.damages.push(damage);
        }
    }

    fn check_key_rows(
        &mut self,
        snapshot: &ReadSnapshot<'_>,
        leased: &mut dyn FnMut(LeaseId, &[u8]),
    ) -> Result<ColumnFamilyDigest, StoreError> {
        let mut sum = ColumnFamilyDigest::default();
        let (mut prefix, mut key) = (Vec::new(), Vec::new());
        let mut cursor = snapshot.scan_bulk(Family::Keys, &Span::default());
        while let Some((row_key, record)) = cursor.row() {
            self.checked.versions += 1;
            match self.decode_version(row_key, record, &mut key) {
                Ok((at, record)) if at.revision() > self.revision => sum.add(&key, at, record.kind),
                Ok((at, record)) => {
                    sum.add(&key, at, record.kind);
                    // The newest row of a key comes first.
                    let row_prefix = row::user_key_prefix(row_key).unwrap_or_default();
                    if row_prefix != prefix && record.kind != ChangeKind::Deleted {
                        self.checked.keys += 1;
                        if record.lease != 0 {
                            leased(LeaseId(record.lease), &key);
                        }
                    }
                    prefix.clear();
                    prefix.extend_from_slice(row_prefix);
                }
                Err(damage) => self.add_damage(damage),
            }
            cursor.step();
        }
        cursor.finish()?;
        Ok(sum)
    }

    fn decode_version<'r>(
        &self,
        row_key: &[u8],
        record: &'r [u8],
        key: &mut Vec<u8>,
    ) -> Result<(ChangePosition, VersionRecord<'r>), Damage> {
        let at = row::decode_position(row_key)?;
        row::unescape_user_key(row::user_key_prefix(row_key)?, key)?;
        if at.revision() > self.revision && !self.is_open {
            return Err(Damage::new("a row is newer than the current revision", Family::Keys, row_key));
        }
        Ok((at, VersionRecord::decode(row_key, record)?))
    }

    fn check_revision_rows(&mut self, snapshot: &ReadSnapshot<'_>) -> Result<ColumnFamilyDigest, StoreError> {
        let mut sum = ColumnFamilyDigest::default();
        let mut cursor = snapshot.scan_bulk(Family::Revisions, &Span::default());
        while let Some((row_key, record)) = cursor.row() {
            match EventRecord::decode(row_key, record) {
                Ok((at, event)) => sum.add(event.key, at, event.kind),
                Err(damage) => self.add_damage(damage),
            }
            cursor.step();
        }
        cursor.finish()?;
        Ok(sum)
    }

    /// Reports versions without a change row.
    fn find_orphan_versions(&mut self, snapshot: &ReadSnapshot<'_>) -> Result<(), StoreError> {
        let mut cursor = snapshot.scan_bulk(Family::Keys, &Span::default());
        while let Some((row_key, _)) = cursor.row() {
            let change = row::decode_position(row_key).map_or_default(ChangePosition::to_row_key);
            if snapshot.get(Family::Revisions, &change)?.is_none() {
                self.add_damage(Damage::new("a version whose change is missing", Family::Keys, row_key));
            }
            cursor.step();
        }
        cursor.finish()
    }

    /// Reports changes whose version is missing or of a different kind.
    fn find_orphan_changes(&mut self, snapshot: &ReadSnapshot<'_>) -> Result<(), StoreError> {
        let mut version = Vec::new();
        let mut cursor = snapshot.scan_bulk(Family::Revisions, &Span::default());
        while let Some((row_key, record)) = cursor.row() {
            if let Ok((at, event)) = EventRecord::decode(row_key, record) {
                row::row_key(event.key, at, &mut version);
                let found = snapshot.get(Family::Keys, &version)?;
                let kind = found.as_ref().and_then(|found| VersionRecord::decode(&version, found).ok());
                match kind.map(|record| record.kind) {
                    Some(kind) if kind == event.kind => {}
                    Some(_) => {
                        self.add_damage(Damage::new("a mismatched version", Family::Revisions, row_key));
                    }
                    None => self.add_damage(Damage::missing_row(Family::Keys, &version)),
                }
            }
            cursor.step();
        }
        cursor.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::Options;
    use types::{DeleteRange, Key, KeyRange, Put};

    use super::*;
    use crate::Mvcc;

    fn filled_store() -> Arc<Store> {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
        let mvcc = Mvcc::open(Arc::clone(&store)).expect("opens");
        let mut writer = mvcc.begin_write();
        for key in ["a", "b", "a"] {
            let put = Put {
                key: Key::new(key.as_bytes().to_vec().into()).expect("short"),
                value: "v".into(),
                lease: LeaseId::default(),
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            };
            writer.put(&put).expect("put");
        }
        let range = KeyRange::single(Key::new(b"b".as_slice().into()).expect("short"));
        writer.delete_range(&DeleteRange { range, prev_kv: false }).expect("deleted");
        let mut batch = store.batch();
        writer.stage(&mut batch);
        store.write(batch).expect("written");
        drop(writer.publish());
        drop(mvcc);
        store
    }

    fn damage_messages(store: &Store) -> Vec<String> {
        let checked = check(store, 10, &mut |_, _| ()).expect("readable");
        checked.damages.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn check_counts_intact_history_and_reports_damaged_rows() {
        let store = filled_store();
        let checked = check(&store, 10, &mut |_, _| ()).expect("readable");
        assert_eq!(checked, CheckReport { versions: 4, keys: 1, damages: Vec::new() });
        let mut version = Vec::new();
        row::row_key(b"a", ChangePosition::new(4, 0), &mut version);
        let record = store.get(Family::Keys, &version).expect("readable").expect("there").to_vec();
        let change = |batch: &mut backend::Batch<'_>| batch.delete(Family::Keys, &version);
        let write = |change: &dyn Fn(&mut backend::Batch<'_>)| {
            let mut batch = store.batch();
            change(&mut batch);
            store.write(batch).expect("written");
        };
        write(&change);
        assert!(
            damage_messages(&store)[0].contains("a row that must exist is missing"),
            "{:?}",
            damage_messages(&store)
        );
        write(&|batch| batch.put(Family::Keys, &version, &record[..record.len() - 1]));
        assert!(damage_messages(&store)[0].contains("the checksum of a record does not match"));
        write(&|batch| {
            batch.put(Family::Keys, &version, &record);
            batch.delete(Family::Revisions, &ChangePosition::new(4, 0).to_row_key());
        });
        assert!(
            damage_messages(&store)[0].contains("a version whose change is missing"),
            "{:?}",
            damage_messages(&store)
        );
    }
}
