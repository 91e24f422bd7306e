//! Finds out what the data directory contains.
//!
//! INVARIANT: nothing is created or changed.

use datadir::DataDirError;
use lifecycle::decision::DirectoryState;
use lifecycle::{BootstrapError, MemberStatus, PeerRecords};
use membership::InitialClusterError;
use types::{ClusterId, MemberRecord};
use verify::VerifyError;

use crate::{StartupError, StartupSettings, check_writable_dir};

/// The files of a running member are read so many times at most, because it may change them meanwhile.
const READ_ATTEMPTS_MAX: usize = 3;

/// Checks the data as far as a start depends on it, which reads the whole WAL.
pub(crate) fn inspect(settings: &StartupSettings) -> Result<DirectoryState, StartupError> {
    let path = &settings.data_dir;
    if settings.has_etcd_data() {
        return Ok(DirectoryState::Etcd);
    }
    if let Some(verdict) = settings.verdict() {
        // The WAL may be half moved aside.
        let control = datadir::open_read_only(path)?.control_data()?.map(|control| control.identity);
        let identity = control.or_else(|| wal::read_identity(&datadir::member_dir(path).join("wal")));
        return Ok(DirectoryState::Fenced(verdict, ClusterId(identity.unwrap_or_default().cluster)));
    }
    let found = match verify::verify_before_start(path, settings.wal_dir.as_deref()) {
        Ok(found) => found,
        Err(VerifyError::Folder(DataDirError::Absent { .. })) => verify::VerifyReport::default(),
        Err(VerifyError::Folder(refused)) => return Err(refused.into()),
        Err(VerifyError::Stopped) => unreachable!("nobody can cancel this check"),
    };
    if let Some(damage) = found.damages.first() {
        return Ok(DirectoryState::Damaged(format!("the {} is damaged: {damage}", damage.part.name())));
    }
    let Some(log) = found.log else {
        lifecycle::validate_params(&settings.params).map_err(|error| blame_default_route(settings, error))?;
        check_new_dirs(settings)?;
        return Ok(DirectoryState::Empty);
    };
    let mut status = MemberStatus::default();
    (status.cluster, status.member) = log.owner.unwrap_or_default();
    status.members = found.database.map_or_default(|database| database.members);
    // The member reports a file that cannot be read.
    let records = datadir::read_peers(&datadir::member_dir(path)).ok().flatten();
    status.handshake.records = records.and_then(|bytes| PeerRecords::decode(&bytes)).unwrap_or_default();
    Ok(DirectoryState::Intact(Box::new(status)))
}

/// The identity of the member that has the directory, and the members at the end of its log. It takes no lock, so that member
/// may be running.
pub(crate) fn read_unlocked(settings: &StartupSettings) -> Option<MemberStatus> {
    let dir = datadir::open_unlocked(&settings.data_dir).ok()?;
    let stored = (0..READ_ATTEMPTS_MAX).find_map(|_| server::stopped_member_status(&dir).ok())?;
    let mut status = MemberStatus::default();
    (status.cluster, status.member, status.members) = (stored.cluster, stored.member, stored.members);
    Some(status)
}

/// See [`lifecycle::decision::StartFlags::logged_members`]. After a crash, only the WAL may have the latest changes. It is read
/// again only if the flags differ from the database.
pub(crate) fn logged_members(settings: &StartupSettings, directory: &DirectoryState) -> Vec<MemberRecord> {
    let DirectoryState::Intact(own) = directory else { return Vec::new() };
    let is_unchanged = |member: &MemberRecord| {
        member.id == own.member
            && member.name == settings.params.name
            && member.client_urls == settings.client_urls
    };
    // A recovery removes the other members, and frees their names.
    if own.members.iter().any(is_unchanged) || settings.would_continue_recovery() {
        return Vec::new();
    }
    read_unlocked(settings).map_or_default(|status| status.members)
}

/// Fails if the member could not open its intact data for writing. A running member shows that it can write, even if the caller
/// cannot.
pub(crate) fn check_reopens(
    StartupSettings { data_dir, wal_dir, .. }: &StartupSettings,
    is_running: bool,
) -> Result<(), DataDirError> {
    if let Some(wanted) = wal_dir {
        datadir::check_wal_dir(data_dir, wanted)?;
    }
    if is_running {
        return Ok(());
    }
    for path in [datadir::member_dir(data_dir), datadir::find_wal(data_dir, wal_dir.as_deref())] {
        check_writable_dir(&path).map_err(|source| DataDirError::Io {
            act: "write to the directory",
            path,
            source,
        })?;
    }
    Ok(())
}

/// The operator cannot make two URLs equal without knowing that the member has chosen one of them.
fn blame_default_route(settings: &StartupSettings, mut error: BootstrapError) -> BootstrapError {
    if let BootstrapError::List {
        error: InitialClusterError::NotAdvertised { .. } | InitialClusterError::NotInCluster { .. },
        hint,
    } = &mut error
        && settings.has_default_route_url
    {
        "; the default of --initial-advertise-peer-urls, http://localhost:2380, was replaced by the address of the default route, \
         because --listen-peer-urls has 0.0.0.0. Give this member another URL than that default, and the same in both flags"
            .clone_into(hint);
    }
    error
}

/// Fails if no member can be created in the directories. That must be known before it costs the old identity.
fn check_new_dirs(StartupSettings { data_dir, wal_dir, .. }: &StartupSettings) -> Result<(), StartupError> {
    for dir in wal_dir.iter().chain([data_dir]) {
        check_writable_dir(dir).map_err(|source| DataDirError::Io {
            act: "create the directory",
            path: dir.clone(),
            source,
        })?;
    }
    // A start that was interrupted has linked it already.
    let is_linked = |dir| datadir::is_same_file(&datadir::member_dir(data_dir).join("wal"), dir);
    match wal_dir {
        Some(dir) if !is_linked(dir) && !datadir::is_empty_dir(dir).unwrap_or(true) => {
            Err(StartupError::WalWithoutData(data_dir.clone()))
        }
        _ => Ok(()),
    }
}
