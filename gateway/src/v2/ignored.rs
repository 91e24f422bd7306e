//! Finds what etcd would ignore in a v2 request.
//!
//! A write must use all that it says. A read destroys nothing, and libraries and caches add their own parameters to it. So it
//! is refused only for a name that is almost a known one.

use std::sync::LazyLock;

use bytes::Bytes;
use http::{HeaderMap, Method, request};
use types::v2::{Node, Path, Write};

use crate::body::request::RequestBody;
use crate::body::text::is_from_curl;
use crate::codec::json_ignored::{Field, ObjectType, Schema, ValueType};
use crate::context::GatewayState;
use crate::strict::clients::{self, Part};
use crate::strict::{IgnoredPartError, Strictness, cut, nearest, quoted};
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

/// What HTTP libraries send as a JSON body that says nothing.
const EMPTY_JSON: &[&str] = &["{}", "null"];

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
    for (name, value) in form.pairs() {
        let is_sent = || is_sent_by_client(method.as_str(), name, value, form);
        let Some((known, first)) =
            PARAMETERS.iter().zip(&mut first_values).find(|(known, _)| known.as_bytes() == name)
        else {
            if !is_sent() {
                refuse_unknown(name, value, strictness)?;
            }
            continue;
        };
        if let Some(earlier) = first.replace(value) {
            if earlier != value {
                strictness.refuse(("twice", known), || {
                    format!("kvorum: the parameter {known} is given twice, with different values; give it once; {URLENCODE}")
                })?;
            }
        } else if let Some(advice) = why_ignored(method.as_str(), known, value, form)
            && !is_sent()
        {
            strictness.refuse((method, known, advice), || {
                format!("kvorum: this {method} would ignore the parameter {known}; {advice}")
            })?;
        }
    }
    Ok(())
}

/// Checks the names in a read, whose route has the parameters `valid`.
pub(super) fn check_read(
    form: &Form,
    valid: &[&str],
    strictness: &Strictness,
) -> Result<(), IgnoredPartError> {
    for (name, _) in form.pairs() {
        if !valid.iter().any(|known| known.as_bytes() == name)
            && let Some(nearest) = nearest::find(name, valid.iter().copied())
        {
            refuse_misspelled(name, nearest, strictness)?;
        }
    }
    Ok(())
}

fn is_sent_by_client(method: &str, name: &[u8], value: &[u8], form: &Form) -> bool {
    let has = |(name, value): &(&str, &str)| form.get_first(name).is_some_and(|given| given == value);
    clients::is_sent(|part| {
        matches!(part, Part::Parameter(methods, [(known, only), others @ ..])
            if known.as_bytes() == name && only.as_bytes() == value && methods.contains(&method) && others.iter().all(has))
    })
}

fn refuse_misspelled(name: &[u8], nearest: &str, strictness: &Strictness) -> Result<(), IgnoredPartError> {
    strictness.refuse(("parameter", name), || {
        format!("kvorum: v2 has no parameter {}; the nearest valid name is {nearest}", quoted(name))
    })
}

fn refuse_unknown(name: &[u8], value: &[u8], strictness: &Strictness) -> Result<(), IgnoredPartError> {
    if let Some(nearest) = nearest::find(name, PARAMETERS) {
        return refuse_misspelled(name, nearest, strictness);
    }
    let is_word = name.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.'));
    // Base64 ends in `=`.
    if is_word && !name.is_empty() && value.iter().any(|byte| *byte != b'=') {
        return strictness.refuse(("parameter", cut(name)), || {
            format!("kvorum: v2 has no parameter {}; {URLENCODE}", quoted(name))
        });
    }
    // This is probably a value, which must stay out of the log.
    strictness.refuse("text", || {
        "kvorum: the request has text that is no parameter; send a value as a form and not as JSON, with curl as \
         --data-urlencode value=TEXT"
            .to_owned()
    })
}

/// What to write instead, if a write with this method and form would ignore the parameter. Flags that only shape the answer
/// to a read, such as `quorum`, cannot make a write do anything else, and libraries send them with every request.
fn why_ignored(method: &str, name: &str, value: &Bytes, form: &Form) -> Option<&'static str> {
    let flag = |name| form.get_first(name).and_then(|text| parse_go_bool(text));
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
        ("PUT", "prevValue" | "prevIndex") if flag("prevExist") == Some(false) => {
            "prevExist=false requires a missing key, so leave out one of the two"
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
        let means_directory = form.get_first("dir").and_then(|text| parse_go_bool(text)) == Some(true);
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
            Some(_) if self.means_directory => strictness.refuse("file as directory", || {
                "kvorum: this PUT would ignore the parameter dir, and the key would lose its value; to change the TTL of a key, \
                 send refresh=true without dir=true"
                    .to_owned()
            }),
            Some(value) if !value.is_empty() => strictness.refuse("no value", || {
                "kvorum: this PUT has no value, so the key would lose its value; send the value too, or refresh=true with a ttl \
                 to change only the TTL, or value= to empty the key"
                    .to_owned()
            }),
            _ => Ok(()),
        }
    }
}

/// Refuses a write to a key if it has a body that nobody has read.
pub(super) async fn check_no_key_body(
    shared: &GatewayState,
    method: &Method,
    upload: &mut RequestBody,
) -> Result<(), IgnoredPartError> {
    // A PUT or POST with such a body was meant to store a value.
    let empty = if method == Method::DELETE { EMPTY_JSON } else { &[] };
    if method.is_safe() || !upload.has_unread_data(shared, empty).await {
        return Ok(());
    }
    shared.strictness.refuse(("body", method), || {
        if method == Method::DELETE {
            "kvorum: the body of a DELETE is not read; put the parameters into the URL, as in ?prevValue=TEXT, or pass -G to curl"
        } else {
            "kvorum: the body is not read, because its Content-Type is not application/x-www-form-urlencoded; send a form, \
             with curl as --data-urlencode value=TEXT, and without -F, -T, --json or another Content-Type"
        }
        .to_owned()
    })
}

/// Refuses a change of members, users or roles if it has a query, or a body although it `takes_body` none.
pub(super) async fn check_admin_request(
    shared: &GatewayState,
    head: &request::Parts,
    takes_body: bool,
    upload: &mut RequestBody,
) -> Result<(), IgnoredPartError> {
    if head.method.is_safe() {
        return Ok(());
    }
    shared.strictness.check_no_query(head.uri.query())?;
    if takes_body || !upload.has_unread_data(shared, EMPTY_JSON).await {
        return Ok(());
    }
    shared.strictness.refuse(("admin body", &head.method), || {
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

/// Checks the names in a JSON body.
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
            value: inner.map_or(ValueType::Plain, ValueType::Object),
        };
        let object = |name: &str, fields: &[(&str, Option<usize>)]| ObjectType {
            name: name.to_owned(),
            fields: fields.iter().map(field).collect(),
        };
        let objects = vec![
            object("member", &[("peerURLs", None)]),
            object(
                "user",
                &[("user", None), ("password", None), ("roles", None), ("grant", None), ("revoke", None)],
            ),
            object(
                "role",
                &[
                    ("role", None),
                    ("permissions", PERMISSIONS),
                    ("grant", PERMISSIONS),
                    ("revoke", PERMISSIONS),
                ],
            ),
            object("permissions", &[("kv", KV)]),
            object("kv", &[("read", None), ("write", None)]),
        ];
        Schema { objects, ignores_case: true }
    });
    SCHEMA.check(kind as usize, body, strictness, |_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_roles_have_only_known_fields_in_any_case() {
        for (kind, body, expected) in [
            (JsonBody::User, r#"{"User":"a","password":null,"roles":null,"grant":["r"]}"#, None),
            (JsonBody::User, r#"{"user":"a","role":["r"]}"#, Some("nearest valid name is roles")),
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
            match (check_json(kind, body.as_bytes(), &Strictness::default()), expected) {
                (Ok(()), None) => {}
                (Err(error), Some(expected)) if error.0.contains(expected) => {}
                (outcome, _) => panic!("{body}: {outcome:?}"),
            }
        }
    }
}
