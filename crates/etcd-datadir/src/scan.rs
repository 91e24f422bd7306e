//! The first pass over a data directory: which snapshot and database count, how far the log goes, and the members.

use std::fs::File;
use std::path::PathBuf;

use apply::Position;
use types::{Index, Term};

use crate::database::{self, DatabaseFile};
use crate::log::EtcdWal;
use crate::membership::{Change, Membership, Records};
use crate::request::{self, EntryRequest, V2RequestEffect};
use crate::snapshot::{self, V2Snapshot};
use crate::{DirImportError, EtcdDataDir};

/// See the module documentation.
pub(crate) struct Scan {
    pub(crate) snapshot: V2Snapshot,
    pub(crate) wal: EtcdWal,
    pub(crate) database: (PathBuf, File),
    /// The last entry that the database or the snapshot has, as far as they record it.
    pub(crate) applied: Position,
    /// The first entry of each term after that of `applied`.
    pub(crate) later_terms: Vec<Position>,
    pub(crate) last: Position,
    pub(crate) records: Records,
}

impl Scan {
    pub(crate) fn read(folder: &EtcdDataDir) -> Result<Self, DirImportError> {
        let (path, file) = &folder.database;
        let unsupported = |error| DirImportError::refused(path, error);
        // This comes first, because the other files of a later version would look damaged.
        database::read_version(&DatabaseFile::open(path, file)?)?.check_not_newer().map_err(unsupported)?;

        let (snapshot, wal) = snapshot::load_with_wal(folder)?;
        let (path, file) = database::open_database(folder, snapshot.index)?;
        let database = DatabaseFile::open(&path, &file)?;
        let index = etcd_snapshot::consistent_index(&database)?;
        let mut records = Records {
            snapshot: Membership::from_snapshot(&snapshot)?,
            database: (index.0 > snapshot.index).then(|| database::read_membership(&database)).transpose()?,
            database_version: database::read_version(&database)?,
            ..Records::default()
        };
        let mut last = Position { index: Index(snapshot.index), term: Term(snapshot.term) };
        let (mut applied, mut later_terms) = (last, Vec::new());
        for at in 0..wal.len() {
            let Some(entry) = wal.entry(at)? else { break };
            let position = Position { index: Index(entry.index), term: Term(entry.term) };
            if position.index <= index {
                applied = position;
            } else if position.term != last.term {
                later_terms.push(position);
            }
            last = position;
            let invalid = || DirImportError::Entry(entry.index);
            if let EntryRequest::V2(V2RequestEffect::Cluster) =
                request::decode_entry(&entry).ok_or_else(invalid)?
            {
                let changes = if position == applied { &mut records.applied } else { &mut records.unapplied };
                changes.push(Change::from_entry(&entry).ok_or_else(invalid)?);
            }
        }
        records.cluster_version().check_not_newer().map_err(unsupported)?;
        if last.index < index {
            return Err(DirImportError::Short { log: last.index.0, database: index.0 });
        }
        Ok(Self { snapshot, wal, database: (path, file), applied, later_terms, last, records })
    }
}
