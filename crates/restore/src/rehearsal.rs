//! Converts a snapshot of a running etcd, and exports the result to etcd's format again, so that the two can be compared.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apply::StateMachine;
use backend::Store;
use bolt::Reader;
use datadir::Generations;
use etcd_snapshot::{ExportError, HistoryHash};
use snap::{SnapshotHeader, SnapshotId};
use types::Revision;

use crate::create::open_store;
use crate::{Progress, RestoreError, RestorePlan, SnapshotSource};

/// The size of a write to the export, in bytes.
const WRITE_BYTES: usize = 1 << 20;

/// Why a snapshot was not converted or compared.
#[derive(Debug, thiserror::Error)]
pub enum RehearsalError {
    /// The snapshot is Kvorum's.
    #[error("the endpoint is Kvorum already, not etcd")]
    NotEtcd,
    /// The snapshot cannot be read or imported.
    #[error(transparent)]
    Data(Box<RestoreError>),
    /// The converted database cannot be read.
    #[error("cannot read the converted data")]
    Read(#[from] mvcc::ReadError),
    /// The converted database cannot be exported.
    #[error("cannot export the converted data")]
    Export(#[from] ExportError),
}

fn to_rehearsal_error(error: impl Into<RestoreError>) -> RehearsalError {
    RehearsalError::Data(Box::new(error.into()))
}

/// A snapshot of etcd with a correct checksum.
#[derive(Debug)]
pub struct EtcdSnapshot {
    source: SnapshotSource,
    history_hash: HistoryHash,
}

/// What a trial conversion has found.
#[derive(Clone, Debug)]
pub struct RehearsalReport {
    /// The hash of the converted data, exported to etcd's format.
    pub hash: HistoryHash,
    /// The revision that the converted data is served at.
    pub revision: Revision,
    /// The number of live keys.
    pub keys: u64,
    /// The size that counts towards the quota.
    pub counted_bytes: u64,
    /// The size of the database's files.
    pub file_bytes: u64,
    /// How long the import took.
    pub import_time: Duration,
    /// How long it takes to open the result.
    pub open_time: Duration,
    /// How long it takes to hash it, as members do to compare their data.
    pub digest_time: Duration,
    /// Whether v3 has authentication.
    pub has_auth: bool,
    /// The permissions of [`types::V2_ANONYMOUS_ROLE`].
    pub anonymous_permissions: Vec<types::Permission>,
}

impl EtcdSnapshot {
    /// Checks and hashes a file. `progress` cancels this, and all later work.
    pub fn open(path: &Path, progress: Progress) -> Result<Self, RehearsalError> {
        let source = SnapshotSource::open(path, progress).map_err(to_rehearsal_error)?;
        source.verify_bolt_file().map_err(to_rehearsal_error)?;
        if Reader::open(&source)
            .and_then(|file| etcd_snapshot::read_header(&file))
            .is_ok_and(|head| head.is_some())
        {
            return Err(RehearsalError::NotEtcd);
        }
        Ok(Self { history_hash: hash_snapshot_history(&source, None)?, source })
    }

    /// The hash of the whole history.
    pub fn history_hash(&self) -> HistoryHash {
        self.history_hash
    }

    /// The same for a member that has compacted up to `compacted` since.
    pub fn hash_after_compaction(&self, compacted: Option<Revision>) -> Result<HistoryHash, RehearsalError> {
        if compacted <= self.history_hash.etcd.compacted {
            Ok(self.history_hash)
        } else {
            hash_snapshot_history(&self.source, compacted)
        }
    }

    /// Creates the data directory of `plan`. To save space, the snapshot's file is then replaced by the export, which is
    /// removed at the end.
    pub fn convert_to_data_dir(self, plan: &RestorePlan) -> Result<RehearsalReport, RehearsalError> {
        let Self { mut source, .. } = self;
        let (path, progress) = (source.path.clone(), source.progress.clone());
        let failed = |source| to_rehearsal_error(RestoreError::Disk { path: path.clone(), source });
        let began = Instant::now();
        let plan = RestorePlan { skip_hash_check: true, bump: crate::BumpOptions::UNCHANGED, ..plan.clone() };
        let position = crate::restore(&mut source, &plan).map_err(to_rehearsal_error)?.origin.position();
        let restore_time = began.elapsed();
        drop(source);
        fs::remove_file(&path).map_err(failed)?;

        let began = Instant::now();
        let database =
            Generations::new(plan.data_dir.join("member")).current().map_err(to_rehearsal_error)?.path;
        let store = Arc::new(open_store(&database).map_err(to_rehearsal_error)?);
        let machine = StateMachine::open(Arc::clone(&store)).map_err(to_rehearsal_error)?;
        let open_time = began.elapsed();
        let (revision, keys) = (machine.mvcc().revision(), machine.mvcc().key_count());
        let has_auth = machine.auth().is_enabled();
        let anonymous_permissions = machine.auth().permissions(types::V2_ANONYMOUS_ROLE).unwrap_or_default();
        drop(machine);
        let began = Instant::now();
        mvcc::hash_visible_versions(&store.snapshot())?;
        let digest_time = began.elapsed();
        inject_wrong_value(&store);

        let id = SnapshotId { index: position.index, term: position.term };
        let head = SnapshotHeader { cluster: plan.cluster, member: plan.member, id, revision };
        let export = etcd_snapshot::PreparedExport::measure(&store, &head, None, &|| !progress.is_stopped())?;
        let file =
            CancellableFile { file: File::create_new(&path).map_err(failed)?, progress: progress.clone() };
        export.write(&store, BufWriter::with_capacity(WRITE_BYTES, file))?.flush().map_err(failed)?;
        let hash =
            hash_snapshot_history(&SnapshotSource::open(&path, progress).map_err(to_rehearsal_error)?, None)?;
        fs::remove_file(&path).map_err(failed)?;
        Ok(RehearsalReport {
            hash,
            revision,
            keys,
            counted_bytes: store.db_size_bytes(),
            file_bytes: store.size_bytes(),
            // A restore opens the database twice after the import.
            import_time: restore_time.saturating_sub(open_time * 2),
            open_time,
            digest_time,
            has_auth,
            anonymous_permissions,
        })
    }
}

fn hash_snapshot_history(
    source: &SnapshotSource,
    compacted: Option<Revision>,
) -> Result<HistoryHash, RehearsalError> {
    let file = Reader::open(source).map_err(|error| to_rehearsal_error(source.bolt_error(error)))?;
    etcd_snapshot::hash_history(&file, None, compacted)
        .map_err(|error| to_rehearsal_error(source.import_error(error)))
}

/// For tests: gives the newest version in the converted database another value.
#[allow(unused_variables, reason = "only programs that are built with the tests have failpoints")]
fn inject_wrong_value(store: &Store) {
    fail::fail_point!("wrong-value-converted", |_| {
        let mut newest = None;
        let _ = mvcc::for_each_version(store, &mut |version| {
            if let Some(held) = version.held {
                let held = mvcc::VersionData {
                    value: b"wrong",
                    create: held.create,
                    version: held.version,
                    lease: held.lease,
                };
                newest = Some((version.main, version.sub, version.key.to_vec(), held));
            }
            std::ops::ControlFlow::<()>::Continue(())
        });
        if let Some((main, sub, key, held)) = newest {
            let mut intake = mvcc::Importer::new(store);
            let version = mvcc::Version { main, sub, key: &key, held: Some(held) };
            intake.add(&version).and_then(|()| intake.finish()).expect("the test's disk works");
        }
    });
}

struct CancellableFile {
    file: File,
    progress: Progress,
}

impl Write for CancellableFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.progress.is_stopped() {
            Err(io::Error::other("stopped"))
        } else {
            stdx::Appender(&self.file).write(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
