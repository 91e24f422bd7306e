//! Threads for client connections, and one for peer connections. Each has its own single-threaded runtime, and a
//! connection never moves to another thread.
//!
//! A multi-threaded runtime would distribute the work more evenly, but its threads wake each other, and it runs a
//! connection's writer as soon as the first response is ready. A worker first runs all tasks that are ready, so that the
//! responses of a batch are sent with one write. For measurements, see docs/decisions/0002-worker-threads.md.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use stdx::LocalWaker;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

/// The allocator keeps what an idle thread has allocated until that thread ends, even if another one has freed it.
const IDLE_THREAD_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(100);

/// The time that a stop waits for blocking work, such as a name lookup or reading a large snapshot. Longer, systemd or
/// Kubernetes would kill the process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Blocking work gets a third of the processor time of the workers, Raft and the WAL, if they compete. With much less, a
/// large read would delay the writer whenever it is preempted with the index locked.
const BLOCKING_NICENESS: i32 = 5;

/// The threads. Dropping this value stops them and closes their connections.
pub struct Workers {
    handles: Vec<Handle>,
    stop: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    /// Starts one thread for each name.
    pub fn start(names: impl IntoIterator<Item = String>) -> io::Result<Self> {
        let mut workers = Self { handles: Vec::new(), stop: watch::channel(false).0, threads: Vec::new() };
        for name in names {
            // Poll tasks woken by other threads first: they deliver results that the connections' writers wait for.
            let runtime = Builder::new_current_thread()
                .enable_all()
                .global_queue_interval(1)
                .thread_keep_alive(IDLE_THREAD_TIMEOUT)
                .on_thread_start(lower_thread_priority)
                .build()?;
            let mut stop = workers.stop.subscribe();
            workers.handles.push(runtime.handle().clone());
            workers.threads.push(thread::Builder::new().name(name).spawn(move || {
                // An error means that the sender is gone, which also means stop.
                runtime.block_on(async {
                    tokio::select! {
                        // Wakes many watches at once.
                        () = LocalWaker::install() => {}
                        () = keep_short_timer_registered() => {}
                        _ = stop.wait_for(|stop| *stop) => {}
                    }
                });
                runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
            })?);
        }
        Ok(workers)
    }

    /// The runtimes of the threads.
    pub fn handles(&self) -> &[Handle] {
        &self.handles
    }
}

/// Keeps a timer in the runtime that expires soon. Registering a timer that expires before all others makes the runtime
/// wake itself and poll again; without this one, every request with a deadline would do so. Never returns.
async fn keep_short_timer_registered() {
    // Shorter than the deadlines of requests. Waking an idle worker twice a second has no measurable cost.
    const PERIOD: Duration = Duration::from_millis(500);
    loop {
        tokio::time::sleep(PERIOD).await;
    }
}

/// Runs at the start of each thread for blocking work. On Linux, it only applies to that thread.
fn lower_thread_priority() {
    if let Err(error) = rustix::process::nice(BLOCKING_NICENESS) {
        tracing::debug!(%error, "the threads for large reads run at normal priority");
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for thread in self.threads.drain(..) {
            // The thread has already reported its panic.
            let _ = thread.join();
        }
    }
}
