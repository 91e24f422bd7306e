//! gzip compression of single messages, for gRPC clients that request it.
//!
//! INVARIANT: no message is decompressed to more bytes than the caller allows.

use std::io::{self, Read as _, Write as _};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;

/// The number of bytes to decompress at once.
const CHUNK_BYTES: usize = 8 * 1024;

/// Decompresses a message; `None` if it is larger than `bytes_max`.
pub(crate) fn gunzip(packed: &[u8], bytes_max: usize) -> io::Result<Option<Bytes>> {
    let mut decoder = MultiGzDecoder::new(packed);
    let mut message = Vec::new();
    let mut chunk = [0; CHUNK_BYTES];
    loop {
        let length = match decoder.read(&mut chunk) {
            Ok(0) => return Ok(Some(message.into())),
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        let needed = message.len() + length;
        if needed > bytes_max {
            return Ok(None);
        }
        if needed > message.capacity() {
            // Double the capacity, or use the whole limit if it is near: the old and the new buffer together stay below
            // twice the limit.
            let capacity = if needed > bytes_max / 4 { bytes_max } else { needed * 2 };
            message.reserve_exact(capacity - message.len());
        }
        message.extend_from_slice(&chunk[..length]);
    }
}

/// Compresses the chunks of a message, and appends the result to `out`.
pub(crate) fn gzip_into(out: Vec<u8>, chunks: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(out, Compression::fast());
    let written = chunks.into_iter().try_for_each(|chunk| encoder.write_all(chunk.as_ref()));
    let packed = written.and_then(|()| encoder.finish());
    packed.expect("writing to memory cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gzip(message: &[u8]) -> Vec<u8> {
        gzip_into(Vec::new(), [message])
    }

    #[test]
    fn gzip_round_trips_and_gunzip_respects_limit() {
        for length in [0, 1, 1000, 100_000] {
            let message = vec![7; length];
            let packed = gzip(&message);
            assert_eq!(gunzip(&packed, length).expect("valid gzip").as_deref(), Some(&message[..]));
            if let Some(less) = length.checked_sub(1) {
                assert_eq!(gunzip(&packed, less).expect("valid gzip"), None);
            }
        }
        // Found by the fuzz target `grpc`: doubling the capacity exceeded the limit by far.
        let limit = 1_000_000;
        for length in [limit / 5, limit / 3, limit] {
            let capacity =
                Vec::from(gunzip(&gzip(&vec![7; length]), limit).expect("valid gzip").expect("it fits"))
                    .capacity();
            assert!(capacity <= limit, "{length} bytes use a capacity of {capacity}");
        }
        gunzip(b"no gzip at all", 100).expect_err("invalid gzip");
        gunzip(&gzip(&[7; 1000])[..20], 1000).expect_err("truncated gzip");
    }
}
