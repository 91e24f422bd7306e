//! Snapshots that are bbolt databases: checks, summarizes and imports them.
//!
//! A file written by Kvorum is restored row by row. From any other file, etcd's buckets are imported.

use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use apply::{Machine, Position};
use bolt::{BoltError, Reader, Seek};
use etcdfile::{IntakeError, Taken};
use sha2::Digest as _;
use types::{Revision, Term};

use crate::founding::open;
use crate::source::Form;
use crate::{Digest, Origin, RestoreError, Source, SourceError};

/// The size of the SHA-256 at the end of the file.
const SUM_BYTES: u64 = 32;
/// By etcd's rule, a file has a checksum if its length is a multiple of this plus the size of the checksum.
const GRAIN_BYTES: u64 = 512;
/// The size of a read while computing the checksum, in bytes.
const READ_BYTES: usize = 1 << 20;

impl Seek for &Source {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if self.sight.is_stopped() {
            return Err(io::Error::other("stopped"));
        }
        self.file.read_exact_at(into, offset)?;
        self.sight.saw(into.len());
        Ok(())
    }

    fn bytes(&self) -> u64 {
        Source::bytes(self) - if self.has_sum() { SUM_BYTES } else { 0 }
    }
}

impl Source {
    /// Checks that the file is complete and, unless `skip` is set, that its checksum is present and correct.
    pub(crate) fn check_bolt(&mut self, skip: bool) -> Result<(), SourceError> {
        let reader = Reader::open(&*self).map_err(|error| self.bad(error))?;
        let is_ours = etcdfile::head(&reader).map_err(|error| self.bad(error))?.is_some();
        let bytes = reader.bytes();
        if is_ours && Source::bytes(self) > bytes + SUM_BYTES {
            return Err(self.damaged("there is extra data at its end"));
        }
        match (skip, self.has_sum()) {
            (true, _) => Ok(()),
            (false, true) => self.check_sum(),
            (false, false) if is_ours => Err(self.damaged("it is cut off")),
            (false, false) => Err(SourceError::Unsummed(self.path.clone())),
        }
    }

    /// Summarizes the file like etcdctl.
    pub(crate) fn digest_bolt(&mut self) -> Result<Digest, SourceError> {
        match self.check_bolt(false) {
            // Like etcdctl, also accept files without a checksum.
            Ok(()) | Err(SourceError::Unsummed(_)) => {}
            Err(error) => return Err(error),
        }
        let reader = Reader::open(&*self).map_err(|error| self.bad(error))?;
        let found = etcdfile::digest(&reader).map_err(|error| self.bad(error))?;
        let etcdfile::Digest { hash, revision, rows, bytes } = found;
        Ok(Digest { revision: Revision(revision), rows, hash, bytes })
    }

    /// The storage version that the file records, if any.
    pub fn storage_version(&self) -> Result<Option<String>, SourceError> {
        if self.form() != Form::Bolt {
            return Ok(None);
        }
        Reader::open(self)
            .and_then(|reader| etcdfile::storage_version(&reader))
            .map_err(|error| self.bad(error))
    }

    /// Imports the file into a new database in the directory `received`, which must not exist.
    pub(crate) fn take_bolt(&self, received: &Path) -> Result<Origin, RestoreError> {
        let store = open(received)?;
        let reader = Reader::open(self).map_err(|error| self.bad(error))?;
        if let Some(head) = etcdfile::head(&reader).map_err(|error| self.bad(error))? {
            etcdfile::take_sealed(&reader, &store).map_err(|error| self.not_taken(error))?;
            return Ok(Origin::Kvorum(head));
        }
        let taken = etcdfile::take_etcd(&reader, &store).map_err(|error| self.not_taken(error))?;
        let Taken { index, term, .. } = taken;
        // Files of etcd before 3.5 do not contain the term; any valid term works.
        let position = Position { index, term: term.max(Term(1)) };
        Machine::open(Arc::new(store))?.bootstrap(position, &[])?;
        Ok(Origin::Etcd(position))
    }

    fn has_sum(&self) -> bool {
        Source::bytes(self) % GRAIN_BYTES == SUM_BYTES
    }

    fn check_sum(&mut self) -> Result<(), SourceError> {
        let failed = |source: &Self, error| {
            if source.sight.is_stopped() { SourceError::Stopped } else { source.failed(error) }
        };
        let (mut sum, mut left) = (sha2::Sha256::new(), Source::bytes(self).saturating_sub(SUM_BYTES));
        let mut buffer = vec![0; READ_BYTES];
        io::Seek::seek(&mut self.file, io::SeekFrom::Start(0)).map_err(|error| failed(self, error))?;
        while left > 0 {
            let length = left.min(READ_BYTES as u64) as usize;
            let Some(buffer) = buffer.get_mut(..length) else { break };
            self.read_exact(buffer).map_err(|error| failed(self, error))?;
            sum.update(&*buffer);
            left -= length as u64;
        }
        let mut told = [0; SUM_BYTES as usize];
        self.read_exact(&mut told).map_err(|error| failed(self, error))?;
        if sum.finalize()[..] == told { Ok(()) } else { Err(self.damaged("its SHA-256 does not match")) }
    }

    fn damaged(&self, what: &str) -> SourceError {
        SourceError::Damaged { path: self.path.clone(), what: what.to_owned() }
    }

    pub(crate) fn bad(&self, error: BoltError) -> SourceError {
        match error {
            _ if self.sight.is_stopped() => SourceError::Stopped,
            BoltError::Io(source) => self.failed(source),
            BoltError::Foreign => SourceError::Foreign(self.path.clone()),
            other => self.damaged(&other.to_string()),
        }
    }

    pub(crate) fn not_taken(&self, error: IntakeError) -> RestoreError {
        match error {
            IntakeError::File(error) => self.bad(error).into(),
            error @ (IntakeError::Missing(_) | IntakeError::Row { .. }) => {
                self.damaged(&error.to_string()).into()
            }
            other => RestoreError::Intake(other),
        }
    }
}
