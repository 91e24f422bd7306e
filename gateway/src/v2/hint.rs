//! Advice for the errors of v2, whose texts must stay as in etcd. It is sent in the further field `hint`.
//!
//! Only curl gets it. Some libraries, such as older versions of etcd4j, fail on an error with a field that they do not know.
//!
//! Errors that are ordinary results, such as a failed comparison or a key that both APIs lack, get none.
//!
//! INVARIANT: a hint contains nothing of the request.

use http::{Response, StatusCode};
use types::v2::V2Error;

use crate::body::Body;
use crate::codec::json_hint;

/// The advice while the v2 API is off.
pub(super) const DISABLED: &str =
    "this member runs with --enable-v2=false; use v3, for example POST /v3/kv/range";

pub(super) const KEY_IN_V3: &str = "v3 has a key of this name or keys below it, perhaps without the leading slash; the two APIs \
     have separate keys, apart from those below --v2-bridge-prefix; use kvorumctl get or POST /v3/kv/range";

pub(super) const MEMBER_BODY: &str =
    r#"the body must be JSON, as in curl -d '{"peerURLs":["http://HOST:2380"]}'"#;
pub(super) const USER_BODY: &str =
    r#"the body must be JSON, as in curl -d '{"user":"NAME","password":"PASSWORD"}'"#;
pub(super) const ROLE_BODY: &str =
    r#"the body must be JSON, as in curl -d '{"role":"NAME","permissions":{"kv":{"read":["/app/*"]}}}'"#;

const LOGIN: &str =
    "pass the name and the password of a v2 user who may do this, with curl as -u NAME:PASSWORD";

pub(super) const V3_LOGIN: &str = "v3's authentication also protects v2; pass the name and the password of a v3 user who may do \
     this, with curl as -u NAME:PASSWORD; root can allow more with kvorumctl role grant-permission, or open a prefix to v2 clients \
     without a password with kvorumctl user setup --anonymous --prefix=PREFIX; with --v2-bridge-prefix, a permission must name \
     the bridged key";
pub(super) const FOLLOWS_V3: &str =
    "v2 has no authentication of its own, and follows v3's; v3's auth disable opens both";

/// An extension of an error response, whose body is one JSON object.
#[derive(Clone, Copy)]
struct Hint(&'static str);

/// Keeps `hint` with its response, until [`add_to_body`] is called for a client that wants it.
pub(super) fn attach(response: &mut Response<Body>, hint: Option<&'static str>) {
    if let Some(hint) = hint {
        response.extensions_mut().insert(Hint(hint));
    }
}

/// Makes the response's hint, if it has one, the last field of its error.
pub(crate) fn add_to_body(response: &mut Response<Body>) {
    if let Some(&Hint(hint)) = response.extensions().get()
        && let Body::Complete { data: Some(error), .. } = response.body()
        && let Some((fields, end)) = std::str::from_utf8(error).ok().and_then(|error| error.rsplit_once('}'))
    {
        let mut fields = fields.to_owned();
        json_hint::push_field(&mut fields, Some(hint));
        let body = format!("{fields}}}{end}");
        *response.body_mut() = Body::from_bytes(body);
    }
}

/// The advice for an error of the keyspace.
pub(super) fn for_key_error(error: &V2Error) -> Option<&'static str> {
    let cause = error.cause.as_str();
    Some(match error.code {
        102 => {
            "this is a directory; write to a key below it, change its TTL with dir=true and prevExist=true, or delete \
             it with ?recursive=true and without prevIndex or prevValue"
        }
        104 => {
            "a part of the path is a key; to set a key, use curl -X PUT, because POST adds a key to a directory"
        }
        107 => "name a key after /v2/keys/",
        108 => "add ?recursive=true to delete the directory with all that it contains",
        110 => LOGIN,
        201 => "leave out prevValue, or use prevExist=false to require that the key is missing",
        202 => "ttl takes whole seconds without a unit, as in -d ttl=60",
        203 => "prevIndex and waitIndex take a decimal number, such as the modifiedIndex of a response",
        209 if cause.starts_with("invalid value for") && cause.contains("limit") => {
            "limit takes a decimal number above 0"
        }
        209 if cause.starts_with("invalid value for") => {
            "this parameter takes true or false; separate parameters with &, and put the URL in quotes"
        }
        210 if cause.starts_with("invalid URL escape") || cause.starts_with("invalid semicolon") => {
            "a form must be URL-encoded; with curl, use --data-urlencode value=TEXT instead of -d"
        }
        210 if cause.starts_with("mime: ") => {
            "send the header Content-Type: application/x-www-form-urlencoded"
        }
        211 | 212 => "a refresh takes a ttl and no value, as in -d refresh=true -d ttl=60 -d prevExist=true",
        401 => "read the key again, and wait from the X-Etcd-Index of that response plus 1",
        _ => return None,
    })
}

/// The advice for an error of `/v2/members` or `/v2/auth`.
pub(super) fn for_http_error(status: StatusCode) -> Option<&'static str> {
    Some(match status {
        StatusCode::UNAUTHORIZED => LOGIN,
        StatusCode::UNSUPPORTED_MEDIA_TYPE => "add -H 'Content-Type: application/json'",
        _ => return None,
    })
}
