//! The cluster's members in v2: `/v2/members` and `/v2/machines`, with etcd's error texts.

use api::{ApiError, Caller, Consistency};
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use serde_json::Value;
use types::{MemberId, MemberRecord, MemberUrl, parse_urls};

use crate::body::receive::BodyError;
use crate::body::request::RequestBody;
use crate::body::text::TEXT_PLAIN;
use crate::body::{Body, text};
use crate::context::{Connection, GatewayState};
use crate::strict::vocabulary::Subject;
use crate::v2::error::{HttpError, json_response};
use crate::v2::hint;
use crate::v2::ignored::{self, JsonBody};
use crate::v2::response::{add_cluster_id, write_list, write_string};
use crate::v2::{JSON_BYTES_MAX, basic_auth, users};

fn no_such_member(id: &str) -> HttpError {
    HttpError::new(StatusCode::NOT_FOUND, format!("No such member: {id}"))
        .with_hint("end the path with the hexadecimal id that GET /v2/members shows")
}

/// Answers a request below `/v2/members`.
pub(crate) async fn handle(
    shared: &GatewayState,
    rest: &str,
    request: Request<()>,
    upload: &mut RequestBody,
    connection: &Connection,
) -> Response<Body> {
    if !shared.member.v2_enabled() {
        return text::not_found_with_hint(request.headers(), hint::DISABLED);
    }
    if !matches!(*request.method(), Method::GET | Method::POST | Method::DELETE | Method::PUT) {
        return text::method_not_allowed("GET,POST,DELETE,PUT");
    }
    let mut caller = Caller::PUBLIC.clone();
    if *request.method() != Method::GET {
        match basic_auth::root_caller(shared, request.headers(), connection).await {
            Ok(Some(root)) => caller = root,
            Ok(None) => return users::insufficient_credentials(shared, connection),
            Err(error) => return HttpError::internal(&error).into_response(),
        }
    }
    let rest = rest.strip_prefix('/').unwrap_or(rest);
    let (head, ()) = request.into_parts();
    // Without an id, methods that need one are not allowed.
    let lacks_id = rest.is_empty() && matches!(head.method, Method::PUT | Method::DELETE);
    let checked =
        ignored::check_admin_request(shared, &head, Subject::Members, head.method != Method::DELETE, upload)
            .await;
    if !lacks_id && let Err(error) = checked {
        return HttpError::from(error).into_response();
    }
    let mut response = match head.method {
        Method::GET => list_members_or_leader(shared, rest).await.unwrap_or_else(HttpError::into_response),
        Method::POST => {
            add(shared, &caller, &head.headers, upload).await.unwrap_or_else(HttpError::into_response)
        }
        _ if lacks_id => {
            let mut response = text::method_not_allowed("");
            response.headers_mut().remove(ALLOW);
            response
        }
        Method::PUT => update(shared, &caller, rest, &head.headers, upload)
            .await
            .unwrap_or_else(HttpError::into_response),
        _ => remove(shared, &caller, rest).await.unwrap_or_else(HttpError::into_response),
    };
    add_cluster_id(response.headers_mut(), shared.member.header().cluster);
    response
}

/// Answers `/v2/machines`: the client URLs of all members.
pub(crate) async fn handle_machines(shared: &GatewayState, method: &Method) -> Response<Body> {
    if !shared.member.v2_enabled() {
        return text::not_found();
    }
    if !matches!(*method, Method::GET | Method::HEAD) {
        return text::method_not_allowed("GET,HEAD");
    }
    // Serializable, so that it works without a leader.
    let members = shared.member.members(Caller::PUBLIC, Consistency::Serializable).await;
    let mut urls: Vec<String> = members.map_or_else(
        |_| Vec::new(),
        |reply| reply.body.into_iter().flat_map(|member| member.client_urls).collect(),
    );
    urls.sort_unstable();
    text::ok_response(TEXT_PLAIN, urls.join(", "))
}

async fn list_members_or_leader(shared: &GatewayState, rest: &str) -> Result<Response<Body>, HttpError> {
    if !matches!(rest, "" | "leader") {
        return Err(HttpError::new(StatusCode::NOT_FOUND, "Not found"));
    }
    let internal = |error: ApiError| HttpError::internal(&error);
    let members =
        shared.member.members(Caller::PUBLIC, Consistency::Serializable).await.map_err(internal)?.body;
    let mut text = String::new();
    if rest.is_empty() {
        text.push_str("{\"members\":");
        write_list(&mut text, &members, write_member);
        text.push('}');
    } else {
        let leader = shared.member.status(Caller::PUBLIC).await.map_err(internal)?.body.leader;
        let leader = members.iter().find(|member| member.id == leader);
        let election = || HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "During election");
        write_member(&mut text, leader.ok_or_else(election)?);
    }
    Ok(json_response(StatusCode::OK, text + "\n"))
}

async fn add(
    shared: &GatewayState,
    caller: &Caller,
    headers: &HeaderMap,
    upload: &mut RequestBody,
) -> Result<Response<Body>, HttpError> {
    let peer_urls = read_peer_urls(shared, headers, upload).await?;
    let conflict = |message| HttpError::new(StatusCode::CONFLICT, message);
    let added = shared.member.member_add(caller, peer_urls, false).await.map_err(|error| match error {
        ApiError::MemberExists => conflict("membership: ID exists"),
        ApiError::PeerUrlExists => conflict("membership: peerURL exists"),
        error => change_failed(&error),
    })?;
    let mut text = String::new();
    write_member(&mut text, &added.body.member);
    Ok(json_response(StatusCode::CREATED, text + "\n"))
}

async fn update(
    shared: &GatewayState,
    caller: &Caller,
    id: &str,
    headers: &HeaderMap,
    upload: &mut RequestBody,
) -> Result<Response<Body>, HttpError> {
    let known = parse_id(id)?;
    let peer_urls = read_peer_urls(shared, headers, upload).await?;
    shared.member.member_update(caller, known, peer_urls).await.map_err(|error| match error {
        ApiError::PeerUrlExists => HttpError::new(StatusCode::CONFLICT, "membership: peerURL exists"),
        ApiError::MemberNotFound => no_such_member(id),
        error => change_failed(&error),
    })?;
    Ok(no_content())
}

async fn remove(shared: &GatewayState, caller: &Caller, id: &str) -> Result<Response<Body>, HttpError> {
    shared.member.member_remove(caller, parse_id(id)?).await.map_err(|error| match error {
        ApiError::MemberRemoved => {
            HttpError::new(StatusCode::GONE, format!("Member permanently removed: {id}"))
        }
        ApiError::MemberNotFound => no_such_member(id),
        error => change_failed(&error),
    })?;
    Ok(no_content())
}

fn parse_id(id: &str) -> Result<MemberId, HttpError> {
    // Go does not accept a sign.
    let digits = id.chars().all(|char| char.is_ascii_hexdigit());
    let number = u64::from_str_radix(id, 16).ok().filter(|_| digits);
    number.map(MemberId).ok_or_else(|| no_such_member(id))
}

/// The peer URLs in a request's body.
async fn read_peer_urls(
    shared: &GatewayState,
    headers: &HeaderMap,
    upload: &mut RequestBody,
) -> Result<Vec<MemberUrl>, HttpError> {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let content_type = content_type.split(';').next().unwrap_or_default();
    if content_type != "application/json" {
        let message = format!("Bad Content-Type {content_type}, accept application/json");
        return Err(HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    let invalid = |message: String| HttpError::new(StatusCode::BAD_REQUEST, message);
    let body = upload.collect(JSON_BYTES_MAX, shared, || ()).await;
    let body = body.map_err(|error| {
        invalid(match error {
            BodyError::TooLarge => "http: request body too large".to_owned(),
            BodyError::TooSlow => "the body did not arrive in time".to_owned(),
            BodyError::TooMany => ApiError::TooManyRequests.text().to_owned(),
            BodyError::NoMemory => {
                crate::status::RpcError::no_memory(shared.scheduler.client_pool()).text.into_owned()
            }
            BodyError::Broken => "unexpected EOF".to_owned(),
        })
    })?;
    let invalid = |message: String| invalid(message).with_hint(hint::MEMBER_BODY);
    let value: Value = serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
    let texts = parse_peer_urls_field(value).map_err(invalid)?;
    ignored::check_json(JsonBody::Member, &body, &shared.strictness)?;
    parse_urls(texts.iter().map(String::as_str)).map_err(|error| invalid(error.to_string()))
}

/// The field `peerURLs`. As in Go, the case of its name is ignored, and `null` is an empty list.
fn parse_peer_urls_field(value: Value) -> Result<Vec<String>, String> {
    const OBJECT: &str = r#"struct { PeerURLs []string "json:\"peerURLs\"" }"#;
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Null => return Ok(Vec::new()),
        other => {
            return Err(format!(
                "json: cannot unmarshal {} into Go value of type {OBJECT}",
                json_type_name(&other)
            ));
        }
    };
    let mut named = fields.into_iter().filter(|(name, _)| name.eq_ignore_ascii_case("peerURLs"));
    let of_field = |value: &Value, wanted: &str| {
        format!(
            "json: cannot unmarshal {} into Go struct field .peerURLs of type {wanted}",
            json_type_name(value)
        )
    };
    match named.next_back().map(|(_, value)| value) {
        None | Some(Value::Null) => Ok(Vec::new()),
        Some(Value::Array(items)) => items
            .into_iter()
            .map(|item| match item {
                Value::String(text) => Ok(text),
                Value::Null => Ok(String::new()),
                other => Err(of_field(&other, "string")),
            })
            .collect(),
        Some(other) => Err(of_field(&other, "[]string")),
    }
}

fn json_type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn write_member(out: &mut String, member: &MemberRecord) {
    out.push_str("{\"id\":\"");
    out.push_str(&member.id.to_string());
    out.push_str("\",\"name\":");
    write_string(out, member.name.as_bytes());
    out.push_str(",\"peerURLs\":");
    write_list(out, &member.peer_urls, |out, url| write_string(out, url.as_bytes()));
    out.push_str(",\"clientURLs\":");
    write_list(out, &member.client_urls, |out, url| write_string(out, url.as_bytes()));
    out.push('}');
}

fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// etcd names the cause only in its log.
fn change_failed(error: &ApiError) -> HttpError {
    if error.is_denial() {
        return HttpError::internal(error);
    }
    let is_conflict = matches!(error, ApiError::LoopbackPeerUrl(_));
    HttpError::new(
        if is_conflict { StatusCode::CONFLICT } else { StatusCode::INTERNAL_SERVER_ERROR },
        error.text(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_body_is_parsed_like_go() {
        let check = |text: &str, expect: Result<&[&str], &str>| {
            let value = serde_json::from_str(text).expect("JSON");
            let urls = parse_peer_urls_field(value);
            let urls = urls.as_deref().map(|urls| urls.iter().map(String::as_str).collect::<Vec<_>>());
            assert_eq!(urls.as_deref().map_err(|error| error.as_str()), expect, "{text}");
        };
        check(r#"{"peerURLs":["a","b"]}"#, Ok(&["a", "b"]));
        check(r#"{"PEERurls":["a"],"other":1}"#, Ok(&["a"]));
        check("null", Ok(&[]));
        check("{}", Ok(&[]));
        check(r#"{"peerURLs":null}"#, Ok(&[]));
        let of_type = |kind: &str, field: &str, wanted: &str| {
            format!("json: cannot unmarshal {kind} into Go {field} of type {wanted}")
        };
        check(r#"{"peerURLs":"x"}"#, Err(&of_type("string", "struct field .peerURLs", "[]string")));
        check(r#"{"peerURLs":[1]}"#, Err(&of_type("number", "struct field .peerURLs", "string")));
        let object = r#"struct { PeerURLs []string "json:\"peerURLs\"" }"#;
        check("[]", Err(&of_type("array", "value", object)));
    }

    #[test]
    fn member_id_must_be_hexadecimal() {
        let id = |text| parse_id(text).map(|id| id.0).ok();
        assert_eq!(id("8e9e05c52164694d"), Some(0x8e9e_05c5_2164_694d));
        assert_eq!(id("00A"), Some(10));
        for text in ["", "x", "+1", "-1", "1/", "18e9e05c52164694d"] {
            assert_eq!(id(text), None, "{text}");
        }
    }
}
