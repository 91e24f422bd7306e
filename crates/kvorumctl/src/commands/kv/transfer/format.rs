//! The lines of an export, each of which is a JSON object. docs/FORMATS.md specifies them.
//!
//! The first line describes the source. The last line contains the number of keys and a SHA-256, so that an incomplete
//! file is detected. Each line in between is one v3 key or one v2 node. Bytes that are not valid UTF-8 are written as base64.
//!
//! INVARIANT: a file of format 1 has every v3 key with its prefix, and no v2 node. Programs that know only that format rely on both.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::mvccpb::KeyValue;
use restore::format_time_ns;
use serde_json::{Map, Value, json};

use super::v2_tree::{Node, node_name, parse_expiration};

const FORMAT_WITHOUT_V2: u64 = 1;
const FORMAT: u64 = 2;

/// The ID of a lease that a file names in a form that cannot be read. No lease that a member chooses has it.
pub(super) const UNKNOWN_LEASE: i64 = -1;

/// Which keys an export was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) prefix: Bytes,
    /// The file has all v3 keys with these prefixes.
    pub(super) v3_prefixes: Vec<Bytes>,
    /// Whether the file is from a backup whose v2 tree the bridge may have hidden.
    pub(super) is_bridge_unknown: bool,
}

/// A parsed line.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ExportLine {
    Head(Header),
    /// With the end of its TTL, if it is a key of the v2 bridge.
    Key(KeyValue, Option<i64>),
    Node(String, Node),
    End {
        keys: u64,
        sha256: String,
        /// Whether hidden v2 nodes were listed; `None` if v2 was not read.
        includes_hidden: Option<bool>,
    },
}

/// Adds bytes as text, or as base64 under another name if they are not valid UTF-8.
pub(super) fn insert_bytes_field(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_) => object.insert(format!("{name}Base64"), STANDARD.encode(bytes).into()),
    };
}

fn read_bytes_field(object: &Value, name: &str) -> Result<Bytes, String> {
    match (&object[name], &object[format!("{name}Base64")]) {
        (Value::String(text), Value::Null) => Ok(Bytes::copy_from_slice(text.as_bytes())),
        (Value::Null, Value::String(encoded)) => STANDARD
            .decode(encoded.replace(['\r', '\n'], ""))
            .map(Bytes::from)
            .map_err(|_| format!("{name}Base64 is not valid base64")),
        (Value::Null, Value::Null) => Err(format!("the {name} is missing")),
        (Value::Null, _) | (_, Value::Null) => Err(format!("the {name} must be a string in quotes")),
        _ => Err(format!("it has both {name} and {name}Base64; remove one")),
    }
}

/// The first line.
pub(super) fn header_line(header: &Header, cluster: u64, revision: i64, has_nodes: bool) -> Value {
    let is_only_prefix = header.v3_prefixes == std::slice::from_ref(&header.prefix);
    let format = if is_only_prefix && !has_nodes { FORMAT_WITHOUT_V2 } else { FORMAT };
    let mut object = Map::new();
    object.insert("kvorumExport".to_owned(), format.into());
    object.insert("cluster".to_owned(), format!("{cluster:x}").into());
    object.insert("revision".to_owned(), revision.into());
    insert_bytes_field(&mut object, "prefix", &header.prefix);
    if !is_only_prefix {
        // They come from flags, which are text.
        let prefixes = header.v3_prefixes.iter().map(|prefix| String::from_utf8_lossy(prefix));
        object.insert("v3Prefixes".to_owned(), prefixes.collect());
    }
    if header.is_bridge_unknown {
        object.insert("v2Bridge".to_owned(), "unknown".into());
    }
    Value::Object(object)
}

pub(super) fn key_line(pair: &KeyValue, expiration: Option<i64>) -> Value {
    let mut object = Map::new();
    insert_bytes_field(&mut object, "key", &pair.key);
    insert_bytes_field(&mut object, "value", &pair.value);
    for (name, number) in [
        ("createRevision", pair.create_revision),
        ("modRevision", pair.mod_revision),
        ("version", pair.version),
    ] {
        object.insert(name.to_owned(), number.into());
    }
    if pair.lease != 0 {
        object.insert("lease".to_owned(), format!("{:x}", pair.lease).into());
    }
    insert_expiration(&mut object, expiration);
    Value::Object(object)
}

pub(super) fn node_line(name: &str, node: &Node) -> Value {
    let mut object = Map::new();
    object.insert("path".to_owned(), name.trim_end_matches('/').into());
    match &node.value {
        Some(value) => insert_bytes_field(&mut object, "value", value),
        None => drop(object.insert("dir".to_owned(), true.into())),
    }
    insert_expiration(&mut object, node.expiration);
    Value::Object(object)
}

fn insert_expiration(object: &mut Map<String, Value>, expiration: Option<i64>) {
    if let Some(expiration) = expiration {
        object.insert("expiration".to_owned(), format_time_ns(expiration).into());
    }
}

/// The last line.
pub(super) fn trailer_line(keys: u64, sha256: &str, includes_hidden: Option<bool>) -> Value {
    let mut line = json!({"end": true, "keys": keys, "sha256": sha256});
    if let Some(includes_hidden) = includes_hidden {
        line["v2"] = if includes_hidden { "all" } else { "visible" }.into();
    }
    line
}

/// Parses a line. The error is a description for the user.
pub(super) fn parse_line(text: &str) -> Result<ExportLine, String> {
    let line: Value = serde_json::from_str(text).map_err(|error| format!("not valid JSON: {error}"))?;
    if let Some(format) = line.get("kvorumExport") {
        if !matches!(format.as_u64(), Some(FORMAT_WITHOUT_V2..=FORMAT)) {
            return Err(format!("unsupported format {format}; this version reads up to {FORMAT}"));
        }
        return parse_header(&line).map(ExportLine::Head);
    }
    if line["end"].as_bool() == Some(true) {
        return Ok(ExportLine::End {
            keys: line["keys"].as_u64().unwrap_or_default(),
            sha256: line["sha256"].as_str().unwrap_or_default().to_owned(),
            includes_hidden: line["v2"].as_str().map(|listed| listed == "all"),
        });
    }
    if let Some(path) = line.get("path") {
        let path = path.as_str().ok_or("the path must be a string in quotes")?;
        let value = if line["dir"] == true { None } else { Some(read_bytes_field(&line, "value")?) };
        let name = node_name(path, value.is_none());
        return Ok(ExportLine::Node(
            name,
            Node { value, expiration: read_expiration(&line)?, modified_index: 0 },
        ));
    }
    let key =
        Some(read_bytes_field(&line, "key")?).filter(|key| !key.is_empty()).ok_or("the key is empty")?;
    let lease = match &line["lease"] {
        Value::Null => 0,
        lease => lease
            .as_str()
            .and_then(|id| u64::from_str_radix(id, 16).ok())
            .map_or(UNKNOWN_LEASE, |id| id as i64),
    };
    let pair = KeyValue { key, value: read_bytes_field(&line, "value")?, lease, ..KeyValue::default() };
    Ok(ExportLine::Key(pair, read_expiration(&line)?))
}

fn parse_header(line: &Value) -> Result<Header, String> {
    let prefix = read_bytes_field(line, "prefix")?;
    let listed: Option<Vec<String>> = serde_json::from_value(line["v3Prefixes"].clone())
        .map_err(|_| "v3Prefixes must be a list of strings")?;
    let v3_prefixes =
        listed.map_or_else(|| vec![prefix.clone()], |listed| listed.into_iter().map(Bytes::from).collect());
    Ok(Header { prefix, v3_prefixes, is_bridge_unknown: line["v2Bridge"] == "unknown" })
}

fn read_expiration(line: &Value) -> Result<Option<i64>, String> {
    match &line["expiration"] {
        Value::Null => Ok(None),
        time => parse_expiration(time.as_str().unwrap_or_default()).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &Value) -> ExportLine {
        parse_line(&line.to_string()).expect("a valid line")
    }

    #[test]
    fn export_lines_round_trip() {
        let pair = KeyValue {
            key: "a\n\"".into(),
            value: Bytes::from_static(b"\xff\x00"),
            lease: -7,
            ..KeyValue::default()
        };
        assert!(key_line(&pair, None).to_string().starts_with(r#"{"key":"a\n\"","valueBase64":"/wA=","#));
        assert_eq!(parse(&key_line(&pair, Some(9))), ExportLine::Key(pair, Some(9)));
        for (name, value, expiration) in
            [("/d/", None, Some(1_800_000_000_123_456_789)), ("/f", Some(Bytes::new()), None)]
        {
            let node = Node { value, expiration, modified_index: 0 };
            assert_eq!(parse(&node_line(name, &node)), ExportLine::Node(name.to_owned(), node));
        }
        for includes_hidden in [None, Some(false), Some(true)] {
            let last = ExportLine::End { keys: 2, sha256: "ab".to_owned(), includes_hidden };
            assert_eq!(parse(&trailer_line(2, "ab", includes_hidden)), last);
        }
        for wrong in [
            "{",
            "{}",
            "[]",
            r#"{"key":"","value":""}"#,
            r#"{"key":"a"}"#,
            r#"{"path":"/a"}"#,
            r#"{"path":"/a","dir":true,"expiration":60}"#,
            r#"{"kvorumExport":3,"prefix":""}"#,
        ] {
            assert!(parse_line(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_a_file_with_just_the_v3_keys_of_its_prefix_has_format_1() {
        for (v3_prefixes, has_nodes, format) in [
            (vec!["p/"], false, 1),
            (vec!["p/"], true, 2),
            (vec![], false, 2),
            (vec!["/v2/p/", "p/"], false, 2),
        ] {
            let header = Header {
                prefix: "p/".into(),
                v3_prefixes: v3_prefixes.into_iter().map(Bytes::from).collect(),
                is_bridge_unknown: has_nodes,
            };
            let line = header_line(&header, 7, 3, has_nodes);
            assert_eq!(
                (line["kvorumExport"].as_u64(), parse(&line)),
                (Some(format), ExportLine::Head(header))
            );
        }
    }
}
