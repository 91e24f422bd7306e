//! The frames of a WebSocket (RFC 6455, section 5), as a server receives them.
//!
//! `tungstenite` is not used: it reserves the announced length of a frame at once, outside of the memory budget.
//!
//! INVARIANT: messages are not collected. Their data is passed on as it arrives, so a frame needs no more memory than
//! the bytes that were read at once.

use bytes::{Buf as _, Bytes, BytesMut};

/// The kinds of frames that are sent and received.
pub(crate) mod opcode {
    pub(crate) const CONTINUATION: u8 = 0;
    pub(crate) const TEXT: u8 = 1;
    pub(crate) const BINARY: u8 = 2;
    pub(crate) const CLOSE: u8 = 8;
    pub(crate) const PING: u8 = 9;
    pub(crate) const PONG: u8 = 10;
}

/// The last frame of a message.
pub(crate) const FIN: u8 = 0x80;
const RESERVED: u8 = 0x70;
const MASKED: u8 = 0x80;
/// The maximum payload of a control frame.
const CONTROL_BYTES_MAX: usize = 125;

/// A decoded part of the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FrameEvent {
    /// A part of a message.
    Data(Bytes),
    /// The message is complete.
    End,
    /// A ping, which has to be answered with the same data.
    Ping(Bytes),
    /// The other side closes the connection.
    Close,
}

/// A frame violates the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProtocolError;

/// Decodes frames.
#[derive(Debug, Default)]
pub(crate) struct FrameDecoder {
    /// Bytes that were received and not decoded yet.
    pub(crate) bytes: BytesMut,
    payload: Option<PartialPayload>,
    /// The next data frame continues a message.
    in_message: bool,
    /// A message has begun to arrive, or has arrived.
    has_message: bool,
}

/// The payload of a data frame that is arriving.
#[derive(Debug)]
struct PartialPayload {
    left: u64,
    mask: [u8; 4],
    is_last: bool,
}

/// The first bytes of a frame.
struct FrameHeader {
    opcode: u8,
    is_last: bool,
    payload_bytes: u64,
    mask: [u8; 4],
}

impl FrameDecoder {
    /// Whether no message has begun to arrive.
    pub(crate) fn is_before_first_message(&self) -> bool {
        self.bytes.is_empty() && !self.has_message
    }

    /// The next event; `None` if more bytes are needed.
    pub(crate) fn next(&mut self) -> Result<Option<FrameEvent>, ProtocolError> {
        loop {
            if let Some(payload) = &mut self.payload {
                if payload.left == 0 {
                    self.in_message = !payload.is_last;
                    self.payload = None;
                    if self.in_message {
                        continue;
                    }
                    return Ok(Some(FrameEvent::End));
                }
                let here = usize::try_from(payload.left).unwrap_or(usize::MAX).min(self.bytes.len());
                if here == 0 {
                    return Ok(None);
                }
                let mut data = self.bytes.split_to(here);
                payload.left -= here as u64;
                unmask(&mut data, &mut payload.mask);
                return Ok(Some(FrameEvent::Data(data.freeze())));
            }
            let Some((head, head_bytes)) = parse_header(&self.bytes)? else { return Ok(None) };
            let FrameHeader { opcode, is_last, payload_bytes, mut mask } = head;
            match opcode {
                opcode::CONTINUATION if self.in_message => {}
                opcode::TEXT | opcode::BINARY if !self.in_message => {}
                opcode::CLOSE | opcode::PING | opcode::PONG => {
                    let length = usize::try_from(payload_bytes).map_err(|_| ProtocolError)?;
                    if !is_last || length > CONTROL_BYTES_MAX {
                        return Err(ProtocolError);
                    }
                    if self.bytes.len() < head_bytes + length {
                        return Ok(None);
                    }
                    self.bytes.advance(head_bytes);
                    let mut data = self.bytes.split_to(length);
                    unmask(&mut data, &mut mask);
                    match opcode {
                        opcode::CLOSE => return Ok(Some(FrameEvent::Close)),
                        opcode::PING => return Ok(Some(FrameEvent::Ping(data.freeze()))),
                        // Nothing waits for a pong.
                        _ => continue,
                    }
                }
                _ => return Err(ProtocolError),
            }
            self.bytes.advance(head_bytes);
            self.has_message = true;
            self.payload = Some(PartialPayload { left: payload_bytes, mask, is_last });
        }
    }
}

/// Decodes the head of a frame, and returns its length. `None` if more bytes are needed.
fn parse_header(bytes: &[u8]) -> Result<Option<(FrameHeader, usize)>, ProtocolError> {
    let [first, second, rest @ ..] = bytes else { return Ok(None) };
    // Extensions are never agreed on, and a client must mask its frames.
    if first & RESERVED != 0 || second & MASKED == 0 {
        return Err(ProtocolError);
    }
    let length_bytes = match second & !MASKED {
        126 => 2,
        127 => 8,
        _ => 0,
    };
    let Some((length, rest)) = rest.split_at_checked(length_bytes) else { return Ok(None) };
    let Some(mask) = rest.first_chunk::<4>() else { return Ok(None) };
    let payload_bytes = match length_bytes {
        0 => u64::from(second & !MASKED),
        _ => length.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
    };
    if i64::try_from(payload_bytes).is_err() {
        return Err(ProtocolError);
    }
    let head = FrameHeader { opcode: first & 0xf, is_last: first & FIN != 0, payload_bytes, mask: *mask };
    Ok(Some((head, 2 + length_bytes + mask.len())))
}

/// Removes the mask from a part of the payload. `mask` is then the one for the next part.
fn unmask(data: &mut [u8], mask: &mut [u8; 4]) {
    const MASK_BYTES: usize = 4;
    for four in data.chunks_mut(MASK_BYTES) {
        for (byte, key) in four.iter_mut().zip(*mask) {
            *byte ^= key;
        }
    }
    mask.rotate_left(data.len() % MASK_BYTES);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASK: [u8; 4] = [1, 2, 3, 250];

    fn masked_frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![first];
        match payload.len() {
            length @ ..126 => frame.push(MASKED | length as u8),
            length @ ..65_536 => {
                frame.push(MASKED + 126);
                frame.extend_from_slice(&(length as u16).to_be_bytes());
            }
            length => {
                frame.push(MASKED + 127);
                frame.extend_from_slice(&(length as u64).to_be_bytes());
            }
        }
        frame.extend_from_slice(&MASK);
        let mut masked = payload.to_vec();
        unmask(&mut masked, &mut MASK.clone());
        frame.extend_from_slice(&masked);
        frame
    }

    /// Everything that arrives, with the data of each message joined.
    fn decode_frames(bytes: &[u8], size: usize) -> (Vec<String>, bool) {
        let (mut frames, mut events, mut message) = (FrameDecoder::default(), Vec::new(), Vec::new());
        for chunk in bytes.chunks(size) {
            frames.bytes.extend_from_slice(chunk);
            loop {
                match frames.next() {
                    Ok(Some(FrameEvent::Data(data))) => message.extend_from_slice(&data),
                    Ok(Some(FrameEvent::End)) => {
                        let start = message.iter().take(9).map(|byte| char::from(*byte)).collect::<String>();
                        events.push(format!("{} bytes: {start}", message.len()));
                        message.clear();
                    }
                    Ok(Some(FrameEvent::Ping(data))) => events.push(format!("ping {}", data.escape_ascii())),
                    Ok(Some(FrameEvent::Close)) => events.push("close".to_owned()),
                    Ok(None) => break,
                    Err(ProtocolError) => return (events, true),
                }
            }
        }
        (events, false)
    }

    #[test]
    fn decoder_yields_messages_for_any_chunking() {
        let long = "l".repeat(70_000);
        let bytes = [
            masked_frame(FIN | opcode::TEXT, b"one"),
            masked_frame(opcode::TEXT, b"t"),
            masked_frame(FIN | opcode::PING, b"in between"),
            masked_frame(opcode::CONTINUATION, b""),
            masked_frame(FIN | opcode::CONTINUATION, b"wo"),
            masked_frame(FIN | opcode::PONG, b""),
            masked_frame(FIN | opcode::BINARY, &long.as_bytes()[..300]),
            masked_frame(FIN | opcode::TEXT, long.as_bytes()),
            masked_frame(FIN | opcode::TEXT, b""),
            masked_frame(FIN | opcode::CLOSE, &[3, 232]),
        ]
        .concat();
        let expect = [
            "3 bytes: one",
            "ping in between",
            "3 bytes: two",
            "300 bytes: lllllllll",
            "70000 bytes: lllllllll",
            "0 bytes: ",
            "close",
        ];
        for size in [1, 2, 3, 5, 7, 11, 4096, bytes.len()] {
            assert_eq!(decode_frames(&bytes, size), (expect.map(str::to_owned).to_vec(), false), "{size}");
        }
    }

    #[test]
    fn malformed_frames_are_refused() {
        let unmasked = vec![FIN | opcode::TEXT, 1, b'a'];
        let endless = [&[FIN | opcode::TEXT, MASKED | 127][..], &[255; 8], &MASK].concat();
        for (name, bytes) in [
            ("not masked", unmasked),
            ("a length above 2^63", endless),
            ("a reserved bit", masked_frame(FIN | 0x40 | opcode::TEXT, b"a")),
            ("an unknown kind", masked_frame(FIN | 3, b"a")),
            ("a continuation of nothing", masked_frame(FIN | opcode::CONTINUATION, b"a")),
            (
                "a message in a message",
                [masked_frame(opcode::TEXT, b"a"), masked_frame(opcode::TEXT, b"b")].concat(),
            ),
            ("a ping in parts", masked_frame(opcode::PING, b"a")),
            ("a long ping", masked_frame(FIN | opcode::PING, &[0; 126])),
        ] {
            for size in [1, bytes.len()] {
                assert_eq!(decode_frames(&bytes, size), (vec![], true), "{name}");
            }
        }
    }
}
