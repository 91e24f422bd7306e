//! `/v2/auth`: the state of authentication, users and roles, with etcd's error texts.

use api::{ApiError, V2Auth, V2AuthRead, V2Caller};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use types::Secret;
use types::v2auth::{Access, Change, ChangeResult, Role, V2AuthError};

use crate::body::receive::BodyError;
use crate::body::request::RequestBody;
use crate::body::{Body, text};
use crate::context::{Connection, GatewayState};
use crate::status::RpcError;
use crate::strict::vocabulary::Subject;
use crate::v2::auth_json::{RoleRequest, UserRequest, write_role, write_user};
use crate::v2::error::{HttpError, json_response};
use crate::v2::hint;
use crate::v2::ignored::{self, JsonBody};
use crate::v2::{JSON_BYTES_MAX, basic_auth, response, user_list};

/// The subject of a request.
enum AuthResource {
    Enabled,
    Users,
    User(String),
    Roles,
    Role(String),
    /// A path with too many components.
    Invalid,
}

/// Answers a request below `/v2/auth/`.
pub(crate) async fn handle(
    shared: &GatewayState,
    rest: &str,
    request: Request<()>,
    upload: &mut RequestBody,
    connection: &Connection,
) -> Response<Body> {
    let (Some(subject), Some(auth)) = (parse_resource(rest), shared.member.v2_auth()) else {
        return text::not_found();
    };
    if !shared.member.v2_enabled() {
        return text::not_found();
    }
    let (head, ()) = request.into_parts();
    let method = &head.method;
    let allowed = match subject {
        AuthResource::Invalid => return bad_request("Invalid path").into_response(),
        AuthResource::Users | AuthResource::Roles => "GET",
        AuthResource::Enabled | AuthResource::User(_) | AuthResource::Role(_) => "GET,PUT,DELETE",
    };
    if !allowed.split(',').any(|allowed| method == allowed) {
        return text::method_not_allowed(allowed);
    }
    // Everybody can check whether authentication is enabled.
    let is_open = matches!(subject, AuthResource::Enabled) && method == Method::GET;
    // The body comes first, because users can change while a slow one arrives.
    let has_body = method == Method::PUT && !matches!(subject, AuthResource::Enabled);
    let body = if has_body { read_body(shared, upload).await } else { Ok(Bytes::new()) };
    let checked = ignored::check_admin_request(shared, &head, Subject::Users, has_body, upload).await;
    // A read shows this member's own users, so they decide about it too.
    if method != Method::GET
        && let Err(error) = auth.catch_up().await
    {
        return HttpError::internal(&error).into_response();
    }
    if !is_open {
        match basic_auth::is_request_permitted(shared, &head.headers, connection, || Access::Root).await {
            Ok(true) => {}
            Ok(false) => return insufficient_credentials(shared, connection),
            Err(error) => return HttpError::internal(&error).into_response(),
        }
    }
    if let Err(error) = checked {
        return HttpError::from(error).into_response();
    }
    let caller = basic_auth::identify_caller(&head.headers, connection);
    let done = match *method {
        Method::GET => handle_get(shared, auth, &subject).await,
        Method::PUT => handle_put(shared, auth, caller, subject, body).await,
        _ => handle_delete(auth, caller, subject).await,
    };
    let mut response = done.unwrap_or_else(HttpError::into_response);
    response::add_cluster_id(response.headers_mut(), shared.member.header().cluster);
    // A tool that works on both APIs asks here first, and must know which keys they share.
    if is_open && let Some(prefix) = shared.member.v2_bridge_prefix() {
        let encoded = HeaderValue::try_from(utf8_percent_encode(prefix, NON_ALPHANUMERIC).to_string());
        response.headers_mut().insert("x-kvorum-v2-bridge-prefix", encoded.expect("it is ASCII"));
    }
    response
}

/// The caller is not authenticated, or does not have the permission.
pub(crate) fn insufficient_credentials(shared: &GatewayState, connection: &Connection) -> Response<Body> {
    basic_auth::explain_denial(shared, connection, unauthorized().into_response())
}

fn unauthorized() -> HttpError {
    HttpError::new(StatusCode::UNAUTHORIZED, "Insufficient credentials")
}

fn parse_resource(rest: &str) -> Option<AuthResource> {
    if rest == "enable" {
        return Some(AuthResource::Enabled);
    }
    let mut chunks = rest.split('/');
    let (kind, name, more) = (chunks.next()?, chunks.next().unwrap_or_default(), chunks.next());
    // A trailing slash is ignored.
    let is_deeper = more.is_some_and(|more| !more.is_empty()) || chunks.next().is_some();
    Some(match (kind, name) {
        ("users" | "roles", _) if is_deeper => AuthResource::Invalid,
        ("users", "") => AuthResource::Users,
        ("users", name) => AuthResource::User(name.to_owned()),
        ("roles", "") => AuthResource::Roles,
        ("roles", name) => AuthResource::Role(name.to_owned()),
        _ => return None,
    })
}

async fn handle_get(
    shared: &GatewayState,
    auth: &dyn V2Auth,
    subject: &AuthResource,
) -> Result<Response<Body>, HttpError> {
    let missing = |what: &str, name: &str| {
        HttpError::new(StatusCode::NOT_FOUND, format!("auth: {what} {name} does not exist."))
    };
    let internal = |error| HttpError::of_read(&error);
    let mut text = String::new();
    match subject {
        AuthResource::Enabled if auth.follows_v3() => text.push_str(r#"{"enabled":true,"users":"v3"}"#),
        AuthResource::Enabled if auth.is_enabled() => text.push_str(r#"{"enabled":true,"users":"v2"}"#),
        AuthResource::Enabled => text.push_str(r#"{"enabled":false}"#),
        AuthResource::Users => {
            auth.reserve_response(V2AuthRead::Users).await.map_err(internal)?;
            let none = json_response(StatusCode::OK, "{\"users\":null}\n".to_owned());
            return Ok(none.map(|none| user_list::all_users(shared, auth).unwrap_or(none)));
        }
        AuthResource::User(name) => {
            auth.reserve_response(V2AuthRead::User(name)).await.map_err(internal)?;
            let user = auth.user(name).ok_or_else(|| missing("User", name))?;
            let body = user_list::one_user(shared, auth, &user).map_err(|role| missing("Role", role))?;
            return Ok(json_response(StatusCode::OK, text).map(|_| body));
        }
        AuthResource::Roles => {
            auth.reserve_response(V2AuthRead::Roles).await.map_err(internal)?;
            text.push_str("{\"roles\":");
            write_list(&mut text, &auth.roles(), write_role);
            text.push('}');
        }
        AuthResource::Role(name) => {
            auth.reserve_response(V2AuthRead::Role(name)).await.map_err(internal)?;
            write_role(&mut text, &auth.role(name).ok_or_else(|| missing("Role", name))?);
        }
        AuthResource::Invalid => {}
    }
    Ok(json_response(StatusCode::OK, text + "\n"))
}

async fn read_body(shared: &GatewayState, upload: &mut RequestBody) -> Result<Bytes, HttpError> {
    upload.collect(JSON_BYTES_MAX, shared, || ()).await.map_err(|error| match error {
        BodyError::TooMany => HttpError::internal(&ApiError::TooManyRequests),
        BodyError::TooLarge => bad_request("http: request body too large"),
        BodyError::NoMemory => {
            let refusal = RpcError::no_memory(shared.scheduler.client_pool());
            HttpError::new(StatusCode::SERVICE_UNAVAILABLE, refusal.text)
        }
        _ => bad_request("Invalid JSON in request body."),
    })
}

async fn handle_put(
    shared: &GatewayState,
    auth: &dyn V2Auth,
    caller: V2Caller,
    subject: AuthResource,
    body: Result<Bytes, HttpError>,
) -> Result<Response<Body>, HttpError> {
    let (change, password, status) = match subject {
        AuthResource::User(name) => {
            let body = body?;
            let request = UserRequest::parse(&body)
                .ok_or_else(|| bad_request("Invalid JSON in request body.").with_hint(hint::USER_BODY))?;
            ignored::check_json(JsonBody::User, &body, &shared.strictness)?;
            let (change, password) = change_from_user_request(&name, request)?;
            (change, password, StatusCode::OK)
        }
        AuthResource::Role(name) => {
            let body = body?;
            let request = RoleRequest::parse(&body)
                .ok_or_else(|| bad_request("Invalid JSON in request body.").with_hint(hint::ROLE_BODY))?;
            ignored::check_json(JsonBody::Role, &body, &shared.strictness)?;
            let change = change_from_role_request(&name, request)?;
            let creates = matches!(change, Change::CreateRole(_));
            (change, None, if creates { StatusCode::CREATED } else { StatusCode::OK })
        }
        _ => (Change::Enable, None, StatusCode::OK),
    };
    let changed = apply_change(auth, caller, change, password).await?;
    let mut text = String::new();
    Ok(match changed {
        ChangeResult::User { user, created } => {
            write_user(&mut text, &user);
            json_response(if created { StatusCode::CREATED } else { status }, text + "\n")
        }
        ChangeResult::Role(role) => {
            write_role(&mut text, &role);
            json_response(status, text + "\n")
        }
        ChangeResult::Done => json_response(status, text),
    })
}

fn change_from_user_request(name: &str, request: UserRequest) -> Result<(Change, Option<Secret>), HttpError> {
    let UserRequest { user, password, roles, grant, revoke } = request;
    if user != name {
        return Err(bad_request("User JSON name does not match the name in the URL"));
    }
    let (name, hash) = (user, None);
    let listed = roles.is_some();
    let roles = roles.unwrap_or_default();
    let change = match (roles.is_empty(), grant.is_empty() && revoke.is_empty()) {
        (true, true) => Change::PutUser { name, hash, listed },
        (false, true) => Change::CreateUser { name, hash, roles },
        (true, false) => Change::UpdateUser { name, hash, grant, revoke },
        (false, false) => return Err(bad_request("User JSON contains both roles and grant/revoke")),
    };
    Ok((change, password))
}

fn change_from_role_request(name: &str, request: RoleRequest) -> Result<Change, HttpError> {
    let RoleRequest { role, permissions, grant, revoke } = request;
    if role != name {
        return Err(bad_request("Role JSON name does not match the name in the URL"));
    }
    let changes =
        |rights: &Option<_>| rights.as_ref().is_some_and(|rights| !types::v2auth::Rights::is_empty(rights));
    if !changes(&grant) && !changes(&revoke) {
        return Ok(Change::CreateRole(Role { name: role, rights: permissions }));
    }
    if !permissions.is_empty() {
        return Err(bad_request("Role JSON contains both permissions and grant/revoke"));
    }
    Ok(Change::UpdateRole { name: role, grant, revoke })
}

async fn handle_delete(
    auth: &dyn V2Auth,
    caller: V2Caller,
    subject: AuthResource,
) -> Result<Response<Body>, HttpError> {
    let change = match subject {
        AuthResource::User(name) => Change::DeleteUser(name),
        AuthResource::Role(name) => Change::DeleteRole(name),
        _ => Change::Disable,
    };
    apply_change(auth, caller, change, None).await?;
    Ok(json_response(StatusCode::OK, String::new()))
}

async fn apply_change(
    auth: &dyn V2Auth,
    caller: V2Caller,
    change: Change,
    password: Option<Secret>,
) -> Result<ChangeResult, HttpError> {
    audit::with_current(|entry| crate::v2::audit::describe_change(entry, &change));
    let done = auth.change(caller, change, password).await.map_err(|error| match error {
        ApiError::PermissionDenied => unauthorized(),
        error => HttpError::internal(&error),
    })?;
    done.map_err(|error| {
        let refusal = HttpError::new(http_status(&error), error.to_string());
        if error == V2AuthError::AlreadyDisabled && auth.follows_v3() {
            refusal.with_hint(hint::FOLLOWS_V3)
        } else {
            refusal
        }
    })
}

fn http_status(error: &V2AuthError) -> StatusCode {
    match error {
        V2AuthError::NoUserToUpdate(_)
        | V2AuthError::NoUserToDelete(_)
        | V2AuthError::NoRoleToUpdate(_)
        | V2AuthError::NoRoleToDelete(_) => StatusCode::NOT_FOUND,
        V2AuthError::NoPassword(_) | V2AuthError::SameUser | V2AuthError::SameRole => StatusCode::BAD_REQUEST,
        V2AuthError::RootStays | V2AuthError::RootRole | V2AuthError::TooMany | V2AuthError::FollowsV3 => {
            StatusCode::FORBIDDEN
        }
        _ => StatusCode::CONFLICT,
    }
}

/// Go encodes an empty list as `null`.
fn write_list<T>(out: &mut String, items: &[T], write: impl Fn(&mut String, &T)) {
    if items.is_empty() {
        return out.push_str("null");
    }
    response::write_list(out, items, write);
}

fn bad_request(message: &str) -> HttpError {
    HttpError::new(StatusCode::BAD_REQUEST, message)
}
