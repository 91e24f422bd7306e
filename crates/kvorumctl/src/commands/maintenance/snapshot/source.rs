//! The flags that choose a backup and a target in it, which `snapshot restore`, `import` and `export` share, and the reading
//! of keys from that backup.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use restore::{
    BackupContent, BackupSource, LocateError, Progress, ReadError, Selection, begins_like_snapshot,
    is_kvorum_dir, parse_time, read_data_dir,
};
use stdx::error_chain;
use types::{Index, Revision};
use wal_archive::Target;

use super::location::{IdentityArgs, off_thread};
use crate::commands::support::blocking::run_with_progress_bar;
use crate::commands::support::stream::input_path;
use crate::error::{CliError, exit};
use crate::output::eprint_line;

/// How many of its first bytes tell whether a file is a backup.
const BACKUP_HEAD_BYTES: usize = 32;

const STOPPED: &str = "stopped while reading the backup: nothing was written";

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Accept an etcd file without a checksum, such as a copy of member/snap/db.
    #[arg(long)]
    pub(crate) skip_hash_check: bool,
    /// After the snapshot, replay this archive, which members wrote with their --archive-dir. Without a snapshot, begin with
    /// the newest suitable one there. It can be s3://bucket/prefix.
    #[arg(long, value_name = "DIR", conflicts_with = "from_data_dir")]
    pub(super) archive_dir: Option<PathBuf>,
    /// Replay the archive up to this revision.
    #[arg(long, value_name = "N", conflicts_with_all = ["to_time", "from_data_dir"])]
    pub(crate) to_revision: Option<u64>,
    /// Replay the archive up to this time, such as 2026-11-22T04:30:00Z. The last three seconds before it may be missing.
    #[arg(long, value_name = "TIME", conflicts_with = "from_data_dir", value_parser = parse_time)]
    to_time: Option<i64>,
    /// Replay the archive up to this log index. If a target is refused, the suggested commands use this flag.
    #[arg(long, value_name = "N", conflicts_with_all = ["to_revision", "to_time", "from_data_dir"])]
    to_index: Option<u64>,
    /// Read the data directory of a stopped member, of Kvorum or etcd, instead of a snapshot. Includes v2 data.
    #[arg(long, value_name = "DIR")]
    pub(super) from_data_dir: Option<PathBuf>,
    /// Directory of the log, if it is not in that data directory.
    #[arg(long, value_name = "DIR", requires = "from_data_dir")]
    pub(super) from_wal_dir: Option<PathBuf>,
    /// Read a Kvorum data directory whose log is damaged. The entries after the damage are lost.
    #[arg(long, requires = "from_data_dir")]
    pub(super) salvage: bool,
    #[command(flatten)]
    pub(super) identities: IdentityArgs,
}

impl SourceArgs {
    pub(super) fn target(&self) -> Target {
        let revision = self.to_revision.map(|revision| Target::Revision(Revision(revision)));
        let index = self.to_index.map(|index| Target::Index(Index(index)));
        revision.or(index).or(self.to_time.map(Target::Time)).unwrap_or(Target::End)
    }

    /// Whether the flags alone name a backup.
    pub(crate) fn names_backup(&self) -> bool {
        self.archive_dir.is_some() || self.from_data_dir.is_some()
    }

    /// The first given flag that only a backup can honour.
    pub(crate) fn backup_only_flag(&self) -> Option<&'static str> {
        let flags = [
            ("--archive-dir", self.archive_dir.is_some()),
            ("--to-time", self.to_time.is_some()),
            ("--to-index", self.to_index.is_some()),
            ("--from-data-dir", self.from_data_dir.is_some()),
        ];
        flags.into_iter().find_map(|(name, is_given)| is_given.then_some(name))
    }

    /// Reads the selected keys from a snapshot, a place with backups, or a data directory. From then on, SIGINT and SIGTERM
    /// end the process only if the caller listens for them.
    pub(crate) async fn open(
        &self,
        name: Option<&Path>,
        selection: Selection,
        environment: &BTreeMap<String, String>,
    ) -> Result<BackupContent, CliError> {
        match (name, &self.from_data_dir) {
            (None, Some(dir)) => self.open_data_dir(dir, selection).await,
            (Some(dir), None) if is_data_dir(dir) => self.open_data_dir(dir, selection).await,
            _ => self.open_backups(name.map(input_path).transpose()?, None, selection, environment).await,
        }
    }

    /// Like [`Self::open`], for the snapshot `name`, whose whole content comes from `stream`.
    pub(crate) async fn open_stream(
        &self,
        name: &Path,
        stream: Box<dyn Read + Send>,
        selection: Selection,
        environment: &BTreeMap<String, String>,
    ) -> Result<BackupContent, CliError> {
        self.open_backups(Some(name.to_owned()), Some(stream), selection, environment).await
    }

    async fn open_data_dir(&self, dir: &Path, selection: Selection) -> Result<BackupContent, CliError> {
        if self.target() != Target::End || self.archive_dir.is_some() {
            return Err(CliError::bad_arguments(format!(
                "{} is a data directory, which is read as it is: leave out --archive-dir and the target",
                dir.display()
            )));
        }
        let (dir, wal_dir, salvage) = (dir.to_owned(), self.from_wal_dir.clone(), self.salvage);
        let progress = Progress::default();
        let shared = progress.clone();
        let work = move || {
            read_data_dir(&dir, wal_dir.as_deref(), salvage, &selection, &std::env::temp_dir(), &shared)
        };
        run_with_progress_bar(0, progress, work).await?.map_err(|error| read_error(&error))
    }

    async fn open_backups(
        &self,
        name: Option<PathBuf>,
        stream: Option<Box<dyn Read + Send>>,
        selection: Selection,
        environment: &BTreeMap<String, String>,
    ) -> Result<BackupContent, CliError> {
        let (name, archive) = match (name, self.archive_dir.clone()) {
            _ if self.from_data_dir.is_some() => {
                return Err(CliError::bad_arguments("name either a backup or --from-data-dir, not both"));
            }
            (None, None) => return Err(CliError::bad_arguments("name the backup that is to be read")),
            (Some(dir), None) if dir.is_dir() => (None, Some(dir)),
            named => named,
        };
        let (target, access) = (self.target(), self.identities.access(environment)?);
        let finding = off_thread(move || {
            let find = |target| {
                BackupSource::find(name.clone(), archive.as_deref(), target, access.clone(), eprint_line)
            };
            Ok(match (find(target), target) {
                // A single snapshot has the history of v3 since its last compaction.
                (Err(LocateError::NoArchive), Target::Revision(at)) => (find(Target::End)?, Some(at)),
                (found, _) => (found?, None),
            })
        });
        let (found, at) = finding.await?;
        let (mut source, skip_hash_check) = (found.with_stream(stream), self.skip_hash_check);
        let progress = Progress::default();
        let shared = progress.clone();
        let work = move || {
            source.read(&selection, at, skip_hash_check, &std::env::temp_dir(), &shared).map_err(|error| {
                let mut failure = read_error(&error);
                if let ReadError::Backup(cause) = &error {
                    // The dots stand for the command and its other flags, without which it would import other keys.
                    failure.details.extend(source.alternatives(cause, "...", &[]));
                }
                failure
            })
        };
        run_with_progress_bar(0, progress, work).await?
    }
}

/// Whether `name` is a URL, a directory, or a file that begins like a backup. A stream is not read.
pub(crate) fn is_backup(name: &Path) -> bool {
    let mut head = Vec::new();
    backup_store::is_url(name)
        || name != Path::new("-")
            && (name.is_dir()
                || name.is_file()
                    && File::open(name)
                        .and_then(|file| file.take(BACKUP_HEAD_BYTES as u64).read_to_end(&mut head))
                        .is_ok()
                    && begins_like_backup(&head))
}

/// Whether the first [`BACKUP_HEAD_BYTES`] of a file are those of a snapshot, or of an encrypted file.
pub(crate) fn begins_like_backup(head: &[u8]) -> bool {
    begins_like_snapshot(head) || backup_store::is_encrypted(head).unwrap_or(false)
}

fn is_data_dir(path: &Path) -> bool {
    is_kvorum_dir(path) || path.join("member/snap/db").is_file()
}

fn read_error(error: &ReadError) -> CliError {
    if error.is_stopped() {
        return CliError::new(exit::INTERRUPTED, STOPPED);
    }
    let mut failure = CliError::general(error_chain(error));
    if error.concerns_temp_dir() {
        failure.details.push(format!(
            "reading a backup needs temporary files in {}: if that is full or read-only, set TMPDIR to another directory",
            std::env::temp_dir().display()
        ));
    }
    failure
}
