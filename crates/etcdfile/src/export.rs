//! Exports Kvorum's database as an etcd database file.

use std::io::Write;

use bolt::{WriteError, Writer};
use bytes::Bytes;
use mvcc::RevisionState;
use prost::Message;
use proto::{authpb, etcdserverpb};
use serde_json::json;
use snap::SnapshotHeader;
use store::{Store, StoreError};
use types::{Access, AlarmKind, MemberRecord};

use crate::revision::{self, EtcdRevision};
use crate::{buckets, key_bucket, kvorum_bucket, messages};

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
    Members(#[from] members::OpenError),
    /// The alarms cannot be read.
    #[error("cannot read the alarms")]
    Alarms(#[from] quota::OpenError),
}

/// Writes the whole `store` to `file` and completes it. Nothing else may write to the store meanwhile.
pub fn write<W: Write>(
    store: &Store,
    head: &SnapshotHeader,
    file: Writer<W>,
) -> Result<(W, bolt::FileLayout), ExportError> {
    write_with_history(store, head, None, file)
}

/// Like [`write()`], and records the history that the data belongs to.
pub fn write_with_history<W: Write>(
    store: &Store,
    head: &SnapshotHeader,
    history: Option<types::ClusterHistory>,
    file: Writer<W>,
) -> Result<(W, bolt::FileLayout), ExportError> {
    write_buckets(store, head, history, file, key_bucket::write)
}

/// The layout of the file that [`write_with_history`] writes. This is much faster than writing it to a sink.
pub fn measure_file_layout(
    store: &Store,
    head: &SnapshotHeader,
    history: Option<types::ClusterHistory>,
) -> Result<bolt::FileLayout, ExportError> {
    Ok(write_buckets(store, head, history, Writer::for_layout_pass(), key_bucket::measure)?.1)
}

fn write_buckets<W: Write>(
    store: &Store,
    head: &SnapshotHeader,
    history: Option<types::ClusterHistory>,
    mut file: Writer<W>,
    write_versions: fn(&Store, &mut Writer<W>) -> Result<(), ExportError>,
) -> Result<(W, bolt::FileLayout), ExportError> {
    // Buckets are ordered by name.
    write_alarms(store, &mut file)?;
    write_auth(store, &mut file)?;
    file.bucket(buckets::CLUSTER)?;
    file.bucket(buckets::KEY)?;
    write_versions(store, &mut file)?;
    kvorum_bucket::write_bucket(store, head, &mut file)?;
    if let Some(history) = history {
        file.bucket(buckets::KVORUM_HISTORY)?;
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
    let mut leases = lease::Leases::open(store)?.list();
    // etcd orders leases by their bytes, that is, as unsigned numbers.
    leases.sort_by_key(|(id, _)| id.0 as u64);
    for (id, terms) in leases {
        let message = messages::Lease { id: id.0, ttl: terms.ttl, remaining: terms.remaining };
        file.put(&id.0.to_be_bytes(), &message.encode_to_vec())?;
    }
    Ok(())
}

fn write_members<W: Write>(store: &Store, file: &mut Writer<W>) -> Result<(), ExportError> {
    let members = members::Members::open(store)?;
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
