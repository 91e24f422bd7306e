//! Snapshots that are bbolt databases: checks, summarizes and imports them.
//!
//! A file written by Kvorum is restored row by row. From any other file, etcd's buckets are imported.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use apply::Position;
use bolt::{BoltError, ReadAt, Reader};
use etcd_snapshot::{ImportError, ImportReport};
use stdx::Sha256;
use types::{MemberId, MemberRecord, Revision, Term};

use crate::create::{open_store, open_without_keys};
use crate::{Origin, RestoreError, SnapshotSource, SourceError};

/// The size of the SHA-256 at the end of the file.
const CHECKSUM_BYTES: u64 = 32;
/// By etcd's rule, a file has a checksum if its length is a multiple of this plus the size of the checksum.
const ALIGN_BYTES: u64 = 512;
/// The size of a read while computing the checksum, in bytes.
const READ_BYTES: usize = 256 << 10;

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

/// A file whose reads fail as soon as another thread has found it damaged.
pub(crate) struct UnverifiedFile<'a> {
    source: &'a SnapshotSource,
    is_damaged: &'a AtomicBool,
}

impl ReadAt for UnverifiedFile<'_> {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if self.is_damaged.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.source.read_at(offset, into)
    }

    fn bytes(&self) -> u64 {
        ReadAt::bytes(&self.source)
    }
}

/// The summary of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The revision of the v3 keyspace.
    pub revision: Revision,
    /// The number of rows, as etcdctl counts them.
    pub rows: u64,
    /// A checksum of all rows.
    pub hash: u32,
    /// The size of the file in bytes.
    pub bytes: u64,
}

impl SnapshotSource {
    /// Checks that the file is complete, and that its checksum is present and correct.
    pub(crate) fn verify_bolt_file(&self) -> Result<(), SourceError> {
        self.check_bolt_length(false)?;
        self.verify_checksum()
    }

    /// Checks that the file is complete and, unless `may_lack_checksum`, that it has a checksum.
    pub(crate) fn check_bolt_length(&self, may_lack_checksum: bool) -> Result<(), SourceError> {
        let reader = Reader::open(self).map_err(|error| self.bolt_error(error))?;
        let is_ours = etcd_snapshot::read_header(&reader).map_err(|error| self.bolt_error(error))?.is_some();
        let bytes = reader.bytes();
        if is_ours && SnapshotSource::size_bytes(self) > bytes + CHECKSUM_BYTES {
            return Err(self.damage_error("there is extra data at its end"));
        }
        if may_lack_checksum || self.has_checksum() {
            Ok(())
        } else if is_ours {
            Err(self.damage_error("it is cut off"))
        } else {
            Err(SourceError::Unsummed(self.path.clone()))
        }
    }

    /// Summarizes the file like etcdctl.
    pub fn digest(&self) -> Result<Digest, SourceError> {
        self.check_format()?;
        match self.verify_bolt_file() {
            // Like etcdctl, also accept files without a checksum.
            Ok(()) | Err(SourceError::Unsummed(_)) => {}
            Err(error) => return Err(error),
        }
        let reader = Reader::open(self).map_err(|error| self.bolt_error(error))?;
        let found = etcd_snapshot::digest(&reader).map_err(|error| self.bolt_error(error))?;
        let etcd_snapshot::Digest { hash, revision, rows, bytes } = found;
        Ok(Digest { revision: Revision(revision), rows, hash, bytes })
    }

    /// The storage version that the file records, if any.
    pub fn storage_version(&self) -> Result<Option<String>, SourceError> {
        Reader::open(self)
            .and_then(|reader| etcd_snapshot::storage_version(&reader))
            .map_err(|error| self.bolt_error(error))
    }

    /// When a member has written the file, if its content or its name says so.
    pub(crate) fn taken_ns(&self) -> Result<Option<i64>, SourceError> {
        let recorded = Reader::open(self).and_then(|reader| etcd_snapshot::read_time(&reader));
        let named = wal_archive::SnapshotFile::parse(&self.path)
            .and_then(|file| i64::try_from(file.seconds).ok()?.checked_mul(1_000_000_000));
        Ok(recorded.map_err(|error| self.bolt_error(error))?.or(named))
    }

    /// Runs `read`, while a second thread verifies the checksum, unless `skip_hash_check`. A wrong one outranks the error of `read`.
    pub(crate) fn read_verified<T>(
        &self,
        skip_hash_check: bool,
        read: impl FnOnce(&Reader<UnverifiedFile<'_>>) -> Result<T, RestoreError>,
    ) -> Result<T, RestoreError> {
        let is_damaged = AtomicBool::new(false);
        let verify = || self.verify_checksum().inspect_err(|_| is_damaged.store(true, Ordering::Relaxed));
        thread::scope(|scope| {
            let verifier = (!skip_hash_check).then(|| scope.spawn(verify));
            let done = Reader::open(UnverifiedFile { source: self, is_damaged: &is_damaged })
                .map_err(|error| RestoreError::from(self.bolt_error(error)))
                .and_then(|reader| read(&reader));
            if let Some(verifier) = verifier {
                verifier.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            }
            done
        })
    }

    /// Like [`Self::import_bolt_file`], and verifies the checksum.
    pub(crate) fn import_and_verify_bolt_file(&self, received: &Path) -> Result<Origin, RestoreError> {
        self.read_verified(false, |reader| self.import_rows(reader, received))
    }

    /// Imports the file into a new database in the directory `received`, which must not exist.
    pub(crate) fn import_bolt_file(&self, received: &Path) -> Result<Origin, RestoreError> {
        self.read_verified(true, |reader| self.import_rows(reader, received))
    }

    fn import_rows(&self, reader: &Reader<impl ReadAt>, received: &Path) -> Result<Origin, RestoreError> {
        let store = open_store(received)?;
        if let Some(head) = etcd_snapshot::read_header(reader).map_err(|error| self.bolt_error(error))? {
            etcd_snapshot::import_bucket(reader, &store).map_err(|error| self.import_error(error))?;
            return Ok(Origin::Kvorum(head));
        }
        let taken = etcd_snapshot::import_etcd(reader, &store).map_err(|error| self.import_error(error))?;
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

    fn verify_checksum(&self) -> Result<(), SourceError> {
        let read_at = |offset, into: &mut [u8]| {
            ReadAt::read_at(&self, offset, into).map_err(|error| self.bolt_error(error.into()))
        };
        let (mut sum, mut buffer, end) = (Sha256::new(), vec![0; READ_BYTES], ReadAt::bytes(&self));
        for offset in (0..end).step_by(READ_BYTES) {
            buffer.truncate((end - offset).min(READ_BYTES as u64) as usize);
            read_at(offset, &mut buffer)?;
            sum.update(&buffer);
        }
        let mut stored = [0; CHECKSUM_BYTES as usize];
        read_at(end, &mut stored)?;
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
