//! Fixes the `:authority` of clients that send a URL instead of a host.
//!
//! etcd's Go client before 3.5 sends `:authority: http://127.0.0.1:2379` for a single endpoint (`etcdctl endpoint
//! status`, `hashkv`, `defrag`, `snapshot save`), and 3.5.0 sends `#initially=[http://a:2379;http://b:2379]` in every
//! call. Go's server accepts this, but our HTTP/2 library resets the stream. Therefore everything except the (first)
//! host is removed from incoming requests. So is what other clients add: a slash at the end of the endpoint, further
//! addresses, and the path of a Unix socket. A `:path` gets the escapes of `request_target`. Only the first request of a connection
//! is inspected, unless it had to be fixed.
//!
//! INVARIANT: an authority that is a host, with or without a port, is not changed.
//! INVARIANT: at most one frame of [`FRAME_BYTES_MAX`] bytes is buffered.
//!
//! The client's HPACK table contains the longer value, and ours the shorter one. Ours therefore evicts entries later
//! than the client assumes, which does not affect any index. A path gets longer, so it is only changed if it does not
//! enter the table, which is how curl sends it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::conn::request_target;

/// The start of every HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of a frame's header.
const HEAD_BYTES: usize = 9;
/// The maximum size of a frame's payload. The HTTP/2 library rejects larger ones.
const FRAME_BYTES_MAX: usize = 16 * 1024;
/// The size of reads while the connection is inspected.
const READ_BYTES: usize = 4 * 1024;

const TYPE_HEADERS: u8 = 1;
const FLAG_PADDED: u8 = 0x8;
const FLAG_PRIORITY: u8 = 0x20;

/// A header field's name, and its indexes in HPACK's static table.
type HpackName = (&'static [u8], &'static [usize]);
const AUTHORITY: HpackName = (b":authority", &[1]);
const PATH: HpackName = (b":path", &[4, 5]);

/// A connection with fixed authorities.
pub struct AuthorityFixer<S> {
    stream: S,
    filter: Option<FrameFilter>,
    /// Bytes that were inspected, but not read yet.
    ready: Vec<u8>,
    taken: usize,
}

impl<S> AuthorityFixer<S> {
    /// Wraps a connection from which nothing was read yet.
    pub fn new(stream: S) -> Self {
        Self { stream, filter: Some(FrameFilter::default()), ready: Vec::new(), taken: 0 }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFixer<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            let rest = &this.ready[this.taken..];
            if !rest.is_empty() {
                let length = rest.len().min(buffer.remaining());
                buffer.put_slice(&rest[..length]);
                this.taken += length;
                return Poll::Ready(Ok(()));
            }
            this.ready.clear();
            this.taken = 0;
            let Some(filter) = &mut this.filter else {
                this.ready = Vec::new();
                return Pin::new(&mut this.stream).poll_read(context, buffer);
            };
            let mut bytes = [0; READ_BYTES];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut this.stream).poll_read(context, &mut read))?;
            if read.filled().is_empty() {
                // The stream has ended, possibly within a frame.
                this.ready.append(&mut filter.partial);
                this.filter = None;
            } else if filter.push(read.filled(), &mut this.ready) == FilterState::Done {
                this.filter = None;
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityFixer<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunks: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, chunks)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Whether the rest of a connection must be inspected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FilterState {
    Continue,
    Done,
}

/// The state of the inspection of a connection.
#[derive(Default)]
struct FrameFilter {
    /// The preface is complete.
    has_preface: bool,
    /// A request was fixed.
    has_fixed: bool,
    /// The number of bytes to pass on without inspection.
    skip: usize,
    /// The start of an incomplete frame or preface.
    partial: Vec<u8>,
}

impl FrameFilter {
    /// Takes received bytes, and appends those that can be passed on to `out`.
    fn push(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> FilterState {
        self.partial.extend_from_slice(bytes);
        let held = std::mem::take(&mut self.partial);
        let mut rest = held.as_slice();
        let inspection = self.filter_frames(&mut rest, out);
        match inspection {
            FilterState::Continue => rest.clone_into(&mut self.partial),
            FilterState::Done => out.extend_from_slice(rest),
        }
        inspection
    }

    fn filter_frames(&mut self, rest: &mut &[u8], out: &mut Vec<u8>) -> FilterState {
        if !self.has_preface {
            let length = rest.len().min(PREFACE.len());
            if rest[..length] != PREFACE[..length] {
                return FilterState::Done;
            }
            if length < PREFACE.len() {
                return FilterState::Continue;
            }
            out.extend_from_slice(take_bytes(rest, length));
            self.has_preface = true;
        }
        loop {
            let skipped = take_bytes(rest, self.skip.min(rest.len()));
            out.extend_from_slice(skipped);
            self.skip -= skipped.len();
            if self.skip > 0 || rest.len() < HEAD_BYTES {
                return FilterState::Continue;
            }
            let length = u32::from_be_bytes([0, rest[0], rest[1], rest[2]]) as usize;
            if rest[3] != TYPE_HEADERS {
                self.skip = HEAD_BYTES + length;
                continue;
            }
            if length > FRAME_BYTES_MAX {
                return FilterState::Done;
            }
            if rest.len() < HEAD_BYTES + length {
                return FilterState::Continue;
            }
            let frame = take_bytes(rest, HEAD_BYTES + length);
            if let Some(fixed) = fix_headers_frame(frame) {
                self.has_fixed = true;
                out.extend(fixed);
                continue;
            }
            out.extend_from_slice(frame);
            if !self.has_fixed {
                return FilterState::Done;
            }
        }
    }
}

fn take_bytes<'a>(rest: &mut &'a [u8], length: usize) -> &'a [u8] {
    let (taken, after) = rest.split_at(length);
    *rest = after;
    taken
}

/// Fixes the authority and the path in a HEADERS frame; `None` if they are correct or cannot be parsed.
fn fix_headers_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let with_host =
        replace_field(frame, AUTHORITY, |field| Some(host_from_url_authority(&field.value)?.into()));
    let escape = |field: &HpackField| {
        request_target::percent_encode(field.value.as_bytes()).filter(|_| !field.is_indexed).map(Vec::from)
    };
    replace_field(with_host.as_deref().unwrap_or(frame), PATH, escape).or(with_host)
}

/// The HEADERS frame with another value for a field, if `change` returns one.
fn replace_field(
    frame: &[u8],
    name: HpackName,
    change: impl FnOnce(&HpackField) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    let flags = frame[4];
    let mut start = HEAD_BYTES;
    let mut end = frame.len();
    if flags & FLAG_PADDED != 0 {
        end = end.checked_sub(usize::from(*frame.get(start)?))?;
        start += 1;
    }
    if flags & FLAG_PRIORITY != 0 {
        start += 5;
    }
    let block = frame.get(start..end)?;
    let field = find_field(block, name)?;
    let value = change(&field)?;
    let mut fixed = frame[..start + field.start].to_vec();
    put_hpack_string(&mut fixed, &value);
    fixed.extend_from_slice(&frame[start + field.end..]);
    let length = Some(fixed.len() - HEAD_BYTES).filter(|length| *length <= FRAME_BYTES_MAX)?;
    let payload = u32::try_from(length).ok()?.to_be_bytes();
    fixed[..3].copy_from_slice(&payload[1..]);
    Some(fixed)
}

/// The host in a URL, or in the first one of a list; `None` if the authority is already correct.
fn host_from_url_authority(authority: &str) -> Option<&str> {
    let list = authority.strip_prefix("#initially=[").and_then(|list| list.strip_suffix(']'));
    let first = list.and_then(|list| list.split(';').next()).unwrap_or(authority);
    let address = first.split_once("://").map_or(first, |(_, address)| address);
    let host = address.split(['/', ',']).next().unwrap_or_default();
    // A Unix socket has a path, which gRPC's C++ library encodes.
    let is_file = host.is_empty() || host.contains("%2F");
    let host = if is_file { "localhost" } else { host };
    (host != authority).then_some(host)
}

/// A literal field of a header block.
#[derive(Debug, PartialEq, Eq)]
struct HpackField {
    /// Where its value starts and ends, including the length.
    start: usize,
    end: usize,
    value: String,
    /// It enters the dynamic table.
    is_indexed: bool,
}

fn find_field(block: &[u8], (name, indexes): HpackName) -> Option<HpackField> {
    let mut at = 0;
    while let Some(&first) = block.get(at) {
        let name_bits = match first {
            0x80.. => {
                read_hpack_integer(block, &mut at, 7)?;
                continue;
            }
            0x40..0x80 => 6,
            0x20..0x40 => {
                read_hpack_integer(block, &mut at, 5)?;
                continue;
            }
            _ => 4,
        };
        // gRPC's C++ library does not use the static table for names.
        let is_wanted = match read_hpack_integer(block, &mut at, name_bits)? {
            0 => read_hpack_string(block, &mut at)? == (false, name),
            index => indexes.contains(&index),
        };
        let start = at;
        let (coded, value) = read_hpack_string(block, &mut at)?;
        if is_wanted {
            let value = if coded { huffman_decode(value)? } else { value.to_vec() };
            let value = String::from_utf8(value).ok()?;
            return Some(HpackField { start, end: at, value, is_indexed: name_bits == 6 });
        }
    }
    None
}

fn read_hpack_integer(block: &[u8], at: &mut usize, prefix_bits: u32) -> Option<usize> {
    let mask = (1_usize << prefix_bits) - 1;
    let mut value = usize::from(*block.get(*at)?) & mask;
    *at += 1;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = usize::from(*block.get(*at)?);
        *at += 1;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Appends a string without Huffman coding.
fn put_hpack_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(bytes.len().min(0x7f) as u8);
    if let Some(mut rest) = bytes.len().checked_sub(0x7f) {
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
    out.extend_from_slice(bytes);
}

/// Whether a string is Huffman-coded, and its bytes.
fn read_hpack_string<'a>(block: &'a [u8], at: &mut usize) -> Option<(bool, &'a [u8])> {
    let coded = *block.get(*at)? >= 0x80;
    let length = read_hpack_integer(block, at, 7)?;
    let bytes = block.get(*at..at.checked_add(length)?)?;
    *at += length;
    Some((coded, bytes))
}

/// The part of HPACK's Huffman code for printable ASCII: the length of the codes, the first one, and the
/// characters in order.
const HUFFMAN_CODES: [(u32, u32, &[u8]); 11] = [
    (5, 0x00, b"012aceiost"),
    (6, 0x14, b" %-./3456789=A_bdfghlmnpru"),
    (7, 0x5c, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 0xf8, b"&*,;XZ"),
    (10, 0x3f8, b"!\"()?"),
    (11, 0x7fa, b"'+|"),
    (12, 0xffa, b"#>"),
    (13, 0x1ff8, b"\0$@[]~"),
    (14, 0x3ffc, b"^}"),
    (15, 0x7ffc, b"<`{"),
    (19, 0x7fff0, b"\\"),
];

/// The length of the longest code in [`HUFFMAN_CODES`], in bits.
const CODE_BITS_MAX: u32 = 19;

fn huffman_decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let (mut code, mut length) = (0_u32, 0);
    for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| u32::from(byte >> shift & 1))) {
        (code, length) = (code << 1 | bit, length + 1);
        let row = HUFFMAN_CODES.iter().find(|(bits, first, _)| *bits == length && code >= *first);
        if let Some(symbol) = row.and_then(|(_, first, symbols)| symbols.get((code - first) as usize)) {
            text.push(*symbol);
            (code, length) = (0, 0);
        } else if length == CODE_BITS_MAX {
            return None;
        }
    }
    // The rest is padding: fewer than eight ones.
    (length < 8 && code + 1 == 1 << length).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What etcdctl 3.4.23 sends for `--endpoints=http://127.0.0.1:41729 endpoint status`: the preface, settings, their
    /// acknowledgment, and the request.
    fn etcdctl_request() -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        bytes.extend(decode_hex("000000040000000000000000040100000000"));
        bytes.extend(decode_hex("000077010400000001"));
        bytes.extend(decode_hex(HEADER_BLOCK));
        bytes.extend(decode_hex("000005000100000001"));
        bytes.extend(decode_hex("0000000000"));
        bytes
    }

    const HEADER_BLOCK: &str = "8386459760a924882d9dcb6571afa066a925a87510ac6e48d36a3f41909d29aee30c044eae05c0b86e34dbecb75f\
        8b1d75d0620d263d4c4d65647a8b9acac8b4c7602bb2caecff40027465864d833505b11f40899acac8b24d494f6a7f860befbe1006df408d\
        25062d495875996ee5b1063d5f03332e34";

    fn find_authority(block: &[u8]) -> Option<(usize, usize, String)> {
        find_field(block, AUTHORITY).map(|field| (field.start, field.end, field.value))
    }

    #[test]
    fn path_is_escaped_unless_hpack_indexes_it() {
        let frame = |first: u8, path: &str| {
            let mut block = vec![first];
            put_hpack_string(&mut block, path.as_bytes());
            [&(block.len() as u32).to_be_bytes()[1..], &decode_hex("010400000001"), &block].concat()
        };
        for count in [1, 42, 43, 200] {
            let (raw, escaped) = (format!("/{}", "<".repeat(count)), format!("/{}", "%3C".repeat(count)));
            let fixed = fix_headers_frame(&frame(0x04, &raw)).expect("a path that needs escapes");
            assert_eq!(find_field(&fixed[HEAD_BYTES..], PATH).expect("a path").value, escaped);
            assert_eq!(fixed, frame(0x04, &escaped));
            assert_eq!(fix_headers_frame(&frame(0x44, &raw)), None);
        }
        assert_eq!(fix_headers_frame(&frame(0x04, &"<".repeat(FRAME_BYTES_MAX / 2))), None);
    }

    fn decode_hex(text: &str) -> Vec<u8> {
        let digits: Vec<u8> =
            text.bytes().filter_map(|byte| char::from(byte).to_digit(16)).map(|digit| digit as u8).collect();
        digits.chunks(2).map(|pair| pair[0] * 16 + pair[1]).collect()
    }

    /// The output for input that arrives in chunks of `size` bytes.
    fn filter_in_chunks(bytes: &[u8], size: usize) -> (Vec<u8>, FilterState) {
        let (mut filter, mut out, mut inspection) =
            (FrameFilter::default(), Vec::new(), FilterState::Continue);
        for chunk in bytes.chunks(size) {
            match inspection {
                FilterState::Continue => inspection = filter.push(chunk, &mut out),
                FilterState::Done => out.extend_from_slice(chunk),
            }
        }
        out.extend(filter.partial);
        (out, inspection)
    }

    #[test]
    fn url_authority_loses_scheme_and_rest_is_unchanged() {
        let (_, _, before) = find_authority(&decode_hex(HEADER_BLOCK)).expect("an authority");
        assert!(before.starts_with("http://127.0.0.1:"), "{before}");
        let host = before.strip_prefix("http://").expect("a URL");
        let bytes = etcdctl_request();
        for size in [1, 2, 7, 24, 50, 4096] {
            let (out, inspection) = filter_in_chunks(&bytes, size);
            assert_eq!(inspection, FilterState::Continue, "the next request must be inspected");
            let head = PREFACE.len() + 18;
            assert_eq!(out[..head], bytes[..head], "{size}");
            let length = u32::from_be_bytes([0, out[head], out[head + 1], out[head + 2]]) as usize;
            let block = &out[head + HEAD_BYTES..head + HEAD_BYTES + length];
            let (start, end, after) = find_authority(block).expect("an authority");
            assert_eq!(after, host);
            let (old_start, old_end, _) = find_authority(&decode_hex(HEADER_BLOCK)).expect("an authority");
            assert_eq!(
                (&block[..start], &block[end..]),
                (&decode_hex(HEADER_BLOCK)[..old_start], &decode_hex(HEADER_BLOCK)[old_end..])
            );
            assert_eq!(
                out[head + HEAD_BYTES + length..],
                decode_hex("0000050001000000010000000000"),
                "{size}"
            );
        }
    }

    #[test]
    fn valid_and_non_http2_traffic_passes_unchanged() {
        let mut right = PREFACE.to_vec();
        right.extend(decode_hex("00000004000000000000001201250000000100000000ff41"));
        right.extend(decode_hex("0b"));
        right.extend(b"localhost:1");
        let cut = [PREFACE, &decode_hex("00000f0104000000014190")].concat();
        for (bytes, expect) in [
            (b"GET /v2/keys HTTP/1.1\r\n\r\n".to_vec(), FilterState::Done),
            (b"PRINT".to_vec(), FilterState::Done),
            (cut, FilterState::Continue),
            ([PREFACE, &decode_hex("ffffff0104000000014190")].concat(), FilterState::Done),
            ([PREFACE, &decode_hex("0000020104000000014190"), b"more"].concat(), FilterState::Done),
            ([PREFACE, &decode_hex("0000010108000000014190"), b"more"].concat(), FilterState::Done),
        ] {
            for size in [1, 9, 4096] {
                assert_eq!(filter_in_chunks(&bytes, size), (bytes.clone(), expect), "{size}");
            }
        }
        let (out, _) = filter_in_chunks(&right, 5);
        assert_eq!(out, right);
    }

    #[test]
    fn scheme_is_removed_without_huffman_coding() {
        let mut frame = decode_hex("00001401040000000141");
        frame.push(18);
        frame.extend(b"https://[::1]:2379");
        let fixed = fix_headers_frame(&frame).expect("an authority with a scheme");
        assert_eq!(fixed, [&decode_hex("00000c010400000001410a")[..], b"[::1]:2379"].concat());
        assert_eq!(fix_headers_frame(&fixed), None);
    }

    #[test]
    fn authority_with_literal_name_is_found() {
        let block = [&b"\x00\x0a:authority\x04a:1/"[..], b"\x82"].concat();
        assert_eq!(find_authority(&block), Some((12, 17, "a:1/".to_owned())));
    }

    /// The client of etcd 3.5.0: https://github.com/etcd-io/etcd/issues/13192.
    #[test]
    fn endpoint_list_authority_becomes_first_host() {
        for (authority, expect) in [
            ("#initially=[https://example.com:2379]", Some("example.com:2379")),
            ("#initially=[http://[::1]:1;http://b:2]", Some("[::1]:1")),
            ("#initially=[a:1;b:2]", Some("a:1")),
            ("127.0.0.1:2379/", Some("127.0.0.1:2379")),
            ("http://127.0.0.1:2379/", Some("127.0.0.1:2379")),
            ("/run/kvorum/clients", Some("localhost")),
            ("tmp%2Fkvorum%2Fclients", Some("localhost")),
            ("a:1,b:2", Some("a:1")),
            ("", Some("localhost")),
            ("a:1", None),
            ("[::1]:1", None),
        ] {
            assert_eq!(host_from_url_authority(authority), expect, "{authority}");
        }
        // `#initially=[a:1]`, Huffman-coded by Go's encoder.
        assert_eq!(huffman_decode(&decode_hex(HUFFMAN_SAMPLE)).as_deref(), Some(&b"#initially=[a:1]"[..]));
    }

    const HUFFMAN_SAMPLE: &str = "ffa35464987451ea0ffd8ee07ff9";
}
