//! Authentication and authorization for v2: HTTP basic authentication, as parsed by Go.
//!
//! INVARIANT: while authentication is disabled and not required, only that state is checked.

use api::{ApiError, V2Caller};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use types::v2auth::Access;

use crate::context::{Connection, GatewayState};

/// The credentials and the requested access of a request that runs for a long time.
pub(crate) struct AccessCheck {
    caller: V2Caller,
    access: Access,
}

impl AccessCheck {
    /// Creates the claim of a request with these headers on this connection.
    pub(crate) fn new(headers: &HeaderMap, connection: &Connection, access: Access) -> Self {
        Self { caller: identify_caller(headers, connection), access }
    }

    /// Whether the access is currently allowed.
    pub(crate) async fn is_allowed(&self, shared: &GatewayState) -> bool {
        match shared.member.v2_auth() {
            Some(auth) if auth.is_enabled() || auth.is_required() => {
                auth.permits(self.caller.clone(), self.access.clone()).await.unwrap_or(false)
            }
            _ => true,
        }
    }
}

/// Whether a request with these headers is allowed on this connection. `access` is only called if authentication is
/// enabled or required.
pub(crate) async fn is_request_permitted(
    shared: &GatewayState,
    headers: &HeaderMap,
    connection: &Connection,
    access: impl FnOnce() -> Access,
) -> Result<bool, ApiError> {
    match shared.member.v2_auth() {
        Some(auth) if auth.is_enabled() || auth.is_required() => {
            auth.permits(identify_caller(headers, connection), access()).await
        }
        _ => Ok(true),
    }
}

pub(crate) fn identify_caller(headers: &HeaderMap, connection: &Connection) -> V2Caller {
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
                V2Caller::Unreadable => "unreadable".to_owned(),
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
