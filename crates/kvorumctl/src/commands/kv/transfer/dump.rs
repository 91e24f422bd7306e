//! Reads the output of `get --prefix -w json`, and that of a v2 GET.
//!
//! Neither says how it was asked for, so a dump counts as complete only where its content shows that.

use std::fmt;
use std::io::BufRead;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::mvccpb::KeyValue;
use serde::Deserializer;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::common_prefix;
use super::content::{Content, Coverage, DumpKind, Keys, Spool, V2Coverage};
use super::format::{UNKNOWN_LEASE, read_expiration};
use super::text_file::{KNOWN_KINDS, SeenKeys, TextFile};
use super::v2_tree::{Node, Tree, node_name};
use crate::error::CliError;
use crate::go;

/// The fields at the top of a dump, or of an error that was saved in its place.
pub(super) const FIELDS: [&str; 12] = [
    "header",
    "kvs",
    "more",
    "count",
    "action",
    "node",
    "prevNode",
    "includesHidden",
    "errorCode",
    "message",
    "cause",
    "index",
];

pub(super) const IS_PAGE: &str = "it has only a part of the keys, because of a limit or a filter";

/// What was found in a dump.
#[derive(Default)]
struct Dump {
    /// All fields at its top but `kvs`, which can be larger than the memory.
    fields: Map<String, Value>,
    spool: Spool,
    seen: SeenKeys,
    keys: u64,
    has_values: bool,
    /// The longest prefix of all keys.
    prefix: Option<Vec<u8>>,
    spool_error: Option<CliError>,
}

pub(super) fn read(file: TextFile<'_>, input: impl BufRead) -> Result<Content, CliError> {
    let (mut dump, mut json) = (Dump::default(), serde_json::Deserializer::from_reader(input));
    if let Err(error) = json.deserialize_map(&mut dump).and_then(|()| json.end()) {
        let what = if error.is_eof() { "the dump is truncated" } else { "it is not a valid dump" };
        return Err(dump.spool_error.unwrap_or_else(|| file.error(format!("{what}: {error}"))));
    }
    let fields = Value::Object(std::mem::take(&mut dump.fields));
    let content = if fields["errorCode"].is_number() {
        Err(format!(
            "it is no dump, but the error {} of v2",
            go::quote(fields["message"].to_string().trim_matches('"').as_bytes())
        ))
    } else if fields["action"] == "get" {
        read_v2(&fields)
    } else if fields["header"].is_object() || dump.keys > 0 {
        dump.into_content(&fields, file.may_be_edited)
    } else {
        Err(format!("it is not the answer to a read; {KNOWN_KINDS}"))
    };
    content.map_err(|reason| file.error(reason))
}

impl Dump {
    fn add_key(&mut self, json: &Value) -> Result<(), String> {
        self.keys += 1;
        let bytes = |name: &str| match &json[name] {
            Value::Null => Some(Bytes::new()),
            field => STANDARD.decode(field.as_str()?).ok().map(Bytes::from),
        };
        let key = bytes("key").filter(|key| !key.is_empty()).ok_or("a key is missing or not base64")?;
        let value = bytes("value").ok_or("a value is not base64")?;
        // Tools that compute with floating-point numbers change the ID.
        let lease = if json["lease"].is_null() { 0 } else { number(&json["lease"]).unwrap_or(UNKNOWN_LEASE) };
        let pair = KeyValue { key, value, lease, ..KeyValue::default() };
        if self.seen.insert(&pair, self.keys).is_some() {
            return Err(format!("the key {} occurs twice", go::quote(&pair.key)));
        }
        self.has_values |= !pair.value.is_empty();
        let prefix = common_prefix(&pair.key, self.prefix.as_deref().unwrap_or(&pair.key));
        self.prefix = Some(prefix.to_vec());
        self.spool.push(&pair, None).map_err(|error| {
            self.spool_error = Some(error);
            String::new()
        })
    }

    fn into_content(self, fields: &Value, may_be_edited: bool) -> Result<Content, String> {
        let count = number(&fields["count"]).unwrap_or_default() as u64;
        if self.keys == 0 && count > 0 {
            return Err("the dump has a count but no keys: make it again without --count-only".to_owned());
        }
        if self.keys > 0 && !self.has_values && !may_be_edited {
            return Err("the dump has no values: make it again without --keys-only. If all values are really empty, add \
                        --skip-hash-check"
                .to_owned());
        }
        let gap = if fields["more"] == true || count > self.keys {
            Some(IS_PAGE)
        } else {
            (self.keys == 0).then_some("it has no keys, so its prefix is not known")
        };
        let v3_prefixes = self.prefix.into_iter().map(Bytes::from).collect();
        let dump = Some(if self.keys == 1 { DumpKind::SingleV3Key } else { DumpKind::V3Keys });
        let coverage = Coverage { v3_prefixes, dump, gap, ..Coverage::default() };
        Ok(Content { keys: Keys::Spool(self.spool), nodes: Tree::default(), coverage })
    }
}

/// The JSON API writes numbers as strings.
fn number(json: &Value) -> Option<i64> {
    json.as_i64().or_else(|| json.as_str()?.parse().ok())
}

impl<'de> Visitor<'de> for &mut Dump {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object with a list of keys")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            match name.as_str() {
                "kvs" => map.next_value_seed(&mut *self)?,
                known if FIELDS.contains(&known) => drop(self.fields.insert(name, map.next_value()?)),
                _ => {
                    let field = go::quote(name.as_bytes());
                    return Err(de::Error::custom(format!("the answer to a read has no field {field}")));
                }
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut keys: A) -> Result<(), A::Error> {
        while let Some(key) = keys.next_element()? {
            self.add_key(&key).map_err(de::Error::custom)?;
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Dump {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

fn read_v2(answer: &Value) -> Result<Content, String> {
    let (top, mut nodes) = (&answer["node"], Tree::default());
    let path = top["key"].as_str().unwrap_or_default().trim_end_matches('/');
    if path.is_empty() && top["dir"] == true {
        children(top).iter().try_for_each(|child| add_node(child, &mut nodes))?;
    } else {
        add_node(top, &mut nodes)?;
    }
    // Without `recursive=true`, all subdirectories look empty.
    let is_recursive = children(top).iter().any(|child| !children(child).is_empty());
    let prefix = node_name(path, true);
    let unlisted =
        nodes.nodes().keys().filter(|name| !is_recursive && name.ends_with('/') && **name != prefix);
    let (unlisted, includes_hidden) = (unlisted.cloned().collect(), answer["includesHidden"] == true);
    // The last page has `more` too.
    let gap = if answer["more"].is_boolean() {
        Some(IS_PAGE)
    } else {
        (top["dir"] != true).then_some("it has a single key, and no directory")
    };
    let v2 = Some(V2Coverage { prefix, includes_hidden, unlisted });
    let coverage = Coverage { v2, dump: Some(DumpKind::V2), gap, ..Coverage::default() };
    Ok(Content { keys: Keys::default(), nodes, coverage })
}

pub(super) fn children(node: &Value) -> &[Value] {
    node["nodes"].as_array().map_or_default(Vec::as_slice)
}

/// The name and content of a node in an answer of v2, without its children.
pub(super) fn parse_node(json: &Value) -> Result<(String, Node), String> {
    let path = json["key"].as_str().ok_or("a v2 node has no key")?;
    let value = match (json["dir"] == true, json["value"].as_str()) {
        (true, _) => None,
        (false, Some(value)) => Some(Bytes::copy_from_slice(value.as_bytes())),
        (false, None) => return Err(format!("the v2 node {} has no value", go::quote(path.as_bytes()))),
    };
    // A TTL without its end has run for an unknown time.
    let expiration = read_expiration(json)?.or(json["ttl"].as_i64().filter(|ttl| *ttl != 0).map(|_| 0));
    let modified_index = json["modifiedIndex"].as_u64().unwrap_or_default();
    Ok((node_name(path, value.is_none()), Node { value, expiration, modified_index }))
}

/// Recursive, as deep as the JSON parser allows.
fn add_node(json: &Value, tree: &mut Tree) -> Result<(), String> {
    let (name, node) = parse_node(json)?;
    tree.insert(name, node)?;
    children(json).iter().try_for_each(|child| add_node(child, tree))
}
