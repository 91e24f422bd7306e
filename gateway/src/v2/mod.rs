//! The v2 API over HTTP: the keyspace at `/v2/keys`, members, users and statistics.

pub(crate) mod audit;
pub(crate) mod auth_json;
pub(crate) mod basic_auth;
pub(crate) mod error;
pub(crate) mod form;
pub(crate) mod hint;
mod ignored;
mod key_access;
pub(crate) mod key_stats;
mod large_event;
mod listing;
pub(crate) mod members;
pub(crate) mod params;
pub(crate) mod response;
pub(crate) mod stats;
mod user_list;
pub(crate) mod users;
pub(crate) mod watch;

use std::sync::Arc;

use api::{ApiError, Consistency, V2Reply, V2Ttl};
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, request};
use types::v2::{Get, Page, Path, V2Error, Watch, Write};

use crate::body::receive::BodyError;
use crate::body::request::RequestBody;
use crate::body::{Body, text};
use crate::context::measured_call::MeasuredV2Call;
use crate::context::{Connection, GatewayState};
use crate::shutdown::Shutdown;

use form::{Form, MediaType};
use ignored::ValuelessWrite;
use key_access::KeyClient;
use listing::PageEnd;
use params::{KeyOperation, RequestError};
use watch::Watcher;

/// The maximum size of a JSON body. Parsed, it needs up to seventy times as much memory.
const JSON_BYTES_MAX: usize = 256 * 1024;

/// Answers a request for `key`, which is the path below `/v2/keys`.
pub(crate) async fn handle_keys(
    shared: &Arc<GatewayState>,
    key: &str,
    request: Request<()>,
    upload: &mut RequestBody,
    connection: &Connection,
    shutdown: &Shutdown,
) -> Response<Body> {
    if !shared.member.v2_enabled() {
        return text::not_found_with_hint(request.headers(), hint::DISABLED);
    }
    let (head, ()) = request.into_parts();
    let method = &head.method;
    if !matches!(method.as_str(), "HEAD" | "GET" | "PUT" | "POST" | "DELETE") {
        return text::method_not_allowed("HEAD,GET,PUT,POST,DELETE");
    }
    shared.metrics.v2.received_bytes.increment((key.len() + head.uri.query().map_or(0, str::len)) as u64);
    // Errors in the request are reported before missing permissions.
    let form = match read_form(shared, &head, upload).await {
        Ok(form) => form,
        Err(error) => {
            let refusal = error.to_rpc_error(shared);
            return text::error_response(http::StatusCode::SERVICE_UNAVAILABLE, &refusal.text);
        }
    };
    let parsed = form.and_then(|form| {
        let operation = params::parse(method, key, &form)?;
        ignored::check_parameters(method, &form, &shared.strictness)?;
        Ok((operation, form))
    });
    let (operation, form) = match parsed {
        Ok(parsed) => parsed,
        Err(invalid) => return error_response(shared, invalid),
    };
    if let KeyOperation::Write { ttl: V2Ttl::Seconds(seconds), .. } = &operation {
        ::audit::with_current(|entry| entry.add_number("ttl", i64::try_from(*seconds).unwrap_or(i64::MAX)));
    }
    let (recursive, consistency) = (params::reaches_subtree(&form), operation.consistency(&form));
    let mut client = KeyClient::new(shared, (&head.headers, connection), key, recursive, consistency);
    match client.authorize(operation.as_write()).await {
        Ok(true) => {}
        Ok(false) => return insufficient_credentials(shared, connection),
        Err(error) => return error_response(shared, RequestError::new(300, error.text())),
    }
    if let Some(valueless) = ValuelessWrite::of(&operation, &form, &head.headers)
        // Boxed, so that other requests need no memory for it.
        && let Some(refusal) = Box::pin(check_valueless_write(shared, &client, operation.as_write(), valueless)).await
    {
        return refusal;
    }
    admission::Request::with_current(|request| {
        request.set_usage_prefix(admission::KeyPrefix::from_v2_path(key));
    });
    if !matches!(operation, KeyOperation::Watch(_)) {
        shared.metrics.v2.count_received_request(operation.metric_label(method));
    }
    let reader = || Watcher {
        shared: Arc::clone(shared),
        access: client.wait_access(),
        record: ::audit::current(),
        request: admission::Request::current(),
        wants_progress: head.headers.contains_key(watch::PROGRESS_HEADER),
    };
    let mut response = execute_key_operation(shared, method, &client, operation, reader, shutdown).await;
    if response.status() == http::StatusCode::NOT_FOUND && text::is_from_curl(&head.headers) {
        let caller = basic_auth::identify_caller(&head.headers, connection);
        let is_in_v3 = shared.member.is_v2_path_in_v3(caller, Path::clean(key)).await;
        hint::attach(&mut response, is_in_v3.then_some(hint::KEY_IN_V3));
    }
    response
}

/// The answer to a write that must not be executed, because it would destroy a value by mistake.
async fn check_valueless_write(
    shared: &GatewayState,
    client: &KeyClient<'_>,
    write: Option<&Write>,
    valueless: ValuelessWrite<'_>,
) -> Option<Response<Body>> {
    let get = Get { path: valueless.path.clone(), recursive: false, sorted: false };
    let look_up = async {
        let (found, _) =
            shared.member.v2_get(get, Page::new(String::new(), 1), Consistency::Linearizable).await?;
        Ok::<_, ApiError>(client.permits_node(write, &found).await?.then_some(found))
    };
    match look_up.await {
        Ok(Some(found)) => {
            let refusal = valueless.check(&found.result.ok()?.node, &shared.strictness).err()?;
            Some(error_response(shared, refusal.into()))
        }
        Ok(None) => Some(insufficient_credentials(shared, client.connection)),
        Err(error) => Some(response::api_error_response(shared.member.header().cluster, &error, false)),
    }
}

fn insufficient_credentials(shared: &GatewayState, connection: &Connection) -> Response<Body> {
    let denial = error_response(shared, RequestError::new(110, "Insufficient credentials"));
    basic_auth::explain_denial(shared, connection, denial)
}

/// Answers a request whose path is not UTF-8. Keys are text here; etcd accepts any bytes, but returns them incorrectly.
pub(crate) fn handle_non_utf8_path(shared: &GatewayState, path: &[u8]) -> Response<Body> {
    if path.starts_with(b"/v2/keys/") && shared.member.v2_enabled() {
        error_response(shared, RequestError::new(209, "the key is not UTF-8"))
    } else {
        text::not_found()
    }
}

/// The parameters of the body and the query. The outer error is one after which the same request can succeed.
///
/// As in etcd, the body of a PUT or POST comes first. etcd does not read that of a DELETE, and so drops a condition in it.
async fn read_form(
    shared: &GatewayState,
    head: &request::Parts,
    upload: &mut RequestBody,
) -> Result<Result<Form, RequestError>, BodyError> {
    let (mut of_body, mut error) = (Form::default(), None);
    let is_deletion = head.method == Method::DELETE;
    if matches!(head.method, Method::PUT | Method::POST) || (is_deletion && upload.is_unread()) {
        let header = head.headers.get(CONTENT_TYPE).map(http::HeaderValue::as_bytes);
        let (media_type, bad_type) = MediaType::parse(header);
        error = bad_type.filter(|_| !is_deletion).map(str::to_owned);
        if media_type == MediaType::Form {
            let (form, bad_body) = read_body(shared, upload, is_deletion).await?;
            of_body = form;
            error = error.or(bad_body);
        }
    }
    if error.is_none() {
        error = ignored::check_no_key_body(shared, &head.method, upload).await.err().map(|unread| unread.0);
    }
    let (of_query, bad_query) = Form::parse(head.uri.query().unwrap_or_default().as_bytes());
    let (mut form, second) = if is_deletion { (of_query, of_body) } else { (of_body, of_query) };
    form.append(second);
    Ok(error.or(bad_query).map_or(Ok(form), |cause| Err(RequestError::new(210, cause))))
}

async fn read_body(
    shared: &GatewayState,
    upload: &mut RequestBody,
    is_deletion: bool,
) -> Result<(Form, Option<String>), BodyError> {
    let cause = match upload.collect(shared.limits.body_bytes_max, shared, || ()).await {
        Ok(body) => {
            shared.metrics.v2.received_bytes.increment(body.len() as u64);
            return Ok(Form::parse(if is_deletion && ignored::is_empty_json(&body) { b"" } else { &body }));
        }
        Err(BodyError::TooLarge) => "http: POST too large",
        Err(error @ (BodyError::TooSlow | BodyError::TooMany | BodyError::NoMemory)) => return Err(error),
        Err(BodyError::Broken) => "unexpected EOF",
    };
    Ok((Form::default(), Some(cause.to_owned())))
}

/// `reader` is only called for watches.
async fn execute_key_operation(
    shared: &GatewayState,
    method: &Method,
    client: &KeyClient<'_>,
    operation: KeyOperation,
    reader: impl FnOnce() -> Watcher,
    shutdown: &Shutdown,
) -> Response<Body> {
    let name = operation.metric_label(method);
    let measured;
    let response = match operation {
        KeyOperation::Watch(watch) => return start_watch(shared, client, watch, reader(), shutdown).await,
        KeyOperation::Get { get, page, .. } => {
            measured = MeasuredV2Call::start(shared, name);
            match read(shared, client, get, page).await {
                Ok(Some((reply, page_end))) => response::event_response(shared, reply, false, page_end).await,
                Ok(None) => Ok(insufficient_credentials(shared, client.connection)),
                Err(error) => Err(error),
            }
            .map_err(|error| listing::explain_refusal(shared, error))
        }
        KeyOperation::Write { write, ttl, quiet } => {
            measured = MeasuredV2Call::start(shared, name);
            match shared.member.v2_write(&client.writer(&write), write, ttl).await {
                Ok(mut reply) => {
                    client.hide_previous_value(&mut reply).await;
                    response::event_response(shared, reply, quiet, None).await
                }
                Err(ApiError::PermissionDenied) => Ok(insufficient_credentials(shared, client.connection)),
                Err(error) => Err(error),
            }
        }
    };
    let response = response.unwrap_or_else(|error| {
        response::api_error_response(shared.member.header().cluster, &error, !method.is_safe())
    });
    measured.end(response.status());
    shared.metrics.v2.sent_bytes.increment(response.body().len() as u64);
    response
}

/// `None` if the client may not see the result.
async fn read(
    shared: &GatewayState,
    client: &KeyClient<'_>,
    get: Get,
    page: Option<Page>,
) -> Result<Option<(V2Reply, Option<PageEnd>)>, ApiError> {
    let includes_hidden = page.as_ref().map(|page| page.includes_hidden);
    let is_page = page.as_ref().is_some_and(|page| !page.includes_hidden || *page != page.for_subtree());
    let (reply, has_more) = shared.member.v2_get(get, page.unwrap_or(Page::ALL), client.consistency).await?;
    if !client.permits_node(None, &reply).await? {
        return Ok(None);
    }
    let has_more = is_page.then_some(has_more);
    Ok(Some((reply, includes_hidden.map(|includes_hidden| PageEnd { has_more, includes_hidden }))))
}

fn error_response(shared: &GatewayState, RequestError { code, cause }: RequestError) -> Response<Body> {
    response::error_response(shared.member.header().cluster, &V2Error { code, cause, index: 0 })
}

async fn start_watch(
    shared: &GatewayState,
    client: &KeyClient<'_>,
    watch: Watch,
    reader: Watcher,
    shutdown: &Shutdown,
) -> Response<Body> {
    let cluster = shared.member.header().cluster;
    let is_stream = watch.stream;
    // The start comes first, so that a member without a leader refuses at once.
    let start = async {
        let started = shared.member.v2_watch(watch).await?;
        Ok::<_, ApiError>(client.permits_wait().await?.then_some(started))
    };
    let failure = match start.await {
        Ok(Some(Ok(watching))) => {
            ::audit::with_current(::audit::Entry::report_start);
            return watch::watch_response(cluster, watching, is_stream, reader, shutdown);
        }
        Ok(Some(Err(error))) => response::error_response(cluster, &error),
        Ok(None) => insufficient_credentials(shared, client.connection),
        Err(error) => response::api_error_response(cluster, &error, false),
    };
    shared.metrics.v2.count_failure("GET", failure.status());
    failure
}
