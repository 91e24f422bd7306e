//! Messages in protobuf's JSON format: with the field names of the .proto files, 64-bit numbers as strings, bytes in
//! base64, and without default values.

use std::collections::BTreeSet;
use std::sync::{LazyLock, OnceLock};

use api::Code;
use bytes::{Bytes, BytesMut};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use proto::mvccpb::KeyValue;
use types::Limits;

use crate::codec::json_schema::{self, MESSAGES};
use crate::codec::{json_base64, json_diagnosis, json_numbers, json_transcode};
use crate::descriptors::POOL;
use crate::limits::value_count::JsonCounter;
use crate::rpc::Rpc;
use crate::status::RpcError;
use crate::strict::{IgnoredPartError, Strictness};

/// Converts the messages of one call from and to JSON.
#[derive(Clone, Debug)]
pub(crate) struct JsonCodec {
    rpc: Rpc,
    request: MessageDescriptor,
    /// The index of the request in [`MESSAGES`].
    request_index: usize,
    /// The layout of the response, for [`json_transcode::put_json`].
    response: usize,
    bytes_fields: OnceLock<BTreeSet<String>>,
}

/// Why a JSON object is no request.
pub(crate) enum ParseError {
    Malformed(RpcError),
    IgnoredPart(IgnoredPartError),
}

impl From<ParseError> for RpcError {
    fn from(error: ParseError) -> Self {
        match error {
            ParseError::Malformed(error) => error,
            ParseError::IgnoredPart(error) => error.into(),
        }
    }
}

/// The codecs of all calls, by their numbers.
static CODECS: LazyLock<Vec<JsonCodec>> =
    LazyLock::new(|| Rpc::ALL.iter().map(|rpc| JsonCodec::build(*rpc)).collect());

impl JsonCodec {
    /// The codec of a call. The first use takes several milliseconds.
    pub(crate) fn for_rpc(rpc: Rpc) -> &'static Self {
        &CODECS[rpc as usize]
    }

    fn build(rpc: Rpc) -> Self {
        let (service, method) = rpc.service_and_method();
        let service = POOL.get_service_by_name(service).expect("the services are built in");
        let method = service.methods().find(|known| known.name() == method).expect("a known method");
        Self {
            rpc,
            request: method.input(),
            request_index: json_schema::message_index(&method.input()),
            response: json_transcode::layout_index(&method.output()),
            bytes_fields: OnceLock::new(),
        }
    }

    /// Checks the query of a request, which has no parameters.
    pub(crate) fn check_no_query(
        &self,
        query: Option<&str>,
        strictness: &Strictness,
    ) -> Result<(), IgnoredPartError> {
        let request = &MESSAGES.objects[self.request_index];
        strictness.check_no_query(query, request.subject, |name| request.has_field_like(name))
    }

    /// Converts a request to protobuf, unless it has more values than the limits allow. An empty body and `null` are the empty
    /// message.
    pub(crate) fn transcode_request(
        &self,
        body: &[u8],
        limits: Limits,
        strictness: &Strictness,
    ) -> Result<Bytes, ParseError> {
        let body = body.trim_ascii();
        let (mut counter, mut has_floats) = (JsonCounter::new(self.rpc, limits), false);
        let findings = MESSAGES.check(self.request_index, body, strictness, |token| {
            has_floats |= json_numbers::needs_rewrite(token);
            counter.count(token)
        });
        if body.is_empty() || body.starts_with(b"null") {
            return findings.parts.map(|()| Bytes::new()).map_err(ParseError::IgnoredPart);
        }
        let values = counter.finish().map_err(ParseError::Malformed)?;
        let rewritten = has_floats.then(|| json_numbers::with_plain_integers(body, values));
        // This error comes first, because leniency would not help with it.
        let message = self
            .deserialize(rewritten.as_deref().unwrap_or(body), findings.has_misplaced_string)
            .map_err(ParseError::Malformed)?;
        findings.parts.map_err(ParseError::IgnoredPart)?;
        Ok(message.encode_to_vec().into())
    }

    fn deserialize(&self, object: &[u8], has_misplaced_string: bool) -> Result<DynamicMessage, RpcError> {
        let parse = |json: &[u8]| {
            if has_misplaced_string {
                Err(None)
            } else {
                json_diagnosis::deserialize(&self.request, json).map_err(Some)
            }
        };
        parse(object).or_else(|error| {
            let explain = |json: &[u8], error: Option<serde_json::Error>| {
                invalid_argument(&json_diagnosis::explain(self.rpc, &self.request, json, error.as_ref()))
            };
            let fields = self.bytes_fields.get_or_init(|| json_base64::bytes_field_names(&self.request));
            let joined =
                json_base64::without_line_breaks(object, fields).ok_or_else(|| explain(object, error))?;
            parse(&joined).map_err(|error| explain(&joined, error))
        })
    }

    /// Encodes a response.
    pub(crate) fn encode(&self, message: &impl Message) -> Result<Bytes, RpcError> {
        self.transcode_response(&message.encode_to_vec())
    }

    /// Converts a response from protobuf.
    pub(crate) fn transcode_response(&self, encoded: &[u8]) -> Result<Bytes, RpcError> {
        let mut text = BytesMut::new();
        self.put_response(&mut text, encoded)?;
        Ok(text.freeze())
    }

    fn put_response(&self, out: &mut BytesMut, encoded: &[u8]) -> Result<(), RpcError> {
        const OVERHEAD_BYTES: usize = 256;
        // Most of it is base64.
        out.reserve(encoded.len() / 3 * 4 + OVERHEAD_BYTES);
        json_transcode::put_json(out, self.response, encoded)
            .ok_or_else(|| RpcError::new(Code::Internal, "the response cannot be converted to JSON"))
    }
}

/// Appends a pair.
pub(crate) fn put_key_value(out: &mut BytesMut, pair: &KeyValue) {
    static LAYOUT: LazyLock<usize> = LazyLock::new(|| {
        json_transcode::layout_index(
            &POOL.get_message_by_name("mvccpb.KeyValue").expect("the messages are built in"),
        )
    });
    json_transcode::put_json(out, *LAYOUT, &pair.encode_to_vec()).expect("a pair has the layout of its type");
}

/// The length of what [`put_key_value`] appends.
pub(crate) fn key_value_length(pair: &KeyValue) -> usize {
    let base64 = |bytes: &Bytes| bytes.len().div_ceil(3) * 4;
    let decimal = |number: i64| {
        number.unsigned_abs().checked_ilog10().map_or(0, |log| log as usize + 1) + usize::from(number < 0)
    };
    let fields = [
        ("key", base64(&pair.key)),
        ("create_revision", decimal(pair.create_revision)),
        ("mod_revision", decimal(pair.mod_revision)),
        ("version", decimal(pair.version)),
        ("value", base64(&pair.value)),
        ("lease", decimal(pair.lease)),
    ];
    // Empty fields are left out. A comma or the closing brace follows each of the others.
    let written = fields
        .iter()
        .filter(|(_, length)| *length > 0)
        .map(|(name, length)| name.len() + length + r#""":"","#.len());
    "{".len() + written.sum::<usize>().max("}".len())
}

pub(crate) fn invalid_argument(error: &dyn std::fmt::Display) -> RpcError {
    RpcError::new(Code::InvalidArgument, error.to_string())
}

/// Encodes the responses of a stream, one per line.
#[derive(Clone, Debug)]
pub(crate) struct LineEncoder(pub(crate) &'static JsonCodec);

impl LineEncoder {
    /// Appends a response.
    pub(crate) fn put_line(&self, out: &mut BytesMut, answer: &impl Message) -> Result<(), RpcError> {
        out.extend_from_slice(br#"{"result":"#);
        self.0.put_response(out, &answer.encode_to_vec())?;
        out.extend_from_slice(b"}\n");
        Ok(())
    }
}
