//! Lets one thread build a file while another one writes it.
//!
//! The sink of a snapshot hashes every byte, and may encrypt it. That takes about as long as reading the rows.

use std::io::{self, Write};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use bolt::WriteError;

use crate::ExportError;

/// The bytes change threads in chunks of at most this size.
const CHUNK_BYTES: usize = 128 << 10;
/// When this many chunks wait for the sink, building pauses.
const CHUNKS_QUEUED_MAX: usize = 4;

/// Runs `build` on a new thread, and passes what it writes to `sink` on this one. If either fails, the other one stops.
pub(crate) fn write_concurrently(
    sink: &mut impl Write,
    build: impl FnOnce(&mut dyn Write) -> Result<(), ExportError> + Send,
) -> Result<(), ExportError> {
    let (sender, chunks) = sync_channel(CHUNKS_QUEUED_MAX);
    let build = move || {
        let mut pipe = ChunkSender { sender, chunk: Vec::with_capacity(CHUNK_BYTES) };
        build(&mut pipe)?;
        Ok::<_, ExportError>(pipe.flush().map_err(WriteError::Io)?)
    };
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("export".to_owned());
        let builder = builder.spawn_scoped(scope, build).map_err(WriteError::Io)?;
        // After an error this drops the receiver, so that the next write of the builder fails.
        let written = chunks.into_iter().try_for_each(|chunk| sink.write_all(&chunk));
        let built = builder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        written.map_err(WriteError::Io)?;
        built?;
        Ok(sink.flush().map_err(WriteError::Io)?)
    })
}

struct ChunkSender {
    sender: SyncSender<Vec<u8>>,
    chunk: Vec<u8>,
}

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.flush()?;
        }
        let length = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_BYTES));
        Ok(self.sender.send(chunk).map_err(|_| io::ErrorKind::BrokenPipe)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_of_any_size_arrive_in_order() {
        let pieces = [1, CHUNK_BYTES - 1, 7, 10 * CHUNK_BYTES + 3, 5].map(|bytes| vec![bytes as u8; bytes]);
        let mut sink = Vec::new();
        write_concurrently(&mut sink, |pipe| {
            Ok(pieces.iter().try_for_each(|piece| pipe.write_all(piece)).map_err(WriteError::Io)?)
        })
        .expect("written");
        assert!(sink == pieces.concat());
    }

    #[test]
    fn error_of_the_sink_stops_the_builder_and_is_reported() {
        let endless = |pipe: &mut dyn Write| -> Result<(), ExportError> {
            loop {
                pipe.write_all(&[0; 1000]).map_err(WriteError::Io)?;
            }
        };
        let result = write_concurrently(&mut io::Cursor::new([0; 10]), endless);
        let Err(ExportError::File(WriteError::Io(error))) = result else { panic!("{result:?}") };
        assert_eq!(error.kind(), io::ErrorKind::WriteZero);
    }

    #[test]
    fn error_of_the_builder_is_reported() {
        let result = write_concurrently(&mut io::sink(), |_| Err(WriteError::Changed.into()));
        assert!(matches!(result, Err(ExportError::File(WriteError::Changed))));
    }
}
