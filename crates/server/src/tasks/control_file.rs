//! Keeps the control file and the format of the data directory up to date, and stops the member if that directory is gone.
//! No write waits for this thread.

use std::time::{Duration, Instant};

use datadir::ControlFile;
use stdx::error_chain;

use crate::metrics::maintenance::MaintenanceMetrics;
use crate::node::Node;
use crate::state::stop_signal::StopSignal;
use crate::storage::directory_guard::DirectoryGuard;

/// If the end of the WAL is damaged after a crash, the writes of about this much time can be lost without notice.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);
/// The single files are checked at every so many updates.
const UPDATES_PER_FILE_CHECK: u64 = 5;

/// Runs until the member stops.
pub(crate) fn run(
    node: &Node,
    work: &MaintenanceMetrics,
    mut control: ControlFile,
    guard: &DirectoryGuard,
    stop: &StopSignal,
) {
    let (mut is_running, mut updates) = (true, 0);
    let mut recorded = work.syncs.durable_wal_end();
    while is_running {
        is_running = stop.sleep_until(Instant::now() + UPDATE_INTERVAL);
        updates += 1;
        let lost_file = || {
            (updates % UPDATES_PER_FILE_CHECK == 0)
                .then(|| guard.find_lost_file(&node.state.load_full().store, &node.peers.wal))?
        };
        if let Some(path) =
            guard.find_lost_path().or_else(lost_file).filter(|_| !test_lets_a_write_fail_first())
        {
            return node.abandon_directory(&path);
        }
        let (end, began) = (work.syncs.durable_wal_end(), Instant::now());
        if let Err(error) = control.advance_wal_end(end) {
            return node.shared.stop_with_failure(error_chain(&error));
        }
        if std::mem::replace(&mut recorded, end) != end {
            work.backend_commit.record(began.elapsed());
        }
        // This needs a new file. On a full disk it fails, and is tried again; the WAL keeps older versions out meanwhile.
        drop(control.raise_format(node.state.load().level()));
    }
}

fn test_lets_a_write_fail_first() -> bool {
    fail::fail_point!("ignore-lost-directory", |_| true);
    false
}
