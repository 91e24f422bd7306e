//! Parses the responses of v2, also those that were saved as a dump.
//!
//! INVARIANT: a tree is a flat list of nodes, because etcd has no limit for its depth.

use std::sync::LazyLock;

use client::HttpResponse;
use serde::de::Error as _;
use serde_json::Value;
use stdx::{FlatJsonTree, JsonNode, flatten_json_tree};

/// How a response writes the replacement for a byte that is not UTF-8. The character U+FFFD itself is not escaped.
const REPLACEMENT_ESCAPE: &[u8] = b"\\ufffd";

/// A response.
pub(crate) struct V2Reply {
    pub(crate) status: u16,
    /// The current index of the keyspace, if the response tells it.
    pub(crate) index: Option<u64>,
    /// With an empty object in the field `node`. It is null if the body is not JSON.
    pub(crate) body: Value,
    /// The tree of the field `node`. Each node comes directly before its descendants.
    pub(crate) nodes: Vec<V2Node>,
    /// The body of an error, if that is not JSON.
    pub(crate) plain_text: String,
}

/// A file or a directory, without its descendants. A field that the response leaves out is empty or 0.
#[derive(Clone, Debug, Default)]
pub(crate) struct V2Node {
    /// The number of levels below the first node of its response.
    pub(crate) depth: usize,
    pub(crate) key: String,
    pub(crate) value: Option<String>,
    pub(crate) is_dir: bool,
    /// Whether the response shows any.
    pub(crate) has_children: bool,
    pub(crate) expiration: Option<String>,
    /// The remaining seconds.
    pub(crate) ttl: i64,
    pub(crate) created_index: u64,
    pub(crate) modified_index: u64,
    /// Whether the response has replaced bytes of its key or value, because they are not UTF-8.
    pub(crate) is_mangled: bool,
}

impl V2Reply {
    pub(super) fn parse(response: &HttpResponse) -> Self {
        let index = response.headers.get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse().ok());
        let (body, nodes) = parse_body(&response.body).unwrap_or_default();
        let plain = if body.is_null() && response.status >= 300 { &response.body[..] } else { &[] };
        let plain_text = String::from_utf8_lossy(plain).trim().to_owned();
        Self { status: response.status, index, body, nodes, plain_text }
    }

    /// The node that was asked for. It is empty if the response has none.
    pub(crate) fn node(&self) -> &V2Node {
        static EMPTY: LazyLock<V2Node> = LazyLock::new(V2Node::default);
        self.nodes.first().unwrap_or_else(|| LazyLock::force(&EMPTY))
    }

    /// The node before a write.
    pub(crate) fn previous_node(&self) -> Option<V2Node> {
        Some(&self.body["prevNode"]).filter(|json| json.is_object()).map(V2Node::from_json)
    }

    /// `None` after a success, and 0 for an error that has no code.
    pub(crate) fn error_code(&self) -> Option<u16> {
        (self.status >= 300).then(|| self.body["errorCode"].as_u64().unwrap_or_default() as u16)
    }
}

/// [`V2Reply::body`] and [`V2Reply::nodes`] of a JSON text.
pub(crate) fn parse_body(text: &[u8]) -> Result<(Value, Vec<V2Node>), serde_json::Error> {
    let FlatJsonTree { nodes, rest } = flatten_json_tree(text, "node", "nodes", V2Node::parse)?;
    Ok((serde_json::from_slice(&rest)?, nodes))
}

impl V2Node {
    pub(crate) fn is_root(&self) -> bool {
        self.is_dir && matches!(self.key.as_str(), "" | "/")
    }

    fn parse(JsonNode { depth, json: text, .. }: JsonNode<'_>) -> Result<Self, serde_json::Error> {
        let json: Value = serde_json::from_slice(text)?;
        let children = &json["nodes"];
        if !children.is_null() && !children.as_array().is_some_and(|nodes| nodes.iter().all(Value::is_object))
        {
            return Err(serde_json::Error::custom("the field nodes is not a list of v2 nodes"));
        }
        let node = Self::from_json(&json);
        let is_mangled =
            node.value.iter().chain([&node.key]).any(|text| text.contains(char::REPLACEMENT_CHARACTER))
                && text.windows(REPLACEMENT_ESCAPE.len()).any(|part| part == REPLACEMENT_ESCAPE);
        Ok(Self { depth, is_mangled, ..node })
    }

    fn from_json(json: &Value) -> Self {
        let expiration = Some(&json["expiration"]).filter(|time| !time.is_null());
        Self {
            depth: 0,
            key: json["key"].as_str().unwrap_or_default().to_owned(),
            value: json["value"].as_str().map(str::to_owned),
            is_dir: json["dir"] == true,
            has_children: json["nodes"].get(0).is_some(),
            expiration: expiration.map(|time| time.as_str().unwrap_or_default().to_owned()),
            ttl: json["ttl"].as_i64().unwrap_or_default(),
            created_index: json["createdIndex"].as_u64().unwrap_or_default(),
            modified_index: json["modifiedIndex"].as_u64().unwrap_or_default(),
            is_mangled: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_deeper_than_a_member_allows_is_parsed_and_damage_is_found() -> Result<(), serde_json::Error> {
        let (start, end) = (r#"{"dir":true,"nodes":["#.repeat(5000), "]}".repeat(5000));
        let text = |leaf: &str| format!(r#"{{"node":{start}{leaf}{end},"more":true}}"#).into_bytes();
        let (body, nodes) = parse_body(&text(r#"{"key":"/a","value":"\ufffd"}"#))?;
        assert!(body["more"] == true && nodes[4999].has_children);
        assert_eq!((nodes.len(), nodes[5000].depth, nodes[5000].is_mangled), (5001, 5000, true));
        for damaged in ["7", "{}{}", r#"{"key"}"#] {
            assert!(parse_body(&text(damaged)).is_err(), "{damaged}");
        }
        assert!(parse_body(&text("{}")[..50_000]).is_err_and(|error| error.is_eof()));
        Ok(())
    }
}
