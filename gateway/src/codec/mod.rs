//! The encodings of v3 calls: gRPC and JSON.

pub(crate) mod chunked;
pub(crate) mod compress;
pub(crate) mod grpc_frame;
pub(crate) mod grpc_messages;
pub(crate) mod grpc_status;
pub(crate) mod json_base64;
pub(crate) mod json_codec;
pub(crate) mod json_diagnosis;
pub(crate) mod json_error;
pub(crate) mod json_hint;
pub(crate) mod json_ignored;
pub(crate) mod json_messages;
pub(crate) mod json_numbers;
pub(crate) mod json_schema;
pub(crate) mod json_tokens;
pub(crate) mod json_transcode;
pub(crate) mod metadata;
