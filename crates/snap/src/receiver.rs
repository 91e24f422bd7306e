//! The receiving side: fills a directory with the files of a manifest.
//!
//! INVARIANT: each listed file in the directory is a prefix of the sent file, in whole chunks.
//! INVARIANT: only verified data is written.
//! INVARIANT: a file counts as durable only if this receiver has verified and written all of it, and then made it
//! durable. All other files are read again at the end.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use crate::manifest::{CHUNK_BYTES, FileEntry, Manifest};

/// A snapshot that is being received.
#[derive(Debug)]
pub struct Receiver {
    folder: PathBuf,
    manifest: Manifest,
    /// The number of complete chunks of each file.
    complete_chunks: Vec<usize>,
    /// What is known about each file without reading it.
    file_states: Vec<FileState>,
    /// Index of the first incomplete file.
    current: usize,
    /// The current file, if it was already written to.
    open: Option<File>,
    /// The incomplete chunk.
    partial: Vec<u8>,
    /// The last complete file, which is synced while the next one is received.
    pending_sync: Option<PendingSync>,
    pacer: stdx::WritePacer,
}

/// The state of a file, as far as it is known without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileState {
    /// Some of it is from an earlier attempt.
    Unverified,
    /// Its content was verified and written by this receiver.
    Written,
    /// All of it was verified and written by this receiver, and is durable.
    Durable,
}

/// A file that is being synced. Dropping this value waits for the thread, so that it cannot interfere with a later
/// attempt.
#[derive(Debug)]
struct PendingSync {
    file: usize,
    thread: Option<JoinHandle<Result<(), ReceiveError>>>,
}

impl PendingSync {
    /// Waits until the file is durable.
    fn wait(&mut self) -> Result<(), ReceiveError> {
        self.thread
            .take()
            .map_or(Ok(()), |thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }
}

impl Drop for PendingSync {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            // If syncing fails, the file is removed, and a later attempt requests it again.
            let _ = thread.join();
        }
    }
}

/// The data that the receiver needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkRequest {
    /// The file name.
    pub file: String,
    /// The offset of the first byte.
    pub offset: u64,
}

/// Why a snapshot could not be received.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// A file system operation failed.
    #[error("cannot {what} {path}")]
    Disk {
        /// The operation.
        what: &'static str,
        /// The path.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// The checksum of a chunk does not match. The chunk is requested again.
    #[error("chunk {chunk} of {file} does not match the manifest of the snapshot")]
    Damaged {
        /// The file.
        file: String,
        /// The index of the chunk.
        chunk: usize,
    },
    /// The data is not what was requested.
    #[error("unexpected data for {file} at offset {offset}")]
    OutOfOrder {
        /// The file.
        file: String,
        /// The offset of the data.
        offset: u64,
    },
    /// The snapshot is incomplete.
    #[error("the snapshot is incomplete: {0} or a part of it is missing")]
    Missing(String),
    /// There is an unexpected file.
    #[error("{0} does not belong to the snapshot")]
    Foreign(PathBuf),
}

impl Receiver {
    /// Creates `folder`, or continues an earlier attempt: reads everything in it, keeps what is valid, and removes the
    /// rest.
    pub fn open(folder: &Path, manifest: Manifest) -> Result<Self, ReceiveError> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(disk_error("create", folder))?;
        for entry in fs::read_dir(folder).map_err(disk_error("read", folder))? {
            let entry = entry.map_err(disk_error("read", folder))?;
            let path = entry.path();
            if !entry.file_type().map_err(disk_error("read", &path))?.is_file() {
                return Err(ReceiveError::Foreign(path));
            }
            if !manifest.files().iter().any(|file| entry.file_name() == file.name()) {
                fs::remove_file(&path).map_err(disk_error("remove", &path))?;
            }
        }
        let mut complete_chunks = Vec::with_capacity(manifest.files().len());
        for file in manifest.files() {
            complete_chunks.push(keep_valid_prefix(&folder.join(file.name()), file)?);
        }
        let file_states = complete_chunks
            .iter()
            .map(|&chunks| if chunks == 0 { FileState::Written } else { FileState::Unverified })
            .collect();
        let (folder, partial) = (folder.to_owned(), Vec::new());
        let mut receiver = Self {
            folder,
            manifest,
            complete_chunks,
            file_states,
            current: 0,
            open: None,
            partial,
            pending_sync: None,
            pacer: stdx::WritePacer::default(),
        };
        receiver.skip_complete_files();
        Ok(receiver)
    }

    /// The data that is needed next, or `None` if everything was received.
    pub fn next_request(&self) -> Option<ChunkRequest> {
        let file = self.manifest.files().get(self.current)?;
        let offset = (self.complete_chunks[self.current] * CHUNK_BYTES + self.partial.len()) as u64;
        Some(ChunkRequest { file: file.name().to_owned(), offset })
    }

    /// Number of valid bytes in all files.
    pub fn received_bytes(&self) -> u64 {
        let bytes = |(file, &chunks): (&FileEntry, &usize)| file.size().min((chunks * CHUNK_BYTES) as u64);
        self.manifest.files().iter().zip(&self.complete_chunks).map(bytes).sum()
    }

    /// Adds data of `file` at `offset`. It must be what [`Self::wanted`] returns, and not exceed the end of the file.
    pub fn push(&mut self, file: &str, offset: u64, mut bytes: &[u8]) -> Result<(), ReceiveError> {
        let out_of_order = || ReceiveError::OutOfOrder { file: file.to_owned(), offset };
        let is_wanted =
            self.next_request().is_some_and(|wanted| wanted.file == file && wanted.offset == offset);
        let left =
            self.manifest.files().get(self.current).map_or(0, |entry| entry.size().saturating_sub(offset));
        if !is_wanted || bytes.len() as u64 > left {
            return Err(out_of_order());
        }
        while !bytes.is_empty() {
            let chunk = self.complete_chunks[self.current];
            let length = self.manifest.files()[self.current].chunk_bytes(chunk);
            let taken = bytes.len().min(length - self.partial.len());
            let (head, tail) = bytes.split_at(taken);
            if taken == length {
                // The usual case: a complete chunk, which is not copied.
                self.write_chunk(chunk, head)?;
            } else {
                self.partial.extend_from_slice(head);
                if self.partial.len() == length {
                    let whole = std::mem::take(&mut self.partial);
                    self.write_chunk(chunk, &whole)?;
                    self.partial = whole;
                    self.partial.clear();
                }
            }
            bytes = tail;
        }
        self.skip_complete_files();
        Ok(())
    }

    /// Completes the snapshot: makes it durable, and returns the directory. Data from earlier attempts is read again.
    pub fn finish(mut self) -> Result<PathBuf, ReceiveError> {
        self.wait_for_sync()?;
        if let Some(wanted) = self.next_request() {
            return Err(ReceiveError::Missing(wanted.file));
        }
        self.open = None;
        for entry in fs::read_dir(&self.folder).map_err(disk_error("read", &self.folder))? {
            let path = entry.map_err(disk_error("read", &self.folder))?.path();
            let is_listed = |file: &FileEntry| path.file_name().is_some_and(|name| name == file.name());
            if !self.manifest.files().iter().any(is_listed) {
                return Err(ReceiveError::Foreign(path));
            }
        }
        for (entry, own) in self.manifest.files().iter().zip(&self.file_states) {
            let path = self.folder.join(entry.name());
            let mut file = File::open(&path).map_err(disk_error("open", &path))?;
            let size = file.metadata().map_err(disk_error("read", &path))?.len();
            if *own == FileState::Durable && size == entry.size() {
                continue;
            }
            let good = count_valid_chunks(&mut file, entry).map_err(disk_error("read", &path))?;
            if good < entry.chunk_count() {
                return Err(ReceiveError::Damaged { file: entry.name().to_owned(), chunk: good });
            }
            if size != entry.size() {
                return Err(ReceiveError::Foreign(path));
            }
            // An earlier attempt may not have made its files durable.
            sync_or_remove(&file, &path)?;
        }
        stdx::sync_path(&self.folder).map_err(disk_error("sync", &self.folder))?;
        // Also makes the entry of the directory itself durable.
        if let Some(parent) = self.folder.parent() {
            stdx::sync_path(parent).map_err(disk_error("sync", parent))?;
        }
        Ok(self.folder)
    }

    /// Verifies and writes a chunk of the current file.
    fn write_chunk(&mut self, chunk: usize, bytes: &[u8]) -> Result<(), ReceiveError> {
        let entry = &self.manifest.files()[self.current];
        if !entry.chunk_matches(chunk, bytes) {
            return Err(ReceiveError::Damaged { file: entry.name().to_owned(), chunk });
        }
        let path = self.folder.join(entry.name());
        let mut file = match self.open.take() {
            Some(file) => file,
            None => open_truncated(&path, (chunk * CHUNK_BYTES) as u64).map_err(disk_error("open", &path))?,
        };
        // If this fails, the file is reopened and truncated for the next attempt. See `stdx::Appender` for why the length goes first.
        let end = (chunk * CHUNK_BYTES + bytes.len()) as u64;
        file.set_len(end).and_then(|()| file.write_all(bytes)).map_err(disk_error("write", &path))?;
        if let Err(error) = self.pacer.record_write(bytes.len(), || sync_or_remove(&file, &path)) {
            self.restart_file(self.current);
            return Err(error);
        }
        self.complete_chunks[self.current] += 1;
        if self.complete_chunks[self.current] < entry.chunk_count() {
            self.open = Some(file);
            return Ok(());
        }
        // Only one file is synced at a time, so that not much of the received data is not yet durable.
        self.wait_for_sync()?;
        let thread = thread::Builder::new().name("snap-sync".to_owned()).spawn({
            let path = path.clone();
            move || sync_or_remove(&file, &path)
        });
        let thread = thread.map_err(disk_error("start a thread to sync", &path))?;
        self.pending_sync = Some(PendingSync { file: self.current, thread: Some(thread) });
        Ok(())
    }

    /// Waits until the last complete file is durable. If that fails, it is requested again.
    fn wait_for_sync(&mut self) -> Result<(), ReceiveError> {
        let Some(mut pending) = self.pending_sync.take() else { return Ok(()) };
        let synced = pending.wait();
        if synced.is_ok() {
            if self.file_states[pending.file] == FileState::Written {
                self.file_states[pending.file] = FileState::Durable;
            }
        } else {
            self.restart_file(pending.file);
        }
        synced
    }

    /// Requests a file again, after it was removed.
    fn restart_file(&mut self, file: usize) {
        self.complete_chunks[file] = 0;
        self.file_states[file] = FileState::Written;
        self.current = file;
        self.open = None;
        self.partial.clear();
    }

    fn skip_complete_files(&mut self) {
        let files = self.manifest.files();
        while files
            .get(self.current)
            .is_some_and(|file| self.complete_chunks[self.current] == file.chunk_count())
        {
            self.current += 1;
        }
    }
}

fn disk_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ReceiveError + use<> {
    let path = path.to_owned();
    move |source| ReceiveError::Disk { what, path, source }
}

/// Makes a file durable, and removes it if that fails. Otherwise a later attempt could read valid data from the page
/// cache that never reached the disk.
fn sync_or_remove(file: &File, path: &Path) -> Result<(), ReceiveError> {
    file.sync_all().map_err(|error| {
        // If this fails too, the disk has a bigger problem, which the returned error reports.
        let _ = fs::remove_file(path);
        disk_error("sync", path)(error)
    })
}

/// Truncates a file after its last valid chunk, and returns the number of chunks. Creates the file if it does not
/// exist.
fn keep_valid_prefix(path: &Path, entry: &FileEntry) -> Result<usize, ReceiveError> {
    let options = File::options().read(true).write(true).create(true).truncate(false).open(path);
    let mut file = options.map_err(disk_error("open", path))?;
    let good = count_valid_chunks(&mut file, entry).map_err(disk_error("read", path))?;
    let length = entry.size().min((good * CHUNK_BYTES) as u64);
    file.set_len(length).map_err(disk_error("truncate", path))?;
    Ok(good)
}

/// The number of valid chunks at the beginning of a file.
fn count_valid_chunks(file: &mut File, entry: &FileEntry) -> io::Result<usize> {
    let mut bytes = Vec::with_capacity(CHUNK_BYTES);
    for chunk in 0..entry.chunk_count() {
        bytes.clear();
        Read::by_ref(file).take(entry.chunk_bytes(chunk) as u64).read_to_end(&mut bytes)?;
        if !entry.chunk_matches(chunk, &bytes) {
            return Ok(chunk);
        }
    }
    Ok(entry.chunk_count())
}

/// Opens a file for writing at `offset`, and truncates it there.
fn open_truncated(path: &Path, offset: u64) -> io::Result<File> {
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.set_len(offset)?;
    file.seek(SeekFrom::Start(offset))?;
    Ok(file)
}
