//! The encodings of v3 calls: gRPC and JSON.

pub(crate) mod compress;
pub(crate) mod grpc_frame;
pub(crate) mod grpc_messages;
pub(crate) mod grpc_status;
pub(crate) mod json_base64;
pub(crate) mod json_error;
pub(crate) mod json_form;
pub(crate) mod json_transcode;
pub(crate) mod json_values;
pub(crate) mod metadata;
pub(crate) mod pieces;
