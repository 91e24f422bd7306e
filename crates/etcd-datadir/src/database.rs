//! Opens etcd's database, and reads what it records about its version and its members. `etcd-snapshot` imports the rest.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bolt::{ReadAt, Reader};
use etcd_snapshot::ImportError;

use crate::membership::{Membership, decode_member, parse_id};
use crate::messages::ConfState;
use crate::version::EtcdVersion;
use crate::{DirImportError, EtcdDataDir};

/// The open database file and its size.
pub(crate) struct DatabaseFile<'a>(&'a File, u64);

impl<'a> DatabaseFile<'a> {
    pub(crate) fn open(path: &Path, file: &'a File) -> Result<Reader<Self>, DirImportError> {
        let about = file.metadata().map_err(|source| DirImportError::Io { path: path.to_owned(), source })?;
        Ok(Reader::open(Self(file, about.len()))?)
    }
}

impl ReadAt for DatabaseFile<'_> {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    fn bytes(&self) -> u64 {
        self.1
    }
}

/// Opens the database that includes the entry `snapshot`.
pub(crate) fn open_database(folder: &EtcdDataDir, snapshot: u64) -> Result<(PathBuf, File), DirImportError> {
    let (path, file) = &folder.database;
    let database = etcd_snapshot::consistent_index(&DatabaseFile::open(path, file)?)?.0;
    // In the second case, etcd received the database from another member, but stopped before putting it in place.
    let path = if database >= snapshot {
        path.clone()
    } else {
        folder.snap.join(format!("{snapshot:016x}.snap.db"))
    };
    match File::open(&path) {
        Ok(file) => Ok((path, file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound && database < snapshot => {
            Err(DirImportError::Older { database, snapshot, missing: path })
        }
        Err(source) => Err(DirImportError::Io { path, source }),
    }
}

/// The oldest version of etcd that can have written the database.
pub(crate) fn read_version(database: &Reader<impl ReadAt>) -> Result<EtcdVersion, ImportError> {
    let mut version = EtcdVersion::parse(&etcd_snapshot::cluster_version(database)?);
    for_each_row(database, "meta", |key, value| {
        // There is a term since 3.5, also while the cluster still has an older version.
        if key == "term" && value.iter().any(|byte| *byte != 0) {
            version = version.max(EtcdVersion::V3_5);
        }
        Some(())
    })?;
    Ok(version)
}

/// The ConfState, and since 3.6 the member list. Earlier versions run with any content in the buckets of that list.
pub(crate) fn read_membership(database: &Reader<impl ReadAt>) -> Result<Membership, ImportError> {
    let cluster_version = EtcdVersion::parse(&etcd_snapshot::cluster_version(database)?);
    let mut state = Membership { cluster_version, ..Membership::default() };
    for_each_row(database, "meta", |key, value| {
        if key == "confState" {
            state.roles = serde_json::from_slice::<ConfState>(value).ok()?.roles();
        }
        Some(())
    })?;
    if cluster_version >= EtcdVersion::V3_6 {
        for_each_row(database, "members", |key, value| {
            let id = parse_id(key)?;
            state.listed.insert(id, decode_member(id, value)?);
            Some(())
        })?;
        for_each_row(database, "members_removed", |key, _| {
            state.removed.insert(parse_id(key)?);
            Some(())
        })?;
    }
    Ok(state)
}

/// `take` returns `None` for an invalid row.
fn for_each_row(
    database: &Reader<impl ReadAt>,
    bucket: &'static str,
    mut take: impl FnMut(&str, &[u8]) -> Option<()>,
) -> Result<(), ImportError> {
    let mut rows = database.bucket(bucket.as_bytes())?.ok_or(ImportError::Missing(bucket))?;
    while let Some(row) = rows.next_row()? {
        let key = row.key.escape_ascii().to_string();
        take(&key, row.value).ok_or(ImportError::Row { bucket, row: key })?;
    }
    Ok(())
}
