//! Output of keys: only the value, named fields, or the JSON of Go's client.

use std::fmt::Write as _;

use serde_json::Value;

use super::session::V2Reply;
use crate::commands::support::v2_client::V2Node;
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
        let (action, node, previous) =
            (str_field(&reply.body, "action"), reply.node(), reply.previous_node());
        match self {
            Self::Simple if action == "delete" => {
                print_line(&format!("PrevNode.Value: {}", previous.as_ref().map_or("", value_of)))
            }
            Self::Simple => print_line(value_of(node)),
            Self::Extended => {
                let mut lines = format!(
                    "Key: {}\nCreated-Index: {}\nModified-Index: {}\n",
                    node.key, node.created_index, node.modified_index
                );
                if let Some(previous) = &previous {
                    let _ = writeln!(lines, "PrevNode.Value: {}", value_of(previous));
                }
                let _ = writeln!(lines, "TTL: {}\nIndex: {}", node.ttl, reply.index.unwrap_or_default());
                if action != "delete" {
                    let _ = writeln!(lines, "\n{}", value_of(node));
                }
                print(lines.as_bytes())
            }
            Self::Json => print_line(&format!(
                r#"{{"action":{},"node":{},"prevNode":{}}}"#,
                go_json_string(action),
                go_client_json(&reply.nodes),
                go_client_json(previous.as_slice())
            )),
            Self::Other(name) => {
                eprint_line(&format!("Unsupported output format: {name}"));
                Ok(())
            }
        }
    }
}

/// A string field of an object, or an empty string.
pub(super) fn str_field<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

fn value_of(node: &V2Node) -> &str {
    node.value.as_deref().unwrap_or_default()
}

fn go_json_string(text: &str) -> String {
    to_go_json_line(&text.into()).trim_end().to_owned()
}

/// The tree of a response in the JSON of Go's client.
fn go_client_json(nodes: &[V2Node]) -> String {
    let (mut json, mut open) = (String::new(), Vec::<&V2Node>::new());
    for node in nodes {
        open.drain(node.depth..).rev().for_each(|ended| end_go_client_node(&mut json, ended));
        let comma = if json.ends_with('}') { "," } else { "" };
        let (key, value) = (go_json_string(&node.key), go_json_string(value_of(node)));
        let dir = if node.is_dir { r#","dir":true"# } else { "" };
        let children = if node.has_children { "[" } else { "null" };
        let _ = write!(json, r#"{comma}{{"key":{key}{dir},"value":{value},"nodes":{children}"#);
        open.push(node);
    }
    open.into_iter().rev().for_each(|ended| end_go_client_node(&mut json, ended));
    if nodes.is_empty() { "null".to_owned() } else { json }
}

/// Writes what comes after the children of a node.
fn end_go_client_node(json: &mut String, node: &V2Node) {
    let bracket = if node.has_children { "]" } else { "" };
    let _ = write!(
        json,
        r#"{bracket},"createdIndex":{},"modifiedIndex":{}"#,
        node.created_index, node.modified_index
    );
    if let Some(expiration) = &node.expiration {
        let _ = write!(json, r#","expiration":{}"#, go_json_string(expiration));
    }
    if node.ttl != 0 {
        let _ = write!(json, r#","ttl":{}"#, node.ttl);
    }
    json.push('}');
}
