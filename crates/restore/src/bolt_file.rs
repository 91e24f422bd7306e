//! Snapshots that are bbolt databases: checks, summarizes and imports them.
//!
//! A file written by Kvorum is restored row by row. From any other file, etcd's buckets are imported.

use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use apply::Position;
use bolt::{BoltError, ReadAt, Reader};
use etcdfile::{ImportError, ImportReport};
use stdx::Sha256;
use types::{MemberId, MemberRecord, Revision, Term};

use crate::create::{open_store, open_without_keys};
use crate::source::FileFormat;
use crate::{Digest, Origin, RestoreError, SnapshotSource, SourceError};

/// The size of the SHA-256 at the end of the file.
const CHECKSUM_BYTES: u64 = 32;
/// By etcd's rule, a file has a checksum if its length is a multiple of this plus the size of the checksum.
const ALIGN_BYTES: u64 = 512;
/// The size of a read while computing the checksum, in bytes.
const READ_BYTES: usize = 1 << 20;

impl ReadAt for &SnapshotSource {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if self.progress.is_stopped() {
            return Err(io::Error::other("stopped"));
        }
        self.file.read_exact_at(into, offset)?;
        self.progress.add_read_bytes(into.len());
        Ok(())
    }

    fn bytes(&self) -> u64 {
        SnapshotSource::size_bytes(self) - if self.has_checksum() { CHECKSUM_BYTES } else { 0 }
    }
}

impl SnapshotSource {
    /// Checks that the file is complete and, unless `skip` is set, that its checksum is present and correct.
    pub(crate) fn verify_bolt_file(&mut self, skip: bool) -> Result<(), SourceError> {
        let reader = Reader::open(&*self).map_err(|error| self.bolt_error(error))?;
        let is_ours = etcdfile::read_header(&reader).map_err(|error| self.bolt_error(error))?.is_some();
        let bytes = reader.bytes();
        if is_ours && SnapshotSource::size_bytes(self) > bytes + CHECKSUM_BYTES {
            return Err(self.damage_error("there is extra data at its end"));
        }
        match (skip, self.has_checksum()) {
            (true, _) => Ok(()),
            (false, true) => self.verify_checksum(),
            (false, false) if is_ours => Err(self.damage_error("it is cut off")),
            (false, false) => Err(SourceError::Unsummed(self.path.clone())),
        }
    }

    /// Summarizes the file like etcdctl.
    pub(crate) fn bolt_file_digest(&mut self) -> Result<Digest, SourceError> {
        match self.verify_bolt_file(false) {
            // Like etcdctl, also accept files without a checksum.
            Ok(()) | Err(SourceError::Unsummed(_)) => {}
            Err(error) => return Err(error),
        }
        let reader = Reader::open(&*self).map_err(|error| self.bolt_error(error))?;
        let found = etcdfile::digest(&reader).map_err(|error| self.bolt_error(error))?;
        let etcdfile::Digest { hash, revision, rows, bytes } = found;
        Ok(Digest { revision: Revision(revision), rows, hash, bytes })
    }

    /// The storage version that the file records, if any.
    pub fn storage_version(&self) -> Result<Option<String>, SourceError> {
        if self.format() != FileFormat::Bolt {
            return Ok(None);
        }
        Reader::open(self)
            .and_then(|reader| etcdfile::storage_version(&reader))
            .map_err(|error| self.bolt_error(error))
    }

    /// Imports the file into a new database in the directory `received`, which must not exist.
    pub(crate) fn import_bolt_file(&self, received: &Path) -> Result<Origin, RestoreError> {
        let store = open_store(received)?;
        let reader = Reader::open(self).map_err(|error| self.bolt_error(error))?;
        if let Some(head) = etcdfile::read_header(&reader).map_err(|error| self.bolt_error(error))? {
            etcdfile::import_bucket(&reader, &store).map_err(|error| self.import_error(error))?;
            return Ok(Origin::Kvorum(head));
        }
        let taken = etcdfile::import_etcd(&reader, &store).map_err(|error| self.import_error(error))?;
        let ImportReport { index, term, .. } = taken;
        // Files of etcd before 3.5 do not contain the term; any valid term works.
        let position = Position { index, term: term.max(Term(1)) };
        open_without_keys(store)?.bootstrap(position, &[])?;
        Ok(Origin::Etcd(position))
    }

    /// The members that a file of etcd names, which are not imported.
    pub(crate) fn etcd_members(&self) -> Result<Vec<MemberRecord>, BoltError> {
        let (reader, mut members) = (Reader::open(self)?, Vec::new());
        let Some(mut rows) = reader.bucket(b"members")? else { return Ok(members) };
        while let Some(row) = rows.next_row()? {
            let member: serde_json::Value = serde_json::from_slice(row.value).unwrap_or_default();
            members.push(MemberRecord {
                id: MemberId(member["id"].as_u64().unwrap_or_default()),
                name: member["name"].as_str().unwrap_or_default().to_owned(),
                peer_urls: serde_json::from_value(member["peerURLs"].clone()).unwrap_or_default(),
                client_urls: Vec::new(),
                learner: member["isLearner"] == true,
            });
        }
        Ok(members)
    }

    fn has_checksum(&self) -> bool {
        SnapshotSource::size_bytes(self) % ALIGN_BYTES == CHECKSUM_BYTES
    }

    fn verify_checksum(&mut self) -> Result<(), SourceError> {
        let failed = |source: &Self, error| {
            if source.progress.is_stopped() { SourceError::Stopped } else { source.io_error(error) }
        };
        let (mut sum, mut left) =
            (Sha256::new(), SnapshotSource::size_bytes(self).saturating_sub(CHECKSUM_BYTES));
        let mut buffer = vec![0; READ_BYTES];
        io::Seek::seek(&mut self.file, io::SeekFrom::Start(0)).map_err(|error| failed(self, error))?;
        while left > 0 {
            let length = left.min(READ_BYTES as u64) as usize;
            let Some(buffer) = buffer.get_mut(..length) else { break };
            self.read_exact(buffer).map_err(|error| failed(self, error))?;
            sum.update(buffer);
            left -= length as u64;
        }
        let mut stored = [0; CHECKSUM_BYTES as usize];
        self.read_exact(&mut stored).map_err(|error| failed(self, error))?;
        if sum.finalize() == stored { Ok(()) } else { Err(self.damage_error("its SHA-256 does not match")) }
    }

    fn damage_error(&self, what: &str) -> SourceError {
        SourceError::Damaged { path: self.path.clone(), what: what.to_owned() }
    }

    pub(crate) fn bolt_error(&self, error: BoltError) -> SourceError {
        match error {
            _ if self.progress.is_stopped() => SourceError::Stopped,
            BoltError::Io(source) => self.io_error(source),
            BoltError::Foreign => SourceError::Foreign(self.path.clone()),
            other => self.damage_error(&other.to_string()),
        }
    }

    pub(crate) fn import_error(&self, error: ImportError) -> RestoreError {
        match error {
            ImportError::File(error) => self.bolt_error(error).into(),
            error @ (ImportError::Missing(_) | ImportError::Row { .. }) => {
                self.damage_error(&error.to_string()).into()
            }
            other => RestoreError::Intake(other),
        }
    }
}
