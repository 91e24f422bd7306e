//! The frames of a stream. Each has a header with its length and a checksum.
//!
//! ```text
//!  0        4        8          8 + length
//!  +--------+--------+----------+
//!  | length | crc    | payload  |      numbers are little-endian
//!  | u32    | u32    |          |
//!  +--------+--------+----------+
//! ```
//!
//! `crc` is the CRC-32C of the four bytes of `length` and of the payload. HTTP/2 may split a frame into several DATA
//! frames, or put several frames into one.
//!
//! INVARIANT: a received payload is identical to the one that was sent.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Size of length and checksum, in bytes.
pub(crate) const HEADER_BYTES: usize = 8;

/// Maximum payload size of a frame, in bytes. It limits memory if a stream is out of sync. The real limit is the size
/// of the send queues.
pub const FRAME_BYTES_MAX: usize = 512 << 20;

/// Payloads of at least this size, in bytes, are sent without copying. Smaller ones are copied into one buffer, which
/// is cheaper than a DATA frame for each.
const COPY_BYTES_MAX: usize = 16 << 10;

/// Maximum buffer size that is allocated because of a frame's length field, in bytes. More is allocated only when data
/// arrives.
const RESERVED_BYTES_MAX: usize = 4 << 20;

/// The stream is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A checksum does not match.
    #[error("the checksum of a frame does not match")]
    Checksum,
    /// A length is above the maximum.
    #[error("invalid frame length: {0} bytes")]
    Length(usize),
}

/// Encodes frames. The resulting chunks form the stream, in this order.
#[derive(Debug, Default)]
pub struct FrameEncoder {
    scratch: BytesMut,
    chunks: Vec<Bytes>,
}

impl FrameEncoder {
    /// Adds a frame.
    ///
    /// # Panics
    /// If the payload is 4 GiB or larger. The queue rejects such frames, see [`FRAME_BYTES_MAX`].
    pub fn push(&mut self, payload: Bytes) {
        let length = u32::try_from(payload.len()).expect("the queue takes no longer frames").to_le_bytes();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&length), &payload);
        self.scratch.reserve(HEADER_BYTES);
        self.scratch.put_slice(&length);
        self.scratch.put_u32_le(crc);
        if payload.len() < COPY_BYTES_MAX {
            self.scratch.put_slice(&payload);
        } else {
            self.chunks.push(self.scratch.split().freeze());
            self.chunks.push(payload);
        }
    }

    /// Takes the encoded frames, in as few chunks as reasonable.
    pub fn chunks(&mut self) -> impl Iterator<Item = Bytes> {
        if !self.scratch.is_empty() {
            self.chunks.push(self.scratch.split().freeze());
        }
        self.chunks.drain(..)
    }
}

/// Decodes the frames of a stream that arrives in chunks of any size.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    /// An incomplete frame.
    partial: BytesMut,
}

impl FrameDecoder {
    /// Decodes the next chunk, and appends the completed payloads to `ready`.
    pub fn push(&mut self, mut chunk: Bytes, ready: &mut Vec<Bytes>) -> Result<(), FrameError> {
        while !chunk.is_empty() {
            if self.partial.is_empty()
                && let Some(length) = first_frame_length(&chunk)?
                && chunk.len() >= length
            {
                // The usual case, without copying.
                ready.push(verify_frame(chunk.split_to(length))?);
                continue;
            }
            let wanted = first_frame_length(&self.partial)?.unwrap_or(HEADER_BYTES);
            let missing = wanted - self.partial.len();
            let taken = missing.min(chunk.len());
            if taken > self.partial.capacity() - self.partial.len() {
                self.partial.reserve(missing.min(RESERVED_BYTES_MAX).max(taken));
            }
            self.partial.extend_from_slice(&chunk[..taken]);
            chunk.advance(taken);
            if first_frame_length(&self.partial)?.is_some_and(|length| length == self.partial.len()) {
                ready.push(verify_frame(self.partial.split().freeze())?);
            }
        }
        Ok(())
    }

    /// Whether there is an incomplete frame.
    pub fn has_partial_frame(&self) -> bool {
        !self.partial.is_empty()
    }
}

/// The length of the first frame in `bytes`, including its header. `None` if the header is incomplete.
fn first_frame_length(bytes: &[u8]) -> Result<Option<usize>, FrameError> {
    let Some((length, _)) = bytes.split_first_chunk::<4>().filter(|_| bytes.len() >= HEADER_BYTES) else {
        return Ok(None);
    };
    match u32::from_le_bytes(*length) as usize {
        length if length > FRAME_BYTES_MAX => Err(FrameError::Length(length)),
        length => Ok(Some(HEADER_BYTES + length)),
    }
}

/// Verifies a complete frame, and returns its payload.
fn verify_frame(mut frame: Bytes) -> Result<Bytes, FrameError> {
    let length = frame.split_to(4);
    let crc = frame.get_u32_le();
    if crc32c::crc32c_append(crc32c::crc32c(&length), &frame) == crc {
        Ok(frame)
    } else {
        Err(FrameError::Checksum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(payloads: &[Bytes]) -> Vec<u8> {
        let mut encoder = FrameEncoder::default();
        payloads.iter().cloned().for_each(|payload| encoder.push(payload));
        encoder.chunks().flat_map(|chunk| chunk.to_vec()).collect()
    }

    fn sample_payloads() -> Vec<Bytes> {
        [0, 1, 7, 300, COPY_BYTES_MAX - 1, COPY_BYTES_MAX, 3 * COPY_BYTES_MAX]
            .iter()
            .map(|&length| (0..length).map(|at| (at % 251) as u8).collect::<Vec<u8>>().into())
            .collect()
    }

    #[test]
    fn frames_round_trip_with_any_chunk_size() {
        let (samples, stream) = (sample_payloads(), encode(&sample_payloads()));
        for size in [1, 2, 7, 8, 9, 100, 16_384, stream.len()] {
            let (mut decoder, mut ready) = (FrameDecoder::default(), Vec::new());
            for chunk in stream.chunks(size) {
                decoder.push(Bytes::copy_from_slice(chunk), &mut ready).expect("not damaged");
            }
            assert!(ready == samples, "pieces of {size}");
            assert!(!decoder.has_partial_frame());
        }
    }

    #[test]
    fn frame_encoding_matches_documented_format() {
        assert_eq!(encode(&[Bytes::from_static(b"a")]), [1, 0, 0, 0, 0xf8, 0x09, 0xce, 0xee, b'a']);
    }

    // Found by the fuzz target `frames`: each chunk allocated a new buffer, in total three times the limit.
    #[test]
    fn decoder_reserves_claimed_length_once() {
        let (mut decoder, mut ready) = (FrameDecoder::default(), Vec::new());
        let length = u32::try_from(FRAME_BYTES_MAX).expect("a length");
        let begin = [&length.to_le_bytes()[..], &[0; 100]].concat();
        for byte in &begin {
            decoder.push(Bytes::copy_from_slice(&[*byte]), &mut ready).expect("not damaged yet");
        }
        let capacity = decoder.partial.capacity();
        assert!(capacity < RESERVED_BYTES_MAX + 100, "{capacity} bytes of room");
    }

    #[test]
    fn flipped_bit_never_yields_a_frame() {
        let stream = encode(&[Bytes::from_static(b"hello")]);
        for bit in 0..stream.len() * 8 {
            let mut bad = stream.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let (mut decoder, mut ready) = (FrameDecoder::default(), Vec::new());
            let taken = decoder.push(bad.into(), &mut ready);
            assert!(ready.is_empty() && (taken.is_err() || decoder.has_partial_frame()), "bit {bit}");
        }
    }

    #[test]
    fn encoder_merges_small_frames_and_does_not_copy_large_ones() {
        let large = Bytes::from(vec![7; COPY_BYTES_MAX]);
        let mut encoder = FrameEncoder::default();
        encoder.push(Bytes::from_static(b"a"));
        encoder.push(Bytes::from_static(b"b"));
        encoder.push(large.clone());
        encoder.push(Bytes::from_static(b"c"));
        let chunks: Vec<Bytes> = encoder.chunks().collect();
        assert_eq!(chunks.iter().map(Bytes::len).collect::<Vec<_>>(), [26, COPY_BYTES_MAX, 9]);
        assert_eq!(chunks[1].as_ptr(), large.as_ptr());
    }
}
