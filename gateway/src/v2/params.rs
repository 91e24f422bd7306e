//! Converts the parameters of a v2 request to an operation, with etcd's checks in etcd's order.

use api::{Consistency, V2Ttl};
use bytes::Bytes;
use http::Method;
use types::v2::{Condition, Expiry, Get, Page, Path, Watch, Write};

use crate::strict::IgnoredPartError;
use crate::v2::form::Form;

/// An error in a request: a v2 error code and its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestError {
    pub(crate) code: u16,
    pub(crate) cause: String,
}

impl RequestError {
    pub(crate) fn new(code: u16, cause: impl Into<String>) -> Self {
        Self { code, cause: cause.into() }
    }
}

impl From<IgnoredPartError> for RequestError {
    fn from(error: IgnoredPartError) -> Self {
        Self::new(209, error.0)
    }
}

/// A valid request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyOperation {
    /// A read; it is linearizable unless `quorum` is given as false.
    Get { get: Get, page: Option<Page>, quorum: Option<bool> },
    /// A watch.
    Watch(Watch),
    /// A write.
    Write { write: Write, ttl: V2Ttl, quiet: bool },
}

impl KeyOperation {
    /// The write, if it is one.
    pub(crate) fn as_write(&self) -> Option<&Write> {
        match self {
            Self::Write { write, .. } => Some(write),
            Self::Get { .. } | Self::Watch(_) => None,
        }
    }

    /// How new the keys and the users must be for this operation, whose parameters are `form`.
    pub(crate) fn consistency(&self, form: &Form) -> Consistency {
        let is_local = self.as_write().is_none()
            && form.get_first("quorum").and_then(|text| parse_go_bool(text)) == Some(false);
        if is_local { Consistency::Serializable } else { Consistency::Linearizable }
    }

    /// The method's name in metrics.
    pub(crate) fn metric_label(&self, method: &Method) -> &'static str {
        match (self, method.as_str()) {
            (Self::Get { quorum: Some(true), .. }, "GET") => "QGET",
            (_, "PUT") => "PUT",
            (_, "POST") => "POST",
            (_, "DELETE") => "DELETE",
            (_, "HEAD") => "HEAD",
            _ => "GET",
        }
    }
}

/// The validated parameters.
#[allow(clippy::struct_excessive_bools, reason = "each is a request parameter")]
struct Params {
    prev_index: u64,
    wait_index: Option<u64>,
    prev_value: Bytes,
    prev_exist: Option<bool>,
    value: Bytes,
    ttl: V2Ttl,
    recursive: bool,
    sorted: bool,
    wait: bool,
    dir: bool,
    quorum: bool,
    stream: bool,
    refresh: bool,
    quiet: bool,
}

/// Parses a request for `key`.
pub(crate) fn parse(method: &Method, key: &str, form: &Form) -> Result<KeyOperation, RequestError> {
    let params = validate(method, form)?;
    let path = Path::clean(key);
    Ok(match method.as_str() {
        "PUT" => write_operation(&params, |params| write_for_put(path, params)),
        "POST" => write_operation(&params, |params| write_for_create(path, params, true)),
        "DELETE" => write_operation(&params, |params| write_for_delete(path, params)),
        _ => {
            let quorum = form.get_first("quorum").map(|_| params.quorum);
            if params.wait {
                if parse_flag(form, "hidden")? {
                    let cause =
                        "\"hidden\" cannot be used with \"wait\"; wait for a hidden key by its own path";
                    return Err(RequestError::new(209, cause));
                }
                let (recursive, stream, since) = (params.recursive, params.stream, params.wait_index);
                return Ok(KeyOperation::Watch(Watch { path, recursive, stream, since }));
            }
            let get = Get { path, recursive: params.recursive, sorted: params.sorted };
            KeyOperation::Get { page: parse_page(&get.path, form)?, get, quorum }
        }
    })
}

/// The checks are in etcd's order, because only the first error is reported.
fn validate(method: &Method, form: &Form) -> Result<Params, RequestError> {
    let value = form.get_first("value").cloned().unwrap_or_default();
    let prev_index = parse_number(form, "prevIndex", 203)?.unwrap_or(0);
    // Zero means that there is no index.
    let wait_index = parse_number(form, "waitIndex", 203)?.filter(|index| *index > 0);
    let recursive = parse_flag(form, "recursive")?;
    let sorted = parse_flag(form, "sorted")?;
    let wait = parse_flag(form, "wait")?;
    let dir = parse_flag(form, "dir")?;
    let quorum = parse_flag(form, "quorum")?;
    let stream = parse_flag(form, "stream")?;
    if wait && method != Method::GET {
        return Err(RequestError::new(209, "\"wait\" can only be used with GET requests"));
    }
    let prev_value = form.get_first("prevValue").cloned();
    if prev_value.as_ref().is_some_and(Bytes::is_empty) {
        return Err(RequestError::new(201, "\"prevValue\" cannot be empty"));
    }
    let quiet = parse_flag(form, "noValueOnSuccess")?;
    let seconds = match form.get_first("ttl") {
        Some(text) if !text.is_empty() => parse_number(form, "ttl", 202)?,
        _ => None,
    };
    let invalid = |name: &str| RequestError::new(209, format!("invalid value for {name}"));
    let optional = |name: &str| match form.get_first(name) {
        None => Ok(None),
        Some(text) => parse_go_bool(text).map(Some).ok_or_else(|| invalid(name)),
    };
    let prev_exist = optional("prevExist")?;
    let refresh = optional("refresh")?.unwrap_or(false);
    if refresh && !value.is_empty() {
        return Err(RequestError::new(211, "A value was provided on a refresh"));
    }
    if refresh && seconds.is_none() {
        return Err(RequestError::new(212, "No TTL value set"));
    }
    let prev_value = prev_value.unwrap_or_default();
    let ttl = seconds.map_or(V2Ttl::Never, V2Ttl::Seconds);
    Ok(Params {
        prev_index,
        wait_index,
        prev_value,
        prev_exist,
        value,
        ttl,
        recursive,
        sorted,
        wait,
        dir,
        quorum,
        stream,
        refresh,
        quiet,
    })
}

/// `limit`, `after`, `descending` and `hidden`, which etcd does not have. An empty `after` asks for the first page.
fn parse_page(directory: &Path, form: &Form) -> Result<Option<Page>, RequestError> {
    let (limit, after) = (parse_number(form, "limit", 209)?, form.get_first("after"));
    let (includes_hidden, is_descending) = (parse_flag(form, "hidden")?, parse_flag(form, "descending")?);
    let limit = match limit {
        None if after.is_none() && !includes_hidden && !is_descending => return Ok(None),
        Some(0) => return Err(RequestError::new(209, "invalid value for \"limit\"")),
        limit => limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX),
    };
    let name = after.filter(|key| !key.is_empty()).map_or(Some(""), |key| child_name(directory, key));
    let name = name.ok_or_else(|| {
        RequestError::new(209, "\"after\" must be the full key of a child of this directory")
    })?;
    Ok(Some(Page { after: name.to_owned(), limit, includes_hidden, is_descending }))
}

fn child_name<'a>(directory: &Path, key: &'a [u8]) -> Option<&'a str> {
    let (parent, name) = std::str::from_utf8(key).ok()?.rsplit_once('/')?;
    (Path::clean(parent) == *directory).then_some(name)
}

/// Whether a valid request needs the permission for everything below its key. Hidden children are shown only to a caller who
/// could read each of them by its path.
pub(crate) fn reaches_subtree(form: &Form) -> bool {
    ["recursive", "hidden"].into_iter().any(|name| parse_flag(form, name).unwrap_or(false))
}

pub(super) fn parse_number(form: &Form, name: &str, code: u16) -> Result<Option<u64>, RequestError> {
    let Some(text) = form.get_first(name) else { return Ok(None) };
    // Go accepts no sign here, but Rust accepts a plus.
    let digits = std::str::from_utf8(text).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    let number = digits.and_then(|digits| digits.parse().ok());
    number.map(Some).ok_or_else(|| RequestError::new(code, format!("invalid value for \"{name}\"")))
}

fn parse_flag(form: &Form, name: &str) -> Result<bool, RequestError> {
    let Some(text) = form.get_first(name) else { return Ok(false) };
    parse_go_bool(text).ok_or_else(|| RequestError::new(209, format!("invalid value for \"{name}\"")))
}

/// The booleans that Go accepts.
pub(super) fn parse_go_bool(text: &[u8]) -> Option<bool> {
    match text {
        b"1" | b"t" | b"T" | b"TRUE" | b"true" | b"True" => Some(true),
        b"0" | b"f" | b"F" | b"FALSE" | b"false" | b"False" => Some(false),
        _ => None,
    }
}

fn write_operation(params: &Params, select: impl FnOnce(&Params) -> Write) -> KeyOperation {
    KeyOperation::Write { write: select(params), ttl: params.ttl, quiet: params.quiet }
}

fn compare_condition(params: &Params) -> Condition {
    Condition {
        prev_value: (!params.prev_value.is_empty()).then(|| params.prev_value.clone()),
        prev_index: (params.prev_index > 0).then_some(params.prev_index),
    }
}

/// `prevExist=false` has priority over all other conditions.
fn write_for_put(path: Path, params: &Params) -> Write {
    let (condition, value, refresh) = (compare_condition(params), params.value.clone(), params.refresh);
    // The member sets the expiry with its own clock.
    let expiry = Expiry::Never;
    match params.prev_exist {
        Some(false) => write_for_create(path, params, false),
        _ if !condition.is_empty() => Write::CompareAndSwap { path, condition, value, expiry, refresh },
        Some(true) => Write::Update { path, value, expiry, refresh },
        None => Write::Set { path, value, dir: params.dir, expiry, refresh },
    }
}

fn write_for_create(path: Path, params: &Params, in_order: bool) -> Write {
    let (value, dir) = (params.value.clone(), params.dir);
    Write::Create { path, value, dir, expiry: Expiry::Never, in_order }
}

fn write_for_delete(path: Path, params: &Params) -> Write {
    let condition = compare_condition(params);
    if condition.is_empty() {
        Write::Delete { path, dir: params.dir, recursive: params.recursive }
    } else {
        Write::CompareAndDelete { path, condition }
    }
}

#[cfg(test)]
#[path = "params_tests.rs"]
mod tests;
