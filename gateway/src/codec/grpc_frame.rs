//! gRPC's framing: each message starts with a flag (compressed or not) and a length of four bytes. It arrives in chunks
//! that can start and end anywhere.
//!
//! INVARIANT: at most one message of the maximum size and the latest chunk are buffered.
//! INVARIANT: a message that arrives in one chunk is not copied.

use api::Code;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::codec::compress;
use crate::status::RpcError;

/// The size of the prefix of a message.
pub const PREFIX_BYTES: usize = 5;

/// The compression of messages that the client marks as compressed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// No compression.
    Identity,
    /// gzip, which is also used for responses.
    Gzip,
    /// An unsupported compression.
    Unknown(String),
}

impl Encoding {
    /// The encoding named by a header.
    pub fn from_header(name: Option<&http::HeaderValue>) -> Self {
        match name.map(http::HeaderValue::as_bytes) {
            None | Some(b"" | b"identity") => Self::Identity,
            Some(b"gzip") => Self::Gzip,
            Some(other) => Self::Unknown(String::from_utf8_lossy(other).into_owned()),
        }
    }
}

impl Encoding {
    /// The error for calls with an unsupported encoding.
    pub(crate) fn unsupported_error(&self) -> Option<RpcError> {
        let Self::Unknown(name) = self else { return None };
        let text = format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
        Some(RpcError::new(Code::Unimplemented, text))
    }
}

/// Converts chunks to messages.
pub struct Reader {
    /// The unread rest of a single chunk.
    unread: Bytes,
    /// The start of a message that arrives in several chunks; `have` is then empty.
    partial: BytesMut,
    /// The size of the next message with its prefix, as far as it is known.
    needed: usize,
    bytes_max: usize,
    encoding: Encoding,
}

impl Reader {
    /// Reads messages of up to `bytes_max` bytes, compressed or not.
    pub fn new(bytes_max: usize, encoding: Encoding) -> Self {
        Self { unread: Bytes::new(), partial: BytesMut::new(), needed: PREFIX_BYTES, bytes_max, encoding }
    }

    /// Adds a chunk. [`Reader::next`] must have returned `None` before.
    pub fn push(&mut self, chunk: Bytes) {
        if self.unread.is_empty() && self.partial.is_empty() {
            self.unread = chunk;
            return;
        }
        if self.partial.is_empty() {
            self.partial.reserve(self.unread.len() + chunk.len());
            self.partial.extend_from_slice(&std::mem::take(&mut self.unread));
        }
        self.partial.extend_from_slice(&chunk);
    }

    /// The next message; `None` if it is incomplete.
    #[expect(clippy::should_implement_trait, reason = "more messages can follow `None`")]
    pub fn next(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.next_raw_frame()?.map(|framed| self.decode_frame(framed)).transpose()
    }

    /// Like [`Reader::next`], but the message has its prefix, and is not decompressed.
    pub(crate) fn next_raw_frame(&mut self) -> Result<Option<Bytes>, RpcError> {
        if !self.partial.is_empty() {
            if self.partial.len() < PREFIX_BYTES {
                return Ok(None);
            }
            // A message that is too large is rejected before it has arrived.
            self.needed = PREFIX_BYTES + self.parse_prefix(&self.partial)?;
            if self.partial.len() < self.needed {
                return Ok(None);
            }
            // The rest is copied, so that it does not keep the buffer of a large message alive.
            let mut whole = std::mem::take(&mut self.partial).freeze();
            self.unread = Bytes::copy_from_slice(&whole.split_off(self.needed));
            return Ok(Some(whole));
        }
        if self.unread.len() < PREFIX_BYTES {
            return Ok(None);
        }
        self.needed = PREFIX_BYTES + self.parse_prefix(&self.unread)?;
        if self.unread.len() < self.needed {
            return Ok(None);
        }
        Ok(Some(self.unread.split_to(self.needed)))
    }

    /// The memory that the incomplete message will need at most.
    pub(crate) fn expected_bytes(&self) -> usize {
        if self.encoding == Encoding::Gzip { self.needed + self.bytes_max } else { self.needed }
    }

    /// Allocates the buffer for all of the incomplete message, which saves copies.
    pub(crate) fn reserve(&mut self) {
        self.partial.reserve(self.needed.saturating_sub(self.partial.len()));
    }

    /// The size of an incomplete message.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.unread.len() + self.partial.len()
    }

    /// Whether the last message is incomplete.
    pub(crate) fn has_partial_message(&self) -> bool {
        !self.unread.is_empty() || !self.partial.is_empty()
    }

    fn parse_prefix(&self, have: &[u8]) -> Result<usize, RpcError> {
        let Some(&[compressed, a, b, c, d]) = have.first_chunk::<PREFIX_BYTES>() else { return Ok(0) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length > self.bytes_max {
            return Err(RpcError::message_too_large(length, self.bytes_max));
        }
        match (compressed, &self.encoding) {
            (0, _) | (1, Encoding::Gzip) => Ok(length),
            (1, encoding) => Err(encoding.unsupported_error().unwrap_or_else(|| {
                RpcError::new(Code::Internal, "grpc: compressed flag set with identity or empty encoding")
            })),
            (flag, _) => {
                let text = format!("grpc: received unexpected payload format {flag}");
                Err(RpcError::new(Code::Internal, text))
            }
        }
    }

    /// The content of a complete message with its prefix.
    pub(crate) fn decode_frame(&self, mut message: Bytes) -> Result<Bytes, RpcError> {
        let compressed = message.first() != Some(&0);
        message.advance(PREFIX_BYTES);
        if compressed { self.decompress(&message) } else { Ok(message) }
    }

    fn decompress(&self, message: &[u8]) -> Result<Bytes, RpcError> {
        let bytes_max = self.bytes_max;
        match compress::gunzip(message, bytes_max) {
            Ok(Some(message)) => Ok(message),
            Ok(None) => {
                let more = bytes_max.saturating_add(1);
                let text = format!(
                    "grpc: received message after decompression larger than max ({more} vs. {bytes_max})"
                );
                Err(RpcError::new(Code::ResourceExhausted, text))
            }
            Err(error) => {
                let text = format!("grpc: failed to decompress the received message: {error}");
                Err(RpcError::new(Code::Internal, text))
            }
        }
    }
}

/// Appends a message with its prefix.
pub fn put_message(out: &mut BytesMut, message: &impl Message, gzip: bool) {
    let length = message.encoded_len();
    if gzip {
        return out.extend_from_slice(&compressed_frame([message.encode_to_vec()]));
    }
    out.reserve(PREFIX_BYTES + length);
    put_prefix(out, length);
    message.encode_raw(out);
}

/// Appends the prefix of an uncompressed message.
pub fn put_prefix(out: &mut BytesMut, length: usize) {
    out.put_u8(0);
    // gRPC does not support responses above 4 GiB; there are none here.
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// Compresses the chunks of an encoded message, and puts its prefix before them.
pub(crate) fn compressed_frame(chunks: impl IntoIterator<Item: AsRef<[u8]>>) -> Bytes {
    let mut framed = compress::gzip_into(vec![1; PREFIX_BYTES], chunks);
    let length = u32::try_from(framed.len() - PREFIX_BYTES).unwrap_or(u32::MAX);
    framed[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    framed.into()
}

/// Decodes a message.
pub fn decode<Q: Message + Default>(message: Bytes) -> Result<Q, RpcError> {
    Q::decode(message)
        .map_err(|error| RpcError::new(Code::Internal, format!("grpc: error unmarshalling request: {error}")))
}

#[cfg(test)]
#[path = "grpc_frame_tests.rs"]
mod tests;
