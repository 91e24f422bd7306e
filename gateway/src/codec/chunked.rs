//! Encodes a large response chunk by chunk, as its client takes it. So it never exists twice, its memory shrinks while it
//! is sent, and no step delays the other connections of a worker.
//!
//! INVARIANT: the chunks together equal the encoding of the whole response.
//! INVARIANT: a chunk keeps no other memory alive.

use std::any::Any;
use std::collections::VecDeque;
use std::mem::{replace, take};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, RangeStreamResponse, TxnResponse,
};
use proto::mvccpb::KeyValue;

use crate::body::transfer::{CHUNK_BYTES, ChunkSource};
use crate::codec::grpc_frame;
use crate::codec::json_codec::{self, JsonCodec};
use crate::status::RpcError;

/// A chunk may grow by a pair of this size. A larger one is cut.
const PAIR_BYTES_MAX: usize = 16 * 1024;

/// The numbers of these fields in a pair.
const KEY_FIELD: u32 = 1;
const VALUE_FIELD: u32 = 5;

/// Stands for a list of pairs while the rest of a response becomes JSON. No key has a negative version, and keys and values
/// are base64, so its text occurs nowhere else.
const PLACEHOLDER_VERSION: i64 = -1;
const PLACEHOLDER_JSON: &str = r#"{"version":"-1"}"#;

/// What is left of a response.
#[derive(Debug, Default)]
pub(crate) struct ChunkedResponse {
    segments: VecDeque<ResponseSegment>,
    memory_bytes: usize,
}

#[derive(Debug)]
enum ResponseSegment {
    /// Encoded bytes, and their length at first.
    Encoded(Bytes, usize),
    /// Pairs, their format, and their number at first.
    Pairs(std::vec::IntoIter<KeyValue>, KeyValueFormat, usize),
}

#[derive(Clone, Copy, Debug)]
enum KeyValueFormat {
    /// As the field with this number.
    Protobuf(u32),
    /// With commas between them.
    Json,
}

impl ChunkedResponse {
    /// A gRPC message of `length` bytes with its prefix. Returns the message if it has no list of pairs.
    pub(crate) fn from_grpc<A: Message + 'static>(mut message: A, length: usize) -> Result<Self, A> {
        Self::take_grpc_content(&mut message, length).ok_or(message)
    }

    fn take_grpc_content(message: &mut dyn Any, length: usize) -> Option<Self> {
        let mut chunks = Self::default();
        let mut prefix = BytesMut::new();
        grpc_frame::put_prefix(&mut prefix, length);
        chunks.push_encoded(prefix.freeze());
        if let Some(response) = take_kv_response(message) {
            chunks.push_response(response);
        } else if let Some(RangeStreamResponse { range_response: Some(range) }) = message.downcast_mut() {
            chunks.push_field_head(1, range.encoded_len());
            chunks.push_response(Response::ResponseRange(take(range)));
        } else {
            return None;
        }
        Some(chunks)
    }

    /// Takes the content of a message, as JSON. Leaves a message that has no list of pairs as it is.
    pub(crate) fn from_json(message: &mut dyn Any, codec: &JsonCodec) -> Result<Option<Self>, RpcError> {
        let Some(mut response) = take_kv_response(message) else { return Ok(None) };
        let mut lists = Vec::new();
        take_key_value_lists(&mut response, &mut lists);
        let text = match &response {
            Response::ResponseRange(range) => codec.encode(range),
            Response::ResponsePut(put) => codec.encode(put),
            Response::ResponseDeleteRange(delete) => codec.encode(delete),
            Response::ResponseTxn(txn) => codec.encode(txn),
        }?;
        let (mut chunks, mut lists) = (Self::default(), lists.into_iter());
        for between in String::from_utf8_lossy(&text).split(PLACEHOLDER_JSON) {
            chunks.push_encoded(Bytes::copy_from_slice(between.as_bytes()));
            chunks.push_key_values(lists.next().unwrap_or_default(), KeyValueFormat::Json);
        }
        Ok(Some(chunks))
    }

    /// The length of all chunks of a new JSON response.
    pub(crate) fn json_length(&self) -> usize {
        let length = |segment: &ResponseSegment| match segment {
            ResponseSegment::Encoded(encoded, _) => encoded.len(),
            ResponseSegment::Pairs(pairs, _, count) => {
                pairs.as_slice().iter().map(json_codec::key_value_length).sum::<usize>() + count - 1
            }
        };
        self.segments.iter().map(length).sum()
    }

    fn push_encoded(&mut self, encoded: Bytes) {
        if !encoded.is_empty() {
            self.memory_bytes += encoded.len();
            let length = encoded.len();
            self.segments.push_back(ResponseSegment::Encoded(encoded, length));
        }
    }

    fn push_key_values(&mut self, pairs: Vec<KeyValue>, format: KeyValueFormat) {
        if !pairs.is_empty() {
            self.memory_bytes +=
                size_of_val(pairs.as_slice()) + pairs.iter().map(key_value_bytes).sum::<usize>();
            let count = pairs.len();
            self.segments.push_back(ResponseSegment::Pairs(pairs.into_iter(), format, count));
        }
    }

    fn push_field_head(&mut self, field: u32, length: usize) {
        let mut head = BytesMut::new();
        put_field_head(&mut head, field, length);
        self.push_encoded(head.freeze());
    }

    /// A message is the sequence of its fields, so the encodings of its parts can be joined.
    fn push_response(&mut self, response: Response) {
        match response {
            Response::ResponseRange(RangeResponse { header, kvs, more, count }) => {
                self.push_encoded(RangeResponse { header, ..Default::default() }.encode_to_vec().into());
                self.push_key_values(kvs, KeyValueFormat::Protobuf(2));
                self.push_encoded(RangeResponse { more, count, ..Default::default() }.encode_to_vec().into());
            }
            Response::ResponsePut(mut put) => {
                let pairs = Vec::from_iter(put.prev_kv.take());
                self.push_encoded(put.encode_to_vec().into());
                self.push_key_values(pairs, KeyValueFormat::Protobuf(2));
            }
            Response::ResponseDeleteRange(mut delete) => {
                let pairs = take(&mut delete.prev_kvs);
                self.push_encoded(delete.encode_to_vec().into());
                self.push_key_values(pairs, KeyValueFormat::Protobuf(3));
            }
            Response::ResponseTxn(mut txn) => {
                let ops = take(&mut txn.responses);
                self.push_encoded(txn.encode_to_vec().into());
                for op in ops {
                    self.push_field_head(3, op.encoded_len());
                    let Some(response) = op.response else { continue };
                    let (field, length) = match &response {
                        Response::ResponseRange(range) => (1, range.encoded_len()),
                        Response::ResponsePut(put) => (2, put.encoded_len()),
                        Response::ResponseDeleteRange(delete) => (3, delete.encoded_len()),
                        Response::ResponseTxn(txn) => (4, txn.encoded_len()),
                    };
                    self.push_field_head(field, length);
                    self.push_response(response);
                }
            }
        }
    }

    /// Writes a pair that may not fit into the chunk. What is large of it becomes the next segments.
    fn put_large_key_value(&mut self, out: &mut BytesMut, pair: KeyValue, format: KeyValueFormat) {
        let mut parts = Self::default();
        match format {
            KeyValueFormat::Json => {
                let mut text = BytesMut::with_capacity(key_value_bytes(&pair) / 3 * 4 + 256);
                json_codec::put_key_value(&mut text, &pair);
                parts.push_encoded(text.freeze());
            }
            KeyValueFormat::Protobuf(field) => {
                put_field_head(out, field, pair.encoded_len());
                let KeyValue { key, create_revision, mod_revision, version, value, lease } = pair;
                let between = KeyValue { create_revision, mod_revision, version, ..Default::default() };
                for (field, data, after) in [
                    (KEY_FIELD, key, between),
                    (VALUE_FIELD, value, KeyValue { lease, ..Default::default() }),
                ] {
                    if !data.is_empty() {
                        parts.push_field_head(field, data.len());
                        parts.push_encoded(data);
                    }
                    parts.push_encoded(after.encode_to_vec().into());
                }
            }
        }
        self.memory_bytes += parts.memory_bytes;
        parts.segments.into_iter().rev().for_each(|segment| self.segments.push_front(segment));
    }
}

impl ChunkSource for ChunkedResponse {
    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }
}

impl Iterator for ChunkedResponse {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.segments.front()?;
        let mut out = BytesMut::with_capacity((CHUNK_BYTES + PAIR_BYTES_MAX / 2).min(self.memory_bytes));
        while out.len() < CHUNK_BYTES {
            match self.segments.front_mut() {
                None => break,
                Some(ResponseSegment::Encoded(rest, length)) => {
                    let taken = rest.len().min(CHUNK_BYTES - out.len());
                    out.put_slice(&rest[..taken]);
                    rest.advance(taken);
                    if rest.is_empty() {
                        self.memory_bytes -= *length;
                        self.segments.pop_front();
                    }
                }
                Some(ResponseSegment::Pairs(rest, format, count)) => {
                    let (format, is_first) = (*format, rest.len() == *count);
                    let pair = rest.next().expect("an empty list is removed");
                    self.memory_bytes -= key_value_bytes(&pair);
                    if rest.len() == 0 {
                        self.memory_bytes -= *count * size_of::<KeyValue>();
                        self.segments.pop_front();
                    }
                    if matches!(format, KeyValueFormat::Json) && !is_first {
                        out.put_u8(b',');
                    }
                    match format {
                        _ if key_value_bytes(&pair) > PAIR_BYTES_MAX => {
                            self.put_large_key_value(&mut out, pair, format);
                        }
                        KeyValueFormat::Json => json_codec::put_key_value(&mut out, &pair),
                        KeyValueFormat::Protobuf(field) => put_key_value(&mut out, field, &pair),
                    }
                }
            }
        }
        Some(out.freeze())
    }
}

/// A whole gRPC message with its prefix. The length of a compressed one is known only at its end, so it cannot be sent in
/// chunks, but it is compressed from them.
pub(crate) fn encode_frame<A: Message + 'static>(mut message: A, gzip: bool) -> Bytes {
    let mut out = BytesMut::new();
    if gzip {
        let length = message.encoded_len();
        message = match ChunkedResponse::from_grpc(message, length) {
            Ok(mut chunks) => {
                chunks.segments.pop_front();
                return grpc_frame::compressed_frame(chunks);
            }
            Err(message) => message,
        };
    }
    grpc_frame::put_message(&mut out, &message, gzip);
    out.freeze()
}

fn key_value_bytes(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len()
}

/// Writes a pair as prost does. prost would clone key and value, and call the buffer for each byte of a number.
fn put_key_value(out: &mut BytesMut, field: u32, pair: &KeyValue) {
    let mut numbers = VarintFields::default();
    numbers.add(field, WireType::LengthDelimited, pair.encoded_len() as u64);
    numbers.add(KEY_FIELD, WireType::LengthDelimited, pair.key.len() as u64);
    numbers.move_to(out);
    out.extend_from_slice(&pair.key);
    for (field, number) in [(2, pair.create_revision), (3, pair.mod_revision), (4, pair.version)] {
        numbers.add(field, WireType::Varint, number as u64);
    }
    numbers.add(VALUE_FIELD, WireType::LengthDelimited, pair.value.len() as u64);
    numbers.move_to(out);
    out.extend_from_slice(&pair.value);
    numbers.add(6, WireType::Varint, pair.lease as u64);
    numbers.move_to(out);
}

/// Up to four encoded numbers or lengths, of fields below 16.
struct VarintFields {
    bytes: [u8; 44],
    length: usize,
}

impl Default for VarintFields {
    fn default() -> Self {
        Self { bytes: [0; 44], length: 0 }
    }
}

impl VarintFields {
    /// Zero is left out, as in protobuf.
    fn add(&mut self, field: u32, wire_type: WireType, mut number: u64) {
        if number == 0 {
            return;
        }
        self.push((field << 3) as u8 | wire_type as u8);
        while number >= 0x80 {
            self.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.push(number as u8);
    }

    fn push(&mut self, byte: u8) {
        self.bytes[self.length] = byte;
        self.length += 1;
    }

    fn move_to(&mut self, out: &mut BytesMut) {
        if self.length > 0 {
            out.extend_from_slice(&self.bytes[..take(&mut self.length)]);
        }
    }
}

fn put_field_head(out: &mut BytesMut, field: u32, length: usize) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

/// Takes the content of a message, if it is a response of the KV service with pairs.
fn take_kv_response(message: &mut dyn Any) -> Option<Response> {
    (message.downcast_mut::<RangeResponse>().map(take).map(Response::ResponseRange))
        .or_else(|| message.downcast_mut::<TxnResponse>().map(take).map(Response::ResponseTxn))
        .or_else(|| message.downcast_mut::<PutResponse>().map(take).map(Response::ResponsePut))
        .or_else(|| {
            message.downcast_mut::<DeleteRangeResponse>().map(take).map(Response::ResponseDeleteRange)
        })
}

/// Moves the pairs of a response to `lists`, in the order of its encoding, and leaves a placeholder for each list.
fn take_key_value_lists(response: &mut Response, lists: &mut Vec<Vec<KeyValue>>) {
    let placeholder = KeyValue { version: PLACEHOLDER_VERSION, ..Default::default() };
    match response {
        Response::ResponseRange(RangeResponse { kvs, .. })
        | Response::ResponseDeleteRange(DeleteRangeResponse { prev_kvs: kvs, .. }) => {
            if !kvs.is_empty() {
                lists.push(replace(kvs, vec![placeholder]));
            }
        }
        Response::ResponsePut(put) => {
            lists.extend(put.prev_kv.as_mut().map(|pair| vec![replace(pair, placeholder)]));
        }
        Response::ResponseTxn(txn) => {
            txn.responses
                .iter_mut()
                .filter_map(|op| op.response.as_mut())
                .for_each(|inner| take_key_value_lists(inner, lists));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use proto::etcdserverpb::{ResponseHeader, ResponseOp};

    use super::*;
    use crate::rpc::Rpc;

    const HEADER: Option<ResponseHeader> =
        Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 });

    fn arb_key_values() -> impl Strategy<Value = Vec<KeyValue>> {
        let data = || {
            prop::sample::select(vec![0, 1, 100, PAIR_BYTES_MAX, 2 * CHUNK_BYTES])
                .prop_map(|length| vec![7; length])
        };
        let pair = (data(), data(), 0..2_i64).prop_map(|(key, value, number)| KeyValue {
            key: key.into(),
            create_revision: number,
            mod_revision: [300, i64::MAX][number as usize],
            version: number,
            value: value.into(),
            lease: -number,
        });
        prop::collection::vec(pair, 0..4)
    }

    fn arb_response() -> impl Strategy<Value = Response> {
        let leaves = prop_oneof![
            arb_key_values().prop_map(|kvs| Response::ResponseRange(RangeResponse {
                header: HEADER,
                kvs,
                more: true,
                count: 5
            })),
            arb_key_values().prop_map(|mut kvs| Response::ResponsePut(PutResponse {
                header: HEADER,
                prev_kv: kvs.pop()
            })),
            arb_key_values().prop_map(|prev_kvs| {
                Response::ResponseDeleteRange(DeleteRangeResponse { header: HEADER, deleted: 2, prev_kvs })
            }),
        ];
        leaves.prop_recursive(2, 8, 3, |inner| {
            prop::collection::vec(inner, 0..4).prop_map(|all| {
                let responses =
                    all.into_iter().map(|response| ResponseOp { response: Some(response) }).collect();
                Response::ResponseTxn(TxnResponse { header: HEADER, succeeded: true, responses })
            })
        })
    }

    fn join_chunks(mut chunks: ChunkedResponse) -> Vec<u8> {
        let all: Vec<Bytes> = chunks.by_ref().collect();
        assert!(all.iter().all(|chunk| (1..=CHUNK_BYTES + 2 * PAIR_BYTES_MAX).contains(&chunk.len())));
        assert_eq!(chunks.memory_bytes(), 0);
        all.concat()
    }

    fn assert_grpc_chunks_match(message: &(impl Message + Clone + std::fmt::Debug + 'static)) {
        let mut whole = BytesMut::new();
        grpc_frame::put_message(&mut whole, message, false);
        assert!(
            join_chunks(
                ChunkedResponse::from_grpc(message.clone(), message.encoded_len()).expect("it has pairs")
            ) == whole
        );
        let mut reader = grpc_frame::Reader::new(usize::MAX, grpc_frame::Encoding::Gzip);
        reader.push(encode_frame(message.clone(), true));
        assert!(reader.next().expect("it is valid") == Some(message.encode_to_vec().into()));
    }

    fn assert_grpc_and_json_chunks_match(
        rpc: Rpc,
        message: &(impl Message + Clone + std::fmt::Debug + 'static),
    ) {
        assert_grpc_chunks_match(message);
        let chunks = ChunkedResponse::from_json(&mut message.clone(), JsonCodec::for_rpc(rpc))
            .expect("it is valid")
            .expect("it has pairs");
        let whole = JsonCodec::for_rpc(rpc).encode(message).expect("it is valid");
        assert_eq!(chunks.json_length(), whole.len());
        assert!(join_chunks(chunks) == whole);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default()
        })]

        #[test]
        fn joined_chunks_equal_unchunked_encoding(response in arb_response()) {
            match response {
                Response::ResponseRange(range) => {
                    assert_grpc_and_json_chunks_match(Rpc::Range, &range);
                    assert_grpc_chunks_match(&RangeStreamResponse { range_response: Some(range) });
                }
                Response::ResponsePut(put) => assert_grpc_and_json_chunks_match(Rpc::Put, &put),
                Response::ResponseDeleteRange(delete) => assert_grpc_and_json_chunks_match(Rpc::DeleteRange, &delete),
                Response::ResponseTxn(txn) => assert_grpc_and_json_chunks_match(Rpc::Txn, &txn),
            }
        }
    }
}
