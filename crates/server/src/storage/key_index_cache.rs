//! A file with the live keys next to a large database, which speeds up the next start. It is written in chunks in the
//! background, and once more when the member stops. docs/FORMATS.md describes it.
//!
//! This is only an optimization: a missing, damaged or outdated file is ignored, and the start reads the whole
//! history instead.
//!
//! INVARIANT: the file gets its final name only when it is complete and durable, and the database is flushed.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use backend::Store;
use mvcc::{KeyIndexLoader, Mvcc, OpenError};
use stdx::error_chain;
use types::Revision;

use crate::space::disk_state::DiskState;
use crate::state::replicated::ReplicatedState;
use crate::storage::databases::DatabaseGenerations;

const FILE_NAME: &str = "inventory";
/// The name of an incomplete file.
const TEMP_FILE_NAME: &str = "inventory.tmp";
const MAGIC: [u8; 8] = *b"KVORUMIN";
const FORMAT: u32 = 1;
const HEADER_BYTES: usize = 48;
/// Keys that are listed at once, while writers wait.
const KEYS_PER_BATCH: usize = 1024;
/// The minimum size of a chunk. Each one is synced, so that the disk never has much to write at once.
const CHUNK_BYTES_MIN: usize = 256 << 10;
/// After this many changes, the file is written again, because a start has to look up each change.
const CHANGES_MAX: u64 = 50_000;
/// After writing, the pause is this many times as long,
const PAUSE_FACTOR: u32 = 20;
/// or this many times if a start could not use the file, and would read the whole database.
const PAUSE_FACTOR_UNUSABLE: u32 = 2;

/// The header of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Header {
    after: Revision,
    until: Revision,
    chunks: u64,
}

impl Header {
    fn encode(self) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&MAGIC);
        header[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        for (at, number) in [(16, self.after.0), (24, self.until.0), (32, self.chunks)] {
            header[at..at + 8].copy_from_slice(&number.to_le_bytes());
        }
        let checksum = crc32c::crc32c(&header[..40]);
        header[40..44].copy_from_slice(&checksum.to_le_bytes());
        header
    }

    fn decode(header: &[u8; HEADER_BYTES]) -> Option<Self> {
        let number = |at: usize| Some(u64::from_le_bytes(header.get(at..at + 8)?.try_into().ok()?));
        let found = Self { after: Revision(number(16)?), until: Revision(number(24)?), chunks: number(32)? };
        (found.encode() == *header).then_some(found)
    }

    fn read_from_file(file: &mut File) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        file.read_exact(&mut header)?;
        Self::decode(&header).ok_or_else(damaged_cache_error)
    }
}

fn damaged_cache_error() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the file is damaged")
}

/// Loads the key index cache next to the database in `dir`, if it is usable. Otherwise it is deleted, so that it cannot
/// outlive a database that is replaced by an older one.
pub(crate) fn load_cache(dir: &Path, store: &Store) -> Result<Option<KeyIndexLoader>, OpenError> {
    let path = dir.join(FILE_NAME);
    let opened = File::open(&path).and_then(|mut file| Ok((Header::read_from_file(&mut file)?, file)));
    let found = match opened {
        Ok((header, file)) => match KeyIndexLoader::begin(store, header.after, header.until)? {
            Some(mut inventory) => {
                read_chunks(&file, header.chunks, &mut inventory).map(|()| Some(inventory))
            }
            None => Ok(None),
        },
        Err(error) => Err(error),
    };
    let error = match found {
        Ok(Some(inventory)) => return Ok(Some(inventory)),
        Ok(None) => None,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => Some(error),
    };
    let removed = fs::remove_file(&path);
    if let Some(error) = error.or(removed.err()) {
        tracing::warn!(
            %error, path = %path.display(),
            "cannot use the inventory of keys; the start takes longer, because it reads the whole database"
        );
    }
    Ok(None)
}

fn read_chunks(file: &File, chunks: u64, inventory: &mut KeyIndexLoader) -> io::Result<()> {
    let mut chunk = Vec::new();
    for _ in 0..chunks {
        let [length, checksum] = [read_u32(file)?, read_u32(file)?];
        chunk.clear();
        file.take(u64::from(length)).read_to_end(&mut chunk)?;
        if chunk.len() as u64 != u64::from(length)
            || crc32c::crc32c(&chunk) != checksum
            || !inventory.add_keys(&chunk)
        {
            return Err(damaged_cache_error());
        }
    }
    Ok(())
}

fn read_u32(mut file: &File) -> io::Result<u32> {
    let mut number = [0; 4];
    file.read_exact(&mut number)?;
    Ok(u32::from_le_bytes(number))
}

/// A file that is being written.
struct PartialFile {
    file: File,
    dir: PathBuf,
    after: Revision,
    chunks: u64,
    // The key to continue from; `None` after the last one.
    next: Option<Vec<u8>>,
    chunk: Vec<u8>,
}

impl PartialFile {
    fn create(dir: PathBuf, mvcc: &Mvcc) -> io::Result<Self> {
        let after = mvcc.revision();
        let mut file = File::create(dir.join(TEMP_FILE_NAME))?;
        file.write_all(&[0; HEADER_BYTES])?;
        Ok(Self { file, dir, after, chunks: 0, next: Some(Vec::new()), chunk: Vec::new() })
    }

    /// Writes one chunk. Returns whether there are more.
    fn write_chunk(&mut self, mvcc: &Mvcc) -> io::Result<bool> {
        self.chunk.clear();
        while let Some(from) = self.next.take() {
            self.next = mvcc.list_keys(&from, KEYS_PER_BATCH, &mut self.chunk);
            if self.chunk.len() >= CHUNK_BYTES_MIN {
                break;
            }
        }
        let length = u32::try_from(self.chunk.len()).map_err(|_| damaged_cache_error())?;
        for number in [length, crc32c::crc32c(&self.chunk)] {
            self.file.write_all(&number.to_le_bytes())?;
        }
        stdx::Appender(&self.file).write_all(&self.chunk)?;
        self.chunks += 1;
        Ok(self.next.is_some())
    }

    /// Gives the file its final name, after the database has been flushed.
    fn finish(self, replicated: &ReplicatedState) -> io::Result<()> {
        let header = Header { after: self.after, until: replicated.mvcc.revision(), chunks: self.chunks };
        // A failed flush makes the database unusable, and the next write reports that.
        if !replicated.store.flush_if_fits(Store::FLUSH_MARGIN_BYTES).map_err(io::Error::other)? {
            return Err(ErrorKind::StorageFull.into());
        }
        self.file.write_all_at(&header.encode(), 0)?;
        self.file.sync_all()?;
        fs::rename(self.dir.join(TEMP_FILE_NAME), self.dir.join(FILE_NAME))?;
        stdx::sync_path(&self.dir)
    }
}

/// The revision up to which the key index cache in a directory is complete.
fn cached_revision(dir: &Path) -> Option<Revision> {
    let header = File::open(dir.join(FILE_NAME)).and_then(|mut file| Header::read_from_file(&mut file));
    header.ok().map(|header| header.after)
}

/// Writes the whole file, unless nothing has changed since the last time. For a member that stops.
pub(crate) fn write_on_shutdown(dir: PathBuf, replicated: &ReplicatedState) {
    if cached_revision(&dir) == Some(replicated.mvcc.revision()) {
        return;
    }
    let write = || {
        let mut partial = PartialFile::create(dir, &replicated.mvcc)?;
        while partial.write_chunk(&replicated.mvcc)? {}
        partial.finish(replicated)
    };
    write().unwrap_or_else(|error| warn_write_failed(&error));
}

fn warn_write_failed(error: &io::Error) {
    tracing::warn!(
        error = error_chain(error),
        "the inventory of keys was not written; the next start may take longer"
    );
}

/// How long after a file that `took` this long the next one is begun. `None` if it is good enough.
fn pause_after(took: Duration, is_usable: bool, changes: u64) -> Option<Duration> {
    if is_usable {
        (changes > CHANGES_MAX).then(|| took * PAUSE_FACTOR)
    } else {
        Some(took * PAUSE_FACTOR_UNUSABLE)
    }
}

/// Keeps the key index cache up to date.
pub(crate) struct KeyIndexCacheWriter {
    databases: Option<Arc<DatabaseGenerations>>,
    // Smaller databases are read quickly enough without one.
    database_bytes_min: u64,
    // The database that the existing key index cache belongs to, and the revision up to which it is complete.
    known: Option<(Weak<Store>, Revision)>,
    // `Mvcc::published_changes` when the last file was begun.
    known_changes: u64,
    partial: Option<(Weak<Store>, PartialFile)>,
    began: Instant,
    ended: Instant,
}

impl KeyIndexCacheWriter {
    /// Without a directory for the database, there is nothing to do.
    pub(crate) fn new(
        databases: Option<Arc<DatabaseGenerations>>,
        database_bytes_min: u64,
        store: &Arc<Store>,
    ) -> Self {
        let found = databases.as_deref().and_then(|databases| cached_revision(&databases.live_dir()));
        let known = found.map(|after| (Arc::downgrade(store), after));
        let now = Instant::now();
        Self { databases, database_bytes_min, known, known_changes: 0, partial: None, began: now, ended: now }
    }

    /// Writes a chunk if one is due. Returns whether there are more.
    pub(crate) fn write_if_due(&mut self, replicated: &ReplicatedState, disk: &DiskState) -> bool {
        // Installing a snapshot replaces the database.
        let is_other = |store: &Weak<Store>| !std::ptr::eq(store.as_ptr(), Arc::as_ptr(&replicated.store));
        self.partial.take_if(|(store, _)| is_other(store));
        self.known.take_if(|(store, _)| is_other(store));
        // The file can wait, so it leaves the space that a merge needs.
        if disk.is_reserved() {
            self.partial = None;
            return false;
        }
        if self.partial.is_none() && !self.is_write_due(replicated, disk) {
            return false;
        }
        let outcome = self.write_next_chunk(replicated);
        if matches!(outcome, Ok(true)) {
            return true;
        }
        self.partial = None;
        self.ended = Instant::now();
        outcome.unwrap_or_else(|error| {
            warn_write_failed(&error);
            false
        })
    }

    fn is_write_due(&self, replicated: &ReplicatedState, disk: &DiskState) -> bool {
        let known = self.known.as_ref().map_or(Revision::default(), |(_, after)| *after);
        // Revisions also count the changes from before the start.
        let changes = (replicated.mvcc.published_changes().saturating_sub(self.known_changes))
            .max(replicated.mvcc.revision().0.saturating_sub(known.0));
        // Removing compacted history makes older caches unusable.
        let is_usable = self.known.is_some() && replicated.mvcc.compacted_revision() <= known;
        pause_after(self.ended - self.began, is_usable, changes)
            .is_some_and(|pause| self.ended.elapsed() >= pause)
            && self.databases.is_some()
            && replicated.store.size_bytes() >= self.database_bytes_min
            && !disk.is_low()
    }

    fn write_next_chunk(&mut self, replicated: &ReplicatedState) -> io::Result<bool> {
        let (store, mut partial) = match (self.partial.take(), &self.databases) {
            (Some(partial), _) => partial,
            (None, None) => return Ok(false),
            (None, Some(databases)) => {
                self.began = Instant::now();
                self.known_changes = replicated.mvcc.published_changes();
                (
                    Arc::downgrade(&replicated.store),
                    PartialFile::create(databases.live_dir(), &replicated.mvcc)?,
                )
            }
        };
        if partial.write_chunk(&replicated.mvcc)? {
            partial.file.sync_data()?;
            self.partial = Some((store, partial));
            return Ok(true);
        }
        let after = partial.after;
        partial.finish(replicated)?;
        self.known = Some((store, after));
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_that_a_compaction_made_unusable_does_not_wait_for_the_long_pause() {
        let pause = |is_usable, changes| pause_after(Duration::from_mins(1), is_usable, changes);
        assert_eq!(pause(true, CHANGES_MAX), None);
        assert_eq!(pause(true, CHANGES_MAX + 1), Some(Duration::from_mins(20)));
        assert_eq!(pause(false, 0), Some(Duration::from_mins(2)));
    }
}
