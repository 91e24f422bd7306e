//! Exports Kvorum's database as an etcd database file.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use backend::{Store, StoreError};
use bolt::{WriteError, Writer};
use bytes::Bytes;
use mvcc::RevisionState;
use prost::Message;
use proto::{authpb, etcdserverpb};
use serde_json::json;
use snap::SnapshotHeader;
use types::{Access, AlarmKind, MemberRecord};

use crate::external_sort::{SortedRows, Sorter};
use crate::revision::{self, EtcdRevision};
use crate::{buckets, key_bucket, kvorum_bucket, messages, pipeline};

/// From this average size of a version on, a block has so few that lookups are as cheap as a sort, even if each reads the disk.
/// On a cloud volume, an operation takes as long as 40 KB, and a sort moves each byte almost three times.
const SORTED_UNCACHED_VERSION_BYTES_MAX: u64 = 16 << 10;

/// Why an export failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The file cannot be written.
    #[error(transparent)]
    File(#[from] WriteError),
    /// The database cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The v3 keyspace cannot be read.
    #[error("cannot read the v3 keyspace")]
    Keyspace(#[from] mvcc::OpenError),
    /// The leases cannot be read.
    #[error("cannot read the leases")]
    Leases(#[from] lease::OpenError),
    /// Users and roles cannot be read.
    #[error("cannot read users and roles")]
    Auth(#[from] auth::OpenError),
    /// The members cannot be read.
    #[error("cannot read the members")]
    Members(#[from] membership::OpenError),
    /// The alarms cannot be read.
    #[error("cannot read the alarms")]
    Alarms(#[from] quota::OpenError),
}

/// Where and when a member has taken a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Provenance {
    /// The history of its cluster.
    pub history: types::ClusterHistory,
    /// The member's clock, in nanoseconds since 1970.
    pub taken_ns: i64,
}

/// An export whose file is measured, so that it can be written as a stream. The store must not change meanwhile.
pub struct PreparedExport {
    head: SnapshotHeader,
    provenance: Option<Provenance>,
    layout: bolt::FileLayout,
    versions: u64,
    scan_time: Duration,
    sorted: Option<SortedRows>,
}

impl PreparedExport {
    /// Measures the file that [`Self::write`] writes. This is much faster than writing it to a sink. Fails as soon as
    /// `is_wanted` returns false.
    pub fn measure(
        store: &Store,
        head: &SnapshotHeader,
        provenance: Option<Provenance>,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Self, ExportError> {
        let (mut versions, mut scan_time) = (0, Duration::ZERO);
        let (_, layout) = write_buckets(store, head, provenance, Writer::for_layout_pass(), |file| {
            key_bucket::measure(store, file, is_wanted).map(|found| (versions, scan_time) = found)
        })?;
        Ok(Self { head: *head, provenance, layout, versions, scan_time, sorted: None })
    }

    /// The length of the file.
    pub fn file_bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Times a sample of lookups, and returns whether [`Self::sort`] can be faster than all of them.
    pub fn plan_sort(&mut self, store: &Store) -> Result<bool, ExportError> {
        // Besides its writes, a sort scans the database, and then its own file.
        Ok(self.file_bytes() < self.versions.saturating_mul(SORTED_UNCACHED_VERSION_BYTES_MAX)
            && mvcc::estimate_lookup_time(store, self.versions)? > 2 * self.scan_time)
    }

    /// Sorts the versions into the empty file `temporary`, which grows to about [`Self::file_bytes`]. Gives up if it cannot
    /// be written, or as soon as `has_space` returns false: the versions are then looked up. Returns whether they are sorted.
    pub fn sort(
        &mut self,
        store: &Store,
        temporary: File,
        has_space: &dyn Fn() -> bool,
    ) -> Result<bool, ExportError> {
        let sorter = Sorter::new(temporary, store.memory_bytes().saturating_mul(2), has_space);
        self.sorted = key_bucket::sort(store, sorter)?;
        Ok(self.sorted.is_some())
    }

    /// Writes the file to `sink`. A second thread reads the rows meanwhile.
    pub fn write<W: Write>(&self, store: &Store, mut sink: W) -> Result<W, ExportError> {
        pipeline::write_concurrently(&mut sink, |pipe| {
            let file = Writer::begin(pipe, self.layout)?;
            let written =
                write_buckets(store, &self.head, self.provenance, file, |file| match &self.sorted {
                    Some(sorted) => Ok(key_bucket::write_sorted(sorted, file)?),
                    None => key_bucket::write(store, file, &|| true).map(drop),
                });
            written.map(drop)
        })?;
        Ok(sink)
    }
}

fn write_buckets<W: Write>(
    store: &Store,
    head: &SnapshotHeader,
    provenance: Option<Provenance>,
    mut file: Writer<W>,
    write_versions: impl FnOnce(&mut Writer<W>) -> Result<(), ExportError>,
) -> Result<(W, bolt::FileLayout), ExportError> {
    // Buckets are ordered by name.
    write_alarms(store, &mut file)?;
    write_auth(store, &mut file)?;
    file.bucket(buckets::CLUSTER)?;
    file.bucket(buckets::KEY)?;
    write_versions(&mut file)?;
    kvorum_bucket::write_bucket(store, head, &mut file)?;
    if let Some(Provenance { history, taken_ns }) = provenance {
        // Unlike a row, the sequence number is not in the hash of `snapshot status`, which is equal for equal data.
        file.bucket_with_sequence(buckets::KVORUM_HISTORY, taken_ns.cast_unsigned())?;
        file.put(buckets::KVORUM_HISTORY, &history.encode())?;
    }
    write_leases(store, &mut file)?;
    write_members(store, &mut file)?;
    write_meta(store, head, &mut file)?;
    Ok(file.finish()?)
}

fn write_alarms<W: Write>(store: &Store, file: &mut Writer<W>) -> Result<(), ExportError> {
    file.bucket(buckets::ALARM)?;
    let alarms = quota::Alarms::open(store)?.list().into_iter().map(|alarm| {
        let kind = match alarm.kind {
            AlarmKind::NoSpace => etcdserverpb::AlarmType::Nospace,
            AlarmKind::Corrupt => etcdserverpb::AlarmType::Corrupt,
        };
        etcdserverpb::AlarmMember { member_id: alarm.member.0, alarm: kind.into() }.encode_to_vec()
    });
    // The key is the encoded message, and the value is empty.
    let mut alarms: Vec<Vec<u8>> = alarms.collect();
    alarms.sort_unstable();
    alarms.iter().try_for_each(|alarm| file.put(alarm, &[]))?;
    Ok(())
}

fn write_auth<W: Write>(store: &Store, file: &mut Writer<W>) -> Result<(), ExportError> {
    let auth = auth::Auth::open(store)?;
    file.bucket(buckets::AUTH)?;
    file.put(buckets::AUTH_ENABLED, &[u8::from(auth.is_enabled())])?;
    file.put(buckets::AUTH_REVISION, &auth.revision().to_be_bytes())?;
    file.bucket(buckets::AUTH_ROLES)?;
    for role in auth.role_records() {
        let permission = |permission: types::Permission| {
            use authpb::permission::Type;
            let kind = match permission.access {
                Access::Read => Type::Read,
                Access::Write => Type::Write,
                Access::ReadWrite => Type::Readwrite,
            };
            let types::Permission { key, range_end, .. } = permission;
            authpb::Permission { perm_type: kind.into(), key, range_end }
        };
        let message = authpb::Role {
            name: Bytes::from(role.name.clone()),
            key_permission: role.permissions.into_iter().map(permission).collect(),
        };
        file.put(role.name.as_bytes(), &message.encode_to_vec())?;
    }
    file.bucket(buckets::AUTH_USERS)?;
    for user in auth.user_records() {
        let message = authpb::User {
            name: Bytes::from(user.name.clone()),
            options: Some(authpb::UserAddOptions { no_password: user.hash.is_none() }),
            password: Bytes::from(user.hash.unwrap_or_default()),
            roles: user.roles.into_iter().collect(),
        };
        file.put(user.name.as_bytes(), &message.encode_to_vec())?;
    }
    Ok(())
}

fn write_leases<W: Write>(store: &Store, file: &mut Writer<W>) -> Result<(), ExportError> {
    file.bucket(buckets::LEASE)?;
    // etcd orders leases by their bytes, that is, as unsigned numbers.
    for is_negative in [false, true] {
        lease::Leases::for_each_stored(store, |id, terms| {
            if id.0.is_negative() == is_negative {
                let message = messages::Lease { id: id.0, ttl: terms.ttl, remaining: terms.remaining };
                file.put(&id.0.to_be_bytes(), &message.encode_to_vec())?;
            }
            Ok::<_, ExportError>(())
        })?;
    }
    Ok(())
}

fn write_members<W: Write>(store: &Store, file: &mut Writer<W>) -> Result<(), ExportError> {
    let members = membership::Members::open(store)?;
    let named = |record: MemberRecord| (format!("{:x}", record.id.0), record);
    let mut list: Vec<(String, MemberRecord)> = members.list().into_iter().map(named).collect();
    list.sort_by(|one, other| one.0.cmp(&other.0));
    file.bucket(buckets::MEMBERS)?;
    for (name, record) in list {
        let mut object = json!({ "id": record.id.0, "peerURLs": record.peer_urls, "name": record.name });
        if record.learner {
            object["isLearner"] = true.into();
        }
        if !record.client_urls.is_empty() {
            object["clientURLs"] = record.client_urls.into();
        }
        file.put(name.as_bytes(), object.to_string().as_bytes())?;
    }
    let mut removed: Vec<String> = members.removed_ids().iter().map(|id| format!("{:x}", id.0)).collect();
    removed.sort_unstable();
    file.bucket(buckets::MEMBERS_REMOVED)?;
    removed.iter().try_for_each(|name| file.put(name.as_bytes(), b"removed"))?;
    Ok(())
}

fn write_meta<W: Write>(
    store: &Store,
    head: &SnapshotHeader,
    file: &mut Writer<W>,
) -> Result<(), ExportError> {
    let RevisionState { compacted, is_swept, .. } = mvcc::read_revision_state(store)?;
    let compacted = compacted.filter(|compacted| compacted.0 > 0);
    let compacted = compacted
        .map(|compacted| revision::encode(EtcdRevision { main: compacted.to_wire(), sub: 0 }, false));
    file.bucket(buckets::META)?;
    file.put(buckets::CONSISTENT_INDEX, &head.id.index.0.to_be_bytes())?;
    if let Some(compacted) = &compacted {
        // Without `finishedCompactRev`, etcd resumes the compaction at startup.
        if is_swept {
            file.put(buckets::FINISHED_COMPACTION, compacted)?;
        }
        file.put(buckets::SCHEDULED_COMPACTION, compacted)?;
    }
    file.put(buckets::STORAGE_VERSION, types::SNAPSHOT_STORAGE_VERSION.as_bytes())?;
    file.put(buckets::TERM, &head.id.term.0.to_be_bytes())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use mvcc::{Importer, Version, VersionData};
    use snap::SnapshotId;
    use types::{ClusterId, Index, MemberId, Revision, Term};

    use super::*;

    fn store_with_history() -> (Store, SnapshotHeader) {
        let store = Store::open_in_memory(&backend::Options::in_memory()).expect("opens");
        let mut importer = Importer::new(&store);
        for change in 0..2000_u32 {
            let (key, value) =
                ((change * 7919 % 500).to_be_bytes(), vec![change as u8; change as usize % 300]);
            let held =
                (change % 9 != 0).then_some(VersionData { create: 2, version: 2, lease: 0, value: &value });
            let version = Version { main: u64::from(2 + change / 300), sub: change % 300, key: &key, held };
            importer.add(&version).expect("added");
        }
        importer.finish_with_changes(Revision(8), None, &mut drop).expect("imported");
        let id = SnapshotId { index: Index(9), term: Term(1) };
        (store, SnapshotHeader { cluster: ClusterId(1), member: MemberId(2), id, revision: Revision(8) })
    }

    #[test]
    fn measuring_ends_when_nobody_wants_the_file() {
        let ((store, head), asked) = (store_with_history(), std::cell::Cell::new(0));
        let measured = PreparedExport::measure(&store, &head, None, &|| asked.replace(asked.get() + 1) < 100);
        assert!(matches!(measured, Err(ExportError::File(WriteError::Io(_)))));
        assert!(asked.get() < 110, "{} of 2000 versions were read", asked.get());
    }

    #[test]
    fn sorted_and_looked_up_versions_give_the_same_file() {
        let (store, head) = store_with_history();
        let mut export = PreparedExport::measure(&store, &head, None, &|| true).expect("measured");
        let looked_up = export.write(&store, Vec::new()).expect("written");
        assert_eq!(looked_up.len() as u64, export.file_bytes());
        for has_space in [true, false] {
            let temporary = tempfile::tempfile().expect("created");
            assert_eq!(export.sort(&store, temporary, &|| has_space).expect("readable"), has_space);
            assert!(export.write(&store, Vec::new()).expect("written") == looked_up);
        }
    }

    #[test]
    fn sort_is_planned_only_if_lookups_take_longer_than_its_scans() {
        let (store, head) = store_with_history();
        let mut export = PreparedExport::measure(&store, &head, None, &|| true).expect("measured");
        for (scan_time, is_planned) in [(Duration::from_hours(1000), false), (Duration::ZERO, true)] {
            export.scan_time = scan_time;
            assert_eq!(export.plan_sort(&store).expect("readable"), is_planned);
        }
    }
}
