//! Imports an etcd database file into Kvorum's database.

use backend::{Batch, Family, Store, StoreError};
use bolt::{BoltError, ReadAt, Reader, Row};
use bytes::Bytes;
use lease::{LeaseInfo, Leases, TTL_MAX_SECONDS};
use mvcc::{BulkImporter, Version, VersionData};
use prost::Message;
use proto::{authpb, etcdserverpb, mvccpb};
use types::{Access, Alarm, AlarmKind, Index, LeaseId, MemberId, Permission, Revision, Term};

use crate::{buckets, messages, revision};

/// The size of a batch in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// The position of an imported file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportReport {
    /// The last applied entry of etcd's log.
    pub index: Index,
    /// The term of that entry; 0 in files of etcd before 3.5.
    pub term: Term,
    /// The revision of the v3 keyspace.
    pub revision: Revision,
}

/// Why an import failed. Any data written so far must be discarded.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] BoltError),
    /// One of etcd's buckets is missing.
    #[error("the bucket `{0}` is missing")]
    Missing(&'static str),
    /// A row cannot be decoded.
    #[error("the row {row} in the bucket `{bucket}` is invalid")]
    Row {
        /// The bucket.
        bucket: &'static str,
        /// The key of the row, escaped.
        row: String,
    },
    /// The database cannot be written.
    #[error("cannot write the database")]
    Store(#[from] StoreError),
    /// The v3 keyspace cannot be written.
    #[error("cannot write the v3 keyspace")]
    Keyspace(#[from] mvcc::OpenError),
    /// The leases cannot be written.
    #[error("cannot write the leases")]
    Leases(#[from] lease::OpenError),
    /// A lease is invalid.
    #[error("the lease {0} cannot be imported")]
    Lease(LeaseId, #[source] lease::LeaseError),
    /// The alarms cannot be written.
    #[error("cannot write the alarms")]
    Alarms(#[from] quota::OpenError),
}

/// Imports the v3 history, leases, users, roles and alarms from `file` into an empty store, durably. Members are not
/// imported, and the caller must set the applied position.
pub fn import_etcd(file: &Reader<impl ReadAt>, store: &Store) -> Result<ImportReport, ImportError> {
    let meta = read_meta(file)?;
    let read_at = |offset, into: &mut [u8]| Ok(file.read_at(offset, into)?);
    let mut import = BulkImporter::new(store, &read_at);
    let last = import_keys(file, &mut import)?;
    let revision = last.max(meta.compacted.unwrap_or_default()).max(Revision::FIRST);
    let named = import.finish(revision, meta.compacted)?;
    let index = Index(meta.index.0.max(1));
    import_leases(file, store, index, named)?;
    import_auth(file, store)?;
    import_alarms(file, store)?;
    store.flush()?;
    Ok(ImportReport { index, term: meta.term, revision })
}

/// The last entry of etcd's log that was applied to `file`.
pub fn consistent_index(file: &Reader<impl ReadAt>) -> Result<Index, ImportError> {
    Ok(read_meta(file)?.index)
}

/// The version of the cluster that a file is from, such as `3.5.0`; empty if the file does not say.
pub fn cluster_version(file: &Reader<impl ReadAt>) -> Result<String, ImportError> {
    let Some(mut rows) = file.bucket(buckets::CLUSTER)? else { return Ok(String::new()) };
    while let Some(row) = rows.next_row()? {
        if row.key == buckets::CLUSTER_VERSION {
            return Ok(String::from_utf8_lossy(row.value).into_owned());
        }
    }
    Ok(String::new())
}

#[derive(Default)]
pub(crate) struct MetaBucket {
    index: Index,
    term: Term,
    pub(crate) compacted: Option<Revision>,
}

pub(crate) fn read_meta(file: &Reader<impl ReadAt>) -> Result<MetaBucket, ImportError> {
    let mut rows = file.bucket(buckets::META)?.ok_or(ImportError::Missing("meta"))?;
    let mut meta = MetaBucket::default();
    while let Some(Row { key, value, .. }) = rows.next_row()? {
        let bad = || row_error("meta", key);
        let number = || value.try_into().map(u64::from_be_bytes).map_err(|_| bad());
        match key {
            buckets::CONSISTENT_INDEX => meta.index = Index(number()?),
            buckets::TERM => meta.term = Term(number()?),
            buckets::FINISHED_COMPACTION | buckets::SCHEDULED_COMPACTION => {
                let (stamp, _) = revision::decode(value).ok_or_else(bad)?;
                meta.compacted = meta.compacted.max(Some(Revision(stamp.main.unsigned_abs())));
            }
            _ => {}
        }
    }
    Ok(meta)
}

/// Imports all versions of all keys. Returns the last revision.
pub(crate) fn import_keys(
    file: &Reader<impl ReadAt>,
    import: &mut BulkImporter<'_, ImportError>,
) -> Result<Revision, ImportError> {
    for_each_version(file, |version, value_offset| import.add(version, value_offset))
}

/// The revision up to which the history in `file` is compacted.
pub fn compacted_revision(file: &Reader<impl ReadAt>) -> Result<Option<Revision>, ImportError> {
    Ok(read_meta(file)?.compacted)
}

/// Visits all versions in the order of the changes, each with the offset of its value in the file, if it can be read from there.
/// Returns the last revision that has a row.
pub fn for_each_version<E: From<ImportError>>(
    file: &Reader<impl ReadAt>,
    mut visit: impl FnMut(&Version<'_>, Option<u64>) -> Result<(), E>,
) -> Result<Revision, E> {
    let mut rows =
        file.bucket(buckets::KEY).map_err(ImportError::File)?.ok_or(ImportError::Missing("key"))?;
    let (mut last, mut previous) = (Revision::default(), None);
    while let Some(Row { key: row, value, .. }) = rows.next_row().map_err(ImportError::File)? {
        if value.is_empty()
            && let Some((stamp, false)) = revision::decode(row)
        {
            // `etcdutl snapshot restore --bump-revision` raises the revision with a row that contains nothing.
            last = Revision(stamp.main.unsigned_abs());
            continue;
        }
        let message = Bytes::copy_from_slice(value);
        let read = || {
            let (stamp, is_tombstone) = revision::decode(row)?;
            let pair = mvccpb::KeyValue::decode(message.clone()).ok()?;
            let sub = u32::try_from(stamp.sub).ok()?;
            let numbers = (u64::try_from(pair.create_revision).ok()?, u64::try_from(pair.version).ok()?);
            let is_sound = !pair.key.is_empty() && (is_tombstone || (numbers.0 > 0 && numbers.1 > 0));
            is_sound.then_some((stamp.main.unsigned_abs(), sub, numbers, is_tombstone, pair))
        };
        let (main, sub, (create, version), is_tombstone, pair) =
            read().ok_or_else(|| row_error("key", row))?;
        // The keys of a put and a deletion with the same revision differ, so the file's order allows both.
        if previous.replace((main, sub)) == Some((main, sub)) {
            return Err(row_error("key", row).into());
        }
        let value_offset =
            rows.value_offset().zip(field_offset(&message, &pair.value)).map(|(row, value)| row + value);
        let held = VersionData { create, version, lease: pair.lease, value: &pair.value };
        visit(&Version { main, sub, key: &pair.key, held: (!is_tombstone).then_some(held) }, value_offset)?;
        last = Revision(main);
    }
    Ok(last)
}

/// Where a field begins in the message from which it was decoded, unless decoding has copied it.
fn field_offset(message: &Bytes, field: &Bytes) -> Option<u64> {
    let offset = field.as_ptr().addr().checked_sub(message.as_ptr().addr())?;
    (offset + field.len() <= message.len()).then_some(offset as u64)
}

/// `named` contains all leases that are attached to live keys. Missing ones are granted with the maximum TTL, because
/// etcd never removes such keys.
fn import_leases(
    file: &Reader<impl ReadAt>,
    store: &Store,
    born: Index,
    mut named: std::collections::BTreeSet<LeaseId>,
) -> Result<(), ImportError> {
    let leases = Leases::open(store)?;
    let mut batch = store.batch();
    let mut grant = |id: LeaseId, ttl: i64, remaining: i64| {
        let terms = LeaseInfo { ttl: ttl.min(TTL_MAX_SECONDS), remaining, born, deadline: None };
        leases.apply_grant(id, terms, &mut batch).map_err(|refusal| ImportError::Lease(id, refusal))
    };
    for_each_lease(file, |id, ttl, remaining| {
        named.remove(&id);
        grant(id, ttl, remaining)
    })?;
    for id in named {
        grant(id, TTL_MAX_SECONDS, 0)?;
    }
    Ok(store.write(batch)?)
}

/// Visits the leases in etcd's bucket, each with its TTL and with the seconds that remained at its last checkpoint.
pub fn for_each_lease(
    file: &Reader<impl ReadAt>,
    mut visit: impl FnMut(LeaseId, i64, i64) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let Some(mut rows) = file.bucket(buckets::LEASE)? else { return Ok(()) };
    while let Some(Row { key, value, .. }) = rows.next_row()? {
        let lease = messages::Lease::decode(value).map_err(|_| row_error("lease", key))?;
        visit(LeaseId(lease.id), lease.ttl, lease.remaining.max(0))?;
    }
    Ok(())
}

fn import_auth(file: &Reader<impl ReadAt>, store: &Store) -> Result<(), ImportError> {
    let mut batch = store.batch();
    let Some(mut rows) = file.bucket(buckets::AUTH)? else { return Ok(()) };
    let (mut enabled, mut revision) = (false, 1);
    while let Some(Row { key, value, .. }) = rows.next_row()? {
        match key {
            buckets::AUTH_ENABLED => enabled = value == [1],
            buckets::AUTH_REVISION => {
                let number: [u8; 8] = value.try_into().map_err(|_| row_error("auth", key))?;
                revision = u64::from_be_bytes(number).max(1);
            }
            _ => {}
        }
    }
    auth::stage_state(enabled, revision, &mut batch);
    if let Some(mut rows) = file.bucket(buckets::AUTH_ROLES)? {
        while let Some(Row { key, value, .. }) = rows.next_row()? {
            let role = read_role(value).ok_or_else(|| row_error("authRoles", key))?;
            auth::stage_role(role, &mut batch);
        }
    }
    if let Some(mut rows) = file.bucket(buckets::AUTH_USERS)? {
        while let Some(Row { key, value, .. }) = rows.next_row()? {
            let user = read_user(value).ok_or_else(|| row_error("authUsers", key))?;
            auth::stage_user(user, &mut batch);
        }
    }
    Ok(store.write(batch)?)
}

fn read_role(row: &[u8]) -> Option<auth::RoleRecord> {
    let role = authpb::Role::decode(row).ok()?;
    let permission = |granted: authpb::Permission| {
        use authpb::permission::Type;
        let access = match Type::try_from(granted.perm_type).ok()? {
            Type::Read => Access::Read,
            Type::Write => Access::Write,
            Type::Readwrite => Access::ReadWrite,
        };
        Some(Permission { access, key: granted.key, range_end: granted.range_end })
    };
    let permissions = role.key_permission.into_iter().map(permission).collect::<Option<_>>()?;
    Some(auth::RoleRecord { name: utf8_string(&role.name)?, permissions })
}

fn read_user(row: &[u8]) -> Option<auth::UserRecord> {
    let user = authpb::User::decode(row).ok()?;
    let has_none = user.options.is_some_and(|options| options.no_password);
    let hash = if has_none { None } else { Some(utf8_string(&user.password)?) };
    Some(auth::UserRecord { name: utf8_string(&user.name)?, hash, roles: user.roles.into_iter().collect() })
}

fn utf8_string(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec()).ok()
}

fn import_alarms(file: &Reader<impl ReadAt>, store: &Store) -> Result<(), ImportError> {
    let Some(mut rows) = file.bucket(buckets::ALARM)? else { return Ok(()) };
    let alarms = quota::Alarms::open(store)?;
    let mut batch = store.batch();
    while let Some(Row { key, .. }) = rows.next_row()? {
        let alarm = etcdserverpb::AlarmMember::decode(key).map_err(|_| row_error("alarm", key))?;
        let kind = match etcdserverpb::AlarmType::try_from(alarm.alarm) {
            Ok(etcdserverpb::AlarmType::Nospace) => AlarmKind::NoSpace,
            Ok(etcdserverpb::AlarmType::Corrupt) => AlarmKind::Corrupt,
            Ok(etcdserverpb::AlarmType::None) | Err(_) => continue,
        };
        alarms.apply_alarm(true, Alarm { member: MemberId(alarm.member_id), kind }, &mut batch);
    }
    Ok(store.write(batch)?)
}

pub(crate) fn row_error(bucket: &'static str, key: &[u8]) -> ImportError {
    ImportError::Row { bucket, row: key.escape_ascii().to_string() }
}

/// Writes rows to a store in batches.
pub struct BatchWriter<'s> {
    store: &'s Store,
    batch: Batch<'s>,
    bytes: usize,
}

impl<'s> BatchWriter<'s> {
    /// Begins with an empty batch.
    pub fn new(store: &'s Store) -> Self {
        Self { store, batch: store.batch(), bytes: 0 }
    }

    /// Adds a row, and writes the batch if it is full.
    pub fn put(&mut self, family: Family, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.batch.put(family, key, value);
        self.bytes += key.len() + value.len();
        if self.bytes >= BATCH_BYTES {
            self.store.write(std::mem::replace(&mut self.batch, self.store.batch()))?;
            self.bytes = 0;
        }
        Ok(())
    }

    /// Writes the last batch.
    pub fn finish(self) -> Result<(), StoreError> {
        self.store.write(self.batch)
    }
}

#[cfg(test)]
mod tests {

    use backend::Options;
    use bolt::Writer;

    use super::*;
    use crate::revision::{EtcdRevision, encode};

    /// The content of an etcd database after `etcdutl snapshot restore --bump-revision=1000 --mark-compacted`.
    fn write_test_database<W: std::io::Write>(mut file: Writer<W>) -> (W, bolt::FileLayout) {
        let pair = mvccpb::KeyValue {
            key: "k".into(),
            value: "v".into(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: 0,
        };
        file.bucket(buckets::KEY).expect("written");
        file.put(&encode(EtcdRevision { main: 2, sub: 0 }, false), &pair.encode_to_vec()).expect("written");
        let bumped = encode(EtcdRevision { main: 1002, sub: 0 }, false);
        file.put(&bumped, b"").expect("written");
        file.bucket(buckets::META).expect("written");
        file.put(buckets::CONSISTENT_INDEX, &9_u64.to_be_bytes()).expect("written");
        file.put(buckets::SCHEDULED_COMPACTION, &bumped).expect("written");
        file.finish().expect("written")
    }

    /// A file with these changes, each with its key and, unless it is a deletion, its value. Its pages are full.
    fn bolt_db_with_revisions(changes: &[(Vec<u8>, Option<Vec<u8>>)]) -> Vec<u8> {
        fn write_test_database<W: std::io::Write>(
            mut file: Writer<W>,
            changes: &[(Vec<u8>, Option<Vec<u8>>)],
        ) -> (W, bolt::FileLayout) {
            file.bucket(buckets::KEY).expect("written");
            for (sub, (key, value)) in (0..).zip(changes) {
                let mut pair = mvccpb::KeyValue { key: key.clone().into(), ..Default::default() };
                if let Some(value) = value {
                    (pair.create_revision, pair.mod_revision, pair.version) = (2, 2, 2);
                    pair.value = value.clone().into();
                }
                let row = encode(EtcdRevision { main: 2, sub }, value.is_none());
                file.put(&row, &pair.encode_to_vec()).expect("written");
            }
            file.bucket(buckets::META).expect("written");
            file.finish().expect("written")
        }
        let (_, measured) = write_test_database(Writer::for_layout_pass(), changes);
        write_test_database(Writer::begin(Vec::new(), measured).expect("written"), changes).0
    }

    #[test]
    fn import_keeps_data_and_db_size_stays_within_file_size() {
        let mut state = 1_u64;
        let mut random = |bytes: usize| -> Vec<u8> {
            let mut next = || {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 56) as u8
            };
            (0..bytes).map(|_| next()).collect()
        };
        // The bytes of a key, whether every other one is zero, the bytes of a value, and the number of changes.
        for shape @ (key_bytes, has_zeros, value_bytes, count) in [
            (200, false, Some(0), 5000),
            (4000, true, Some(0), 300),
            (3, false, Some(1), 20_000),
            (1, false, Some(0), 20_000),
            (3, true, None, 20_000),
            (20, false, Some(100_000), 20),
        ] {
            let mut change = || {
                let mut key = random(key_bytes);
                key.iter_mut().step_by(2).filter(|_| has_zeros).for_each(|byte| *byte = 0);
                (key, value_bytes.map(&mut random))
            };
            let changes: Vec<_> = (0..count).map(|_| change()).collect();
            let file = Reader::open(bolt_db_with_revisions(&changes)).expect("a database");
            let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
            import_etcd(&file, &store).expect("imported");
            let (counted, physical) = (store.db_size_bytes(), store.size_bytes());
            assert!(counted <= file.bytes(), "{shape:?}: {counted} of {} bytes", file.bytes());
            assert!(physical <= 4 * counted, "{shape:?}: {physical} bytes count as {counted}");
            let mut found = Vec::new();
            let visited = mvcc::for_each_version::<()>(&store, &mut |version| {
                found.push((version.key.to_vec(), version.held.map(|held| held.value.to_vec())));
                std::ops::ControlFlow::Continue(())
            });
            assert!(visited.is_ok() && found == changes, "{shape:?}");
        }
    }

    #[test]
    fn bumped_revision_is_imported_without_a_key() {
        let (_, measured) = write_test_database(Writer::for_layout_pass());
        let (bytes, _) = write_test_database(Writer::begin(Vec::new(), measured).expect("written"));
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let taken = import_etcd(&Reader::open(bytes).expect("a database"), &store).expect("imported");
        assert_eq!((taken.revision, taken.index), (Revision(1002), Index(9)));
        let mvcc = mvcc::Mvcc::open(std::sync::Arc::new(store)).expect("opens");
        assert_eq!((mvcc.revision(), mvcc.key_count()), (Revision(1002), 1));
    }
}
