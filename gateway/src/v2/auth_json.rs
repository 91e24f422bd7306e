//! v2 users and roles as JSON, parsed and encoded like Go: the case of field names is ignored, `null` means no value,
//! and unknown fields and everything after the first value are left to [`super::ignored`].

use serde_json::Value;
use types::Secret;
use types::v2auth::{Rights, Role, User};

use crate::v2::response::{self, write_string};

/// A user in a request.
#[derive(Debug, Default)]
pub(crate) struct UserRequest {
    pub(crate) user: String,
    pub(crate) password: Option<Secret>,
    pub(crate) roles: Option<Vec<String>>,
    pub(crate) grant: Vec<String>,
    pub(crate) revoke: Vec<String>,
}

/// A role in a request.
#[derive(Debug, Default)]
pub(crate) struct RoleRequest {
    pub(crate) role: String,
    pub(crate) permissions: Rights,
    pub(crate) grant: Option<Rights>,
    pub(crate) revoke: Option<Rights>,
}

impl UserRequest {
    /// `None` if Go would reject the body.
    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        let mut request = Self::default();
        for (name, value) in lowercase_fields(parse_first_json_value(body)?)? {
            match name.as_str() {
                "user" => request.user = parse_string(value)?.unwrap_or(request.user),
                "password" => request.password = parse_string(value)?.map(Secret::new).or(request.password),
                "roles" => request.roles = parse_strings(value)?,
                "grant" => request.grant = parse_strings(value)?.unwrap_or_default(),
                "revoke" => request.revoke = parse_strings(value)?.unwrap_or_default(),
                _ => {}
            }
        }
        Some(request)
    }
}

impl RoleRequest {
    /// `None` if Go would reject the body.
    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        let mut request = Self::default();
        for (name, value) in lowercase_fields(parse_first_json_value(body)?)? {
            match name.as_str() {
                "role" => request.role = parse_string(value)?.unwrap_or(request.role),
                "permissions" => {
                    request.permissions = parse_permissions(value)?.unwrap_or(request.permissions);
                }
                "grant" => request.grant = parse_permissions(value)?,
                "revoke" => request.revoke = parse_permissions(value)?,
                _ => {}
            }
        }
        Some(request)
    }
}

/// Encodes a user after a change.
pub(crate) fn write_user(out: &mut String, user: &User) {
    out.push_str("{\"user\":");
    write_string(out, user.name.as_bytes());
    out.push_str(",\"roles\":");
    write_strings(out, user.roles.as_deref());
    out.push('}');
}

/// Encodes a role.
pub(crate) fn write_role(out: &mut String, role: &Role) {
    out.push_str("{\"role\":");
    write_string(out, role.name.as_bytes());
    out.push_str(",\"permissions\":{\"kv\":{\"read\":");
    write_strings(out, role.rights.read.as_deref());
    out.push_str(",\"write\":");
    write_strings(out, role.rights.write.as_deref());
    out.push_str("}}}");
}

fn write_strings(out: &mut String, list: Option<&[String]>) {
    let Some(list) = list else { return out.push_str("null") };
    response::write_list(out, list, |out, text| write_string(out, text.as_bytes()));
}

/// The first value in a body.
fn parse_first_json_value(body: &[u8]) -> Option<Value> {
    serde_json::Deserializer::from_slice(body).into_iter().next()?.ok()
}

/// The fields of an object, with lower-case names. `null` is an object without fields.
fn lowercase_fields(value: Value) -> Option<Vec<(String, Value)>> {
    match value {
        Value::Object(fields) => {
            Some(fields.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect())
        }
        Value::Null => Some(Vec::new()),
        _ => None,
    }
}

/// A text; `Some(None)` for `null`.
#[expect(clippy::option_option, reason = "distinguishes invalid and missing values")]
fn parse_string(value: Value) -> Option<Option<String>> {
    match value {
        Value::String(text) => Some(Some(text)),
        Value::Null => Some(None),
        _ => None,
    }
}

#[expect(clippy::option_option, reason = "distinguishes invalid and missing values")]
fn parse_strings(value: Value) -> Option<Option<Vec<String>>> {
    match value {
        Value::Array(items) => {
            let texts = items.into_iter().map(|item| parse_string(item).map(Option::unwrap_or_default));
            let mut texts: Vec<String> = texts.collect::<Option<_>>()?;
            // It has taken over the memory of the parsed values, which are three times as large.
            texts.shrink_to_fit();
            Some(Some(texts))
        }
        Value::Null => Some(None),
        _ => None,
    }
}

/// Rights; `Some(None)` for `null`.
#[expect(clippy::option_option, reason = "distinguishes invalid and missing values")]
fn parse_permissions(value: Value) -> Option<Option<Rights>> {
    if value.is_null() {
        return Some(None);
    }
    let mut rights = Rights::default();
    for (_, value) in lowercase_fields(value)?.into_iter().filter(|(name, _)| name == "kv") {
        for (name, value) in lowercase_fields(value)? {
            match name.as_str() {
                "read" => rights.read = parse_strings(value)?,
                "write" => rights.write = parse_strings(value)?,
                _ => {}
            }
        }
    }
    Some(Some(rights))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_json_is_parsed_like_go() {
        let request = |body: &str| UserRequest::parse(body.as_bytes());
        let ann =
            request(r#"{"USER":"ann","password":"pw","Roles":["a",null],"other":1} rest"#).expect("a user");
        assert_eq!((ann.user.as_str(), ann.roles), ("ann", Some(vec!["a".to_owned(), String::new()])));
        assert_eq!(ann.password.expect("a password").expose(), b"pw");
        assert!(request("null").expect("an empty user").user.is_empty());
        for bad in ["", "{", "[]", "1", r#"{"user":1}"#, r#"{"roles":"a"}"#, r#"{"grant":[1]}"#] {
            assert!(request(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn role_json_is_parsed_and_written_like_go() {
        let request = |body: &str| RoleRequest::parse(body.as_bytes());
        let role = request(r#"{"role":"<r>","permissions":{"kv":{"read":["/a"],"write":null}},"grant":{}}"#);
        let role = role.expect("a role");
        assert_eq!(role.grant, Some(Rights::default()));
        let mut text = String::new();
        write_role(&mut text, &Role { name: role.role, rights: role.permissions });
        assert_eq!(text, r#"{"role":"\u003cr\u003e","permissions":{"kv":{"read":["/a"],"write":null}}}"#);
        for bad in [r#"{"permissions":1}"#, r#"{"grant":{"kv":[]}}"#, r#"{"revoke":{"kv":{"read":"/a"}}}"#] {
            assert!(request(bad).is_none(), "{bad}");
        }
    }
}
