//! Read-only inspection of a WAL, whether or not a member uses it: every record is read and verified as at a start.
//!
//! The WAL is read through [`ReadOnlyDisk`], which opens files read-only and ignores all writes. A start only rewrites
//! or zeroes the end of the last segment, and nothing after that is read.
//!
//! INVARIANT: no file is created, written, renamed or removed.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::{Disk, DiskContext, File};
use crate::error::OpenError;
use crate::identity::{Identity, META};
use crate::log::WalEnd;
use crate::preallocate::segment_id;
use crate::reader::WalReader;
use crate::record::CrcSeed;
use crate::recover::{RecoveredState, SegmentScan};

/// The result of inspecting a WAL.
pub struct InspectionReport {
    /// The owner of the WAL, or `None` if it cannot be read.
    pub identity: Option<Identity>,
    /// The number of segments, including those that are prepared but unused.
    pub segments: usize,
    /// The size of all segments.
    pub bytes: u64,
    /// The state that a start would recover, or the error that it would report.
    pub found: Result<RecoveredState, OpenError>,
    /// The end of the WAL, unless it is damaged.
    pub end: Option<WalEnd>,
    /// Reads all intact entries: those before the damage, if there is any. `None` if the identity cannot be read.
    pub reader: Option<WalReader>,
}

/// Inspects the WAL in the directory `path`. `None` if there is no WAL.
pub fn inspect(path: PathBuf) -> Result<Option<InspectionReport>, OpenError> {
    let disk = ReadOnlyDisk { path };
    let names = disk.list().context("list", "the files")?;
    let mut ids: Vec<u32> = names.iter().filter_map(|name| segment_id(name)).collect();
    if ids.is_empty() && !names.iter().any(|name| name == META) {
        return Ok(None);
    }
    ids.sort_unstable();
    let bytes = names.iter().filter(|name| segment_id(name).is_some()).map(|name| disk.file_size(name)).sum();
    let segments = ids.len();
    let identity = if names.iter().any(|name| name == META) {
        Identity::read(&disk)
    } else {
        Err(OpenError::NoIdentity)
    };
    let identity = match identity {
        Ok(identity) => identity,
        Err(error) => {
            return Ok(Some(InspectionReport {
                identity: None,
                segments,
                bytes,
                found: Err(error),
                end: None,
                reader: None,
            }));
        }
    };
    let seed = CrcSeed::new(&identity);
    let (index, found) = SegmentScan::new(&disk, seed).inspect(identity, &ids);
    let reader = WalReader::new(Arc::new(Mutex::new(index)), seed);
    let end = found.as_ref().ok().map(|(_, end)| *end);
    let found = found.map(|(recovered, _)| recovered);
    Ok(Some(InspectionReport { identity: Some(identity), segments, bytes, found, end, reader: Some(reader) }))
}

/// A read-only directory.
struct ReadOnlyDisk {
    path: PathBuf,
}

impl ReadOnlyDisk {
    fn file_size(&self, name: &str) -> u64 {
        fs::metadata(self.path.join(name)).map_or(0, |metadata| metadata.len())
    }
}

impl Disk for ReadOnlyDisk {
    fn create(&self, _name: &str) -> io::Result<Arc<dyn File>> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ReadOnlyFile(fs::File::open(self.path.join(name))?)))
    }

    fn rename(&self, _source: &str, _target: &str) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        crate::disk::OsDisk::new(&self.path).list()
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A read-only file.
struct ReadOnlyFile(fs::File);

impl File for ReadOnlyFile {
    /// Ignored: a start writes only at the end of the WAL, and nothing is read from there afterwards.
    fn pwrite(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn pread(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    fn fdatasync(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}
