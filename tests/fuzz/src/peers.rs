//! Data that members exchange: frames, the messages in them, and the commands that they add to the log.

use bytes::Bytes;
use command::decode_commands;
use raft_node::Envelope;
use transport::{FrameDecoder, FrameEncoder};
use types::MemberId;

/// A stream of frames. The first byte is the size of the chunks in which it arrives. If the second is odd, the rest
/// consists of payloads with a length byte each, which are packed and must be unpacked unchanged. Otherwise it is the
/// stream.
pub(crate) fn fuzz_frames(input: &[u8]) {
    let [chunk, form, rest @ ..] = input else { return };
    let size = usize::from(*chunk).max(1);
    if form % 2 == 0 {
        let _ = decode_frames(rest, size);
        return;
    }
    let mut payloads = Vec::new();
    let mut rest = rest;
    while let Some((length, behind)) = rest.split_first() {
        let (payload, behind) = behind.split_at(usize::from(*length).min(behind.len()));
        payloads.push(Bytes::copy_from_slice(payload));
        rest = behind;
    }
    let mut packer = FrameEncoder::default();
    payloads.iter().cloned().for_each(|payload| packer.push(payload));
    let stream: Vec<u8> = packer.chunks().flat_map(|chunk| chunk.to_vec()).collect();
    assert_eq!(decode_frames(&stream, size).as_ref(), Some(&payloads), "unpacking changes the payloads");
}

fn decode_frames(stream: &[u8], size: usize) -> Option<Vec<Bytes>> {
    let (mut unpacker, mut ready) = (FrameDecoder::default(), Vec::new());
    for chunk in stream.chunks(size) {
        unpacker.push(Bytes::copy_from_slice(chunk), &mut ready).ok()?;
    }
    (!unpacker.has_partial_frame()).then_some(ready)
}

/// A message from member 1 to member 2.
pub(crate) fn fuzz_envelope(input: &[u8]) {
    let (from, to) = (MemberId(1), MemberId(2));
    let Ok(envelope) = Envelope::decode(from, to, Bytes::copy_from_slice(input)) else { return };
    let (described, encoded) = (envelope.describe(), envelope.encode());
    let again = Envelope::decode(from, to, encoded.clone()).expect("what was encoded is decoded");
    assert_eq!(
        (again.describe(), again.channel(), again.bytes()),
        (described, envelope.channel(), envelope.bytes())
    );
    // The order of unknown fields can change.
    assert_eq!(again.encode().len(), encoded.len(), "encoding a decoded message changes its length");
}

/// The data of a log entry.
pub(crate) fn fuzz_command(input: &[u8]) {
    let Ok(signed) = decode_commands(Bytes::copy_from_slice(input)) else { return };
    let mut encoded = Vec::new();
    for one in &signed {
        encoded.extend_from_slice(&one.command.encode(&one.author));
    }
    let again = decode_commands(encoded.into()).expect("what was encoded is decoded");
    assert_eq!(again, signed, "encoding decoded commands changes them");
}
