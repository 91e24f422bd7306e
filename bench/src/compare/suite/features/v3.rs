//! The methods of v3 by name, and their messages as JSON.
//!
//! Lines and answers have keys and values as plain text. Only the JSON on the wire has them in base64.

use std::sync::LazyLock;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::Value;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).expect("the build checked the descriptors"));

/// How the lowercase name of a method differs from its route in the JSON API, in this order.
const ROUTE_REPLACEMENTS: [(&str, &str); 11] = [
    ("kv/compact", "kv/compaction"),
    ("watch/watch", "watch"),
    ("lease/lease", "lease/"),
    ("auth/authenable", "auth/enable"),
    ("auth/authstatus", "auth/status"),
    ("/member", "/member/"),
    ("/user", "/user/"),
    ("/role", "/role/"),
    ("grantrole", "grant"),
    ("grantpermission", "grant"),
    ("changepassword", "changepw"),
];

/// Finds a method by its short name, such as `KV/Put`.
pub(super) fn find_method(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('/')?;
    let service = POOL.services().find(|known| known.name() == service)?;
    service.methods().find(|known| known.name() == method)
}

pub(super) fn grpc_path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

pub(super) fn json_path(method: &MethodDescriptor) -> String {
    let name = format!("/v3/{}/{}", method.parent_service().name(), method.name()).to_lowercase();
    ROUTE_REPLACEMENTS.iter().fold(name, |path, (from, to)| path.replace(from, to))
}

/// Encodes a message whose bytes are given as plain text.
pub(super) fn encode(kind: MessageDescriptor, mut message: Value) -> Result<Bytes> {
    map_bytes(&mut message, &kind, &|text| STANDARD.encode(text));
    Ok(DynamicMessage::deserialize(kind, message)?.encode_to_vec().into())
}

/// An encoded message as the JSON API has it.
pub(super) fn to_wire_json(kind: MessageDescriptor, message: Bytes) -> Result<Value> {
    let options = SerializeOptions::new().use_proto_field_name(true);
    Ok(DynamicMessage::decode(kind, message)?
        .serialize_with_options(serde_json::value::Serializer, &options)?)
}

/// Replaces the base64 in `message` with plain text, in which other bytes than printable ASCII are escaped.
pub(super) fn to_plain_text(kind: &MessageDescriptor, mut message: Value) -> Value {
    map_bytes(&mut message, kind, &|text| match STANDARD.decode(text) {
        Ok(bytes) => bytes.escape_ascii().to_string(),
        Err(_) => format!("not base64: {text}"),
    });
    message
}

fn map_bytes(message: &mut Value, kind: &MessageDescriptor, convert: &dyn Fn(&str) -> String) {
    for (name, value) in message.as_object_mut().into_iter().flatten() {
        let Some(field) = kind.get_field_by_name(name) else { continue };
        let items = match value {
            Value::Array(items) => items.as_mut_slice(),
            single => std::slice::from_mut(single),
        };
        for item in items {
            match (field.kind(), item) {
                (Kind::Bytes, Value::String(text)) => *text = convert(text),
                (Kind::Message(inner), item) => map_bytes(item, &inner, convert),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nested_bytes_are_base64_only_on_the_wire() {
        let kind = find_method("KV/Txn").expect("it exists").input();
        let plain = json!({"success": [{"request_put": {"key": "a", "lease": "7"}}]});
        let encoded = encode(kind.clone(), plain.clone()).expect("a valid message");
        let wire = to_wire_json(kind.clone(), encoded).expect("it was just encoded");
        assert_eq!(wire, json!({"success": [{"request_put": {"key": "YQ==", "lease": "7"}}]}));
        assert_eq!(to_plain_text(&kind, wire), plain);
    }

    #[test]
    fn methods_have_the_routes_of_etcd() {
        let route = |name| json_path(&find_method(name).expect("it exists"));
        let routes = ["Lease/LeaseLeases", "Watch/Watch", "Auth/UserGrantRole"].map(route);
        assert_eq!(routes, ["/v3/lease/leases", "/v3/watch", "/v3/auth/user/grant"]);
    }
}
