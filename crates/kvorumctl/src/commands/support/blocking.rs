//! Long operations on files: run in a separate thread with a progress bar, and can be canceled by a signal.

use std::error::Error;
use std::path::{Path, PathBuf};

use backup_store::Access;
use restore::{Progress, SnapshotSource};
use stdx::error_chain;

use crate::commands::support::progress::{self, DRAW_INTERVAL};
use crate::commands::support::signal::StopSignal;
use crate::error::{CliError, exit};
use crate::output::eprint_line;

/// For a command that goes on as root, because it cannot act as the owner of its directory.
pub(crate) fn warn_of_root_files(error: impl Error) {
    eprint_line(&format!(
        "warning: {error}; the new files belong to root, so use `chown -R` on them if the member runs as another user"
    ));
}

/// Runs `work`, which reads `bytes` in total (0 if that is not known yet) and reports its progress in `progress`. A signal cancels it,
/// and then this function waits until `work` has cleaned up.
pub(crate) async fn run_with_progress_bar<T: Send + 'static>(
    bytes: u64,
    progress: Progress,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, CliError> {
    let mut stop = StopSignal::listen()?;
    let (sender, mut working) = tokio::sync::oneshot::channel();
    // A thread of tokio's pool may be older than a call of `create_files_as_owner_of`, and would create root's files.
    std::thread::Builder::new()
        .spawn(move || drop(sender.send(work())))
        .map_err(|error| CliError::general(format!("cannot start a thread: {error}")))?;
    let mut bar = if bytes == 0 { progress::spinner("working") } else { progress::bytes_bar(bytes) };
    let mut expected = 0;
    let mut draws = tokio::time::interval(DRAW_INTERVAL);
    let done = loop {
        tokio::select! {
            done = &mut working => break done,
            () = stop.recv() => progress.stop(),
            _ = draws.tick() => {
                if progress.expected_bytes() != expected {
                    expected = progress.expected_bytes();
                    bar.finish_and_clear();
                    bar = progress::bytes_bar(expected);
                }
                bar.set_position(progress.read_bytes());
            }
        }
    };
    bar.finish_and_clear();
    done.map_err(|_| CliError::new(exit::ERROR, "the operation did not finish: its thread has panicked"))
}

/// Opens a snapshot. One in a bucket or a pipe, or an encrypted one, is first copied to `temp_dir`.
async fn fetch_snapshot(
    path: PathBuf,
    access: Access,
    temp_dir: PathBuf,
    progress: &Progress,
) -> Result<SnapshotSource, CliError> {
    let shared = progress.clone();
    let fetch = move || SnapshotSource::fetch(&path, &access, &temp_dir, shared);
    run_with_progress_bar(0, progress.clone(), fetch)
        .await?
        .map_err(|error| CliError::general(error_chain(&error)))
}

/// Runs `inspect` on a snapshot file, which it reads `times` times. It gets a temporary directory for unpacked files.
pub(crate) async fn inspect_snapshot<T: Send + 'static, E: Error + Send + 'static>(
    path: PathBuf,
    access: Access,
    times: u64,
    inspect: impl FnOnce(&mut SnapshotSource, &Path) -> Result<T, E> + Send + 'static,
) -> Result<T, CliError> {
    let progress = Progress::default();
    let mut source = fetch_snapshot(path, access, std::env::temp_dir(), &progress).await?;
    let bytes = source.size_bytes();
    let temp_dir = tempfile::tempdir()
        .map_err(|error| CliError::io(format!("cannot create a temporary directory: {error}")))?;
    let found = run_with_progress_bar(progress.read_bytes() + bytes * times, progress, move || {
        inspect(&mut source, temp_dir.path())
    })
    .await?;
    found.map_err(|error| CliError::general(error_chain(&error)))
}
