//! Opens archive files before their turn, because each one in a bucket takes a round trip.

use std::collections::VecDeque;
use std::thread::{self, JoinHandle};

use backup_store::Location;

use crate::file_names::LogFile;
use crate::reader::{ReadError, Reader};

/// How many files are fetched at once. Each is held in memory, and has 8 MiB at most, unless a single entry is larger.
const FILES_AHEAD_MAX: usize = 16;

type Fetch = JoinHandle<Result<Reader, ReadError>>;

/// A queue of files, of which the next ones are being fetched.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    location: Location,
    files: VecDeque<(LogFile, Option<Fetch>)>,
}

impl ReadAhead {
    pub(crate) fn new(location: Location, files: Vec<LogFile>) -> Self {
        Self { location, files: files.into_iter().map(|file| (file, None)).collect() }
    }

    pub(crate) fn peek(&self) -> Option<&LogFile> {
        self.files.front().map(|(file, _)| file)
    }

    /// Opens the next file that is wanted, and drops those before it.
    pub(crate) fn open_next(
        &mut self,
        is_wanted: impl Fn(&LogFile) -> bool,
    ) -> Option<(LogFile, Result<Reader, ReadError>)> {
        let (file, fetch) =
            std::iter::from_fn(|| self.files.pop_front()).find(|(file, _)| is_wanted(file))?;
        let ahead = if self.location.is_bucket() { FILES_AHEAD_MAX - 1 } else { 0 };
        for (later, fetch) in self.files.iter_mut().take(ahead) {
            if fetch.is_none() && is_wanted(later) {
                let (location, later) = (self.location.clone(), later.clone());
                // Without a thread, the file is fetched in its turn.
                let thread = thread::Builder::new().name("archive-fetch".to_owned());
                *fetch = thread.spawn(move || Reader::open_in(&location, &later)).ok();
            }
        }
        let reader = match fetch.map(JoinHandle::join) {
            Some(Ok(reader)) => reader,
            Some(Err(panic)) => std::panic::resume_unwind(panic),
            None => Reader::open_in(&self.location, &file),
        };
        Some((file, reader))
    }
}
