//! Reads the output of `get --prefix -w json`, and that of a v2 GET.
//!
//! Neither says how it was asked for, so a dump counts as complete only where its content shows that.

use std::fmt;
use std::io::{BufRead, Read as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::mvccpb::KeyValue;
use serde::Deserializer;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::common_prefix;
use super::content::{Content, Coverage, DumpKind, Keys, Spool, V2Coverage};
use super::format::UNKNOWN_LEASE;
use super::text_file::{KNOWN_KINDS, SeenKeys, TextFile};
use super::v2_tree::{Node, Tree, node_name};
use crate::commands::support::v2_client::{V2Node, parse_body};
use crate::error::CliError;
use crate::go;

/// The fields at the top of a dump of v3. A page of v2 has `more` too, but not as its first field.
pub(super) const V3_FIELDS: [&str; 4] = ["header", "kvs", "more", "count"];
/// The fields at the top of a dump of v2, or of an error that was saved in its place.
pub(super) const V2_FIELDS: [&str; 8] =
    ["action", "node", "prevNode", "includesHidden", "errorCode", "message", "cause", "index"];
/// The maximum size of a dump of v2, which is parsed in memory.
const V2_BYTES_MAX: u64 = 4 << 30;

pub(super) const IS_PAGE: &str = "it has only a part of the keys, because of a limit or a filter";

/// What was found in a dump of v3.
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

pub(super) fn read_v3(file: TextFile<'_>, input: impl BufRead) -> Result<Content, CliError> {
    let (mut dump, mut json) = (Dump::default(), serde_json::Deserializer::from_reader(input));
    if let Err(error) = json.deserialize_map(&mut dump).and_then(|()| json.end()) {
        return Err(dump.spool_error.unwrap_or_else(|| json_error(file, &error)));
    }
    let fields = Value::Object(std::mem::take(&mut dump.fields));
    if !fields["header"].is_object() && dump.keys == 0 {
        return Err(not_a_read_error(file));
    }
    dump.into_content(&fields, file.may_be_edited).map_err(|reason| file.error(reason))
}

pub(super) fn read_v2(file: TextFile<'_>, input: impl BufRead) -> Result<Content, CliError> {
    let mut text = Vec::new();
    input.take(V2_BYTES_MAX).read_to_end(&mut text).map_err(|error| file.error(error))?;
    if text.len() as u64 == V2_BYTES_MAX {
        return Err(file.error("the dump is too large: make one for each directory"));
    }
    let (fields, nodes) = parse_body(&text).map_err(|error| json_error(file, &error))?;
    drop(text);
    let mut names = fields.as_object().into_iter().flat_map(Map::keys);
    if let Some(name) = names.find(|name| *name != "more" && !V2_FIELDS.contains(&name.as_str())) {
        return Err(json_error(file, &unknown_field_error(name)));
    }
    if fields["errorCode"].is_number() {
        let message = go::quote(fields["message"].to_string().trim_matches('"').as_bytes());
        return Err(file.error(format!("it is no dump, but the error {message} of v2")));
    }
    if fields["action"] != "get" {
        return Err(not_a_read_error(file));
    }
    v2_content(&fields, nodes).map_err(|reason| file.error(reason))
}

fn json_error(file: TextFile<'_>, error: &serde_json::Error) -> CliError {
    let what = if error.is_eof() { "the dump is truncated" } else { "it is not a valid dump" };
    file.error(format!("{what}: {error}"))
}

fn not_a_read_error(file: TextFile<'_>) -> CliError {
    file.error(format!("it is not the answer to a read; {KNOWN_KINDS}"))
}

fn unknown_field_error<E: de::Error>(name: &str) -> E {
    E::custom(format!("the answer to a read has no field {}", go::quote(name.as_bytes())))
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
                known if V3_FIELDS.contains(&known) => drop(self.fields.insert(name, map.next_value()?)),
                _ => return Err(unknown_field_error(&name)),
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

fn v2_content(answer: &Value, listed: Vec<V2Node>) -> Result<Content, String> {
    let top = listed.first().ok_or("it has no v2 node")?;
    let (prefix, is_directory) = (node_name(top.key.trim_end_matches('/'), true), top.is_dir);
    // Without `recursive=true`, all subdirectories look empty.
    let is_recursive = listed.iter().any(|node| node.depth > 1);
    let mut nodes = Tree::default();
    for node in listed.into_iter().filter(|node| node.depth > 0 || !node.is_root()) {
        let (name, node) = Node::of_reply(node)?;
        nodes.insert(name, node)?;
    }
    let unlisted =
        nodes.nodes().keys().filter(|name| !is_recursive && name.ends_with('/') && **name != prefix);
    let (unlisted, includes_hidden) = (unlisted.cloned().collect(), answer["includesHidden"] == true);
    // The last page has `more` too.
    let gap = if answer["more"].is_boolean() {
        Some(IS_PAGE)
    } else {
        (!is_directory).then_some("it has a single key, and no directory")
    };
    let v2 = Some(V2Coverage { prefix, includes_hidden, unlisted });
    let coverage = Coverage { v2, dump: Some(DumpKind::V2), gap, ..Coverage::default() };
    Ok(Content { keys: Keys::default(), nodes, coverage })
}
