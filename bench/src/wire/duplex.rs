//! The client side of HTTP/2 for gRPC streams: many streams on one connection, with messages in both directions at
//! any time.
//!
//! This is for watches; unary calls use the simpler code in `http2`. When sending, both flow-control
//! windows are respected: data that does not fit waits in its stream. Received messages are passed on without
//! copying, unless they arrive in parts. Flow control for received data is effectively disabled.
//!
//! It never sends priorities, never accepts pushes, and closes the connection on anything unexpected.

use std::collections::VecDeque;

use bytes::{Buf as _, BufMut as _, BytesMut};

use super::frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_BYTES_MAX, Frame, GOAWAY, HEADERS,
    INITIAL_WINDOW_SIZE, MAX_CONCURRENT_STREAMS, MAX_FRAME_SIZE, PING, PUSH_PROMISE, RST_STREAM, SETTINGS,
    WINDOW_BYTES_INITIAL, WINDOW_BYTES_MAX, WINDOW_UPDATE, protocol_error, read_u32_be, write_frame_head,
    write_preface, write_window_update,
};
use super::{WireError, grpc, hpack};

/// Maximum size of a received message. The servers' watch responses are much smaller.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The window is extended again when this much of it is used.
const REPORT_BYTES: u32 = WINDOW_BYTES_MAX / 4;

/// The number of a stream on its connection, counted from zero in the order of opening.
pub(crate) type StreamNumber = usize;

/// Something received from the server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StreamEvent<'a> {
    /// A message on a stream.
    Message(StreamNumber, &'a [u8]),
    /// The stream has ended; `None` if without an error.
    Ended(StreamNumber, Option<String>),
}

#[derive(Default)]
struct StreamState {
    send_window: i64,
    /// Frame payload that waits for the flow-control window.
    unsent: BytesMut,
    /// The beginning of a message that has not arrived completely.
    partial: BytesMut,
    received_unreported: u32,
    ended: bool,
}

/// One HTTP/2 connection with gRPC streams.
pub(crate) struct StreamCodec {
    authority: String,
    output_buffer: BytesMut,
    streams: Vec<StreamState>,
    /// Streams with unsent data, in the order in which they started to wait.
    waiting: VecDeque<StreamNumber>,
    send_window: i64,
    peer_stream_window: u32,
    peer_frame_max: usize,
    peer_streams_max: Option<usize>,
    received_unreported: u32,
}

impl StreamCodec {
    /// Creates a connection to `authority` without streams.
    pub(crate) fn new(authority: &str) -> Self {
        let mut output_buffer = BytesMut::with_capacity(64 << 10);
        write_preface(&mut output_buffer);
        Self {
            authority: authority.to_owned(),
            output_buffer,
            streams: Vec::new(),
            waiting: VecDeque::new(),
            send_window: i64::from(WINDOW_BYTES_INITIAL),
            peer_stream_window: WINDOW_BYTES_INITIAL,
            peer_frame_max: FRAME_BYTES_MAX,
            peer_streams_max: None,
            received_unreported: 0,
        }
    }

    /// The number of streams that the server allows; `None` until its settings have arrived.
    pub(crate) fn streams_max(&self) -> Option<usize> {
        self.peer_streams_max
    }

    /// Opens a stream for the method `path`, for example `/etcdserverpb.Watch/Watch`.
    pub(crate) fn open_stream(&mut self, path: &str) -> StreamNumber {
        let number = self.streams.len();
        let block = header_block(&self.authority, path);
        write_frame_head(&mut self.output_buffer, block.len(), HEADERS, END_HEADERS, stream_id(number));
        self.output_buffer.put_slice(&block);
        let send_window = i64::from(self.peer_stream_window);
        self.streams.push(StreamState { send_window, ..StreamState::default() });
        number
    }

    /// Sends a message on an open stream, as soon as the windows allow.
    pub(crate) fn send(&mut self, number: StreamNumber, message: &[u8]) {
        let Some(stream) = self.streams.get_mut(number) else { return };
        if stream.unsent.is_empty() {
            self.waiting.push_back(number);
        }
        stream.unsent.put_slice(&grpc::message_prefix(message.len() as u32));
        stream.unsent.put_slice(message);
        self.flush();
    }

    /// The data to send. The caller removes what it has written.
    pub(crate) fn output_buffer(&mut self) -> &mut BytesMut {
        &mut self.output_buffer
    }

    /// Processes received data, and calls `listen` for each message and ended stream.
    pub(crate) fn receive(
        &mut self,
        input: &mut BytesMut,
        listen: &mut impl FnMut(StreamEvent<'_>) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        let mut at = 0;
        while let Some(frame) = Frame::parse(input.get(at..).unwrap_or_default())? {
            self.handle_frame(&frame, listen)?;
            at += frame.encoded_len();
        }
        input.advance(at);
        Ok(())
    }

    /// Moves data from the streams to the output, as far as the windows allow.
    fn flush(&mut self) {
        for _ in 0..self.waiting.len() {
            let Some(number) = self.waiting.pop_front() else { return };
            let Some(stream) = self.streams.get_mut(number) else { continue };
            loop {
                let capacity = stream.send_window.min(self.send_window).max(0) as usize;
                let len = stream.unsent.len().min(capacity).min(self.peer_frame_max);
                if len == 0 {
                    break;
                }
                write_frame_head(&mut self.output_buffer, len, DATA, 0, stream_id(number));
                self.output_buffer.put_slice(&stream.unsent[..len]);
                stream.unsent.advance(len);
                stream.send_window -= len as i64;
                self.send_window -= len as i64;
            }
            if !stream.unsent.is_empty() {
                self.waiting.push_back(number);
            }
        }
    }

    fn handle_frame(
        &mut self,
        frame: &Frame<'_>,
        listen: &mut impl FnMut(StreamEvent<'_>) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        match frame.kind {
            DATA => self.on_data(frame, listen)?,
            HEADERS if frame.flags & END_HEADERS == 0 => {
                return Err(protocol_error("a header block in parts"));
            }
            HEADERS if frame.flags & END_STREAM != 0 => {
                let block = frame
                    .unpadded_payload()
                    .ok_or_else(|| protocol_error("bad padding of a HEADERS frame"))?;
                let found = hpack::decode_trailers(block)
                    .ok_or_else(|| protocol_error("a header block cannot be read"))?;
                let failure = match found.status.as_deref() {
                    Some("0") => None,
                    Some(status) => {
                        let message = found.message.unwrap_or_default().replace("%20", " ");
                        Some(format!("{}: {message}", grpc::status_name(status)))
                    }
                    None => Some("the stream has no gRPC status".into()),
                };
                self.end_stream(frame.stream, failure, listen)?;
            }
            CONTINUATION => return Err(protocol_error("an unexpected CONTINUATION frame")),
            RST_STREAM => {
                let code = read_u32_be(frame.payload);
                let text = format!("stream reset by the server, code {code}");
                self.end_stream(frame.stream, Some(text), listen)?;
            }
            SETTINGS if frame.flags & ACK == 0 => self.on_settings(frame),
            PING if frame.flags & ACK == 0 => {
                write_frame_head(&mut self.output_buffer, frame.payload.len(), PING, ACK, 0);
                self.output_buffer.put_slice(frame.payload);
            }
            GOAWAY => return Err(frame.goaway_error()),
            WINDOW_UPDATE => {
                let more = i64::from(read_u32_be(frame.payload) & WINDOW_BYTES_MAX);
                match stream_number(frame.stream) {
                    None => self.send_window += more,
                    Some(number) => {
                        if let Some(stream) = self.streams.get_mut(number) {
                            stream.send_window += more;
                        }
                    }
                }
                self.flush();
            }
            PUSH_PROMISE => return Err(protocol_error("the server sent a PUSH_PROMISE frame")),
            _ => {}
        }
        Ok(())
    }

    fn on_settings(&mut self, frame: &Frame<'_>) {
        let mut streams_max = self.peer_streams_max.unwrap_or(usize::MAX);
        for (id, value) in frame.settings() {
            match id {
                MAX_CONCURRENT_STREAMS => streams_max = value as usize,
                INITIAL_WINDOW_SIZE => {
                    let change = i64::from(value) - i64::from(self.peer_stream_window);
                    self.peer_stream_window = value;
                    for stream in &mut self.streams {
                        stream.send_window += change;
                    }
                }
                MAX_FRAME_SIZE => self.peer_frame_max = (value as usize).max(FRAME_BYTES_MAX),
                _ => {}
            }
        }
        self.peer_streams_max = Some(streams_max);
        write_frame_head(&mut self.output_buffer, 0, SETTINGS, ACK, 0);
        self.flush();
    }

    fn on_data(
        &mut self,
        frame: &Frame<'_>,
        listen: &mut impl FnMut(StreamEvent<'_>) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        let bytes = frame.payload.len() as u32;
        self.received_unreported += bytes;
        if self.received_unreported > REPORT_BYTES {
            write_window_update(&mut self.output_buffer, 0, self.received_unreported);
            self.received_unreported = 0;
        }
        let data = frame.unpadded_payload().ok_or_else(|| protocol_error("bad padding of a DATA frame"))?;
        let number = stream_number(frame.stream).ok_or_else(|| protocol_error("data without a stream"))?;
        let stream =
            self.streams.get_mut(number).ok_or_else(|| protocol_error("data on an unknown stream"))?;
        stream.received_unreported += bytes;
        if stream.received_unreported > REPORT_BYTES {
            write_window_update(&mut self.output_buffer, frame.stream, stream.received_unreported);
            stream.received_unreported = 0;
        }
        if stream.partial.is_empty() {
            let used = for_each_message(data, |message| listen(StreamEvent::Message(number, message)))?;
            stream.partial.put_slice(&data[used..]);
        } else {
            stream.partial.put_slice(data);
            let used =
                for_each_message(&stream.partial, |message| listen(StreamEvent::Message(number, message)))?;
            stream.partial.advance(used);
        }
        if frame.flags & END_STREAM != 0 {
            self.end_stream(frame.stream, Some("the stream has no gRPC trailers".into()), listen)?;
        }
        Ok(())
    }

    fn end_stream(
        &mut self,
        id: u32,
        failure: Option<String>,
        listen: &mut impl FnMut(StreamEvent<'_>) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        let Some(number) = stream_number(id) else { return Ok(()) };
        match self.streams.get_mut(number) {
            Some(stream) if !stream.ended => {
                stream.ended = true;
                stream.unsent.clear();
                listen(StreamEvent::Ended(number, failure))
            }
            _ => Ok(()),
        }
    }
}

fn stream_id(number: StreamNumber) -> u32 {
    number as u32 * 2 + 1
}

fn stream_number(id: u32) -> Option<StreamNumber> {
    Some(id.checked_sub(1)? as usize / 2)
}

/// Passes on each complete message at the beginning of `bytes`. Returns the number of bytes processed.
fn for_each_message(
    bytes: &[u8],
    mut each: impl FnMut(&[u8]) -> Result<(), WireError>,
) -> Result<usize, WireError> {
    let mut at = 0;
    while let Some((&[flag, a, b, c, d], rest)) = bytes[at..].split_first_chunk::<{ grpc::PREFIX_BYTES }>() {
        let len = read_u32_be(&[a, b, c, d]) as usize;
        if flag != 0 {
            return Err(protocol_error("a compressed message"));
        }
        if len > MESSAGE_BYTES_MAX {
            return Err(WireError(format!("a message of {len} bytes")));
        }
        let Some(message) = rest.get(..len) else { break };
        each(message)?;
        at += grpc::PREFIX_BYTES + len;
    }
    Ok(at)
}

/// The request headers, encoded without adding entries to the server's table.
fn header_block(authority: &str, path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let mut field = |name: &[u8], value: &str| {
        block.extend_from_slice(name);
        // Lengths are below 127: a loopback address and the name of a method.
        block.push(value.len().min(126) as u8);
        block.extend_from_slice(value.as_bytes().get(..126).unwrap_or(value.as_bytes()));
    };
    field(&[4], path);
    field(&[1], authority);
    // Entry 31 of the static table does not fit into four bits.
    field(&[0x0f, 31 - 15], "application/grpc");
    field(b"\0\x02te", "trailers");
    field(b"\0\x0auser-agent", "kvorum-bench");
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        write_frame_head(&mut out, payload.len(), kind, flags, stream);
        out.put_slice(payload);
        out
    }

    fn grpc_frame(message: &[u8]) -> Vec<u8> {
        [&grpc::message_prefix(message.len() as u32)[..], message].concat()
    }

    fn codec_with_streams(streams: usize) -> StreamCodec {
        let mut duplex = StreamCodec::new("127.0.0.1:2379");
        for _ in 0..streams {
            duplex.open_stream("/etcdserverpb.Watch/Watch");
        }
        duplex.output_buffer.clear();
        duplex
    }

    fn receive_all_events(duplex: &mut StreamCodec, input: &mut BytesMut) -> Result<Vec<String>, WireError> {
        let mut received = Vec::new();
        duplex.receive(input, &mut |what| {
            received.push(match what {
                StreamEvent::Message(number, message) => {
                    format!("{number}: {}", String::from_utf8_lossy(message))
                }
                StreamEvent::Ended(number, failure) => {
                    format!("{number} ends: {}", failure.unwrap_or_default())
                }
            });
            Ok(())
        })?;
        Ok(received)
    }

    #[test]
    fn messages_are_decoded_across_any_frame_split() {
        let body = [grpc_frame(b"one"), grpc_frame(b""), grpc_frame(b"three")].concat();
        for cut in 0..body.len() {
            let mut input = encode_frame(HEADERS, END_HEADERS, 3, &[0x88]);
            input.extend_from_slice(&encode_frame(DATA, 0, 3, &body[..cut]));
            input.extend_from_slice(&encode_frame(DATA, 0, 3, &body[cut..]));
            let received = receive_all_events(&mut codec_with_streams(2), &mut input).expect("well formed");
            assert_eq!(received, ["1: one", "1: ", "1: three"]);
            assert!(input.is_empty());
        }
    }

    #[test]
    fn stream_end_is_reported_once_with_reason() {
        let mut duplex = codec_with_streams(2);
        let mut input = encode_frame(RST_STREAM, 0, 3, &7u32.to_be_bytes());
        input.extend_from_slice(&encode_frame(RST_STREAM, 0, 3, &7u32.to_be_bytes()));
        let trailers = b"\x00\x0bgrpc-status\x0214\x00\x0cgrpc-message\x0bno%20leader";
        input.extend_from_slice(&encode_frame(HEADERS, END_HEADERS | END_STREAM, 1, trailers));
        let received = receive_all_events(&mut duplex, &mut input).expect("well formed");
        assert_eq!(
            received,
            ["1 ends: stream reset by the server, code 7", "0 ends: UNAVAILABLE: no leader"]
        );
    }

    #[test]
    fn messages_wait_for_both_windows_and_keep_their_order() {
        let mut duplex = codec_with_streams(2);
        let sent = |duplex: &mut StreamCodec| {
            let mut bytes = 0;
            while let Some(frame) = Frame::parse(&duplex.output_buffer).expect("well formed") {
                bytes += if frame.kind == DATA { frame.payload.len() } else { 0 };
                let whole = frame.encoded_len();
                duplex.output_buffer.advance(whole);
            }
            bytes
        };
        duplex.send(0, &vec![7; 60_000]);
        duplex.send(1, &vec![7; 60_000]);
        assert_eq!(sent(&mut duplex), 65_535);
        let mut input = encode_frame(WINDOW_UPDATE, 0, 0, &60_000u32.to_be_bytes());
        receive_all_events(&mut duplex, &mut input).expect("well formed");
        assert_eq!(sent(&mut duplex), 120_010 - 65_535);
        duplex.send(1, &vec![7; 20_000]);
        assert_eq!(sent(&mut duplex), 5525, "the connection's window is what is left of it");
        let mut input = encode_frame(WINDOW_UPDATE, 0, 0, &60_000u32.to_be_bytes());
        receive_all_events(&mut duplex, &mut input).expect("well formed");
        assert_eq!(sent(&mut duplex), 5, "the stream's window is used up");
        let mut input = encode_frame(SETTINGS, 0, 0, &[0, 4, 0, 1, 0x86, 0xa0]);
        receive_all_events(&mut duplex, &mut input).expect("well formed");
        assert_eq!(sent(&mut duplex), 20_005 - 5530);
        assert_eq!(duplex.streams_max(), Some(usize::MAX));
    }

    #[test]
    fn unsupported_frames_end_the_connection() {
        let cases: [(&str, BytesMut); 4] = [
            ("goaway", encode_frame(GOAWAY, 0, 0, &[0; 8])),
            ("an unknown stream", encode_frame(DATA, 0, 5, b"")),
            ("push", encode_frame(PUSH_PROMISE, END_HEADERS, 2, &[0; 8])),
            ("compressed", encode_frame(DATA, 0, 1, b"\x01\0\0\0\0")),
        ];
        for (name, mut input) in cases {
            assert!(receive_all_events(&mut codec_with_streams(1), &mut input).is_err(), "{name}");
        }
    }
}
