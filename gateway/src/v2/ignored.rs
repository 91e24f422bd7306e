//! Finds what etcd would ignore in a v2 request.
//!
//! A write is refused for a parameter that was meant to change it. A read destroys nothing, so it is refused only for a name that
//! is almost a known one.

use std::ops::ControlFlow;
use std::sync::LazyLock;

use bytes::Bytes;
use http::{HeaderMap, Method, request};
use types::v2::{Node, Path, Write};

use crate::body::request::RequestBody;
use crate::body::text::is_from_curl;
use crate::codec::json_schema::{Field, ObjectType, Schema, ValueType};
use crate::context::GatewayState;
use crate::strict::clients::{self, Part};
use crate::strict::vocabulary::Subject;
use crate::strict::{IgnoredPartError, PartKind, Strictness, cut, is_named_parameter, nearest, quoted};
use crate::v2::form::Form;
use crate::v2::params::{KeyOperation, parse_go_bool};

/// The parameters of `/v2/keys`.
const PARAMETERS: [&str; 18] = [
    "value",
    "ttl",
    "prevExist",
    "prevValue",
    "prevIndex",
    "dir",
    "refresh",
    "recursive",
    "noValueOnSuccess",
    "quorum",
    "sorted",
    "wait",
    "waitIndex",
    "stream",
    "limit",
    "after",
    "descending",
    "hidden",
];

/// So many of them, from the first on, change a write.
const WRITE_PARAMETERS: usize = 9;

/// Where a request takes no body, a longer one is refused unread.
const UNUSED_BODY_BYTES_MAX: usize = 1024;

const URLENCODE: &str = "if it is a part of the value, encode that, with curl as --data-urlencode value=TEXT";

/// Checks the parameters of a request for a key, whose values are valid.
pub(super) fn check_parameters(
    method: &Method,
    form: &Form,
    strictness: &Strictness,
) -> Result<(), IgnoredPartError> {
    if method.is_safe() {
        return check_read(form, &PARAMETERS, strictness);
    }
    let mut first_values = [None; PARAMETERS.len()];
    // One is reported for a request.
    let mut ignored = None;
    for (index, (name, value)) in form.pairs().enumerate() {
        let is_sent = || is_sent_by_client(method.as_str(), name, value, form);
        let Some((known, first)) =
            PARAMETERS.iter().zip(&mut first_values).find(|(known, _)| known.as_bytes() == name)
        else {
            if !is_sent() && may_change_write(method, form, index, (name, value)) {
                refuse_unknown((name, value), may_be_value(method, form, index), strictness)?;
            } else {
                ignored.get_or_insert((name, value));
            }
            continue;
        };
        if let Some(earlier) = first.replace(value) {
            if earlier != value {
                strictness.refuse(PartKind::Parameter, ("twice", known), || {
                    format!("kvorum: the parameter {known} is given twice, with different values; give it once; {URLENCODE}")
                })?;
            }
        } else if is_overruled(method, known, value, form) {
            ignored.get_or_insert((name, value));
        } else if let Some(advice) = why_ignored(method.as_str(), known, value, form) {
            if is_sent() {
                ignored.get_or_insert((name, value));
                continue;
            }
            strictness.refuse(PartKind::Parameter, (method, known, advice), || {
                format!("kvorum: this {method} would ignore the parameter {known}; {advice}")
            })?;
        }
    }
    if let Some((name, value)) = ignored {
        strictness.ignore_parameter(name, value);
    }
    Ok(())
}

/// Checks the names in a read, whose route has the parameters `valid`.
pub(super) fn check_read(
    form: &Form,
    valid: &[&str],
    strictness: &Strictness,
) -> Result<(), IgnoredPartError> {
    let mut ignored = None;
    for (name, value) in form.pairs().filter(|(name, _)| !valid.iter().any(|known| known.as_bytes() == *name))
    {
        match nearest::find(name, valid.iter().copied()) {
            Some(nearest) => refuse_misspelled(name, nearest, strictness)?,
            None => ignored = ignored.or(Some((name, value))),
        }
    }
    if let Some((name, value)) = ignored {
        strictness.ignore_parameter(name, value);
    }
    Ok(())
}

/// Whether the unknown parameter with this index may have been meant to change a write. It may resemble a name that has an
/// effect, be the rest of a value whose `&` was not encoded, or stand for a value that is missing.
fn may_change_write(method: &Method, form: &Form, index: usize, (name, value): (&[u8], &[u8])) -> bool {
    may_be_value(method, form, index)
        || !is_named_parameter(name, value)
        || nearest::find(name, PARAMETERS).is_some()
        || Subject::Keys.has_name_like(name)
}

/// Whether the parameter with this index may be a value that is missing, or the rest of one.
fn may_be_value(method: &Method, form: &Form, index: usize) -> bool {
    let lacks_value = method != Method::DELETE
        && form.get_first("value").is_none()
        && flag(form, "dir") != Some(true)
        && flag(form, "refresh") != Some(true);
    lacks_value || form.names_before(index).any(|earlier| matches!(earlier, b"value" | b"prevValue"))
}

/// Whether another parameter wins over this one, and nothing that was meant is lost.
fn is_overruled(method: &Method, name: &str, value: &[u8], form: &Form) -> bool {
    match name {
        // Such a write overwrites nothing, so no other holder can lose its key.
        "prevValue" | "prevIndex" => method == Method::PUT && flag(form, "prevExist") == Some(false),
        // A library that encodes each value as JSON has been given none.
        "value" => matches!(value, b"null" | b"\"\"") && flag(form, "dir") == Some(true),
        _ => false,
    }
}

fn flag(form: &Form, name: &str) -> Option<bool> {
    form.get_first(name).and_then(|text| parse_go_bool(text))
}

fn is_sent_by_client(method: &str, name: &[u8], value: &[u8], form: &Form) -> bool {
    let has = |(name, value): &(&str, &str)| form.get_first(name).is_some_and(|given| given == value);
    clients::is_sent(|part| {
        matches!(part, Part::Parameter(methods, [(known, only), others @ ..])
            if known.as_bytes() == name && only.as_bytes() == value && methods.contains(&method) && others.iter().all(has))
    })
}

fn refuse_misspelled(name: &[u8], nearest: &str, strictness: &Strictness) -> Result<(), IgnoredPartError> {
    strictness.refuse(PartKind::Parameter, name, || {
        format!("kvorum: v2 has no parameter {}; the nearest valid name is {nearest}", quoted(name))
    })
}

fn refuse_unknown(
    (name, value): (&[u8], &[u8]),
    may_be_value: bool,
    strictness: &Strictness,
) -> Result<(), IgnoredPartError> {
    let valid = &PARAMETERS[..WRITE_PARAMETERS];
    if let Some(nearest) = nearest::find(name, valid.iter().copied()) {
        return refuse_misspelled(name, nearest, strictness);
    }
    if is_named_parameter(name, value) {
        return strictness.refuse(PartKind::Parameter, cut(name), || {
            let advice = if may_be_value {
                URLENCODE.to_owned()
            } else {
                format!("a write takes {}", valid.join(", "))
            };
            format!("kvorum: v2 has no parameter {}; {advice}", quoted(name))
        });
    }
    strictness.refuse(PartKind::Parameter, "text", || {
        "kvorum: the request has text that is no parameter; send a value as a form and not as JSON, with curl as \
         --data-urlencode value=TEXT"
            .to_owned()
    })
}

/// What to write instead, if a write with this method and form would ignore the parameter. Flags that only shape the answer
/// to a read, such as `quorum`, cannot make a write do anything else, and libraries send them with every request.
fn why_ignored(method: &str, name: &str, value: &Bytes, form: &Form) -> Option<&'static str> {
    let flag = |name| flag(form, name);
    let is_zero = || value.iter().all(|digit| *digit == b'0');
    Some(match (method, name) {
        (_, "limit" | "after" | "descending" | "hidden" | "waitIndex") => {
            "only a read takes it; if it is a part of the value, encode that, with curl as --data-urlencode value=TEXT"
        }
        ("POST", "prevExist" | "prevValue" | "prevIndex") => {
            "a POST always adds a new key to a directory, so use PUT for a condition"
        }
        (_, "prevIndex") if is_zero() => {
            "no key has the index 0, so use prevExist=false to require a missing key"
        }
        ("DELETE", "prevExist") if flag(name) == Some(false) => {
            "a missing key cannot be deleted, so use prevValue or prevIndex as the condition"
        }
        ("DELETE", "value") if !value.is_empty() => "use prevValue to delete a key only if it has that value",
        ("DELETE", "ttl") if !value.is_empty() => "use PUT with ttl and refresh=true to delete a key later",
        ("POST" | "DELETE", "refresh") if flag(name) == Some(true) => "use PUT for a refresh",
        ("PUT", "refresh") if flag(name) == Some(true) && flag("prevExist") == Some(false) => {
            "only a key that exists can be refreshed, so use prevExist=true"
        }
        ("PUT" | "POST", "value") if !value.is_empty() && flag("dir") == Some(true) => {
            "a directory has no value, so leave out the value or dir=true"
        }
        ("PUT", "dir")
            if flag(name) == Some(true)
                && flag("prevExist") != Some(false)
                && (form.get_first("prevValue").is_some()
                    || form.get_first("prevIndex").is_some_and(|index| index != "0")) =>
        {
            "prevValue and prevIndex apply only to a key with a value, so use prevExist for a directory"
        }
        _ => return None,
    })
}

/// A PUT that is not meant to change a value. Whether it is a mistake depends on the node at its path.
#[derive(Clone, Copy)]
pub(super) struct ValuelessWrite<'a> {
    pub(super) path: &'a Path,
    means_directory: bool,
}

impl<'a> ValuelessWrite<'a> {
    /// A missing `value` counts only from curl, because go-etcd has no other way to write an empty value.
    pub(super) fn of(operation: &'a KeyOperation, form: &Form, headers: &HeaderMap) -> Option<Self> {
        let KeyOperation::Write { write, .. } = operation else { return None };
        let means_directory = flag(form, "dir") == Some(true);
        match write {
            Write::Update { path, refresh: false, .. } | Write::Set { path, refresh: true, .. }
                if means_directory =>
            {
                Some(Self { path, means_directory })
            }
            Write::Set { path, refresh: false, .. }
            | Write::Update { path, refresh: false, .. }
            | Write::CompareAndSwap { path, refresh: false, .. }
                if form.get_first("value").is_none() && !means_directory && is_from_curl(headers) =>
            {
                Some(Self { path, means_directory })
            }
            _ => None,
        }
    }

    /// Refuses the write if it would replace or empty the file `found`.
    pub(super) fn check(self, found: &Node, strictness: &Strictness) -> Result<(), IgnoredPartError> {
        match &found.value {
            Some(_) if self.means_directory => strictness.refuse(PartKind::Parameter, "file as directory", || {
                "kvorum: this PUT would ignore the parameter dir, and the key would lose its value; to change the TTL of a key, \
                 send refresh=true without dir=true"
                    .to_owned()
            }),
            Some(value) if !value.is_empty() => strictness.refuse(PartKind::Parameter, "no value", || {
                "kvorum: this PUT has no value, so the key would lose its value; send the value too, or refresh=true with a ttl \
                 to change only the TTL, or value= to empty the key"
                    .to_owned()
            }),
            _ => Ok(()),
        }
    }
}

/// Whether a body is what HTTP libraries send as JSON that says nothing.
pub(super) fn is_empty_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii(), b"" | b"{}" | b"[]" | b"null")
}

/// Refuses a write to a key if it has a body that nobody has read.
pub(super) async fn check_no_key_body(
    shared: &GatewayState,
    method: &Method,
    upload: &mut RequestBody,
) -> Result<(), IgnoredPartError> {
    if method.is_safe() || !upload.is_unread() {
        return Ok(());
    }
    // A PUT or POST with any body was meant to store a value.
    let says_nothing = |body: Bytes| body.is_empty() || (method == Method::DELETE && is_empty_json(&body));
    if upload.read_unused(shared, UNUSED_BODY_BYTES_MAX).await.is_some_and(says_nothing) {
        return Ok(());
    }
    shared.strictness.refuse(PartKind::Body, method, || {
        let advice = if method == Method::DELETE {
            "put the parameters into the URL, as in ?prevValue=TEXT"
        } else {
            "send a form, with curl as --data-urlencode value=TEXT, and without -F, -T, --json or another Content-Type"
        };
        format!("kvorum: the body is not read, because its Content-Type is not application/x-www-form-urlencoded; {advice}")
    })
}

/// Checks the query of a change of members, users or roles, and its body unless it `takes_body`.
pub(super) async fn check_admin_request(
    shared: &GatewayState,
    head: &request::Parts,
    subject: Subject,
    takes_body: bool,
    upload: &mut RequestBody,
) -> Result<(), IgnoredPartError> {
    if head.method.is_safe() {
        return Ok(());
    }
    let strictness = &shared.strictness;
    strictness.check_no_query(head.uri.query(), subject, |_| false)?;
    if takes_body {
        return Ok(());
    }
    let body = upload.read_unused(shared, UNUSED_BODY_BYTES_MAX).await;
    if body.as_deref().is_some_and(is_empty_json) {
        return Ok(());
    }
    if let Some(serde_json::Value::Object(fields)) = body.and_then(|body| serde_json::from_slice(&body).ok())
        && !fields.keys().any(|name| subject.has_name_like(name.as_bytes()))
    {
        strictness.ignore(PartKind::Body, &head.method, || format!("the body of a {}", head.method));
        return Ok(());
    }
    strictness.refuse(PartKind::Body, ("admin", &head.method), || {
        format!(
            "kvorum: this {} would ignore its body; only its method and path count, so send none",
            head.method
        )
    })
}

/// A JSON body of v2. Its number is its index in the schema.
#[derive(Clone, Copy)]
pub(super) enum JsonBody {
    Member,
    User,
    Role,
}

/// Checks the names in a JSON body that has been parsed.
pub(super) fn check_json(
    kind: JsonBody,
    body: &[u8],
    strictness: &Strictness,
) -> Result<(), IgnoredPartError> {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
        const PERMISSIONS: Option<usize> = Some(3);
        const KV: Option<usize> = Some(4);
        let field = |&(name, inner): &(&str, Option<usize>)| Field {
            names: [name.to_owned(), name.to_owned()],
            value: inner.map_or(ValueType::Scalar, ValueType::Object),
            is_list: false,
        };
        let object = |name, subject, main_parts, fields: &[(&str, Option<usize>)]| {
            ObjectType::new(name, fields.iter().map(field).collect(), subject, main_parts)
        };
        let objects = vec![
            object("member", Subject::Members, "peerURLs", &[("peerURLs", None)]),
            object(
                "user",
                Subject::Users,
                "user password|roles|grant|revoke",
                &[("user", None), ("password", None), ("roles", None), ("grant", None), ("revoke", None)],
            ),
            object(
                "role",
                Subject::Users,
                "role permissions|grant|revoke",
                &[
                    ("role", None),
                    ("permissions", PERMISSIONS),
                    ("grant", PERMISSIONS),
                    ("revoke", PERMISSIONS),
                ],
            ),
            object("permissions", Subject::Users, "kv", &[("kv", KV)]),
            object("kv", Subject::Users, "read|write", &[("read", None), ("write", None)]),
        ];
        Schema { objects, ignores_case: true }
    });
    SCHEMA.check(kind as usize, body, strictness, |_| ControlFlow::Continue(())).parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_roles_are_refused_only_for_fields_that_may_be_meant() {
        for (kind, body, expected) in [
            (JsonBody::User, r#"{"User":"a","password":null,"roles":null,"grant":["r"]}"#, None),
            (JsonBody::User, r#"{"user":"a","role":["r"]}"#, Some("nearest valid name is roles")),
            (JsonBody::User, r#"{"user":"a","password":"b","comment":"c"}"#, None),
            (JsonBody::User, r#"{"user":"a","secret":"b"}"#, Some("'secret' does not exist")),
            (JsonBody::User, r#"{"user":"a","USER":"b"}"#, Some("user is given twice")),
            (JsonBody::User, r#"{"user":"a"},"grant":["r"]}"#, Some("goes on after")),
            (
                JsonBody::Role,
                r#"{"role":"r","permissions":{"kv":{"read":null}},"revoke":{"KV":{"write":[]}}}"#,
                None,
            ),
            (
                JsonBody::Role,
                r#"{"revoke":{"kv":{"writes":["/a"]}}}"#,
                Some("'writes' does not exist in revoke.kv;"),
            ),
            (JsonBody::Role, r#"{"grant":{"read":["/a"]}}"#, Some("the valid names are kv")),
        ] {
            match (
                check_json(kind, body.as_bytes(), &Strictness::new(false, &telemetry::Registry::new())),
                expected,
            ) {
                (Ok(()), None) => {}
                (Err(error), Some(expected)) if error.0.contains(expected) => {}
                (outcome, _) => panic!("{body}: {outcome:?}"),
            }
        }
    }
}
