//! The control file: which WAL belongs to this member, how far that WAL was durable, and where the directory was.
//!
//! A WAL cannot show by itself that its end is missing: it then looks like one whose last write was torn.
//!
//! INVARIANT: the file is written after the WAL is synced, so an intact WAL never ends before the recorded position.
//! INVARIANT: an update changes only the first line, which lies within one sector.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use wal::{Identity, WalEnd};

use crate::{DataDir, DataDirError, io_error, read_format, replace_file, write_format};

const CONTROL_FILE: &str = "control";
const MAGIC: &str = "kvorum-control 1";

/// The content of a control file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlData {
    /// The identity of the WAL.
    pub identity: Identity,
    /// The WAL was durable up to here.
    pub end: WalEnd,
    /// The directory `member` at the last start, without links.
    pub place: PathBuf,
}

/// The control file of a running member.
#[derive(Debug)]
pub struct ControlFile {
    file: File,
    path: PathBuf,
    control: ControlData,
    format: u32,
}

impl ControlData {
    /// Reads the file in the directory `member`. `None` if there is none: version 0.1 and a restore write none.
    pub(crate) fn read(member: &Path) -> Result<Option<Self>, DataDirError> {
        let path = member.join(CONTROL_FILE);
        match fs::read(&path) {
            Ok(bytes) => Self::decode(&bytes).map(Some).ok_or(DataDirError::Damaged { path }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error("read the file", &path)(error)),
        }
    }

    fn first_line(&self) -> String {
        let Self { identity: Identity { cluster, member, salt }, end, place } = self;
        let body = format!(
            "{MAGIC} {cluster:016x} {member:016x} {salt:016x} {:08x} {:08x}",
            end.segment, end.offset
        );
        let sum = crc32c::crc32c_append(crc32c::crc32c(body.as_bytes()), place.as_os_str().as_bytes());
        format!("{body} {sum:08x}\n")
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (line, place) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n')? + 1);
        let words = std::str::from_utf8(line).ok()?.strip_prefix(MAGIC)?.split_ascii_whitespace();
        let numbers: Vec<u64> =
            words.map(|word| u64::from_str_radix(word, 16).ok()).collect::<Option<_>>()?;
        let [cluster, member, salt, segment, offset, _sum] = numbers[..] else { return None };
        let control = Self {
            identity: Identity { cluster, member, salt },
            end: WalEnd::new(segment.try_into().ok()?, offset.try_into().ok()?),
            place: OsStr::from_bytes(place).into(),
        };
        (control.first_line().as_bytes() == line).then_some(control)
    }
}

impl DataDir {
    /// Opens the control file, or creates it, for a WAL that is durable up to `end`.
    pub fn control_file(&self, identity: Identity, end: WalEnd) -> Result<ControlFile, DataDirError> {
        let place = self.member.canonicalize().map_err(io_error("find the directory", &self.member))?;
        // An existing file is kept, so that a start needs no space for it.
        let known = ControlData::read(&self.member)?
            .filter(|known| known.identity == identity && known.place == place);
        let control = if let Some(known) = known {
            known
        } else {
            let control = ControlData { identity, end, place };
            let bytes = [control.first_line().as_bytes(), control.place.as_os_str().as_bytes()].concat();
            replace_file(&self.member, CONTROL_FILE, &bytes)?;
            control
        };
        let path = self.member.join(CONTROL_FILE);
        let file = OpenOptions::new().write(true).open(&path).map_err(io_error("open the file", &path))?;
        let format = read_format(&self.member, &self.member)?.unwrap_or_default();
        Ok(ControlFile { file, path, control, format })
    }
}

impl ControlFile {
    /// Raises the format of the directory to the cluster's level, so that older versions refuse it.
    pub fn raise_format(&mut self, level: u32) -> Result<(), DataDirError> {
        if level > self.format {
            fail::fail_point!("before-migration");
            write_format(&self.control.place, level)?;
            fail::fail_point!("after-migration");
            self.format = level;
        }
        Ok(())
    }

    /// Records durably that the WAL is durable up to `end`.
    pub fn advance_wal_end(&mut self, end: WalEnd) -> Result<(), DataDirError> {
        if end <= self.control.end {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.control.end, end);
        let written = self.file.write_all_at(self.control.first_line().as_bytes(), 0);
        if written.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull) {
            // A file system that copies on write needs space even for this. The older position is still true.
            self.control.end = before;
            return Ok(());
        }
        written.and_then(|()| self.file.sync_data()).map_err(io_error("write the file", &self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_file_advances_and_every_flipped_bit_is_refused() {
        let parent = tempfile::tempdir().expect("a folder");
        let folder = crate::open(parent.path(), None).expect("free");
        let identity = Identity { cluster: 1, member: 2, salt: 3 };
        let mut file = folder.control_file(identity, WalEnd::new(1, 80)).expect("created");
        for end in [WalEnd::new(2, 8), WalEnd::new(1, 4096)] {
            file.advance_wal_end(end).expect("written");
        }
        let read = ControlData::read(&folder.member).expect("intact").expect("it exists");
        assert_eq!((read.identity, read.end), (identity, WalEnd::new(2, 8)));
        let bytes = fs::read(&file.path).expect("read");
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(ControlData::decode(&flipped), None, "bit {bit}");
        }
    }
}
