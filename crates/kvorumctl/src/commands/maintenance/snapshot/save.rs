//! `snapshot save`: saves the whole database of a member to a file, an object or a stream.
//!
//! INVARIANT: the file gets its final name only when it is complete, synced to disk, and its checksum was verified. A stream
//! cannot be taken back, so there the exit status says whether the snapshot is complete.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use backup_store::{Access, Location};
use bytes::Bytes;
use clap::Args;
use restore::MANUAL_PREFIX;
use stdx::Sha256;
use time::OffsetDateTime;
use time::macros::format_description;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::download::Download;
use super::location::{location_error, off_thread, open_location};
use crate::commands::support::progress;
use crate::commands::support::signal::StopSignal;
use crate::commands::support::stream::OutputStream;
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::etcdctl_compat::{self, log_etcdctl_json};
use crate::output::{eprint_line, print_line};
use crate::session::Session;

/// The size of the checksum at the end, in bytes.
const CHECKSUM_BYTES: usize = 32;
/// Chunks that wait to be encrypted or uploaded.
const CHUNKS_QUEUED_MAX: usize = 4;

#[derive(Debug, Args)]
#[command(
    after_help = "The snapshot has every write that was acknowledged before the command began, so it needs a quorum. Of several \
                  endpoints, the command uses one that has a quorum.\n\nIf it writes to stdout or into a pipe, only the exit status shows that the snapshot is complete, so use \
                  `set -o pipefail`.\n\nExamples:\n  kvorumctl --endpoints=127.0.0.1:2379 snapshot save backup.db\n  \
                  kvorumctl snapshot save - | gzip > backup.db.gz"
)]
pub(crate) struct SaveArgs {
    /// File, pipe or s3://bucket/key to write, or - for stdout. If the S3 URL ends with a slash, or other objects are below it, the snapshot is saved below it under a name that contains the time.
    #[arg(value_name = "FILE")]
    args: Vec<String>,
    /// Encrypt the snapshot with age to these public keys, separated by commas.
    #[arg(long, value_name = "KEYS")]
    recipients: Option<String>,
    /// Save what the member has, even if it has no quorum or lags behind. The snapshot may then lack acknowledged writes. Needs exactly one endpoint.
    #[arg(long)]
    allow_stale: bool,
}

impl SaveArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let name = match self.args.as_slice() {
            [name] if !name.is_empty() => name,
            _ => return Err(CliError::bad_arguments("snapshot save expects one argument")),
        };
        let endpoints: Vec<String> = session.client.endpoints().map(ToString::to_string).collect();
        if endpoints.len() != 1 && (self.allow_stale || etcdctl_compat::is_active()) {
            return Err(CliError::new(
                exit::INTERRUPTED,
                format!(
                    "snapshot must be requested to one selected node, not multiple [{}]",
                    endpoints.join(" ")
                ),
            ));
        }
        let mut stop = StopSignal::listen()?;
        let access = Access::from_environment(&session.environment)
            .with_recipients(self.recipients.as_deref().unwrap_or_default());
        let access = access.map_err(|error| CliError::bad_arguments(format!("--recipients: {error}")))?;
        if self.recipients.is_some() && !access.encrypts() {
            return Err(CliError::bad_arguments(
                "--recipients is empty: name a public key, or leave the flag out to save without encryption",
            ));
        }
        let (given, keys) = (name.clone(), access.clone());
        let name = &off_thread(move || name_in_prefix(&given, &keys)).await?;
        let stream = OutputStream::named(Path::new(name));
        let is_stream = stream.is_some();
        let mut sink = match stream {
            Some(stream) => tokio::select! {
                sink = SnapshotSink::open_stream(stream, access) => sink?,
                () = stop.recv() => return Err(CliError::new(exit::INTERRUPTED, "stopped: nothing was saved")),
            },
            None => SnapshotSink::create(PathBuf::from(name), access).await?,
        };
        let (endpoint, started) = (endpoints.concat(), Instant::now());
        log_etcdctl_json("fetching snapshot", &[("endpoint", &endpoint)]);
        let stopped = CliError::new(exit::INTERRUPTED, sink.stopped_text());
        let (version, size, warning) = tokio::select! {
            fetched = download_snapshot(session, self.allow_stale, &mut sink) => tokio::select! {
                finished = sink.finish(fetched, Path::new(name)) => finished?,
                // The reader of a pipe may never take the rest.
                () = stop.recv(), if is_stream => return Err(stopped),
            },
            () = stop.recv() => sink.finish(Err(stopped), Path::new(name)).await?,
        };
        let took = stdx::format_duration(started.elapsed());
        log_etcdctl_json(
            "fetched snapshot",
            &[("endpoint", &endpoint), ("size", &size), ("took", &took), ("etcd-version", &version)],
        );
        log_etcdctl_json("saved", &[("path", name)]);
        if let Some(warning) = warning {
            eprint_line(&format!("warning: {warning}"));
        }
        if is_stream {
            eprint_line(&format!("Snapshot written to {}", if name == "-" { "stdout" } else { name }));
            return Ok(());
        }
        print_line(&format!("Snapshot saved at {name}"))?;
        if etcdctl_compat::is_active() && !version.is_empty() {
            print_line(&format!("Server version {version}"))?;
        }
        Ok(())
    }
}

/// The incomplete file. It is removed on drop, unless it was finished.
struct PartialSnapshotFile {
    path: PathBuf,
    file: File,
    is_finished: bool,
}

/// Where the chunks go.
enum SnapshotSink {
    File(PartialSnapshotFile),
    /// A thread that encrypts or uploads them.
    Location(mpsc::Sender<QueuedChunk>, JoinHandle<CliResult>),
    /// A thread that writes them to stdout, a pipe or a device.
    Stream(mpsc::Sender<QueuedChunk>, JoinHandle<CliResult>),
}

/// A chunk with the size of all, or `None` after the last one. Without that, the thread does not complete the snapshot.
type QueuedChunk = Option<(Bytes, u64)>;

/// An object with the name of a prefix would hide the backups in that, on some stores.
fn name_in_prefix(name: &str, access: &Access) -> Result<String, CliError> {
    let path = Path::new(name);
    let is_prefix = backup_store::is_url(path)
        && (name.ends_with('/')
            || name.matches('/').count() == 2
            || open_location(path, access)?
                .is_used_prefix()
                .map_err(|error| location_error(path, &error))?);
    if !is_prefix {
        return Ok(name.to_owned());
    }
    let time =
        OffsetDateTime::now_utc().format(format_description!("[year][month][day]T[hour][minute][second]Z"));
    let suffix = if access.encrypts() { backup_store::ENCRYPTED_SUFFIX } else { "" };
    Ok(format!("{}/{MANUAL_PREFIX}{}.db{suffix}", name.trim_end_matches('/'), time.unwrap_or_default()))
}

impl SnapshotSink {
    async fn create(path: PathBuf, access: Access) -> Result<Self, CliError> {
        if !backup_store::is_url(&path) && !access.encrypts() {
            let part = PartialSnapshotFile::create(&path)?;
            log_etcdctl_json("created temporary db file", &[("path", &part.path.to_string_lossy())]);
            return Ok(Self::File(part));
        }
        let (location, path) = off_thread(move || {
            let location = open_location(&path, &access)?;
            if location.is_bucket()
                && location.file_size(&path).map_err(|error| location_error(&path, &error))?.is_some()
            {
                return Err(CliError::general(format!("{} exists, and is not replaced", path.display())));
            }
            Ok((location, path))
        })
        .await?;
        let (sender, chunks) = mpsc::channel(CHUNKS_QUEUED_MAX);
        Ok(Self::Location(
            sender,
            tokio::task::spawn_blocking(move || write_chunks(&location, &path, chunks)),
        ))
    }

    async fn open_stream(stream: OutputStream, access: Access) -> Result<Self, CliError> {
        let mut file = stream.open().await?;
        if file.is_terminal() {
            return Err(CliError::bad_arguments(
                "a snapshot is not written to a terminal: redirect the output, or name a file",
            ));
        }
        if OutputStream::is_shared_with_stderr(&file) {
            return Err(CliError::bad_arguments(
                "stderr goes to the same place as the snapshot, and would damage it: redirect it elsewhere, as with 2>FILE",
            ));
        }
        let (sender, mut chunks) = mpsc::channel(CHUNKS_QUEUED_MAX);
        let write = move || {
            let first = chunks.blocking_recv();
            backup_store::write_stream(&access, &mut file, |output| copy_chunks(first, &mut chunks, output))
                .and_then(|()| OutputStream::sync(&file))
                .map_err(|error| {
                    let text = format!("could not write to {stream} ({error}); the output is incomplete");
                    CliError::new(exit::INTERRUPTED, text)
                })
        };
        Ok(Self::Stream(sender, tokio::task::spawn_blocking(write)))
    }

    /// What a failure leaves behind.
    fn outcome_text(&self) -> &'static str {
        if matches!(self, Self::Stream(..)) { "the output is incomplete" } else { "nothing was saved" }
    }

    fn stopped_text(&self) -> String {
        match self {
            Self::File(part) => format!("stopped: nothing was saved, {} was removed", part.path.display()),
            Self::Location(..) | Self::Stream(..) => format!("stopped: {}", self.outcome_text()),
        }
    }

    async fn write(&mut self, chunk: Bytes, total_bytes: u64) -> CliResult {
        match self {
            Self::File(part) => {
                stdx::Appender(&part.file).write_all(&chunk).map_err(|error| part.io_error("write", &error))
            }
            // The thread has the reason.
            Self::Location(sender, _) | Self::Stream(sender, _) => sender
                .send(Some((chunk, total_bytes)))
                .await
                .map_err(|_| CliError::general("nothing was saved")),
        }
    }

    /// Gives the snapshot its name if the download has succeeded, and otherwise removes what was written.
    async fn finish<T>(self, downloaded: Result<T, CliError>, name: &Path) -> Result<T, CliError> {
        match self {
            Self::File(part) => downloaded.and_then(|result| part.finish(name).map(|()| result)),
            // There is nothing to remove, and the thread may wait for a reader.
            Self::Stream(sender, _) if downloaded.is_err() && !sender.is_closed() => downloaded,
            Self::Location(sender, writing) | Self::Stream(sender, writing) => {
                let is_cause = sender.is_closed() || downloaded.is_ok();
                if downloaded.is_ok() {
                    drop(sender.send(None).await);
                }
                drop(sender);
                let written = writing.await.map_err(|error| CliError::general(error.to_string()))?;
                if is_cause { written.and(downloaded) } else { downloaded }
            }
        }
    }
}

fn write_chunks(location: &Location, path: &Path, mut chunks: mpsc::Receiver<QueuedChunk>) -> CliResult {
    // Two saves to one name must not share a temporary file.
    let _lock = (!location.is_bucket()).then(|| PartialSnapshotFile::create(path)).transpose()?;
    let first = chunks.blocking_recv();
    let bytes = first.clone().flatten().map_or(0, |(_, bytes)| bytes);
    let written = location.write(path, bytes, |file| copy_chunks(first, &mut chunks, file));
    written.map(drop).map_err(|error| {
        CliError::new(
            exit::INTERRUPTED,
            format!("could not write {} ({error}); nothing was saved", path.display()),
        )
    })
}

/// Writes `next`, which was taken from the queue, and the chunks after it.
#[allow(clippy::option_option, reason = "as the queue returns it")]
fn copy_chunks(
    mut next: Option<QueuedChunk>,
    chunks: &mut mpsc::Receiver<QueuedChunk>,
    output: &mut dyn Write,
) -> io::Result<()> {
    while let Some((chunk, _)) = next.ok_or(io::ErrorKind::UnexpectedEof)? {
        output.write_all(&chunk)?;
        next = chunks.blocking_recv();
    }
    Ok(())
}

/// Verifies the checksum. Returns the storage version, which etcd sends since 3.6, the size, and a warning about the content.
async fn download_snapshot(
    session: &Session,
    allows_stale: bool,
    sink: &mut SnapshotSink,
) -> Result<(String, String, Option<&'static str>), CliError> {
    let outcome = sink.outcome_text();
    let interrupted = |error: CliError| {
        let mut failure = error.with_status(exit::INTERRUPTED);
        failure.details.push(outcome.to_owned());
        failure
    };
    let mut bar = progress::spinner("the member prepares the snapshot");
    let mut download = Download::begin(session, allows_stale).await.map_err(interrupted)?;
    // The tail has the last bytes received, which may be the checksum.
    let (mut version, mut hasher, mut tail, mut bytes) = (String::new(), Sha256::new(), Vec::new(), 0);
    while let Some(chunk) = download.next().await {
        let chunk = chunk.map_err(|error| interrupted(error.into()))?;
        if bytes == 0 {
            bar.finish_and_clear();
            bar = progress::bytes_bar(0);
        }
        bytes += chunk.blob.len() as u64;
        tail.extend_from_slice(&chunk.blob);
        hasher.update(tail.drain(..tail.len().saturating_sub(CHECKSUM_BYTES)).as_slice());
        sink.write(chunk.blob, bytes + chunk.remaining_bytes).await?;
        bar.set_length(bytes + chunk.remaining_bytes);
        bar.set_position(bytes);
        version = chunk.version;
    }
    bar.finish_and_clear();
    if hasher.finalize().as_slice() != tail {
        let text = format!("sha256 checksum not found or wrong [bytes: {bytes}]; {outcome}");
        return Err(CliError::new(exit::INTERRUPTED, text));
    }
    Ok((version, go::format_size(bytes), download.warning))
}

impl PartialSnapshotFile {
    fn create(name: &Path) -> Result<Self, CliError> {
        let path = PathBuf::from(format!("{}.part", name.display()));
        let file = open_exclusively(&path).map_err(|error| {
            let text = format!("could not open {0} (open {0}: {1})", path.display(), go_error_text(&error));
            CliError::new(exit::INTERRUPTED, text)
        })?;
        Ok(Self { path, file, is_finished: false })
    }

    fn io_error(&self, operation: &str, error: &io::Error) -> CliError {
        let text = format!(
            "could not {operation} {} ({}); nothing was saved",
            self.path.display(),
            go_error_text(error)
        );
        CliError::new(exit::INTERRUPTED, text)
    }

    /// Syncs the file to disk and renames it.
    fn finish(mut self, name: &Path) -> CliResult {
        self.file.sync_all().map_err(|error| self.io_error("sync", &error))?;
        std::fs::rename(&self.path, name).map_err(|error| self.io_error("rename", &error))?;
        self.is_finished = true;
        let dir = name.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        stdx::sync_path(dir).map_err(|error| {
            CliError::io(format!(
                "{} was saved, but its directory could not be synced: {error}",
                name.display()
            ))
        })
    }
}

impl Drop for PartialSnapshotFile {
    fn drop(&mut self) {
        if !self.is_finished {
            // If it cannot be removed, its name shows that it is incomplete.
            let _left = std::fs::remove_file(&self.path);
        }
    }
}

/// Opens and empties the file, unless another save has it. The checksum of the stream would not show that two write to it.
fn open_exclusively(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().create(true).write(true).truncate(false).mode(0o600).open(path)?;
    // Some network file systems have no locks.
    let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    // The other save may have given the file its final name meanwhile.
    let inode = file.metadata()?.ino();
    if is_locked || !path.metadata().is_ok_and(|named| named.ino() == inode) {
        return Err(io::Error::other("another snapshot save is writing it"));
    }
    file.set_len(0)?;
    Ok(file)
}

/// The error text of Go.
fn go_error_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::IsADirectory => "is a directory".to_owned(),
        io::ErrorKind::StorageFull => "no space left on device".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_save_to_one_name_is_refused_and_harms_nothing() {
        let dir = tempfile::tempdir().expect("created");
        let name = dir.path().join("backup.db");
        std::fs::write(dir.path().join("backup.db.part"), [7; 1000]).expect("left by a killed save");
        let mut first = PartialSnapshotFile::create(&name).expect("created");
        first.file.write_all(b"data").expect("written");
        let refusal = PartialSnapshotFile::create(&name).err().expect("refused");
        assert!(format!("{refusal:?}").contains("another snapshot save is writing it"), "{refusal:?}");
        first.file.write_all(&Sha256::digest(b"data")).expect("written");
        first.finish(&name).expect("complete");
        assert_eq!(std::fs::read(&name).expect("saved"), [b"data", &Sha256::digest(b"data")[..]].concat());
    }
}
