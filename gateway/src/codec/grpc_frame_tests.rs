//! Tests of the framing with arbitrary chunks and with invalid data.

use proptest::prelude::*;

use super::*;

const BYTES_MAX: usize = 1000;

fn encode_frames(messages: &[Vec<u8>]) -> BytesMut {
    let mut out = BytesMut::new();
    for (at, message) in messages.iter().enumerate() {
        if at % 3 == 2 {
            out.extend_from_slice(&compressed_frame([message]));
        } else {
            put_prefix(&mut out, message.len());
            out.extend_from_slice(message);
        }
    }
    out
}

/// The messages in the chunks, the error if there is one, and the maximum size of the buffers.
fn read_messages(chunks: &[Bytes], encoding: Encoding) -> (Vec<Bytes>, Option<RpcError>, usize) {
    let mut reader = Reader::new(BYTES_MAX, encoding);
    let (mut messages, mut held) = (Vec::new(), 0);
    for chunk in chunks {
        reader.push(chunk.clone());
        loop {
            match reader.next() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(error) => return (messages, Some(error), held),
            }
        }
        held = held.max(reader.unread.len() + reader.partial.len());
    }
    (messages, None, held)
}

fn split_into_chunks(bytes: &Bytes, sizes: &[usize]) -> Vec<Bytes> {
    let (mut rest, mut chunks, mut sizes) = (bytes.clone(), Vec::new(), sizes.iter().cycle());
    while !rest.is_empty() {
        let size = sizes.next().copied().unwrap_or(1).clamp(1, rest.len());
        chunks.push(rest.split_to(size));
    }
    chunks
}

proptest! {
    #[test]
    fn reader_yields_messages_for_any_chunking(
        messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 0..12),
        sizes in prop::collection::vec(1_usize..400, 1..6),
    ) {
        let bytes = encode_frames(&messages).freeze();
        let (read, error, held) = read_messages(&split_into_chunks(&bytes, &sizes), Encoding::Gzip);
        prop_assert_eq!(error, None);
        prop_assert_eq!(read, messages);
        prop_assert!(held <= PREFIX_BYTES + BYTES_MAX);
    }

    #[test]
    fn reader_buffer_stays_bounded_on_random_bytes(
        bytes in prop::collection::vec(any::<u8>(), 0..5000),
        sizes in prop::collection::vec(1_usize..400, 1..6),
        gzip in any::<bool>(),
    ) {
        let encoding = if gzip { Encoding::Gzip } else { Encoding::Identity };
        let (_, _, held) = read_messages(&split_into_chunks(&Bytes::from(bytes), &sizes), encoding);
        prop_assert!(held <= PREFIX_BYTES + BYTES_MAX);
    }
}

#[test]
fn message_in_one_chunk_is_not_copied() {
    let chunk = encode_frames(&[vec![1; 100], vec![2; 100]]).freeze();
    let (messages, _, _) = read_messages(std::slice::from_ref(&chunk), Encoding::Identity);
    assert_eq!(messages.len(), 2);
    for message in messages {
        assert!(chunk.as_ptr_range().contains(&message.as_ptr()));
    }
}

#[test]
fn framing_errors_match_grpc_go() {
    let identity = || Encoding::Identity;
    for (bytes, encoding, code, text) in [
        (
            &b"\x00\x00\x00\x03\xe9"[..],
            identity(),
            8,
            "grpc: received message larger than max (1001 vs. 1000)",
        ),
        (
            b"\x00\xff\xff\xff\xff",
            identity(),
            8,
            "grpc: received message larger than max (4294967295 vs. 1000)",
        ),
        (b"\x01\0\0\0\0", identity(), 13, "grpc: compressed flag set with identity or empty encoding"),
        (
            b"\x01\0\0\0\0",
            Encoding::Unknown("snappy".to_owned()),
            12,
            "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
        ),
        (b"\x07\0\0\0\0", identity(), 13, "grpc: received unexpected payload format 7"),
    ] {
        let (messages, error, _) = read_messages(&[Bytes::copy_from_slice(bytes)], encoding);
        let error = error.expect("an error");
        assert_eq!((messages.len(), error.code as u8, error.text.as_ref()), (0, code, text));
    }
    let mut large = BytesMut::new();
    large.extend_from_slice(&compressed_frame([&[0; 1001]]));
    let (_, error, _) = read_messages(&[large.freeze()], Encoding::Gzip);
    let text = "grpc: received message after decompression larger than max (1001 vs. 1000)";
    assert_eq!(error.expect("an error").text, text);
}
