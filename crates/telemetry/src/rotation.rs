//! Log files with rotation. A full file is renamed with a timestamp and optionally compressed, and the oldest files are
//! deleted. Names and settings are those of etcd's `--log-rotation-config-json`.
//!
//! `file-rotate` is not used: it puts the timestamp after the extension, so it would not delete the files that etcd left.
//!
//! INVARIANT: only files with such names are ever deleted.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::StaticFormatDescription;
use time::macros::format_description;

/// The timestamp of a full file, between the stem and the extension of its name.
const TIMESTAMP: StaticFormatDescription =
    format_description!("[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]");
/// The length of this timestamp.
const TIMESTAMP_LENGTH: usize = "2006-01-02T15-04-05.000".len();
const DAY: Duration = Duration::from_hours(24);
/// A compressed file is synced after this much of its input, so that a WAL on the same disk never waits behind all of it.
const COMPRESSED_PIECE_BYTES: u64 = 2 << 20;

/// When a file is rotated, and which old files are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// Maximum size of a file, in bytes.
    pub file_bytes_max: u64,
    /// Older files are deleted.
    pub age_max: Option<Duration>,
    /// Maximum number of old files. The oldest are deleted first.
    pub backups_max: Option<usize>,
    /// Whether file names contain the local time.
    pub local_time: bool,
    /// Whether old files are compressed with gzip.
    pub compress: bool,
}

impl Rotation {
    /// Parses etcd's JSON.
    pub fn parse(json: &str) -> Result<Self, String> {
        let map: Map<String, Value> = serde_json::from_str(json).map_err(|error| error.to_string())?;
        // Go ignores the case of keys, and null. etcd replaces the file name by that in `--log-outputs`.
        let map: Map<String, Value> = map
            .into_iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), value))
            .filter(|(name, value)| name != "filename" && !value.is_null())
            .collect();
        let known = ["maxsize", "maxage", "maxbackups", "localtime", "compress"];
        if let Some(name) = map.keys().find(|name| !known.contains(&name.as_str())) {
            return Err(format!("unknown key {name:?}; valid keys are {}", known.join(", ")));
        }
        let number = |name: &str| match map.get(name) {
            None => Ok(0),
            Some(value) => {
                value.as_u64().ok_or_else(|| format!("{name} must be a non-negative integer, not {value}"))
            }
        };
        let flag = |name: &str| match map.get(name) {
            None => Ok(false),
            Some(value) => {
                value.as_bool().ok_or_else(|| format!("{name} must be true or false, not {value}"))
            }
        };
        // As in etcd, the default is 100.
        let megabytes = Some(number("maxsize")?).filter(|size| *size > 0).unwrap_or(100);
        let days = u32::try_from(number("maxage")?).unwrap_or(u32::MAX);
        let backups = usize::try_from(number("maxbackups")?).unwrap_or(usize::MAX);
        Ok(Self {
            file_bytes_max: megabytes.saturating_mul(1 << 20),
            age_max: (days > 0).then(|| DAY.saturating_mul(days)),
            backups_max: (backups > 0).then_some(backups),
            local_time: flag("localtime")?,
            compress: flag("compress")?,
        })
    }
}

/// An open log file.
pub(crate) struct LogFile {
    path: PathBuf,
    rotation: Option<Rotation>,
    mode: u32,
    open: Mutex<File>,
    has_rotation_failed: AtomicBool,
}

fn open_for_append(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(mode).open(path)
}

/// Writes all of `lines` or, if the disk is full, none: a part would spoil the next line too.
fn append(file: &mut File, lines: &[u8]) -> io::Result<()> {
    stdx::Appender(file).preallocate(lines.len());
    let mut rest = lines;
    while !rest.is_empty() {
        let error = match file.write(rest) {
            Ok(0) => io::ErrorKind::WriteZero.into(),
            Ok(written) => {
                rest = &rest[written..];
                continue;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => error,
        };
        if rest.len() < lines.len() {
            let written = (lines.len() - rest.len()) as u64;
            drop(file.metadata().and_then(|about| file.set_len(about.len().saturating_sub(written))));
        }
        return Err(error);
    }
    Ok(())
}

impl LogFile {
    pub(crate) fn open(path: &Path, rotation: Option<Rotation>, mode: u32) -> io::Result<Self> {
        let file = open_for_append(path, mode)?;
        // A pipe or a device must keep its name, also if it is redirected to a file.
        let is_descriptor =
            ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"].iter().any(|start| path.starts_with(start));
        let is_file = file.metadata()?.is_file() && !is_descriptor;
        Ok(Self {
            path: path.to_owned(),
            rotation: rotation.filter(|_| is_file),
            mode,
            open: Mutex::new(file),
            has_rotation_failed: AtomicBool::new(false),
        })
    }

    pub(crate) fn write_line(&self, line: &[u8]) -> io::Result<()> {
        let mut open = self.open.lock();
        let bytes = self.reopen_if_lost(&mut open)?;
        let mut failure = None;
        if let Some(rotation) = &self.rotation
            && bytes > 0
            && bytes.saturating_add(line.len() as u64) > rotation.file_bytes_max
        {
            // If the file cannot be renamed, it keeps growing, which is better than no log.
            let error = self.rotate(&mut open, rotation).err();
            let is_reported = self.has_rotation_failed.swap(error.is_some(), Ordering::Relaxed);
            failure = error.filter(|_| !is_reported);
        }
        let written = append(&mut open, line);
        // The warning may go to this file.
        drop(open);
        if let Some(error) = failure {
            tracing::warn!(path = %self.path.display(), %error, "cannot rotate a log file; it keeps growing");
        }
        written
    }

    /// Opens the path again if the file was deleted, or rotated by a process that shares it. Returns the size of the file.
    fn reopen_if_lost(&self, open: &mut File) -> io::Result<u64> {
        let about = open.metadata().ok();
        let is_deleted = about.as_ref().is_none_or(|about| about.is_file() && about.nlink() == 0);
        let id = |about: &fs::Metadata| (about.dev(), about.ino());
        // Without rotation, a rename is that of logrotate, which creates the next file itself.
        let is_renamed = self.rotation.is_some()
            && fs::metadata(&self.path).ok().as_ref().map(id) != about.as_ref().map(id);
        if is_deleted || is_renamed {
            match open_for_append(&self.path, self.mode) {
                Ok(file) => *open = file,
                Err(error) if is_deleted => return Err(error),
                Err(_) => {}
            }
            return Ok(open.metadata()?.len());
        }
        Ok(about.map_or(0, |about| about.len()))
    }

    /// Opens the path again, after the file was renamed.
    pub(crate) fn reopen(&self) -> io::Result<()> {
        *self.open.lock() = open_for_append(&self.path, self.mode)?;
        Ok(())
    }

    fn rotate(&self, open: &mut File, rotation: &Rotation) -> io::Result<()> {
        let now = OffsetDateTime::now_utc();
        let mut now = if rotation.local_time { OffsetDateTime::now_local().unwrap_or(now) } else { now };
        let (stem, extension) = split_extension(&self.path);
        // A small file can be filled within a millisecond, and must not replace the one before.
        let backup = loop {
            let name = format!("{stem}-{}{extension}", now.format(TIMESTAMP).map_err(io::Error::other)?);
            if !["", ".gz"].iter().any(|end| self.path.with_file_name(format!("{name}{end}")).exists()) {
                break self.path.with_file_name(name);
            }
            now += Duration::from_millis(1);
        };
        fs::rename(&self.path, &backup)?;
        *open = open_for_append(&self.path, self.mode)?;
        let (path, rotation) = (self.path.clone(), *rotation);
        // Compressing a large file must not block threads that log.
        let clean_up = move || {
            if rotation.compress {
                drop(compress(&backup));
            }
            drop(remove_old_backups(&path, &rotation));
        };
        thread::Builder::new().name("log-rotation".to_owned()).spawn(clean_up).map(drop)
    }
}

/// Splits `a.log` into `a` and `.log`.
fn split_extension(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| part.map(|part| part.to_string_lossy().into_owned());
    let extension = text(path.extension()).map_or_default(|extension| format!(".{extension}"));
    (text(path.file_stem()).unwrap_or_default(), extension)
}

fn compress(path: &Path) -> io::Result<()> {
    let compressed = PathBuf::from(format!("{}.gz", path.display()));
    let mode = fs::metadata(path)?.permissions().mode();
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&compressed)?;
    let mut out = GzEncoder::new(stdx::Appender(&file), Compression::default());
    let input = File::open(path)?;
    while io::copy(&mut (&input).take(COMPRESSED_PIECE_BYTES), &mut out)? == COMPRESSED_PIECE_BYTES {
        file.sync_data()?;
    }
    out.finish()?;
    file.sync_all()?;
    fs::remove_file(path)
}

/// Deletes old files that exceed the maximum age or number.
fn remove_old_backups(path: &Path, rotation: &Rotation) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (stem, extension) = split_extension(path);
    let is_backup = |name: &str| {
        let name = name.strip_suffix(".gz").unwrap_or(name);
        let stamp = name.strip_prefix(&format!("{stem}-")).and_then(|rest| rest.strip_suffix(&extension));
        stamp.is_some_and(|stamp| {
            stamp.len() == TIMESTAMP_LENGTH
                && stamp.bytes().all(|byte| byte.is_ascii_digit() || b"-T.".contains(&byte))
        })
    };
    let entries = fs::read_dir(dir)?.flatten();
    let mut backups: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    backups.retain(|name| is_backup(name));
    // Newest first: names sort by their timestamps.
    backups.sort_unstable_by(|one, other| other.cmp(one));
    // While a file is being compressed, it exists twice.
    let mut known: Vec<&str> = backups.iter().map(|name| name.strip_suffix(".gz").unwrap_or(name)).collect();
    known.dedup();
    for name in &backups {
        let file = dir.join(name);
        let position = known.iter().position(|known| name.starts_with(known)).unwrap_or_default();
        // The file may have been deleted by someone else.
        let Ok(age) = fs::metadata(&file).and_then(|file| file.modified()) else { continue };
        let age = SystemTime::now().duration_since(age).unwrap_or_default();
        let is_too_old = rotation.age_max.is_some_and(|max| age > max);
        if is_too_old || rotation.backups_max.is_some_and(|max| position >= max) {
            drop(fs::remove_file(file));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_parses_etcd_json() {
        let usual =
            r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
        let rotation = Rotation::parse(usual).expect("etcd's default");
        assert_eq!(
            (rotation.file_bytes_max, rotation.age_max, rotation.backups_max),
            (100 << 20, None, None)
        );
        let rotation = Rotation::parse(r#"{"maxage": 2, "maxbackups": 3, "compress": true}"#).expect("valid");
        assert_eq!((rotation.age_max, rotation.backups_max), (Some(DAY * 2), Some(3)));
        assert!(rotation.compress && !rotation.local_time && rotation.file_bytes_max == 100 << 20);
        let as_in_go =
            r#"{"Filename": "a", "MaxAge": 2, "maxBackups": 3, "maxsize": null, "Compress": true}"#;
        assert_eq!(Rotation::parse(as_in_go), Ok(rotation));
        for (json, words) in [
            ("{", "EOF while parsing"),
            (r#"{"size": 1}"#, "unknown key \"size\""),
            (r#"{"maxsize": "1"}"#, "maxsize must be a non-negative integer"),
            (r#"{"compress": 1}"#, "compress must be true or false"),
        ] {
            assert!(Rotation::parse(json).is_err_and(|error| error.contains(words)), "{json}");
        }
    }

    #[test]
    fn full_file_is_rotated_and_oldest_backup_removed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("a.log");
        fs::write(dir.path().join("a-other.log"), "not ours").expect("written");
        fs::write(dir.path().join("a-2020-01-01T00-00-00.000.log"), "old").expect("written");
        let rotation =
            Rotation { file_bytes_max: 8, backups_max: Some(1), ..Rotation::parse("{}").expect("valid") };
        let file = LogFile::open(&path, Some(rotation), 0o666).expect("the log opens");
        for line in ["first\n", "second\n"] {
            file.write_line(line.as_bytes()).expect("written");
        }
        assert_eq!(fs::read_to_string(&path).expect("exists"), "second\n");
        remove_old_backups(&path, &rotation).expect("cleaned");
        let mut names: Vec<String> = fs::read_dir(dir.path())
            .expect("exists")
            .flatten()
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        assert_eq!(names.len(), 3, "{names:?}");
        assert!(names.contains(&"a-other.log".to_owned()) && !names.iter().any(|name| name.contains("2020")));
        let backup = dir.path().join(names.iter().find(|name| name.starts_with("a-20")).expect("moved"));
        assert_eq!(fs::read_to_string(&backup).expect("exists"), "first\n");
        compress(&backup).expect("packed");
        let mut text = String::new();
        let compressed = File::open(format!("{}.gz", backup.display())).expect("exists");
        io::Read::read_to_string(&mut flate2::read::GzDecoder::new(compressed), &mut text).expect("gzip");
        assert!(text == "first\n" && !backup.exists());
    }

    #[test]
    fn deleted_file_is_created_again_or_the_write_fails() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("a.log");
        let file = LogFile::open(&path, None, 0o666).expect("the log opens");
        fs::remove_file(&path).expect("removed");
        file.write_line(b"kept\n").expect("written");
        assert_eq!(fs::read_to_string(&path).expect("exists"), "kept\n");
        dir.close().expect("removed");
        assert!(file.write_line(b"lost\n").is_err());
    }

    #[test]
    fn writers_of_one_path_follow_each_others_rotation() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("a.log");
        let rotation = Rotation { file_bytes_max: 8, ..Rotation::parse("{}").expect("valid") };
        let [busy, idle] =
            [(); 2].map(|()| LogFile::open(&path, Some(rotation), 0o666).expect("the log opens"));
        for (file, line) in [(&busy, "first\n"), (&busy, "two\n"), (&idle, "3\n")] {
            file.write_line(line.as_bytes()).expect("written");
        }
        assert_eq!(fs::read_to_string(&path).expect("exists"), "two\n3\n");
    }

    #[test]
    fn file_behind_a_descriptor_is_not_rotated() {
        let file = tempfile::NamedTempFile::new().expect("created");
        let path = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
        let log = LogFile::open(path.as_ref(), Rotation::parse("{}").ok(), 0o666).expect("the log opens");
        assert!(log.rotation.is_none());
    }

    #[test]
    fn reopen_creates_new_file_after_rename() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("a.log");
        let file = LogFile::open(&path, None, 0o666).expect("the log opens");
        file.write_line(b"first\n").expect("written");
        fs::rename(&path, dir.path().join("a.log.1")).expect("moved");
        file.reopen().expect("opened");
        file.write_line(b"second\n").expect("written");
        assert_eq!(fs::read_to_string(&path).expect("exists"), "second\n");
    }
}
