//! JSON as printed by etcdctl, which uses Go's encoding of the messages. It differs from the JSON of the gateway.
//!
//! Fields have the order and names of the .proto files. Numbers and enums are numbers, bytes are base64, and zero
//! values are omitted. A `oneof` is a nested object with its Go name.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage as _, Value as Field};
use proto::mvccpb::KeyValue;
use serde_json::{Map, Value};

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).expect("the build wrote the descriptors"));

/// The JSON of a message with this full name, such as `etcdserverpb.PutResponse`.
pub(crate) fn message_to_json(name: &str, message: &impl Message) -> Value {
    let descriptor = POOL.get_message_by_name(name);
    let decoded = descriptor
        .and_then(|descriptor| DynamicMessage::decode(descriptor, message.encode_to_vec().as_slice()).ok());
    decoded.map_or(Value::Null, |message| dynamic_message_to_json(&message))
}

/// A value on a single line, with the HTML escapes of Go.
pub(crate) fn to_go_json_line(value: &Value) -> String {
    let mut line = value.to_string() + "\n";
    for (char, escape) in [
        ('<', "\\u003c"),
        ('>', "\\u003e"),
        ('&', "\\u0026"),
        ('\u{2028}', "\\u2028"),
        ('\u{2029}', "\\u2029"),
    ] {
        if line.contains(char) {
            line = line.replace(char, escape);
        }
    }
    line
}

/// Appends the text of [`message_to_json`] for a pair. A range can have millions, for which reflection is ten times slower.
pub(crate) fn push_key_value_json(pair: &KeyValue, text: &mut String) {
    let push_bytes = |text: &mut String, name: &str, bytes: &[u8]| {
        if !bytes.is_empty() {
            text.extend(["\"", name, "\":\""]);
            STANDARD.encode_string(bytes, text);
            text.push_str("\",");
        }
    };
    let push_number = |text: &mut String, name: &str, number: i64| {
        if number != 0 {
            text.extend(["\"", name, "\":", itoa::Buffer::new().format(number), ","]);
        }
    };
    text.push('{');
    push_bytes(text, "key", &pair.key);
    push_number(text, "create_revision", pair.create_revision);
    push_number(text, "mod_revision", pair.mod_revision);
    push_number(text, "version", pair.version);
    push_bytes(text, "value", &pair.value);
    push_number(text, "lease", pair.lease);
    text.truncate(text.trim_end_matches(',').len());
    text.push('}');
}

fn dynamic_message_to_json(message: &DynamicMessage) -> Value {
    let mut object = Map::new();
    for field in message.descriptor().fields() {
        if !message.has_field(&field) {
            continue;
        }
        let value = field_to_json(&message.get_field(&field));
        match field.containing_oneof() {
            Some(choice) => {
                let inner = Map::from_iter([(field.name().to_owned(), value)]);
                object.insert(go_field_name(choice.name()), Value::Object(inner));
            }
            None => drop(object.insert(field.name().to_owned(), value)),
        }
    }
    Value::Object(object)
}

fn field_to_json(value: &Field) -> Value {
    match value {
        Field::Bool(value) => Value::from(*value),
        Field::I32(number) | Field::EnumNumber(number) => Value::from(*number),
        Field::I64(number) => Value::from(*number),
        Field::U32(number) => Value::from(*number),
        Field::U64(number) => Value::from(*number),
        Field::F32(number) => Value::from(*number),
        Field::F64(number) => Value::from(*number),
        Field::String(text) => Value::from(text.as_str()),
        Field::Bytes(bytes) => Value::from(base64(bytes)),
        Field::Message(message) => dynamic_message_to_json(message),
        Field::List(list) => list.iter().map(self::field_to_json).collect(),
        // No message of the API has a map.
        Field::Map(_) => Value::Null,
    }
}

/// Base64 as in Go.
pub(crate) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// The Go name of a field: `response` becomes `Response`.
fn go_field_name(name: &str) -> String {
    name.split('_').map(|word| word[..1].to_ascii_uppercase() + &word[1..]).collect()
}
