//! Paces a long write in the background, so that the syncs of a WAL on the same disk do not wait behind all of it.

use std::time::{Duration, Instant};

/// The time that the disk should need for one piece.
const PIECE_TIME_MAX: Duration = Duration::from_millis(40);
const PIECE_BYTES_MIN: usize = 256 << 10;
/// With this size, the syncs no longer slow down a fast disk.
const PIECE_BYTES_MAX: usize = 8 << 20;

/// Syncs a file piece by piece. The pieces are as large as the disk writes in a short time.
#[derive(Debug)]
pub struct WritePacer {
    piece_bytes: usize,
    unsynced_bytes: usize,
}

impl Default for WritePacer {
    fn default() -> Self {
        Self { piece_bytes: PIECE_BYTES_MIN, unsynced_bytes: 0 }
    }
}

impl WritePacer {
    /// Counts bytes that were written, and calls `sync` if they complete a piece.
    pub fn record_write<E>(&mut self, bytes: usize, sync: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        self.unsynced_bytes += bytes;
        if self.unsynced_bytes >= self.piece_bytes {
            let began = Instant::now();
            sync()?;
            *self =
                Self { piece_bytes: next_piece_bytes(self.piece_bytes, began.elapsed()), unsynced_bytes: 0 };
        }
        Ok(())
    }
}

/// A throttled volume allows short bursts, so the size grows slowly, and shrinks in proportion.
fn next_piece_bytes(bytes: usize, sync_time: Duration) -> usize {
    let fitting = bytes as u128 * PIECE_TIME_MAX.as_micros() / sync_time.as_micros().max(1);
    usize::try_from(fitting)
        .unwrap_or(usize::MAX)
        .min(bytes + bytes / 2)
        .clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn piece_size_settles_at_what_the_disk_writes_in_the_time() {
        for (bytes_per_ms, settled) in
            [(1_000, PIECE_BYTES_MIN), (1 << 15, 40 << 15), (1 << 20, PIECE_BYTES_MAX)]
        {
            for first in [PIECE_BYTES_MIN, PIECE_BYTES_MAX] {
                let next = |bytes: usize, _| {
                    next_piece_bytes(bytes, Duration::from_millis((bytes / bytes_per_ms) as u64))
                };
                assert_eq!((0..10).fold(first, next), settled, "{bytes_per_ms} bytes per ms");
            }
        }
    }

    #[test]
    fn sync_follows_a_complete_piece_and_its_error_is_returned() {
        let mut pacer = WritePacer::default();
        assert_eq!(pacer.record_write(PIECE_BYTES_MIN - 1, || Err("synced")), Ok(()));
        assert_eq!(pacer.record_write(1, || Err("synced")), Err("synced"));
    }
}
