//! The objects that a JSON request can contain, with what [`super::json_ignored`] needs to know about their fields.

use std::sync::LazyLock;

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::descriptors::POOL;
use crate::strict::nearest;
use crate::strict::vocabulary::Subject;

/// The maximum number of fields of an object.
pub(crate) const FIELDS_MAX: usize = 16;

/// The main parts of the messages that also have optional ones; see [`ObjectType::new`]. In any other message, each field that is
/// not a boolean is a main part.
const MAIN_PARTS: &[(&str, &str)] = &[
    ("AlarmRequest", ""),
    ("AuthRoleRevokePermissionRequest", "role key"),
    ("AuthUserAddRequest", "name password|hashedPassword|options"),
    ("AuthUserChangePasswordRequest", "name password|hashedPassword"),
    ("Compare", "key target result version|create_revision|mod_revision|value|lease"),
    ("DeleteRangeRequest", "key"),
    ("HashKVRequest", ""),
    ("KeyVersionsRequest", "key"),
    ("LeaseGrantRequest", "TTL"),
    ("Permission", "key permType"),
    ("PrefixStatsRequest", ""),
    ("PutRequest", "key value|ignore_value"),
    ("RangeRequest", "key"),
    ("RequestOp", "request_range|request_put|request_delete_range|request_txn"),
    ("UsageRequest", ""),
    ("WatchCreateRequest", "key"),
    ("WatchRequest", "create_request|cancel_request|progress_request"),
];

/// The types of all objects that a request can have. A field names a type by its index.
#[derive(Debug)]
pub(crate) struct Schema {
    pub(crate) objects: Vec<ObjectType>,
    /// Go's own parser, which reads v2's bodies in etcd, ignores the case of names.
    pub(crate) ignores_case: bool,
}

/// A type of object.
#[derive(Debug)]
pub(crate) struct ObjectType {
    pub(crate) name: String,
    pub(crate) fields: Vec<Field>,
    pub(crate) subject: Subject,
    /// For each main part, the indexes of the fields that can give it.
    pub(crate) main_parts: Vec<Vec<usize>>,
}

/// A field of an object.
#[derive(Debug)]
pub(crate) struct Field {
    /// The name in the manual, and its other spelling.
    pub(crate) names: [String; 2],
    pub(crate) value: ValueType,
    pub(crate) is_list: bool,
}

/// What a field holds, alone or in a list.
#[derive(Debug)]
pub(crate) enum ValueType {
    /// An object of the type with this index.
    Object(usize),
    /// One of these names, or a number.
    Enum(Vec<String>),
    Bool,
    /// A string or a number.
    Scalar,
}

impl ObjectType {
    /// `main_parts` names what a sender usually gives, such as the value of a put. If one of them is missing, an unknown field may
    /// stand for it. Spaces separate the parts, and `|` the fields that can give the same part.
    pub(crate) fn new(name: &str, fields: Vec<Field>, subject: Subject, main_parts: &str) -> Self {
        let index = |name: &str| {
            fields
                .iter()
                .position(|field| field.names[0] == name)
                .expect("a main part names a field of its object")
        };
        let main_parts =
            main_parts.split_whitespace().map(|part| part.split('|').map(index).collect()).collect();
        Self { name: name.to_owned(), fields, subject, main_parts }
    }

    pub(crate) fn field_names(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().map(|field| field.names[0].as_str())
    }

    pub(crate) fn has_object_field(&self) -> bool {
        self.fields.iter().any(|field| matches!(field.value, ValueType::Object(_)))
    }

    /// Whether `name` is one of its fields, a misspelling of one, or an abbreviation.
    pub(crate) fn has_field_like(&self, name: &[u8]) -> bool {
        nearest::find(name, self.field_names()).is_some()
            || self.field_names().any(|field| nearest::is_abbreviation(name, field))
    }
}

/// The messages of v3.
pub(crate) static MESSAGES: LazyLock<Schema> = LazyLock::new(|| {
    let field = |field: FieldDescriptor| Field {
        names: [field.name().to_owned(), field.json_name().to_owned()],
        value: match field.kind() {
            Kind::Message(inner) => ValueType::Object(message_index(&inner)),
            Kind::Enum(values) => {
                ValueType::Enum(values.values().map(|value| value.name().to_owned()).collect())
            }
            Kind::Bool => ValueType::Bool,
            _ => ValueType::Scalar,
        },
        is_list: field.is_list(),
    };
    let object = |message: MessageDescriptor| {
        let fields: Vec<Field> = message.fields().map(field).collect();
        let main_parts = if let Some((_, parts)) = MAIN_PARTS.iter().find(|(name, _)| *name == message.name())
        {
            (*parts).to_owned()
        } else {
            let others = fields.iter().filter(|field| !matches!(field.value, ValueType::Bool));
            others.map(|field| field.names[0].as_str()).collect::<Vec<_>>().join(" ")
        };
        ObjectType::new(message.name(), fields, Subject::of(&message), &main_parts)
    };
    Schema { objects: POOL.all_messages().map(object).collect(), ignores_case: false }
});

/// The index of a message in [`MESSAGES`].
pub(crate) fn message_index(message: &MessageDescriptor) -> usize {
    POOL.all_messages().position(|known| known == *message).expect("the messages are built in")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_few_enough_fields_and_the_table_names_messages() {
        let mut left: Vec<usize> = POOL
            .services()
            .flat_map(|service| service.methods().collect::<Vec<_>>())
            .map(|method| message_index(&method.input()))
            .collect();
        let mut seen = Vec::new();
        while let Some(index) = left.pop() {
            let object = &MESSAGES.objects[index];
            if !seen.contains(&object.name.as_str()) {
                seen.push(&object.name);
                assert!(object.fields.len() <= FIELDS_MAX, "{}", object.name);
                left.extend(object.fields.iter().filter_map(|field| match field.value {
                    ValueType::Object(inner) => Some(inner),
                    _ => None,
                }));
            }
        }
        for (name, _) in MAIN_PARTS {
            assert!(seen.contains(name), "{name}");
        }
    }
}
