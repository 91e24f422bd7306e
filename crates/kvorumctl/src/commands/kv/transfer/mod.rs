//! `export` and `import`: keys and values as lines of JSON, for use by other programs or in version control.
//!
//! The first line describes the source. The last line contains the number of keys and a SHA-256, so that an incomplete
//! file is detected. Each line in between is one key, with `key` and `value`, or `keyBase64` and `valueBase64` if they
//! are not valid UTF-8. docs/FORMATS.md specifies the lines.

pub(crate) mod export;
pub(crate) mod import;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

/// The version of the format.
const VERSION: u64 = 1;

/// A key in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ExportedKeyValue {
    key: Vec<u8>,
    value: Vec<u8>,
}

/// A parsed line.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ExportLine {
    Head { prefix: Vec<u8> },
    Key(ExportedKeyValue),
    End { keys: u64, sha256: String },
}

/// Adds bytes as text, or as base64 under another name if they are not valid UTF-8.
fn insert_bytes_field(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_) => object.insert(format!("{name}Base64"), STANDARD.encode(bytes).into()),
    };
}

fn read_bytes_field(object: &Value, name: &str) -> Result<Vec<u8>, String> {
    match (&object[name], &object[format!("{name}Base64")]) {
        (Value::String(text), Value::Null) => Ok(text.as_bytes().to_vec()),
        (Value::Null, Value::String(encoded)) => STANDARD
            .decode(encoded.replace(['\r', '\n'], ""))
            .map_err(|_| format!("{name}Base64 is not valid base64")),
        (Value::Null, Value::Null) => Err(format!("the {name} is missing")),
        (Value::Null, _) | (_, Value::Null) => Err(format!("the {name} must be a string in quotes")),
        _ => Err(format!("it has both {name} and {name}Base64; remove one")),
    }
}

/// The first line.
fn header_line(cluster: u64, revision: i64, prefix: &[u8]) -> Value {
    let mut object = Map::new();
    object.insert("kvorumExport".to_owned(), VERSION.into());
    object.insert("cluster".to_owned(), format!("{cluster:x}").into());
    object.insert("revision".to_owned(), revision.into());
    insert_bytes_field(&mut object, "prefix", prefix);
    Value::Object(object)
}

/// The last line.
fn trailer_line(keys: u64, sha256: &str) -> Value {
    json!({"end": true, "keys": keys, "sha256": sha256})
}

/// Parses a line. The error is a description for the user.
fn parse_line(text: &str) -> Result<ExportLine, String> {
    let value: Value = serde_json::from_str(text).map_err(|error| format!("not valid JSON: {error}"))?;
    if let Some(version) = value.get("kvorumExport") {
        if version.as_u64() != Some(VERSION) {
            return Err(format!("unsupported format {version}; this version reads {VERSION}"));
        }
        return Ok(ExportLine::Head { prefix: read_bytes_field(&value, "prefix")? });
    }
    if value["end"].as_bool() == Some(true) {
        let sha256 = value["sha256"].as_str().unwrap_or_default().to_owned();
        return Ok(ExportLine::End { keys: value["keys"].as_u64().unwrap_or_default(), sha256 });
    }
    let key =
        Some(read_bytes_field(&value, "key")?).filter(|key| !key.is_empty()).ok_or("the key is empty")?;
    let value = read_bytes_field(&value, "value")?;
    Ok(ExportLine::Key(ExportedKeyValue { key, value }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_lines_round_trip() {
        let mut object = Map::new();
        insert_bytes_field(&mut object, "key", b"a\n\"");
        insert_bytes_field(&mut object, "value", b"\xff\x00");
        let line = Value::Object(object).to_string();
        assert_eq!(line, r#"{"key":"a\n\"","valueBase64":"/wA="}"#);
        let entry = ExportedKeyValue { key: b"a\n\"".to_vec(), value: b"\xff\x00".to_vec() };
        assert_eq!(parse_line(&line), Ok(ExportLine::Key(entry)));
        assert_eq!(
            parse_line(&header_line(7, 3, b"p/").to_string()),
            Ok(ExportLine::Head { prefix: b"p/".to_vec() })
        );
        let last = ExportLine::End { keys: 2, sha256: "ab".to_owned() };
        assert_eq!(parse_line(&trailer_line(2, "ab").to_string()), Ok(last));
        for wrong in ["{", "{}", "[]", r#"{"key":"","value":""}"#, r#"{"key":"a"}"#, r#"{"kvorumExport":2}"#]
        {
            assert!(parse_line(wrong).is_err(), "{wrong}");
        }
    }
}
