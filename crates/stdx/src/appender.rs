//! Appends to a file without letting it take much more space than its size.
//!
//! When a write extends a file, XFS speculatively allocates up to the file's size again beyond its end, and shows that as used until
//! the file is closed. It does not if the write lands in allocated blocks, or within the file's length. So a writer that knows the
//! final length calls `set_len` first, and any other uses this module, which keeps a little space allocated ahead of the writes.
//!
//! INVARIANT: the length and the content of a file are those of plain writes, also after a crash.

use std::fs::File;
use std::io::{self, Write};
use std::ops::RangeInclusive;

use rustix::fs::{AtFlags, FallocateFlags, StatxFlags, fallocate, statx};

/// Space is allocated in steps of this size, and one step ahead.
const STEP_BYTES: u64 = 256 << 10;
/// Only a file that has this much beyond its end is preallocated. With less, the file system does not speculate, and `fallocate`
/// would only do harm: it turns off the compression of btrfs. With more, it would keep XFS from ever returning that space.
const AHEAD_BYTES: RangeInclusive<u64> = STEP_BYTES / 2..=8 * STEP_BYTES;

/// Writes at the position of a file, which must be its end.
#[derive(Debug)]
pub struct Appender<'a>(pub &'a File);

impl Appender<'_> {
    /// Prepares an append of this many bytes, for a caller that has to make it in one system call.
    pub fn preallocate(&self, bytes: usize) {
        // Unlike `File::metadata`, this does not make NFS write the file back.
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let Ok(file) = statx(self.0, c"", flags, StatxFlags::SIZE | StatxFlags::BLOCKS) else { return };
        let (size, end) = (file.stx_size, (file.stx_size + bytes as u64).next_multiple_of(STEP_BYTES));
        if size.next_multiple_of(STEP_BYTES) < end
            && AHEAD_BYTES.contains(&(file.stx_blocks * 512).saturating_sub(size))
        {
            // If the disk is full, the write reports that.
            let _ = fallocate(self.0, FallocateFlags::KEEP_SIZE, size, end + STEP_BYTES - size);
        }
    }
}

impl Write for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // In pieces, so that the first speculation is noticed while it is small.
        let piece = &bytes[..bytes.len().min(STEP_BYTES as usize)];
        self.preallocate(piece.len());
        self.0.write(piece)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
