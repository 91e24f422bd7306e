//! The answers of a system, and their comparison with those of the other one.
//!
//! An answer stays as it arrived until it is compared, so that decoding takes no time between two requests.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use serde_json::{Value, json};

use super::v3;

/// Fields that differ between any two clusters.
const IDENTITY_FIELDS: [&str; 3] = ["cluster_id", "member_id", "raft_term"];
/// How much of each side of a difference is shown.
const EXCERPT_CHARS: usize = 120;

pub(super) enum Answer {
    Protobuf(MessageDescriptor, Bytes),
    /// A message of the JSON API.
    Json(MessageDescriptor, Vec<u8>),
    /// A body or an output. Unless it is JSON, it counts as an object with the field `text`.
    Text(Vec<u8>),
    Decoded(Value),
}

impl Answer {
    pub(super) fn decode(&self) -> Result<Value> {
        Ok(match self {
            Self::Protobuf(kind, message) => {
                v3::to_plain_text(kind, v3::to_wire_json(kind.clone(), message.clone())?)
            }
            Self::Json(kind, text) => {
                let mut message: Value = serde_json::from_slice(text)?;
                ensure!(message.get("error").is_none(), "a stream has failed: {message}");
                // The messages of streams are wrapped.
                let wrapped = message.get_mut("result").map(Value::take);
                v3::to_plain_text(kind, wrapped.unwrap_or(message))
            }
            Self::Text(text) => serde_json::from_slice(text)
                .unwrap_or_else(|_| json!({"text": text.escape_ascii().to_string()})),
            Self::Decoded(value) => value.clone(),
        })
    }

    /// Its size, unless it is decoded already.
    pub(super) fn encoded_bytes(&self) -> usize {
        match self {
            Self::Protobuf(_, message) => message.len(),
            Self::Json(_, text) | Self::Text(text) => text.len(),
            Self::Decoded(_) => 0,
        }
    }
}

/// What may differ between equal answers.
#[derive(Default)]
pub(super) struct Tolerance {
    /// The names of fields that are left out, at any depth.
    pub(super) ignored: Vec<String>,
    /// The names of lists whose order is undefined.
    pub(super) unordered: Vec<String>,
}

impl Tolerance {
    /// Fails with the first difference.
    pub(super) fn check_equal(&self, ours: &[Answer], theirs: &[Answer]) -> Result<()> {
        ensure!(ours.len() == theirs.len(), "there are {} answers against {}", ours.len(), theirs.len());
        for (at, answers) in ours.iter().zip(theirs).enumerate() {
            if matches!(answers, (Answer::Text(ours), Answer::Text(theirs)) if ours == theirs) {
                continue;
            }
            let (mut ours, mut theirs) = (answers.0.decode()?, answers.1.decode()?);
            self.normalize(&mut ours);
            self.normalize(&mut theirs);
            if ours != theirs {
                bail!("answer {} differs at {}", at + 1, describe_difference(&ours, &theirs));
            }
        }
        Ok(())
    }

    fn normalize(&self, value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.normalize(item)),
            Value::Object(fields) => fields.retain(|name, field| {
                if IDENTITY_FIELDS.contains(&name.as_str()) || self.ignored.contains(name) {
                    return false;
                }
                self.normalize(field);
                if self.unordered.contains(name) {
                    field.sort_all_objects();
                    if let Value::Array(items) = field {
                        items.sort_by_cached_key(Value::to_string);
                    }
                }
                true
            }),
            _ => {}
        }
    }
}

/// The JSON pointer to the first difference of two unequal values, and what each has there.
fn describe_difference(ours: &Value, theirs: &Value) -> String {
    let inner = match (ours, theirs) {
        (Value::Object(left), Value::Object(right)) => {
            let name = left.keys().chain(right.keys()).find(|&name| ours[name] != theirs[name]);
            name.map(|name| (name.clone(), &ours[name], &theirs[name]))
        }
        (Value::Array(left), Value::Array(right)) => {
            let at = (0..left.len().max(right.len())).find(|&at| ours[at] != theirs[at]);
            at.map(|at| (at.to_string(), &ours[at], &theirs[at]))
        }
        _ => None,
    };
    if let Some((name, ours, theirs)) = inner {
        return format!("/{name}{}", describe_difference(ours, theirs));
    }
    let (ours, theirs) = (ours.to_string(), theirs.to_string());
    let common = ours.chars().zip(theirs.chars()).take_while(|(left, right)| left == right).count();
    let excerpt = |text: &str| -> String {
        text.chars().skip(common.saturating_sub(EXCERPT_CHARS / 2)).take(EXCERPT_CHARS).collect()
    };
    format!(": {} against {}", excerpt(&ours), excerpt(&theirs))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn difference(tolerance: &Tolerance, ours: &str, theirs: &str) -> Option<String> {
        let [ours, theirs] = [ours, theirs].map(|text| [Answer::Text(text.into())]);
        tolerance.check_equal(&ours, &theirs).err().map(|error| error.to_string())
    }

    #[test]
    fn only_identity_and_named_fields_may_differ() {
        let tolerance = Tolerance { ignored: vec!["ttl".to_owned()], ..Tolerance::default() };
        let ours = r#"{"header": {"member_id": 1, "revision": 5}, "nodes": [{"ttl": 9, "key": "a"}]}"#;
        let theirs = r#"{"nodes": [{"key": "a"}], "header": {"member_id": 2, "revision": 5}}"#;
        assert_eq!(difference(&tolerance, ours, theirs), None);
        let found = difference(&Tolerance::default(), ours, theirs);
        assert_eq!(found.as_deref(), Some("answer 1 differs at /nodes/0/ttl: 9 against null"));
        let found = difference(&tolerance, ours, &theirs.replace('5', "6"));
        assert_eq!(found.as_deref(), Some("answer 1 differs at /header/revision: 5 against 6"));
    }

    #[test]
    fn order_counts_unless_the_list_is_named() {
        let tolerance = Tolerance { unordered: vec!["nodes".to_owned()], ..Tolerance::default() };
        let (ours, theirs) = (r#"{"nodes": [1, 2]}"#, r#"{"nodes": [2, 1]}"#);
        assert_eq!(difference(&tolerance, ours, theirs), None);
        assert!(difference(&Tolerance::default(), ours, theirs).is_some());
        assert!(difference(&tolerance, ours, r#"{"nodes": [2, 1, 1]}"#).is_some());
    }

    #[test]
    fn different_text_or_a_missing_answer_is_a_difference() {
        let tolerance = Tolerance::default();
        assert_eq!(
            difference(&tolerance, "OK", "NO").as_deref(),
            Some(r#"answer 1 differs at /text: "OK" against "NO""#)
        );
        assert!(tolerance.check_equal(&[Answer::Text(Vec::new())], &[]).is_err());
    }
}
