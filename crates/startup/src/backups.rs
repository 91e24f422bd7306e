//! Looks for backups in the buckets of a member without data, which must not bootstrap an empty cluster beside them.

use std::path::PathBuf;

use backup_store::Location;
use lifecycle::decision::BackupState;
use types::MemberRecord;
use wal_archive::{LogFile, SnapshotFile};

use crate::StartupSettings;

fn buckets(settings: &StartupSettings) -> impl Iterator<Item = &PathBuf> {
    settings.archive_dir.iter().chain(&settings.snapshot_dir).filter(|path| backup_store::is_url(path))
}

/// What is known without a request.
pub(crate) fn unlisted(settings: &StartupSettings) -> BackupState {
    if buckets(settings).next().is_some() { BackupState::Unlisted } else { BackupState::None }
}

/// Lists the buckets. `members` are the initial ones.
pub(crate) async fn list(settings: &StartupSettings, members: &[MemberRecord]) -> BackupState {
    for path in buckets(settings) {
        let (location, path, access) =
            (path.display().to_string(), path.clone(), settings.backup_access.clone());
        let listing = tokio::task::spawn_blocking(move || Location::open(&path, &access)?.list("")).await;
        let files = match listing.map_err(std::io::Error::from).flatten() {
            Ok(files) => files,
            Err(error) => return BackupState::Unreadable(format!("{location}: {error}")),
        };
        if files
            .iter()
            .any(|file| SnapshotFile::parse(&file.path).is_some() || LogFile::parse(&file.path).is_some())
        {
            return BackupState::Found { location, command: restore_command(settings, members) };
        }
    }
    BackupState::None
}

fn restore_command(settings: &StartupSettings, members: &[MemberRecord]) -> String {
    let params = &settings.params;
    let pairs =
        members.iter().flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    let own_urls: Vec<String> = params.peer_urls.iter().map(ToString::to_string).collect();
    // The command is run in another directory than the member.
    let path = |path: &PathBuf| {
        let absolute = std::path::absolute(path).ok().filter(|_| !backup_store::is_url(path));
        absolute.as_ref().unwrap_or(path).display().to_string()
    };
    let flags = [
        ("archive-dir", settings.archive_dir.as_ref().map(path)),
        ("identity", settings.backup_access.encrypts().then(|| "KEY-FILE".to_owned())),
        ("data-dir", Some(path(&settings.data_dir))),
        ("wal-dir", settings.wal_dir.as_ref().map(path)),
        ("name", Some(params.name.clone())),
        ("initial-cluster", Some(pairs.collect::<Vec<_>>().join(","))),
        ("initial-cluster-token", Some(params.token.clone())),
        ("initial-advertise-peer-urls", Some(own_urls.join(","))),
    ];
    let snapshots = settings
        .snapshot_dir
        .as_ref()
        .filter(|_| settings.snapshot_dir != settings.archive_dir)
        .map(path)
        .map(stdx::shell_quote);
    let flags =
        flags.into_iter().filter_map(|(name, value)| Some(format!("--{name} {}", stdx::shell_quote(value?))));
    std::iter::once("kvorumctl snapshot restore".to_owned())
        .chain(snapshots)
        .chain(flags)
        .collect::<Vec<_>>()
        .join(" ")
}
