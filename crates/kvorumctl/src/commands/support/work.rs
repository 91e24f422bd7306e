//! Long operations on files: run in a separate thread with a progress bar, and can be canceled by a signal.

use std::error::Error;
use std::path::Path;

use restore::{Sight, Source};
use stdx::chain;

use crate::commands::support::progress::{self, DRAW_PAUSE};
use crate::commands::support::signal::Stop;
use crate::failure::{Failure, exit};

/// Runs `work`, which reads `bytes` in total (0 if unknown) and reports its progress in `sight`. A signal cancels it,
/// and then this function waits until `work` has cleaned up.
pub(crate) async fn watched<T: Send + 'static>(
    bytes: u64,
    sight: Sight,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let mut stop = Stop::listen()?;
    let mut working = tokio::task::spawn_blocking(work);
    let bar = if bytes == 0 { progress::waiting("working") } else { progress::bytes(bytes) };
    let mut draws = tokio::time::interval(DRAW_PAUSE);
    let done = loop {
        tokio::select! {
            done = &mut working => break done,
            () = stop.heard() => sight.stop(),
            _ = draws.tick() => bar.set_position(sight.read_bytes()),
        }
    };
    bar.finish_and_clear();
    done.map_err(|error| Failure::new(exit::ERROR, format!("the operation did not finish: {error}")))
}

/// Runs `look` on a snapshot file, which it reads `times` times. It gets a temporary directory for unpacked files.
pub(crate) async fn look_into<T: Send + 'static, E: Error + Send + 'static>(
    name: &str,
    times: u64,
    look: impl FnOnce(&mut Source, &Path) -> Result<T, E> + Send + 'static,
) -> Result<T, Failure> {
    let sight = Sight::default();
    let mut source =
        Source::open(Path::new(name), sight.clone()).map_err(|error| Failure::error(chain(&error)))?;
    let bytes = source.bytes();
    let place = tempfile::tempdir()
        .map_err(|error| Failure::io(format!("cannot create a temporary directory: {error}")))?;
    let found = watched(bytes * times, sight, move || look(&mut source, place.path())).await?;
    found.map_err(|error| Failure::error(chain(&error)))
}
