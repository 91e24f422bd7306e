//! The control file: which log belongs to this member, how far that log was durable, and where the directory was.
//!
//! A log cannot show by itself that its end is missing: it then looks like one whose last write was torn.
//!
//! INVARIANT: the file is written after the log is synced, so an intact log never ends before the recorded position.
//! INVARIANT: an update changes only the first line, which lies within one sector.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use wal::{Identity, LogEnd};

use crate::{Folder, FolderError, failed, read_mark, replace, write_mark};

const CONTROL_FILE: &str = "control";
const MARK: &str = "kvorum-control 1";

/// The content of a control file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Control {
    /// The identity of the log.
    pub identity: Identity,
    /// The log was durable up to here.
    pub end: LogEnd,
    /// The directory `member` at the last start, without links.
    pub place: PathBuf,
}

/// The control file of a running member.
#[derive(Debug)]
pub struct ControlFile {
    file: File,
    path: PathBuf,
    control: Control,
    format: u32,
}

impl Control {
    /// Reads the file in the directory `member`. `None` if there is none: version 0.1 and a restore write none.
    pub(crate) fn read(member: &Path) -> Result<Option<Self>, FolderError> {
        let path = member.join(CONTROL_FILE);
        match fs::read(&path) {
            Ok(bytes) => Self::decode(&bytes).map(Some).ok_or(FolderError::Damaged { path }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("read the file", &path)(error)),
        }
    }

    fn first_line(&self) -> String {
        let Self { identity: Identity { cluster, member, salt }, end, place } = self;
        let body =
            format!("{MARK} {cluster:016x} {member:016x} {salt:016x} {:08x} {:08x}", end.segment, end.offset);
        let sum = crc32c::crc32c_append(crc32c::crc32c(body.as_bytes()), place.as_os_str().as_bytes());
        format!("{body} {sum:08x}\n")
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (line, place) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n')? + 1);
        let words = std::str::from_utf8(line).ok()?.strip_prefix(MARK)?.split_ascii_whitespace();
        let numbers: Vec<u64> =
            words.map(|word| u64::from_str_radix(word, 16).ok()).collect::<Option<_>>()?;
        let [cluster, member, salt, segment, offset, _sum] = numbers[..] else { return None };
        let control = Self {
            identity: Identity { cluster, member, salt },
            end: LogEnd::new(segment.try_into().ok()?, offset.try_into().ok()?),
            place: OsStr::from_bytes(place).into(),
        };
        (control.first_line().as_bytes() == line).then_some(control)
    }
}

impl Folder {
    /// Opens the control file, or creates it, for a log that is durable up to `end`.
    pub fn control_file(&self, identity: Identity, end: LogEnd) -> Result<ControlFile, FolderError> {
        let place = self.member.canonicalize().map_err(failed("find the directory", &self.member))?;
        // An existing file is kept, so that a start needs no space for it.
        let known =
            Control::read(&self.member)?.filter(|known| known.identity == identity && known.place == place);
        let control = if let Some(known) = known {
            known
        } else {
            let control = Control { identity, end, place };
            let bytes = [control.first_line().as_bytes(), control.place.as_os_str().as_bytes()].concat();
            replace(&self.member, CONTROL_FILE, &bytes)?;
            control
        };
        let path = self.member.join(CONTROL_FILE);
        let file = OpenOptions::new().write(true).open(&path).map_err(failed("open the file", &path))?;
        let format = read_mark(&self.member, &self.member)?.unwrap_or_default();
        Ok(ControlFile { file, path, control, format })
    }
}

impl ControlFile {
    /// Raises the format of the directory to the cluster's level, so that older versions refuse it.
    pub fn raise_format(&mut self, level: u32) -> Result<(), FolderError> {
        if level > self.format {
            fail::fail_point!("before-migration");
            write_mark(&self.control.place, level)?;
            fail::fail_point!("after-migration");
            self.format = level;
        }
        Ok(())
    }

    /// Records durably that the log is durable up to `end`.
    pub fn advance(&mut self, end: LogEnd) -> Result<(), FolderError> {
        if end <= self.control.end {
            return Ok(());
        }
        self.control.end = end;
        let written = self.file.write_all_at(self.control.first_line().as_bytes(), 0);
        written.and_then(|()| self.file.sync_data()).map_err(failed("write the file", &self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_file_advances_and_every_flipped_bit_is_refused() {
        let parent = tempfile::tempdir().expect("a folder");
        let folder = crate::open(parent.path()).expect("free");
        let identity = Identity { cluster: 1, member: 2, salt: 3 };
        let mut file = folder.control_file(identity, LogEnd::new(1, 80)).expect("created");
        for end in [LogEnd::new(2, 8), LogEnd::new(1, 4096)] {
            file.advance(end).expect("written");
        }
        let read = Control::read(&folder.member).expect("intact").expect("it exists");
        assert_eq!((read.identity, read.end), (identity, LogEnd::new(2, 8)));
        let bytes = fs::read(&file.path).expect("read");
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Control::decode(&flipped), None, "bit {bit}");
        }
    }
}
