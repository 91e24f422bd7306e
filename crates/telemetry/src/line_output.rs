//! An output beside the log, for lines that are already formatted, with the log's queue and rotation.
//!
//! INVARIANT: a line that it does not get is counted, and a marker stands in its place as soon as the output works.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::log::{LogError, LogOutput, register_queued_output};
use crate::queue::{Chunk, LogLineQueue, QueueLimits};
use crate::rotation::Rotation;
use crate::sinks::{FanOutWriter, Sink};

/// Enough for the lines of about a second of the fastest writes.
const QUEUE_BYTES_MAX: usize = 16 << 20;
const FILE_CHUNK_BYTES: usize = 64 << 10;
/// Waking the thread costs more than writing many lines, because it displaces one that serves requests.
const PAUSE: Duration = Duration::from_millis(25);
/// Its lines are not for every user of the machine.
const FILE_MODE: u32 = 0o640;

/// See the module documentation. [`crate::flush_log`] and [`crate::Log::reopen`] include it.
pub struct LineOutput {
    queue: Arc<LogLineQueue>,
    lost: Arc<AtomicU64>,
}

impl LineOutput {
    /// `marker` returns the line that stands for a number of lost ones.
    pub fn open(
        output: &LogOutput,
        rotation: Option<&Rotation>,
        marker: impl Fn(u64) -> String + Send + 'static,
    ) -> Result<Self, LogError> {
        let (sink, lost) = (Arc::new(Sink::open(output, rotation, FILE_MODE)?), Arc::new(AtomicU64::new(0)));
        // Other writers may share a pipe, where only small writes stay whole.
        let chunk_bytes = if matches!(output, LogOutput::File(_)) { FILE_CHUNK_BYTES } else { 0 };
        let limits = QueueLimits { bytes_max: QUEUE_BYTES_MAX, chunk_bytes, pause: PAUSE };
        let mut writer =
            MarkingWriter { sink: Arc::clone(&sink), lost: Arc::clone(&lost), marker, unmarked: 0 };
        let queue = LogLineQueue::start(limits, move |chunk, _| writer.write(chunk))
            .map_err(|source| LogError::Open { path: "a thread".into(), source })?;
        register_queued_output(FanOutWriter::from_queue(sink, Arc::clone(&queue)));
        Ok(Self { queue, lost })
    }

    /// Queues a line, which ends with its only line break.
    pub fn push(&self, line: &[u8]) {
        if !self.queue.push(line, false) {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// How many lines the output did not get, because it was too slow or failed.
    pub fn lost_lines(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }
}

struct MarkingWriter<M> {
    sink: Arc<Sink>,
    lost: Arc<AtomicU64>,
    marker: M,
    /// Lost lines that no marker stands for yet.
    unmarked: u64,
}

impl<M: Fn(u64) -> String> MarkingWriter<M> {
    fn write(&mut self, chunk: &Chunk) {
        // One write for both, so that a marker that just fits is not followed by another loss.
        let result = match self.unmarked {
            0 => self.sink.write_line(&chunk.lines),
            count => self.sink.write_line(&[(self.marker)(count).as_bytes(), &chunk.lines].concat()),
        };
        match result {
            Ok(()) => self.unmarked = 0,
            Err(error) => {
                if self.unmarked == 0 {
                    tracing::error!(%error, "cannot write the audit log; lines are lost");
                }
                self.unmarked += chunk.count;
                self.lost.fetch_add(chunk.count, Ordering::Relaxed);
            }
        }
        if chunk.dropped_after > 0 {
            tracing::warn!(
                lines = chunk.dropped_after,
                "lost lines of the audit log, because its output is too slow"
            );
            self.unmarked += chunk.dropped_after;
            if self.sink.write_line((self.marker)(self.unmarked).as_bytes()).is_ok() {
                self.unmarked = 0;
            }
        }
    }
}
