//! Code that both kinds of HTTP/2 connection share: constants, and parsing of frames.

use std::hash::Hasher;

use bytes::{BufMut as _, BytesMut};

use super::WireError;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const FRAME_HEAD_BYTES: usize = 9;
pub(super) const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;
/// The initial window of every connection and stream.
pub(super) const WINDOW_BYTES_INITIAL: u32 = 65_535;
/// Maximum size of a received frame: the default, which most clients use.
pub(super) const FRAME_BYTES_MAX: usize = 16_384;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PUSH_PROMISE: u8 = 5;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

pub(super) const END_STREAM: u8 = 0x1;
pub(super) const ACK: u8 = 0x1;
pub(super) const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

pub(super) const HEADER_TABLE_SIZE: u16 = 1;
pub(super) const ENABLE_PUSH: u16 = 2;
pub(super) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(super) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(super) const MAX_FRAME_SIZE: u16 = 5;

/// A hash function for stream ids, which are small odd numbers: a multiplication distributes them well enough.
#[derive(Default)]
pub(super) struct StreamIdHasher(u64);

impl Hasher for StreamIdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u32(u32::from(byte));
        }
    }

    fn write_u32(&mut self, id: u32) {
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
}

/// A frame in the receive buffer.
pub(super) struct Frame<'a> {
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
    pub(super) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses the frame at the beginning of `input`; `None` if it is incomplete.
    pub(super) fn parse(input: &'a [u8]) -> Result<Option<Self>, WireError> {
        let Some((head, rest)) = input.split_first_chunk() else { return Ok(None) };
        let [a, b, c, kind, flags, stream @ ..]: &[u8; FRAME_HEAD_BYTES] = head;
        let len = read_u32_be(&[0, *a, *b, *c]) as usize;
        if len > FRAME_BYTES_MAX {
            return Err(protocol_error("a frame is larger than allowed: is this an HTTP/2 server?"));
        }
        let Some(payload) = rest.get(..len) else { return Ok(None) };
        Ok(Some(Self { kind: *kind, flags: *flags, stream: read_u32_be(stream) & WINDOW_BYTES_MAX, payload }))
    }

    /// Its size including the header.
    pub(super) fn encoded_len(&self) -> usize {
        FRAME_HEAD_BYTES + self.payload.len()
    }

    /// The payload without padding and priority.
    pub(super) fn unpadded_payload(&self) -> Option<&'a [u8]> {
        let mut payload = self.payload;
        if self.flags & PADDED != 0 {
            let (&padding, rest) = payload.split_first()?;
            payload = rest.get(..rest.len().checked_sub(usize::from(padding))?)?;
        }
        if self.kind == HEADERS && self.flags & PRIORITY != 0 {
            payload = payload.get(5..)?;
        }
        Some(payload)
    }

    /// The settings in a SETTINGS frame.
    pub(super) fn settings(&self) -> impl Iterator<Item = (u16, u32)> + use<'a> {
        self.payload
            .as_chunks::<6>()
            .0
            .iter()
            .map(|setting| (u16::from_be_bytes([setting[0], setting[1]]), read_u32_be(&setting[2..])))
    }

    /// The error for a GOAWAY frame.
    pub(super) fn goaway_error(&self) -> WireError {
        let code = self.payload.get(4..).map_or(0, read_u32_be);
        WireError(format!("the server ends the connection, GOAWAY code {code}"))
    }
}

/// The first data that a client sends: no header table, no pushes, and windows so large that the server never waits.
pub(super) fn write_preface(output: &mut BytesMut) {
    output.put_slice(PREFACE);
    let settings = [(HEADER_TABLE_SIZE, 0), (ENABLE_PUSH, 0), (INITIAL_WINDOW_SIZE, WINDOW_BYTES_MAX)];
    write_frame_head(output, 6 * settings.len(), SETTINGS, 0, 0);
    for (id, value) in settings {
        output.put_u16(id);
        output.put_u32(value);
    }
    write_window_update(output, 0, WINDOW_BYTES_MAX - WINDOW_BYTES_INITIAL);
}

/// Extends the window of `stream` by `bytes`; stream zero is the whole connection.
pub(super) fn write_window_update(output: &mut BytesMut, stream: u32, bytes: u32) {
    write_frame_head(output, 4, WINDOW_UPDATE, 0, stream);
    output.put_u32(bytes);
}

pub(super) fn protocol_error(text: &str) -> WireError {
    WireError(text.into())
}

/// The first four bytes as a number; zero when there are fewer.
pub(super) fn read_u32_be(bytes: &[u8]) -> u32 {
    bytes.first_chunk().map_or(0, |four| u32::from_be_bytes(*four))
}

pub(super) fn write_frame_head(out: &mut BytesMut, len: usize, kind: u8, flags: u8, stream: u32) {
    out.put_uint(len as u64, 3);
    out.put_u8(kind);
    out.put_u8(flags);
    out.put_u32(stream);
}
