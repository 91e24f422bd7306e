//! Finds out what the data directory contains.
//!
//! INVARIANT: nothing is created or changed.

use std::io::{self, ErrorKind};
use std::path::Path;

use bootstrap::decision::DirectoryState;
use bootstrap::{MemberStatus, PeerRecords};
use folder::DataDirError;
use survey::VerifyError;
use types::ClusterId;

use crate::{StartupError, StartupSettings};

/// Checks the data as far as a start depends on it, which reads the whole WAL.
pub(crate) fn inspect(settings: &StartupSettings) -> Result<DirectoryState, StartupError> {
    let path = &settings.data_dir;
    if settings.has_etcd_data() {
        return Ok(DirectoryState::Etcd);
    }
    if let Some(verdict) = settings.verdict() {
        // The WAL may be half moved aside.
        let control = folder::open_read_only(path)?.control_data()?.map(|control| control.identity);
        let identity = control.or_else(|| wal::read_identity(&folder::member_dir(path).join("wal")));
        return Ok(DirectoryState::Fenced(verdict, ClusterId(identity.unwrap_or_default().cluster)));
    }
    let found = match survey::verify_before_start(path, settings.wal_dir.as_deref()) {
        Ok(found) => found,
        Err(VerifyError::Folder(DataDirError::Absent { .. })) => survey::VerifyReport::default(),
        Err(VerifyError::Folder(refused)) => return Err(refused.into()),
        Err(VerifyError::Stopped) => unreachable!("nobody can cancel this check"),
    };
    if let Some(damage) = found.damages.first() {
        return Ok(DirectoryState::Damaged(format!("the {} is damaged: {damage}", damage.part.name())));
    }
    let Some(log) = found.log else {
        bootstrap::validate_params(&settings.params)?;
        check_new_dirs(settings)?;
        return Ok(DirectoryState::Empty);
    };
    let mut status = MemberStatus::default();
    (status.cluster, status.member) = log.owner.unwrap_or_default();
    status.members = found.database.map(|database| database.members).unwrap_or_default();
    // The member reports a file that cannot be read.
    let records = folder::read_peers(&folder::member_dir(path)).ok().flatten();
    status.handshake.records = records.and_then(|bytes| PeerRecords::decode(&bytes)).unwrap_or_default();
    Ok(DirectoryState::Intact(Box::new(status)))
}

/// Fails if no member can be created in the directories. That must be known before it costs the old identity.
fn check_new_dirs(StartupSettings { data_dir, wal_dir, .. }: &StartupSettings) -> Result<(), StartupError> {
    for dir in wal_dir.iter().chain([data_dir]) {
        let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
        let checked =
            if existing.is_dir() { check_writable(existing) } else { Err(ErrorKind::NotADirectory.into()) };
        checked.map_err(|source| DataDirError::Io {
            act: "create the directory",
            path: dir.clone(),
            source,
        })?;
    }
    // A start that was interrupted has linked it already.
    let is_linked = |dir| folder::is_same_file(&folder::member_dir(data_dir).join("wal"), dir);
    match wal_dir {
        Some(dir) if !is_linked(dir) && !folder::is_empty_dir(dir).unwrap_or(true) => {
            Err(StartupError::WalWithoutData(data_dir.clone()))
        }
        _ => Ok(()),
    }
}

/// Fails unless this process may write to `path`, or create it in a directory that exists.
pub fn check_writable(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let existing = if path.try_exists()? { &path } else { path.parent().unwrap_or(&path) };
    Ok(rustix::fs::accessat(
        rustix::fs::CWD,
        existing,
        rustix::fs::Access::WRITE_OK,
        rustix::fs::AtFlags::EACCESS,
    )?)
}
