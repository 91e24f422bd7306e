//! As much of HTTP/2 as a crowd needs. It turns HPACK's dynamic table off, and its receive windows exceed all its traffic.

use std::collections::VecDeque;

use anyhow::bail;
use bytes::{Buf as _, Bytes, BytesMut};

use super::codec::{Codec, Part};
use super::request::Request;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const HEADER_TABLE_SIZE: u8 = 1;
const INITIAL_WINDOW_SIZE: u8 = 4;
const FRAME_BYTES_MAX: usize = 16_384;
const INDEXED_STATUS_200: u8 = 0x88;

/// The symbols of HPACK's canonical Huffman code, by the length of their codes, up to 15 bits.
const HUFFMAN_SYMBOLS: [&str; 15] = [
    "",
    "",
    "",
    "",
    "012aceiost",
    " %-./3456789=A_bdfghlmnpru",
    ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    "&*,;XZ",
    "",
    "!\"()?",
    "'+|",
    "#>",
    "\0$@[]~",
    "^}",
    "<`{",
];

#[derive(Default)]
pub(super) struct Http2 {
    output: Vec<u8>,
    /// The number of streams before the current calls.
    earlier_streams: usize,
    /// For each call, its unsent bytes, and how far its window is from `initial_window`.
    streams: Vec<(Bytes, i64)>,
    /// The calls that may be able to send.
    ready: VecDeque<usize>,
    stays_open: bool,
    connection_window: i64,
    initial_window: i64,
}

impl Http2 {
    pub(super) fn new() -> Self {
        let output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut codec = Self { output, connection_window: 65_535, initial_window: 65_535, ..Self::default() };
        let settings = [0, HEADER_TABLE_SIZE, 0, 0, 0, 0, 0, INITIAL_WINDOW_SIZE, 1, 0, 0, 0];
        codec.write_frame(SETTINGS, 0, None, &settings);
        codec.write_frame(WINDOW_UPDATE, 0, None, &[0x7f, 0, 0, 0]);
        codec
    }

    fn write_frame(&mut self, kind: u8, flags: u8, call: Option<usize>, payload: &[u8]) {
        let stream = call.map_or(0, |call| 2 * (self.earlier_streams + call) as u32 + 1);
        for part in
            [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload]
        {
            self.output.extend_from_slice(part);
        }
    }
}

impl Codec for Http2 {
    fn start(&mut self, request: &Request, calls: usize) {
        let mut head = Vec::new();
        let target = [(":method", request.method), (":scheme", "http"), (":path", &request.path)];
        let others = [(":authority", "member"), ("content-type", request.content_type), ("te", "trailers")];
        for (name, value) in [target, others].concat() {
            head.extend(
                [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat(),
            );
        }
        self.earlier_streams += self.streams.len();
        self.streams = vec![(request.body.clone(), 0); calls];
        (self.ready, self.stays_open) = ((0..calls).collect(), request.stays_open);
        let flags = if request.body.is_empty() { END_HEADERS | END_STREAM } else { END_HEADERS };
        (0..calls).for_each(|call| self.write_frame(HEADERS, flags, Some(call), &head));
    }

    fn send(&mut self, call: usize, bytes: Bytes) {
        self.streams[call].0 = bytes;
        self.ready.push_back(call);
    }

    fn take_output(&mut self) -> Bytes {
        while self.output.len() < 2 * FRAME_BYTES_MAX
            && self.connection_window > 0
            && let Some(call) = self.ready.pop_front()
        {
            let (unsent, window) = &mut self.streams[call];
            let allowed = (self.initial_window + *window).clamp(0, self.connection_window) as usize;
            let data = unsent.split_to(unsent.len().min(allowed).min(FRAME_BYTES_MAX));
            if !data.is_empty() {
                *window -= data.len() as i64;
                self.connection_window -= data.len() as i64;
                let flags = if unsent.is_empty() && !self.stays_open { END_STREAM } else { 0 };
                self.write_frame(DATA, flags, Some(call), &data);
                self.ready.push_back(call);
            }
        }
        std::mem::take(&mut self.output).into()
    }

    fn parse(&mut self, input: &mut BytesMut) -> anyhow::Result<Vec<(usize, Part)>> {
        let mut parts = Vec::new();
        while let [l0, l1, l2, kind, flags, s0, s1, s2, s3, ..] = input[..] {
            let length = u32::from_be_bytes([0, l0, l1, l2]) as usize;
            if input.len() < 9 + length {
                break;
            }
            input.advance(9);
            let (mut payload, stream) =
                (input.split_to(length), u32::from_be_bytes([s0, s1, s2, s3]) as usize);
            let call = (stream / 2).checked_sub(self.earlier_streams);
            match (kind, call) {
                (SETTINGS, _) if flags != ACK => {
                    if let Some(setting) = payload.chunks(6).find(|setting| setting[1] == INITIAL_WINDOW_SIZE)
                    {
                        self.initial_window = (&setting[2..]).get_u32().into();
                        self.ready = (0..self.streams.len()).collect();
                    }
                    self.write_frame(SETTINGS, ACK, None, &[]);
                }
                (PING, _) => self.write_frame(PING, ACK, None, &payload),
                (GOAWAY, _) => bail!("GOAWAY with code {} {}", payload[7], payload[8..].escape_ascii()),
                (WINDOW_UPDATE, _) if stream == 0 => self.connection_window += i64::from(payload.get_u32()),
                (WINDOW_UPDATE, Some(call)) => {
                    self.streams[call].1 += i64::from(payload.get_u32());
                    self.ready.push_back(call);
                }
                (RST_STREAM, Some(call)) => {
                    self.streams[call].0.clear();
                    parts.push((call, Part::Error(format!("RST_STREAM with code {}", payload[3]))));
                }
                (DATA, Some(call)) => {
                    parts.push((call, Part::Data(payload)));
                    parts.extend((flags & END_STREAM != 0).then_some((call, Part::End)));
                }
                (HEADERS, Some(call)) if flags & END_STREAM == 0 => {
                    // An update of the table's size may precede the status.
                    let is_ok =
                        matches!(payload[..], [INDEXED_STATUS_200, ..] | [0x20, INDEXED_STATUS_200, ..]);
                    parts.push((call, Part::Head { is_ok }));
                }
                (HEADERS, Some(call)) => parts.push((call, parse_trailers(&payload))),
                _ => {}
            }
        }
        Ok(parts)
    }

    fn close_windows(&mut self) -> bool {
        self.write_frame(SETTINGS, 0, None, &[0, INITIAL_WINDOW_SIZE, 0, 0, 0, 0]);
        true
    }
}

fn parse_trailers(mut block: &[u8]) -> Part {
    let mut error = "the response has no message".to_owned();
    while let Some(first) = block.first() {
        let (mask, is_literal) = match first {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let index = read_integer(&mut block, mask);
        if is_literal {
            match ((index == 0).then(|| read_string(&mut block)).as_deref(), &*read_string(&mut block)) {
                (Some("grpc-status"), "0") => return Part::End,
                (Some("grpc-message"), text) => error = text.replace("%20", " "),
                _ => {}
            }
        }
    }
    Part::Error(error)
}

fn read_integer(block: &mut &[u8], mask: u8) -> usize {
    let prefix = block.get_u8() & mask;
    let rest =
        if prefix == mask { prost::decode_length_delimiter(block).expect("a varint follows") } else { 0 };
    usize::from(prefix) + rest
}

fn read_string(block: &mut &[u8]) -> String {
    let (is_huffman, length) = (block[0] >= 0x80, read_integer(block, 0x7f));
    let bytes = block.copy_to_bytes(length);
    if !is_huffman {
        return String::from_utf8_lossy(&bytes).into_owned();
    }
    let (mut text, mut rank, mut bits) = (String::new(), 0, 0);
    for at in 0..8 * length {
        let Some(symbols) = HUFFMAN_SYMBOLS.get(bits) else { break };
        rank = 2 * rank + usize::from((bytes[at / 8] >> (7 - at % 8)) & 1);
        if rank < symbols.len() {
            text.push(symbols.as_bytes()[rank].into());
            (rank, bits) = (0, 0);
        } else {
            (rank, bits) = (rank - symbols.len(), bits + 1);
        }
    }
    text
}
