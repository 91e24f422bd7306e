//! Reads a segment in chunks at start, so that a large segment does not have to fit into memory.

use std::io;

use crate::index::Segment;

/// The number of bytes that are read and kept at once, unless a single record is larger.
const WINDOW_BYTES: usize = 256 << 10;

/// A cached part of a segment.
pub(crate) struct BufferedSegmentReader<'a> {
    segment: &'a Segment,
    begin: usize,
    bytes: Vec<u8>,
}

impl<'a> BufferedSegmentReader<'a> {
    pub(crate) fn new(segment: &'a Segment) -> Self {
        Self { segment, begin: 0, bytes: Vec::new() }
    }

    /// The size of the segment in bytes.
    pub(crate) fn len(&self) -> usize {
        usize::try_from(self.segment.bytes).unwrap_or(usize::MAX)
    }

    /// The bytes from `offset` on: at least `least`, or all up to the end of the segment.
    pub(crate) fn read_at(&mut self, offset: usize, least: usize) -> io::Result<&[u8]> {
        let left = self.len().saturating_sub(offset);
        let least = least.min(left);
        let has = |begin: usize, bytes: &[u8]| offset >= begin && offset - begin + least <= bytes.len();
        if !has(self.begin, &self.bytes) {
            self.bytes.resize(least.max(WINDOW_BYTES).min(left), 0);
            self.bytes.shrink_to(WINDOW_BYTES);
            self.begin = offset;
            if let Err(error) = self.segment.file.pread(offset as u64, &mut self.bytes) {
                self.bytes.clear();
                return Err(error);
            }
        }
        Ok(self.bytes.get(offset - self.begin..).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::{Disk as _, OsDisk};

    #[test]
    fn reader_returns_file_bytes_at_any_offset() {
        let dir = tempfile::tempdir().expect("a folder");
        let disk = OsDisk::new(dir.path());
        let file: Arc<dyn crate::disk::File> = disk.create("x").expect("a file");
        let bytes: Vec<u8> = (0..3 * WINDOW_BYTES as u64 + 5).map(|at| (at % 251) as u8).collect();
        file.pwrite(0, &bytes).expect("the disk works");
        let segment = Segment { id: 1, file, bytes: bytes.len() as u64 };
        let mut window = BufferedSegmentReader::new(&segment);
        let end = bytes.len();
        for (offset, least) in [
            (0, 24),
            (WINDOW_BYTES - 8, 24),
            (10, 2 * WINDOW_BYTES),
            (end - 8, 24),
            (end, 24),
            (end + 9, 24),
            (7, 0),
            (3, end),
        ] {
            let found = window.read_at(offset, least).expect("it is readable");
            let expect = bytes.get(offset..).unwrap_or_default();
            assert!(found.len() >= least.min(expect.len()), "{least} from {offset}");
            assert_eq!(found, &expect[..found.len()], "{least} from {offset}");
        }
    }
}
