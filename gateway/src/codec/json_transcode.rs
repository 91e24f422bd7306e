//! Converts encoded protobuf messages to JSON without decoding them: a large response needs no more memory than its text.
//!
//! The result is the same as that of `prost-reflect`, which needs almost a kilobyte for each key.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{BufMut as _, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::descriptors::POOL;

/// The layouts of all messages.
static LAYOUTS: LazyLock<MessageLayouts> = LazyLock::new(MessageLayouts::build);

struct MessageLayouts {
    messages: Vec<MessageLayout>,
    numbers: HashMap<String, usize>,
}

/// The fields of a message by their numbers.
struct MessageLayout(Vec<Option<FieldLayout>>);

struct FieldLayout {
    /// The name, with quotes and a colon.
    name: String,
    is_list: bool,
    kind: ValueKind,
}

/// How a value is written.
enum ValueKind {
    Bool,
    Int32,
    Uint32,
    /// As a string, because JavaScript's numbers are not precise enough.
    Int64,
    Uint64,
    Text,
    Bytes,
    /// The names of the values, which start at 0.
    Enum(Vec<String>),
    /// The number of its layout.
    Message(usize),
}

/// The number of a message type's layout.
pub(crate) fn layout_index(message: &MessageDescriptor) -> usize {
    LAYOUTS.numbers.get(message.full_name()).copied().expect("all messages have a layout")
}

/// Appends an encoded message of the type with this layout. `None` if it is not of this type.
pub(crate) fn put_json(out: &mut BytesMut, layout: usize, message: &[u8]) -> Option<()> {
    LAYOUTS.put_json(out, layout, message)
}

impl MessageLayouts {
    fn build() -> Self {
        let all: Vec<_> = POOL.all_messages().collect();
        let numbers: HashMap<_, _> = all
            .iter()
            .enumerate()
            .map(|(number, message)| (message.full_name().to_owned(), number))
            .collect();
        let messages = all.iter().map(|message| MessageLayout::new(message, &numbers)).collect();
        Self { messages, numbers }
    }

    fn put_json(&self, out: &mut BytesMut, layout: usize, mut message: &[u8]) -> Option<()> {
        let MessageLayout(fields) = self.messages.get(layout)?;
        out.put_u8(b'{');
        // The elements of a list follow each other.
        let (mut last, mut in_list) = (0, false);
        while !message.is_empty() {
            let (number, wire_type) = decode_key(&mut message).ok()?;
            let field = fields.get(usize::try_from(number).ok()?)?.as_ref()?;
            if number == last && in_list {
                out.put_u8(b',');
            } else {
                out.extend_from_slice(if in_list { b"]" } else { b"" });
                out.extend_from_slice(if last == 0 { b"" } else { b"," });
                out.extend_from_slice(field.name.as_bytes());
                out.extend_from_slice(if field.is_list { b"[" } else { b"" });
                (last, in_list) = (number, field.is_list);
            }
            if wire_type == WireType::Varint {
                field.kind.put_number(out, decode_varint(&mut message).ok()?)?;
                continue;
            }
            let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            let (content, rest) = message.split_at_checked(length)?;
            message = rest;
            match &field.kind {
                ValueKind::Message(layout) => self.put_json(out, *layout, content)?,
                ValueKind::Text => {
                    serde_json::to_writer((&mut *out).writer(), std::str::from_utf8(content).ok()?).ok()?;
                }
                ValueKind::Bytes => put_base64(out, content)?,
                numbers => numbers.put_packed_numbers(out, content)?,
            }
        }
        out.extend_from_slice(if in_list { b"]}" } else { b"}" });
        Some(())
    }
}

impl MessageLayout {
    fn new(message: &MessageDescriptor, numbers: &HashMap<String, usize>) -> Self {
        let mut fields: Vec<Option<FieldLayout>> = Vec::new();
        for field in message.fields() {
            let number = field.number() as usize;
            fields.resize_with(fields.len().max(number + 1), || None);
            let (name, kind) = (format!("\"{}\":", field.name()), ValueKind::from_field(&field, numbers));
            if let Some(slot) = fields.get_mut(number) {
                *slot = kind.map(|kind| FieldLayout { name, is_list: field.is_list(), kind });
            }
        }
        Self(fields)
    }
}

impl ValueKind {
    /// `None` for kinds that no message of etcd has.
    fn from_field(field: &FieldDescriptor, numbers: &HashMap<String, usize>) -> Option<Self> {
        Some(match field.kind() {
            Kind::Bool => Self::Bool,
            Kind::Int32 => Self::Int32,
            Kind::Uint32 => Self::Uint32,
            Kind::Int64 => Self::Int64,
            Kind::Uint64 => Self::Uint64,
            Kind::String => Self::Text,
            Kind::Bytes => Self::Bytes,
            Kind::Enum(values) => Self::Enum(values.values().map(|value| value.name().to_owned()).collect()),
            Kind::Message(message) => Self::Message(*numbers.get(message.full_name())?),
            _ => return None,
        })
    }

    fn put_number(&self, out: &mut BytesMut, number: u64) -> Option<()> {
        let written = match self {
            Self::Bool => write!(out, "{}", number != 0),
            Self::Int32 => write!(out, "{}", number as i32),
            Self::Uint32 => write!(out, "{}", number as u32),
            Self::Int64 => write!(out, "\"{}\"", number as i64),
            Self::Uint64 => write!(out, "\"{number}\""),
            Self::Enum(names) => match usize::try_from(number).ok().and_then(|number| names.get(number)) {
                Some(name) => write!(out, "\"{name}\""),
                None => write!(out, "{}", number as i32),
            },
            Self::Text | Self::Bytes | Self::Message(_) => return None,
        };
        written.ok()
    }

    /// A list of numbers, which are encoded together.
    fn put_packed_numbers(&self, out: &mut BytesMut, mut numbers: &[u8]) -> Option<()> {
        while !numbers.is_empty() {
            self.put_number(out, decode_varint(&mut numbers).ok()?)?;
            out.extend_from_slice(if numbers.is_empty() { b"" } else { b"," });
        }
        Some(())
    }
}

fn put_base64(out: &mut BytesMut, content: &[u8]) -> Option<()> {
    out.put_u8(b'"');
    let begin = out.len();
    out.resize(begin + base64::encoded_len(content.len(), true)?, 0);
    BASE64_STANDARD.encode_slice(content, out.get_mut(begin..)?).ok()?;
    out.put_u8(b'"');
    Some(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, EnumDescriptor, SerializeOptions, Value};

    use super::*;

    /// A message whose fields all have a value, down to some depth. Of alternatives, the last one is set.
    fn example_message(message: &MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut made = DynamicMessage::new(message.clone());
        for field in message.fields() {
            let value = match field.kind() {
                Kind::Bool => Value::Bool(true),
                Kind::Int32 => Value::I32(-5),
                Kind::Uint32 => Value::U32(u32::MAX),
                Kind::Int64 => Value::I64(i64::MIN),
                Kind::Uint64 => Value::U64(u64::MAX),
                Kind::String => Value::String("<a> \"b\"\n\u{1}\u{2028}é".to_owned()),
                Kind::Bytes => Value::Bytes(vec![0, 255, 62, 63].into()),
                Kind::Enum(_) => Value::EnumNumber(1),
                Kind::Message(_) if depth == 0 => continue,
                Kind::Message(inner) => Value::Message(example_message(&inner, depth - 1)),
                other => panic!("{other:?}: there is no form for {}", field.full_name()),
            };
            let value = if field.is_list() { Value::List(vec![value.clone(), value]) } else { value };
            made.set_field(&field, value);
        }
        made
    }

    #[test]
    fn json_of_every_message_matches_prost_reflect() {
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .skip_default_fields(true)
            .stringify_64_bit_integers(true);
        let mut count = 0;
        for message in POOL.all_messages() {
            for depth in 0..4 {
                let example = example_message(&message, depth);
                let mut expected = serde_json::Serializer::new(Vec::new());
                example.serialize_with_options(&mut expected, &options).expect("writable");
                let mut text = BytesMut::new();
                put_json(&mut text, layout_index(&message), &example.encode_to_vec())
                    .expect("its own encoding");
                let [text, expected] =
                    [text.to_vec(), expected.into_inner()].map(|text| String::from_utf8(text).expect("text"));
                assert_eq!(text, expected, "{}", message.full_name());
                count += 1;
            }
        }
        assert!(count > 400, "only {count} messages");
    }

    #[test]
    fn enums_start_at_zero_without_gaps() {
        let is_dense = |values: EnumDescriptor| {
            values.values().enumerate().all(|(at, value)| usize::try_from(value.number()) == Ok(at))
        };
        for message in POOL.all_messages() {
            for field in message.fields() {
                if let Kind::Enum(values) = field.kind() {
                    assert!(is_dense(values), "{}", field.full_name());
                }
            }
        }
    }

    #[test]
    fn malformed_protobuf_is_not_transcoded() {
        let message = POOL.get_message_by_name("mvccpb.KeyValue").expect("a known message");
        for nonsense in [&[0x0a][..], &[0x0a, 5, 1], &[0x7a, 0], &[255; 12], &[0x08, 1]] {
            assert!(
                put_json(&mut BytesMut::new(), layout_index(&message), nonsense).is_none(),
                "{nonsense:?}"
            );
        }
    }
}
