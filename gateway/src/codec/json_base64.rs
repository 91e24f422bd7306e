//! Removes line breaks from the base64 in a JSON request. The `base64` tool wraps its lines, and Go's decoder skips them.
//!
//! INVARIANT: only values of fields with the type `bytes` are changed. No request has such a field and a text field of the
//! same name.

use std::collections::BTreeSet;

use prost_reflect::{Kind, MessageDescriptor};

/// Both spellings of the names of all `bytes` fields in a message and in those that it can contain.
pub(crate) fn bytes_field_names(message: &MessageDescriptor) -> BTreeSet<String> {
    let (mut names, mut seen, mut left) = (BTreeSet::new(), BTreeSet::new(), vec![message.clone()]);
    while let Some(message) = left.pop() {
        for field in message.fields() {
            match field.kind() {
                Kind::Bytes => names.extend([field.name().to_owned(), field.json_name().to_owned()]),
                Kind::Message(inner) if seen.insert(inner.full_name().to_owned()) => left.push(inner),
                _ => {}
            }
        }
    }
    names
}

/// The JSON text without `\n` and `\r` in the values of `fields`; `None` if there are none.
pub(crate) fn without_line_breaks(json: &[u8], fields: &BTreeSet<String>) -> Option<Vec<u8>> {
    memchr::memchr(b'\\', json)?;
    let mut out = Vec::with_capacity(json.len());
    let mut bytes = json.iter().copied();
    // Where the current string starts in `out`.
    let mut string = None;
    let (mut names_field, mut is_base64) = (false, false);
    while let Some(byte) = bytes.next() {
        match (string, byte) {
            (Some(_), b'\\') => {
                match bytes.next()? {
                    b'n' | b'r' if is_base64 => {}
                    escaped => out.extend([byte, escaped]),
                }
                continue;
            }
            (Some(start), b'"') => {
                names_field = str::from_utf8(out.get(start..)?).is_ok_and(|name| fields.contains(name));
                (string, is_base64) = (None, false);
            }
            (None, b'"') => string = Some(out.len() + 1),
            (None, b':') => is_base64 = names_field,
            (None, b',' | b'{') => is_base64 = false,
            _ => {}
        }
        out.push(byte);
    }
    (out.len() < json.len()).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::descriptors::POOL;

    fn strip_line_breaks(message: &str, json: &str) -> Option<String> {
        let fields = bytes_field_names(&POOL.get_message_by_name(message).expect("a known message"));
        without_line_breaks(json.as_bytes(), &fields).map(|json| String::from_utf8(json).expect("text"))
    }

    #[test]
    fn line_breaks_are_removed_only_from_base64_fields() {
        let nested = r#"{"success":[{"requestRange":{"key" : "a\r\n\/","rangeEnd":"\\n\n"}}]}"#;
        let expected = r#"{"success":[{"requestRange":{"key" : "a\/","rangeEnd":"\\n"}}]}"#;
        assert_eq!(strip_line_breaks("etcdserverpb.TxnRequest", nested).as_deref(), Some(expected));
        let grant = "etcdserverpb.AuthRoleGrantPermissionRequest";
        let named = r#"{"name":"\"key\":\n","perm":{"key":"a\n"}}"#;
        assert_eq!(
            strip_line_breaks(grant, named).as_deref(),
            Some(r#"{"name":"\"key\":\n","perm":{"key":"a"}}"#)
        );
        assert_eq!(strip_line_breaks(grant, r#"{"key":null,"name":"a\n"}"#), None);
    }
}
