//! A response split into named parts for comparison. Values that always differ between two servers are replaced.
//!
//! Replaced are: ids, raft index and term, dates, and the server's ports. The field `hint`, which only Kvorum adds to
//! errors, is removed. Everything else must be equal, including revisions, v2 indexes, texts, order and spacing.

use std::collections::BTreeMap;

/// A response in named parts.
///
/// The names are `status`, `body`, `header NAME` and `trailer NAME`, with NAME in lower case. The values of a
/// repeated header are joined with `, `.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ComparableResponse {
    parts: BTreeMap<String, String>,
}

/// Shown if only one of the responses has a part.
pub const ABSENT: &str = "-";

/// JSON fields with numbers in quotes that are ids of this cluster or positions in its log.
const JSON_NUMBERS: [(&str, &str); 8] = [
    ("\"cluster_id\":\"", "<cluster>"),
    ("\"member_id\":\"", "<member>"),
    ("\"raft_term\":\"", "<term>"),
    ("\"raftTerm\":\"", "<term>"),
    ("\"raftIndex\":\"", "<index>"),
    ("\"raftAppliedIndex\":\"", "<index>"),
    ("\"leader\":\"", "<member>"),
    ("\"ID\":\"", "<member>"),
];

impl ComparableResponse {
    /// Adds a part. Values of repeated headers are joined.
    pub fn add_part(&mut self, part: &str, value: &str) {
        self.parts
            .entry(part.to_owned())
            .and_modify(|before| {
                before.push_str(", ");
                before.push_str(value);
            })
            .or_insert_with(|| value.to_owned());
    }

    /// The value of a part, or [`ABSENT`].
    pub fn part(&self, part: &str) -> &str {
        self.parts.get(part).map_or(ABSENT, String::as_str)
    }

    /// Every part with its value.
    pub fn parts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.parts.iter().map(|(part, value)| (part.as_str(), value.as_str()))
    }

    /// Replaces every occurrence of a text in one part.
    pub fn mask_text(&mut self, part: &str, text: &str, blank: &str) {
        if let Some(value) = self.parts.get_mut(part).filter(|_| !text.is_empty()) {
            *value = value.replace(text, blank);
        }
    }

    /// Rewrites a part, if it exists.
    pub fn rewrite_part(&mut self, part: &str, rewrite: impl FnOnce(&str) -> String) {
        if let Some(value) = self.parts.get_mut(part) {
            *value = rewrite(value);
        }
    }

    /// Replaces values that always differ. `ports` are the server's client and peer ports.
    pub fn normalise(&mut self, ports: (u16, u16)) {
        for (part, value) in &mut self.parts {
            match part.as_str() {
                "header date" => mask_if(value, !value.is_empty(), "<date>"),
                "header x-raft-index" => mask_if(value, is_number(value), "<index>"),
                "header x-raft-term" => mask_if(value, is_number(value), "<term>"),
                "header x-etcd-cluster-id" => mask_if(value, is_hex(value), "<cluster>"),
                "body" => *value = normalise_body(value, ports),
                _ => {}
            }
        }
        let length = self.parts.get("header content-length").cloned();
        if let Some(length) = length
            && self.parts.get("body length") == Some(&length)
        {
            // The length is correct, but depends on replaced numbers of different lengths.
            self.parts.insert("header content-length".to_owned(), "<length>".to_owned());
        }
        self.parts.remove("body length");
    }
}

/// The differences between two normalised responses: part, left value, right value.
pub fn differences<'a>(
    left: &'a ComparableResponse,
    right: &'a ComparableResponse,
) -> Vec<(&'a str, &'a str, &'a str)> {
    let mut names: Vec<&str> = left.parts().chain(right.parts()).map(|(name, _)| name).collect();
    names.sort_unstable();
    names.dedup();
    names
        .into_iter()
        .map(|name| (name, left.part(name), right.part(name)))
        .filter(|(name, left, right)| left != right && !(*name == "body" && same_ttls(left, right)))
        .collect()
}

fn normalise_body(body: &str, (client, peer): (u16, u16)) -> String {
    let mut body = without_hint(body)
        .replace(&format!("127.0.0.1:{client}"), "127.0.0.1:<client port>")
        .replace(&format!("127.0.0.1:{peer}"), "127.0.0.1:<peer port>");
    for (prefix, blank) in JSON_NUMBERS {
        body = mask_after_prefix(&body, prefix, |char| char.is_ascii_digit(), "\"", blank);
    }
    body = mask_after_prefix(&body, "\"id\":\"", |char| char.is_ascii_hexdigit(), "\"", "<member>");
    body = sort_members(body);
    mask_after_prefix(
        &body,
        "\"expiration\":\"",
        |char| char.is_ascii_digit() || "-:.TZ".contains(char),
        "\"",
        "<time>",
    )
}

/// Removes the field `hint`, which is the last one of an error.
fn without_hint(body: &str) -> String {
    let Some((before, rest)) = body.split_once(",\"hint\":") else { return body.to_owned() };
    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<String>();
    match values.next() {
        Some(Ok(_)) => [before, &rest[values.byte_offset()..]].concat(),
        _ => body.to_owned(),
    }
}

/// Sorts members by their normalised content. Servers list them by id, and ids differ between servers.
fn sort_members(body: String) -> String {
    const BEGIN: &str = "\"members\":[{";
    const BETWEEN: &str = "},{";
    let Some((before, rest)) = body.split_once(BEGIN) else { return body };
    let Some((members, after)) = rest.rsplit_once("}]") else { return body };
    let mut members: Vec<&str> = members.split(BETWEEN).collect();
    members.sort_unstable();
    format!("{before}{BEGIN}{}}}]{after}", members.join(BETWEEN))
}

/// Replaces each run of `allowed` characters between `prefix` and `end`.
fn mask_after_prefix(
    text: &str,
    prefix: &str,
    allowed: impl Fn(char) -> bool,
    end: &str,
    blank: &str,
) -> String {
    let mut blanked = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(prefix) {
        let (before, after) = rest.split_at(at.saturating_add(prefix.len()));
        blanked.push_str(before);
        let value = after.find(|char| !allowed(char)).unwrap_or(after.len());
        let (run, after) = after.split_at(value);
        blanked.push_str(if !run.is_empty() && after.starts_with(end) { blank } else { run });
        rest = after;
    }
    blanked.push_str(rest);
    blanked
}

/// Whether remaining lifetimes differ by at most one second, because the servers are asked one after the other.
/// Everything else must be equal.
fn same_ttls(left: &str, right: &str) -> bool {
    const FIELD: &str = "\"ttl\":";
    // v3 writes the field in capitals and the number in quotes.
    let plain = |text: &str| text.replace("\"TTL\":\"", FIELD);
    let (left, right) = (plain(left), plain(right));
    let mut left = left.split(FIELD);
    let mut right = right.split(FIELD);
    if left.next() != right.next() {
        return false;
    }
    loop {
        match (left.next(), right.next()) {
            (None, None) => return true,
            (Some(left), Some(right)) => {
                let ((left, left_rest), (right, right_rest)) = (leading_number(left), leading_number(right));
                let near = left.zip(right).is_some_and(|(left, right)| left.abs_diff(right) <= 1);
                if !near || left_rest != right_rest {
                    return false;
                }
            }
            _ => return false,
        }
    }
}

fn leading_number(text: &str) -> (Option<u64>, &str) {
    let end = text.find(|char: char| !char.is_ascii_digit()).unwrap_or(text.len());
    let (number, rest) = text.split_at(end);
    (number.parse().ok(), rest)
}

fn mask_if(value: &mut String, condition: bool, blank: &str) {
    if condition {
        blank.clone_into(value);
    }
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}

fn is_hex(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('0')
        && text.chars().all(|char| matches!(char, '0'..='9' | 'a'..='f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalised_part(part: &str, value: &str) -> String {
        let mut answer = ComparableResponse::default();
        answer.add_part(part, value);
        answer.normalise((23790, 23800));
        answer.part(part).to_owned()
    }

    #[test]
    fn only_server_specific_values_are_masked() {
        assert_eq!(
            normalised_part(
                "body",
                r#"{"header":{"cluster_id":"12","member_id":"3","revision":"4","raft_term":"2"}}"#
            ),
            r#"{"header":{"cluster_id":"<cluster>","member_id":"<member>","revision":"4","raft_term":"<term>"}}"#
        );
        assert_eq!(normalised_part("body", r#"{"cluster_id":"x"}"#), r#"{"cluster_id":"x"}"#);
        assert_eq!(normalised_part("body", "http://127.0.0.1:23790"), "http://127.0.0.1:<client port>");
        assert_eq!(
            normalised_part("body", r#"{"members":[{"id":"b1","name":"z"},{"id":"c2","name":"a"}]}"#),
            r#"{"members":[{"id":"<member>","name":"a"},{"id":"<member>","name":"z"}]}"#
        );
        assert_eq!(normalised_part("body", r#"{"code":3,"hint":"a \"}\""}"#), r#"{"code":3}"#);
        assert_eq!(normalised_part("header x-etcd-index", "4"), "4");
        assert_eq!(normalised_part("header x-raft-index", "4"), "<index>");
        assert_eq!(normalised_part("header x-etcd-cluster-id", "0a"), "0a");
    }

    #[test]
    fn content_length_is_masked_only_if_correct() {
        let mut answer = ComparableResponse::default();
        for (part, value) in [("body", "abc"), ("body length", "3"), ("header content-length", "3")] {
            answer.add_part(part, value);
        }
        let mut wrong = answer.clone();
        wrong.parts.insert("header content-length".to_owned(), "4".to_owned());
        answer.normalise((1, 2));
        wrong.normalise((1, 2));
        assert_eq!(differences(&answer, &wrong), [("header content-length", "<length>", "4")]);
    }

    #[test]
    fn remaining_ttls_may_differ_by_one_second() {
        assert!(same_ttls(r#"{"ttl":30,"a":1}"#, r#"{"ttl":29,"a":1}"#));
        assert!(!same_ttls(r#"{"ttl":30}"#, r#"{"ttl":28}"#));
        assert!(!same_ttls(r#"{"ttl":30,"a":1}"#, r#"{"ttl":29,"a":2}"#));
        assert!(!same_ttls(r#"{"ttl":30}"#, "{}"));
        assert!(same_ttls(r#"{"TTL":"30","a":1}"#, r#"{"TTL":"29","a":1}"#));
    }
}
