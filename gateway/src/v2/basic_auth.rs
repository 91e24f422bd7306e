//! Authentication and authorization for v2: HTTP basic authentication, as parsed by Go.
//!
//! INVARIANT: while authentication is disabled and not required, no password is compared.

use std::net::IpAddr;

use api::{ApiError, Caller, V2Auth, V2Caller};
use http::header::AUTHORIZATION;
use http::{HeaderMap, Response};
use parking_lot::Mutex;
use types::Secret;
use types::v2auth::Access;

use crate::body::Body;
use crate::context::{Connection, GatewayState};
use crate::v2::hint;

/// The console sends its v3 login here, because a proxy may want `Authorization` for its own.
const TOKEN_HEADER: &str = "grpc-metadata-token";

/// The log names so many addresses whose v2 requests were refused because of v3's users.
const LOGGED_CLIENTS_MAX: usize = 32;

/// `None` while every request is permitted.
pub(crate) fn active_auth(shared: &GatewayState) -> Option<&dyn V2Auth> {
    shared.member.v2_auth().filter(|auth| auth.is_enabled() || auth.is_required())
}

/// Whether a request with these headers is allowed on this connection. `access` is only called if authentication is
/// enabled or required.
pub(crate) async fn is_request_permitted(
    shared: &GatewayState,
    headers: &HeaderMap,
    connection: &Connection,
    access: impl FnOnce() -> Access,
) -> Result<bool, ApiError> {
    match active_auth(shared) {
        Some(auth) => auth.permits(identify_caller(headers, connection), access()).await,
        None => Ok(true),
    }
}

/// A root of v2 as the caller of a change that v3 checks again, but only by its name. `None` if the client is no root.
pub(crate) async fn root_caller(
    shared: &GatewayState,
    headers: &HeaderMap,
    connection: &Connection,
) -> Result<Option<Caller>, ApiError> {
    let (anonymous, caller) = (Caller::PUBLIC.clone(), identify_caller(headers, connection));
    // A cluster without users reports some mistakes also without a quorum. The member refuses a guest once it has caught up.
    if let Some(auth) =
        shared.member.v2_auth().filter(|auth| auth.is_enabled() || !matches!(caller, V2Caller::Guest))
    {
        auth.catch_up().await?;
    }
    let Some(auth) = active_auth(shared) else { return Ok(Some(anonymous)) };
    // If each API has its own users, a name of v2 proves nothing in v3.
    let has_two_sets = || shared.member.auth_enabled() && !auth.follows_v3();
    let had_two_sets = has_two_sets();
    if !auth.permits(caller.clone(), Access::Root).await? {
        return Ok(None);
    }
    let (token, peer_name) = match caller {
        _ if had_two_sets || has_two_sets() => return Ok(Some(anonymous)),
        V2Caller::Password { name, .. } | V2Caller::Certificate(name) => (None, Some(name.into())),
        V2Caller::Token(token) => (Some(token), None),
        V2Caller::Guest | V2Caller::Unreadable => (None, None),
    };
    Ok(Some(Caller { token, peer_name, address: connection.address, is_public: false }))
}

/// Adds the cause to a refusal for lack of permission, if that cause is the authentication of v3.
pub(crate) fn explain_denial(
    shared: &GatewayState,
    connection: &Connection,
    mut denial: Response<Body>,
) -> Response<Body> {
    // Scripts probe whether v2 is closed, so the first refusal may not be that of a real client.
    static LOGGED: Mutex<Vec<Option<IpAddr>>> = Mutex::new(Vec::new());
    if shared.member.v2_auth().is_some_and(V2Auth::follows_v3) {
        hint::attach(&mut denial, Some(hint::V3_LOGIN));
        let mut logged = LOGGED.lock();
        if logged.len() < LOGGED_CLIENTS_MAX && !logged.contains(&connection.address) {
            logged.push(connection.address);
            tracing::warn!(
                client = connection.address.map(tracing::field::display),
                "refused a v2 request, because v3's authentication also protects v2: give the client a v3 user, or open its \
                 prefix with `kvorumctl user setup --anonymous`; further refusals of this client are not logged"
            );
        }
    }
    denial
}

pub(crate) fn identify_caller(headers: &HeaderMap, connection: &Connection) -> V2Caller {
    if let Some(token) = headers.get(TOKEN_HEADER) {
        return V2Caller::Token(Secret::new(token.as_bytes()));
    }
    let header = headers.get(AUTHORIZATION).map(|value| value.as_bytes().trim_ascii());
    if let Some(header) = header.filter(|header| !header.is_empty()) {
        return V2Caller::from_authorization(header, connection.address);
    }
    let certified = connection.peer_name.as_deref();
    certified.map_or(V2Caller::Guest, |name| V2Caller::Certificate(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn basic_credentials_are_parsed_like_go() {
        let check = |header: &[u8], expect: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, HeaderValue::from_bytes(header).expect("a header"));
            let connection = Connection { peer_name: Some("cn".into()), ..Connection::default() };
            let shown = match identify_caller(&headers, &connection) {
                V2Caller::Guest => "guest".to_owned(),
                V2Caller::Password { name, password, .. } => {
                    format!("{name} {}", password.expose().escape_ascii())
                }
                V2Caller::Certificate(name) => format!("certificate of {name}"),
                V2Caller::Token(_) | V2Caller::Unreadable => "unreadable".to_owned(),
            };
            assert_eq!(shown, expect, "{}", header.escape_ascii());
        };
        check(b"Basic cm9vdDpwdw==", "root pw");
        check(b"bAsIc cm9vdDpwdw==", "root pw");
        check(b"Basic cm9vdDpwOnc=", "root p:w");
        check(b"Basic OnB3", " pw");
        check(b"Basic cm9vdDo=", "root ");
        check(b"Basic cm9vdA==", "unreadable");
        check(b"Basic cm9vdDpwdw", "unreadable");
        check(b"Basic  cm9vdDpwdw==", "unreadable");
        check(b"Basic", "unreadable");
        check(b"Bearer cm9vdDpwdw==", "unreadable");
        check(b"\xe4", "unreadable");
        check(b"", "certificate of cn");
    }
}
