//! The identity of a stopped etcd member, how far its WAL goes, and which members the cluster has at the end of that WAL.

use std::io::ErrorKind;
use std::path::Path;

use apply::Position;
use types::{ClusterId, Index, MemberId, MemberRecord, Term};

use crate::scan::Scan;
use crate::{DirImportError, EtcdDataDir};

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The cluster.
    pub cluster: ClusterId,
    /// The owner of the directory.
    pub member: MemberId,
    /// The highest term that it has seen.
    pub term: Term,
    /// It knew that the log is committed up to here.
    pub committed: Index,
    /// Its last entry, committed or not.
    pub last: Position,
    /// The last entry that its database or its snapshot has, as far as they record it.
    pub applied: Position,
    /// The first entry of each term after that of `applied`.
    pub later_terms: Vec<Position>,
    /// The members after the last entry, with the roles that they have in Raft, ordered by id.
    pub members: Vec<MemberRecord>,
    /// The members that were removed.
    pub removed: Vec<MemberId>,
}

/// Reads the newest snapshot and the WAL, and of the database only its position and its members. Fails if the files leave
/// open which members etcd has.
pub fn summarize(folder: &EtcdDataDir) -> Result<Summary, DirImportError> {
    let Scan { snapshot, wal: log, database: (path, _), applied, later_terms, last, records } =
        Scan::read(folder)?;
    let (replay, checked) = records.replay();
    let members =
        checked.and(replay.last.raft_members()).map_err(|error| DirImportError::refused(&path, error))?;
    // A restore by etcd 3.4 keeps the removed ids of the backup, which the new members may have.
    let removed = replay.last.removed.into_iter().filter(|id| !replay.last.roles.contains_key(id)).collect();
    Ok(Summary {
        cluster: ClusterId(log.identity.cluster),
        member: MemberId(log.identity.member),
        term: Term(log.hard_state.term).max(last.term),
        committed: Index(log.hard_state.commit.max(snapshot.index)),
        last,
        applied,
        later_terms,
        members,
        removed,
    })
}

/// The cluster and the member that own the WAL in `folder`, and how far it goes. Reads only its newest file, also beside a
/// running etcd.
pub fn read_wal_owner_and_last_index(folder: &Path) -> Result<(ClusterId, MemberId, Index), DirImportError> {
    let failed = |source| DirImportError::Io { path: folder.to_owned(), source };
    let files = std::fs::read_dir(folder).map_err(failed)?.flatten().map(|entry| entry.path());
    let newest = files.filter(|path| path.extension().is_some_and(|end| end == "wal")).max();
    let (identity, last) =
        crate::log::read_metadata_and_last_index(&newest.ok_or_else(|| failed(ErrorKind::NotFound.into()))?)?;
    Ok((ClusterId(identity.cluster), MemberId(identity.member), Index(last)))
}
