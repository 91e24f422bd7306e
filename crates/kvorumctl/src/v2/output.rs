//! Output of keys: only the value, named fields, or the JSON of Go's client.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};

use super::session::V2Reply;
use crate::error::CliResult;
use crate::output::{eprint_line, print, print_line, to_go_json_line};

/// An output format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Simple,
    Extended,
    Json,
    /// An unknown format.
    Other(String),
}

impl Format {
    pub(super) fn from_name(name: &str) -> Self {
        match name {
            "simple" => Self::Simple,
            "extended" => Self::Extended,
            "json" => Self::Json,
            other => Self::Other(other.to_owned()),
        }
    }

    /// Prints the response to a request about a key.
    pub(super) fn print_reply(&self, reply: &V2Reply) -> CliResult {
        let (action, node) = (reply.body["action"].as_str().unwrap_or_default(), &reply.body["node"]);
        let previous = &reply.body["prevNode"];
        match self {
            Self::Simple if action == "delete" => {
                print_line(&format!("PrevNode.Value: {}", str_field(previous, "value")))
            }
            Self::Simple => print_line(str_field(node, "value")),
            Self::Extended => {
                let number = |field: &str| node[field].as_i64().unwrap_or_default();
                let mut lines = format!(
                    "Key: {}\nCreated-Index: {}\nModified-Index: {}\n",
                    str_field(node, "key"),
                    number("createdIndex"),
                    number("modifiedIndex")
                );
                if !previous.is_null() {
                    let _ = writeln!(lines, "PrevNode.Value: {}", str_field(previous, "value"));
                }
                let _ = writeln!(lines, "TTL: {}\nIndex: {}", number("ttl"), reply.index);
                if action != "delete" {
                    let _ = writeln!(lines, "\n{}", str_field(node, "value"));
                }
                print(lines.as_bytes())
            }
            Self::Json => {
                let event = json!({"action": action, "node": to_go_client_node(node), "prevNode": to_go_client_node(previous)});
                print(to_go_json_line(&event).as_bytes())
            }
            Self::Other(name) => {
                eprint_line(&format!("Unsupported output format: {name}"));
                Ok(())
            }
        }
    }
}

/// A string field of a node, or an empty string.
pub(super) fn str_field<'a>(node: &'a Value, field: &str) -> &'a str {
    node[field].as_str().unwrap_or_default()
}

/// A node in the JSON of Go's client.
fn to_go_client_node(node: &Value) -> Value {
    let Some(object) = node.as_object() else { return Value::Null };
    let mut shown = Map::new();
    let mut keep = |name: &str, value: Value| drop(shown.insert(name.to_owned(), value));
    keep("key", str_field(node, "key").into());
    if object.get("dir").and_then(Value::as_bool).unwrap_or(false) {
        keep("dir", true.into());
    }
    keep("value", str_field(node, "value").into());
    let nodes = object.get("nodes").and_then(Value::as_array);
    keep("nodes", nodes.map_or(Value::Null, |nodes| nodes.iter().map(to_go_client_node).collect()));
    for field in ["createdIndex", "modifiedIndex"] {
        keep(field, object.get(field).cloned().unwrap_or_else(|| 0.into()));
    }
    for field in ["expiration", "ttl"] {
        if let Some(value) = object.get(field).filter(|value| **value != json!(0)) {
            keep(field, value.clone());
        }
    }
    Value::Object(shown)
}
