//! The data directory: locks it, and verifies that it belongs to this version of Kvorum.
//!
//! ```text
//! DATA-DIR/           0700
//!   member/           0700
//!     lock            locked (flock) while a member runs; contains the process id, and a member's version
//!     format          one line: "kvorum 1", or the cluster's level once that is higher
//!     has-log         empty; exists once the WAL was created
//!     control         which WAL belongs here, and how far it had got; see `control`
//!     peers           the data directories of the other members; see `peers`
//!     fenced          exists if this member must not start; see `fence`
//!     recovery-* successor   only during and after a recovery; see `recovery`
//!     wal/ db/ snap/  `wal` may be a link to another disk; for more databases, see `generation`
//! ```
//!
//! If parts of it are linked or mounted, all this can lie further inside: see `nested_data_dir`.
//!
//! Foreign data is never changed: a directory that another program has written is rejected first.
//!
//! INVARIANT: `format` is durable before anything is written to `wal`, `db` or `snap_dir`.

mod control;
mod fence;
mod generation;
mod nested_data_dir;
mod os_error;
mod owner;
mod peer_key;
mod peers;
mod read_only;
mod recovery;
mod replace;
mod wal_dir;

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt as _, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub use control::{ControlData, ControlFile};
pub use fence::{last_moved_aside, move_fenced_aside, read_fence, write_fence};
pub use generation::{Generation, Generations};
pub use nested_data_dir::{NESTED, is_link_or_mount, link_inner_data_dir, member_dir};
pub use os_error::find_os_error;
pub use owner::{check_readable, create_data_dir_as_owner, create_files_as_owner_of};
pub use peer_key::{read_peer_key, write_peer_key};
pub use peers::{read_peers, write_peers};
pub use read_only::{ReadOnlyDataDir, find_wal, open_read_only, open_unlocked};
pub use recovery::{RecoveryFile, lock_for_recovery, remove_fence};
pub use replace::{
    RESTORE_STAGING, ReplaceError, Replacement, is_being_replaced, remove_replaced, replaced_data_dirs,
};
pub use wal_dir::{check_wal_dir, is_same_file};

/// The highest format version that this version writes. Data with a higher number is rejected.
pub const FORMAT: u32 = types::LEVEL;

/// After a conversion, `--wal-dir` still has etcd's WAL, and ours is in this directory below it.
pub const CONVERTED_WAL: &str = "kvorum";
/// A conversion keeps etcd's files in a directory whose name starts like this.
pub const ETCD_BACKUP: &str = "etcd-backup";
/// etcd's database in `snap_dir`. After a conversion it is a directory or a link to one, on which etcd fails.
pub const ETCD_DATABASE: &str = "db";

const FORMAT_FILE: &str = "format";
const LOCK_FILE: &str = "lock";
/// How long a start waits for a command that reads the data directory, such as `kvorum recover`.
const READER_TIMEOUT: Duration = Duration::from_secs(5);
/// Distinguishes a missing WAL from one that was never created.
const WAL_MARKER: &str = "has-log";
/// etcd replaces a WAL directory in which no name ends like this one. It cannot read this file, and exits.
const ETCD_GUARD: &str = "not-for-etcd.wal";
/// A directory that file systems create in their root.
const LOST_AND_FOUND: &str = "lost+found";

/// A locked data directory. Dropping this value unlocks it.
#[derive(Debug)]
pub struct DataDir {
    member: PathBuf,
    fresh: bool,
    lock: File,
    _log_lock: File,
}

/// Why a directory cannot be used: what is wrong, and what to do next.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process has locked it.
    #[error(
        "the data directory {} is in use by another Kvorum process{holder}: stop that process, or, if this is \
         another member, give it its own --data-dir", path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// ` (pid N)`, or empty if unknown.
        holder: String,
    },
    /// A member runs in a directory that should be inspected.
    #[error("the data directory {} is in use by a Kvorum process{holder}: stop that member first", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
        /// ` (pid N)`, or empty if unknown.
        holder: String,
    },
    /// It contains data of etcd.
    #[error(
        "the data directory {0} was written by etcd; nothing was changed. Start Kvorum on it with etcd's flags, which \
         converts it, or import it with `kvorumctl snapshot restore --from-data-dir {0}`", path.display()
    )]
    Etcd {
        /// The directory.
        path: PathBuf,
    },
    /// It contains unknown files.
    #[error(
        "the data directory {} contains {entry}, which Kvorum did not create: check --data-dir. If a member has run \
         there, its file member/format is lost: put that back, replace the member, or restore a backup; nothing was changed", path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The first unknown file.
        entry: String,
    },
    /// It contains no data of a member.
    #[error("there is no member data in {}: use the --data-dir of the member", path.display())]
    Absent {
        /// The directory.
        path: PathBuf,
    },
    /// The path is a file.
    #[error("the data directory {} is not a directory: use another path for --data-dir", path.display())]
    NotAFolder {
        /// The path.
        path: PathBuf,
    },
    /// The WAL is not in the directory of `--wal-dir`.
    #[error("--wal-dir is {}, but the log of this member is in {}: use that path. To move the log, stop the member, move \
        the files, and replace {} with a link to their new directory", wanted.display(), found.display(), at.display())]
    LogElsewhere {
        /// The directory of `--wal-dir`.
        wanted: PathBuf,
        /// The actual directory.
        found: PathBuf,
        /// Where the link belongs.
        at: PathBuf,
    },
    /// The directory for the WAL is not empty, and may have the WAL of this member.
    #[error("the directory {} of --wal-dir is not empty, and {} is not a link to it: if you have moved the log of this \
        member there, create the link with 'ln -s'", path.display(), at.display())]
    LogUnlinked {
        /// The directory.
        path: PathBuf,
        /// Where the link belongs.
        at: PathBuf,
    },
    /// The directory for a new WAL is not empty.
    #[error("the directory {} of --wal-dir is not empty, but this member has no log yet: use an empty \
        directory for --wal-dir", path.display())]
    LogInTheWay {
        /// The directory.
        path: PathBuf,
    },
    /// The WAL was created, but its directory is empty, for example because a disk is not mounted.
    #[error(
        "the log of this member is missing: {} is empty. Mount its disk, or move the files back. If the log is lost, \
         replace this member, or restore a snapshot into a new directory", path.display()
    )]
    LogGone {
        /// The directory.
        path: PathBuf,
    },
    /// It was written by a newer version.
    #[error(
        "the data directory {} was written by a newer Kvorum (format {found}, this version supports {FORMAT}): use \
         that version; nothing was changed", path.display()
    )]
    Newer {
        /// The directory.
        path: PathBuf,
        /// The format version.
        found: u32,
    },
    /// A metadata file is damaged.
    #[error(
        "the file {} is damaged, and the data cannot be used without it: restore it from a copy of the data directory",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("cannot {act} {}: {source}{}", path.display(), find_os_error(&source.to_string()).unwrap_or_default().1)]
    Io {
        /// The operation.
        act: &'static str,
        /// The path.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
}

/// Locks the data directory at `path`. Creates it if it does not exist. With `log`, the WAL is in that directory, to which
/// `wal` becomes a link. Without it, the WAL stays where it is.
pub fn open(path: &Path, log: Option<&Path>) -> Result<DataDir, DataDirError> {
    create_or_check_dir(path)?;
    refuse_foreign_data(path, &member_dir(path))?;
    nested_data_dir::prepare_inner_data_dir(path)?;
    let (member, default_log) = (member_dir(path), nested_data_dir::default_wal_dir(path));
    let log = log.or(default_log.as_deref());
    create_dir(&member)?;
    let lock = take_lock(path, &member)?;
    let fresh = read_format(path, &member)?.is_none();
    if fresh {
        write_format(&member, types::FIRST_LEVEL)?;
    }
    let log_lock = wal_dir::open(path, &member, log)?;
    replace::remove_stale_staging(&member);
    create_dir(&member.join("snap"))?;
    member.ancestors().take(2).try_for_each(sync)?;
    Ok(DataDir { member, fresh, lock, _log_lock: log_lock })
}

/// The version of the member that runs in the data directory at `path`, or has run there last. `None` if it is older than 0.10.0.
/// Those versions empty the lock file, so this is also true after a rollback.
pub fn last_member_version(path: &Path) -> Option<String> {
    version_in_lock(&member_dir(path).join(LOCK_FILE))
}

fn version_in_lock(lock: &Path) -> Option<String> {
    fs::read_to_string(lock).ok()?.lines().nth(1).map(str::to_owned)
}

/// The content only improves messages, and a full disk may have no room for it. Overwriting it needs none.
fn write_lock(lock: &File, member_version: Option<&str>) {
    let version = member_version.map_or_default(|version| format!("{version}\n"));
    let text = format!("{}\n{version}", std::process::id());
    drop(lock.write_all_at(text.as_bytes(), 0).and_then(|()| lock.set_len(text.len() as u64)));
}

/// Whether the data directory at `path` contains a WAL. Does not lock or change anything.
pub fn has_wal(path: &Path) -> bool {
    use wal::Disk as _;
    wal::OsDisk::new(member_dir(path).join("wal")).list().is_ok_and(|names| wal::is_initialized(&names))
}

/// Whether the data directory at `path`, or its `--wal-dir`, has data of etcd instead of ours.
pub fn has_etcd_data(path: &Path, log: Option<&Path>) -> bool {
    let member = member_dir(path);
    !member.join(FORMAT_FILE).exists()
        && (member.join("snap/db").is_file()
            || has_etcd_wal(&member.join("wal"))
            || log.is_some_and(has_etcd_wal))
}

/// Whether a directory is empty, apart from `lost+found`, the file that keeps etcd out, and data that was moved aside.
pub fn is_empty_dir(path: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        let is_aside = [ETCD_BACKUP, fence::ASIDE_PREFIX, replace::REPLACED_PREFIX]
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix));
        if name != LOST_AND_FOUND && name != ETCD_GUARD && !is_aside {
            return Ok(false);
        }
    }
    Ok(true)
}

impl DataDir {
    /// Notes in the lock file which version runs the member, for [`last_member_version`].
    pub fn record_member_version(&self, version: &str) {
        write_lock(&self.lock, Some(version));
    }

    /// The directory of the WAL.
    pub fn wal(&self) -> PathBuf {
        self.member.join("wal")
    }

    /// A file that stays in the directory of the WAL from [`Self::mark_wal_created`] on.
    pub fn wal_marker(&self) -> PathBuf {
        self.wal().join(ETCD_GUARD)
    }

    /// Records durably that the WAL exists. From then on, a start without it is refused, instead of losing everything
    /// that is only in the WAL, and etcd does not start on this directory.
    pub fn mark_wal_created(&self) -> Result<(), DataDirError> {
        for (folder, name) in [(self.member.clone(), WAL_MARKER), (self.wal(), ETCD_GUARD)] {
            let mark = folder.join(name);
            if !mark.exists() {
                let mut options = OpenOptions::new();
                let options = options.write(true).create(true).truncate(true).mode(0o600);
                options.open(&mark).map_err(io_error("create the file", &mark))?;
                sync(&folder)?;
            }
        }
        Ok(())
    }

    /// Makes etcd fail on this directory, also if it finds its own WAL in `--wal-dir`.
    pub fn prevent_etcd_start(&self) -> Result<(), DataDirError> {
        create_dir(&self.member.join("snap").join(ETCD_DATABASE))?;
        sync(&self.member.join("snap"))
    }

    /// Sets the format of a directory that a restore creates to the level of its data, so that older versions refuse it.
    pub fn set_format(&self, level: u32) -> Result<(), DataDirError> {
        write_format(&self.member, level)
    }

    /// The databases.
    pub fn generations(&self) -> Generations {
        Generations::new(self.member.clone())
    }

    /// Whether this call has created the data.
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }
}

fn create_or_check_dir(path: &Path) -> Result<(), DataDirError> {
    match fs::metadata(path) {
        Ok(found) if !found.is_dir() => Err(DataDirError::NotAFolder { path: path.to_owned() }),
        Ok(found) => {
            let mode = found.permissions().mode() & 0o777;
            if mode != 0o700 {
                tracing::warn!(dir = %path.display(), mode = format!("{mode:o}"), "check file permission");
            }
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => create_dir_synced(path),
        Err(error) => Err(io_error("read the data directory", path)(error)),
    }
}

pub(crate) fn create_dir(path: &Path) -> Result<(), DataDirError> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io_error("create the directory", path))
}

/// Creates a directory and its missing parents durably. For that, the parent of each new directory is synced.
pub fn create_dir_synced(path: &Path) -> Result<(), DataDirError> {
    let missing = path.ancestors().take_while(|folder| !folder.as_os_str().is_empty() && !folder.exists());
    let missing: Vec<&Path> = missing.collect();
    create_dir(path)?;
    missing.into_iter().filter_map(Path::parent).try_for_each(|parent| match parent.as_os_str() {
        relative if relative.is_empty() => sync(Path::new(".")),
        _ => sync(parent),
    })
}

/// Without the format file, `member` may contain only files from a start that was interrupted before that file was
/// written, and empty disks.
fn refuse_foreign_data(path: &Path, member: &Path) -> Result<(), DataDirError> {
    if member.join(FORMAT_FILE).exists() {
        return Ok(());
    }
    let entries = match fs::read_dir(member) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("read the directory", member)(error)),
    };
    if has_etcd_data(path, None) {
        return Err(DataDirError::Etcd { path: path.to_owned() });
    }
    for entry in entries {
        let name =
            entry.map_err(io_error("read the directory", member))?.file_name().to_string_lossy().into_owned();
        let is_empty_disk =
            ["snap", "wal"].contains(&name.as_str()) && nested_data_dir::is_unused_dir(&member.join(&name));
        let is_harmless =
            is_empty_disk || name == LOST_AND_FOUND || name == LOCK_FILE || name == temp_format_file_name();
        // Another process may be creating the data right now. It writes the format file before the subdirectories.
        if !is_harmless && !member.join(FORMAT_FILE).exists() {
            return Err(DataDirError::Foreign { path: path.to_owned(), entry: format!("member/{name}") });
        }
    }
    Ok(())
}

/// Whether there is a WAL file with a name in etcd's format: two numbers of 16 hexadecimal digits.
fn has_etcd_wal(wal: &Path) -> bool {
    let is_segment = |name: &str| {
        let numbers = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
        let hex = |digits: &str| digits.len() == 16 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        numbers.is_some_and(|(sequence, index)| hex(sequence) && hex(index))
    };
    fs::read_dir(wal)
        .is_ok_and(|entries| entries.flatten().any(|entry| is_segment(&entry.file_name().to_string_lossy())))
}

fn take_lock(path: &Path, member: &Path) -> Result<File, DataDirError> {
    let at = member.join(LOCK_FILE);
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let lock = options.open(&at).map_err(io_error("open the lock file", &at))?;
    let began = Instant::now();
    while let Err(error) = lock.try_lock() {
        if let TryLockError::Error(error) = error {
            return Err(io_error("lock the file", &at)(error));
        }
        // The file has the pid of the last member, not that of a reader.
        let is_only_read = lock.try_lock_shared().is_ok() && lock.unlock().is_ok();
        if !is_only_read || began.elapsed() > READER_TIMEOUT {
            let holder = if is_only_read { " that reads it".to_owned() } else { lock_holder(&at) };
            return Err(DataDirError::Locked { path: path.to_owned(), holder });
        }
        // Reason to sleep: a file lock cannot be awaited with a time limit.
        std::thread::sleep(READER_TIMEOUT / 250);
    }
    write_lock(&lock, version_in_lock(&at).as_deref());
    Ok(lock)
}

/// ` (pid N)` of the process that holds the lock, or empty if unknown.
fn lock_holder(lock: &Path) -> String {
    let pid = fs::read_to_string(lock).ok().and_then(|text| text.lines().next()?.parse::<u32>().ok());
    pid.map_or_default(|pid| format!(" (pid {pid})"))
}

/// The format of the data directory `path`, if it has one that this version supports. A member may be running on it.
pub fn data_dir_format(path: &Path) -> Option<u32> {
    read_format(path, &member_dir(path)).ok()?
}

/// The format version, if the format file exists. Fails if it is not supported.
fn read_format(path: &Path, member: &Path) -> Result<Option<u32>, DataDirError> {
    let at = member.join(FORMAT_FILE);
    let text = match fs::read_to_string(&at) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(DataDirError::Damaged { path: at });
        }
        Err(error) => return Err(io_error("read the file", &at)(error)),
    };
    match text.strip_prefix("kvorum ").and_then(|number| number.trim_end().parse::<u32>().ok()) {
        Some(found @ types::FIRST_LEVEL..=FORMAT) => Ok(Some(found)),
        Some(found) if found > FORMAT => Err(DataDirError::Newer { path: path.to_owned(), found }),
        Some(_) | None => Err(DataDirError::Damaged { path: at }),
    }
}

fn temp_format_file_name() -> String {
    format!("{FORMAT_FILE}.tmp")
}

fn write_format(member: &Path, format: u32) -> Result<(), DataDirError> {
    replace_file(member, FORMAT_FILE, format!("kvorum {format}\n").as_bytes())
}

/// Writes the file `name` atomically and durably, by way of `name.tmp`.
pub fn replace_file(folder: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    let temp = folder.join(format!("{name}.tmp"));
    stdx::write_atomic(&temp, &folder.join(name), 0o600, |file| file.write_all(bytes))
        .map_err(io_error("write the file", &temp))?;
    sync(folder)
}

/// Makes new, renamed and removed entries of a directory durable.
pub fn sync(folder: &Path) -> Result<(), DataDirError> {
    stdx::sync_path(folder).map_err(io_error("sync the directory", folder))
}

pub(crate) fn io_error(act: &'static str, path: &Path) -> impl Fn(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io { act, path: path.clone(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a data directory with these files. The outcome must begin with `expect`: `fresh`, `old`, or the error.
    fn assert_open_result(files: &[(&str, &str)], expect: &str) {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let path = parent.path().join("data");
        for (name, text) in files {
            let at = path.join(name);
            fs::create_dir_all(at.parent().expect("a parent directory")).expect("created");
            fs::write(at, text).expect("written");
        }
        let before = list_files(&path);
        let (outcome, refused) = match open(&path, None) {
            Ok(folder) => (if folder.is_fresh() { "fresh".to_owned() } else { "old".to_owned() }, false),
            Err(error) => (error.to_string().replace(&path.display().to_string(), "DATA"), true),
        };
        assert!(outcome.starts_with(expect), "{files:?}: {outcome}");
        assert!(
            !refused || matches!(files, [("member/format", _)]) || list_files(&path) == before,
            "{files:?}: changed"
        );
    }

    fn list_files(path: &Path) -> Vec<String> {
        let mut names = Vec::new();
        let mut folders = vec![path.to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                names.push(entry.path().display().to_string());
                if entry.path().is_dir() {
                    folders.push(entry.path());
                }
            }
        }
        names.sort();
        names
    }

    #[test]
    fn open_accepts_own_and_refuses_foreign_data_dirs() {
        assert_open_result(&[], "fresh");
        assert_open_result(&[("lost+found/x", "")], "fresh");
        assert_open_result(&[("member/lock", "1\n"), ("member/format.tmp", "kv")], "fresh");
        assert_open_result(&[("member/lost+found/x", ""), ("member/wal/lost+found/x", "")], "fresh");
        assert_open_result(&[("member/format", "kvorum 1\n"), ("member/wal/0.wal", "")], "old");
        assert_open_result(&[("member/snap/db", "")], "the data directory DATA was written by etcd; ");
        assert_open_result(
            &[("member/wal/0000000000000000-0000000000000000.wal", "")],
            "the data directory DATA was written by etcd; nothing was changed. Start Kvorum on it",
        );
        assert_open_result(
            &[("member/photos/cat", "")],
            "the data directory DATA contains member/photos, which Kvorum did not create: ",
        );
        assert_open_result(&[("member/format", "kvorum 2\n"), ("member/wal/0.wal", "")], "old");
        assert_open_result(
            &[("member/format", "kvorum 99\n")],
            "the data directory DATA was written by a newer Kvorum (format 99, ",
        );
        for damaged in ["", "kvorum", "kvorum one\n", "kvorum 0\n", "etcd 1\n", "kvorum 1\nand more\n"] {
            assert_open_result(&[("member/format", damaged)], "the file DATA/member/format is damaged, ");
        }
    }

    #[test]
    fn open_refuses_a_file_as_data_dir() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let error = open(file.path(), None).expect_err("rejected").to_string();
        assert!(error.ends_with("is not a directory: use another path for --data-dir"), "{error}");
        let error = open(&file.path().join("below"), None).expect_err("rejected").to_string();
        assert!(error.starts_with("cannot "), "{error}");
    }

    #[test]
    fn second_open_fails_and_names_the_lock_holder() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let folder = open(parent.path(), None).expect("not locked");
        folder.record_member_version("1.2.3");
        assert_eq!(last_member_version(parent.path()).as_deref(), Some("1.2.3"));
        let error = open(parent.path(), None).expect_err("already locked").to_string();
        let holder =
            format!(" is in use by another Kvorum process (pid {}): stop that process, ", std::process::id());
        assert!(error.contains(&holder), "{error}");
        drop(folder);
        assert!(!open(parent.path(), None).expect("unlocked again").is_fresh());
        assert_eq!(last_member_version(parent.path()).as_deref(), Some("1.2.3"), "a tool keeps it");
    }

    #[test]
    fn open_waits_for_a_reader_and_then_names_no_member() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        drop(open(parent.path(), None).expect("not locked"));
        let reader = open_read_only(parent.path()).expect("not locked");
        let error = open(parent.path(), None).expect_err("it is read").to_string();
        assert!(error.contains("another Kvorum process that reads it: "), "{error}");
        std::thread::scope(|scope| {
            let opened = scope.spawn(|| open(parent.path(), None).map(drop));
            drop(reader);
            opened.join().expect("no panic").expect("the reader has left");
        });
    }

    #[test]
    fn cve_2020_15113_directories_have_mode_700() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let path = parent.path().join("a/b");
        let folder = open(&path, None).expect("not locked");
        assert!(folder.wal().is_dir() && folder.generations().snap_dir().is_dir());
        assert!(!has_wal(&path));
        // A first start that was interrupted, on a disk of its own.
        for name in ["lost+found", "meta.new", "00000001.seg"] {
            fs::write(folder.wal().join(name), "").expect("written");
            assert!(!has_wal(&path), "{name}");
        }
        fs::rename(folder.wal().join("meta.new"), folder.wal().join("meta")).expect("renamed");
        assert!(has_wal(&path));
        let mode = |path: &Path| fs::metadata(path).expect("exists").permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(&folder.wal())), (0o700, 0o700));
    }

    #[test]
    fn separate_wal_dir_is_linked_and_found_again() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let [data, log, other] = ["data", "log", "other"].map(|name| parent.path().join(name));
        drop(open(&data, Some(&log)).expect("created"));
        let folder = open(&data, Some(&log)).expect("already in place");
        fs::write(folder.wal().join("00000001.seg"), "x").expect("written");
        assert_eq!(fs::read_to_string(log.join("00000001.seg")).expect("the file was moved"), "x");
        assert!(has_wal(&data));
        folder.mark_wal_created().expect("recorded");
        drop(folder);
        fs::rename(log.join("00000001.seg"), parent.path().join("00000001.seg")).expect("moved away");
        let refused = open(&data, None).expect_err("its disk is not mounted");
        assert!(matches!(&refused, DataDirError::LogGone { path } if path.ends_with("log")), "{refused}");
        fs::rename(parent.path().join("00000001.seg"), log.join("00000001.seg")).expect("moved back");
        drop(open(&data, None).expect("the link is followed"));
        let refused = open(&data, Some(&other)).expect_err("the log is elsewhere");
        assert!(matches!(refused, DataDirError::LogElsewhere { .. }), "{refused}");
        let refused = open(&parent.path().join("new"), Some(&log)).expect_err("the log of another member");
        assert!(matches!(refused, DataDirError::LogInTheWay { .. }), "{refused}");
    }
}
