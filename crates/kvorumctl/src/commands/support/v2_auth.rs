//! Whose users count in v2, and how to log in there.

use std::time::Duration;

use base64::Engine as _;
use client::{Client, Credentials, HttpResponse};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use serde_json::Value;

use crate::error::CliError;

/// How an endpoint protects v2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum V2Auth {
    /// It does not serve v2.
    Unserved,
    /// v2 is open. In etcd and before Kvorum 0.10.0, that can be so while v3 has authentication.
    Off,
    /// The users of v3 count.
    FollowsV3,
    /// v2 has its own users.
    Own,
}

impl V2Auth {
    /// Asks the endpoints, which needs no login.
    pub(crate) async fn fetch(client: &Client, timeout: Option<Duration>) -> Result<Self, CliError> {
        Ok(Self::fetch_with_bridge_prefix(client, timeout).await?.0)
    }

    /// Like [`Self::fetch`], and also returns the member's `--v2-bridge-prefix`.
    pub(crate) async fn fetch_with_bridge_prefix(
        client: &Client,
        timeout: Option<Duration>,
    ) -> Result<(Self, Option<Vec<u8>>), CliError> {
        let response = client.http_get("/v2/auth/enable", None, timeout).await?;
        let auth = Self::parse(response.status, &response.body).ok_or_else(|| {
            status_error(
                &response,
                "hint: when that is corrected, repeat the command. If v2 is not used, add --api=v3",
            )
        })?;
        let prefix = response.headers.get("x-kvorum-v2-bridge-prefix");
        Ok((auth, prefix.map(|prefix| percent_decode(prefix.as_bytes()).collect())))
    }

    fn parse(status: u16, body: &[u8]) -> Option<Self> {
        if status == 404 {
            return Some(Self::Unserved);
        }
        let body: Value = serde_json::from_slice(body).ok()?;
        Some(match (body["enabled"].as_bool()?, body["users"].as_str()) {
            (false, _) => Self::Off,
            (true, Some("v3")) => Self::FollowsV3,
            (true, _) => Self::Own,
        })
    }
}

/// The error for a response of v2 that reports a failure.
pub(crate) fn status_error(response: &HttpResponse, hint: &str) -> CliError {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let plain = String::from_utf8_lossy(&response.body);
    let message = body["message"].as_str().unwrap_or(plain.trim());
    CliError {
        details: vec![hint.to_owned()],
        ..CliError::general(format!("v2 answers with status {}: {message}", response.status))
    }
}

/// Whether v2 has a user `name` of its own. `None` if `caller` cannot find that out.
pub(crate) async fn has_v2_user(
    client: &Client,
    caller: Option<&Credentials>,
    name: &str,
    timeout: Option<Duration>,
) -> Option<bool> {
    let path = format!("/v2/auth/users/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
    let response = client.http_get(&path, caller.map(authorization_of).as_deref(), timeout).await.ok()?;
    match response.status {
        200 => Some(true),
        404 => Some(false),
        _ => None,
    }
}

/// The value of the header `Authorization` for `NAME:PASSWORD`.
pub(crate) fn basic_authorization(user: &str) -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(user))
}

/// The value of the header `Authorization` for the user of `--user`.
pub(crate) fn authorization_of(user: &Credentials) -> String {
    basic_authorization(&format!("{}:{}", user.name, user.password))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authentication_without_the_field_users_is_that_of_v2() {
        for (status, body, expected) in [
            (200, r#"{"enabled":true}"#, Some(V2Auth::Own)),
            (200, r#"{"enabled":true,"users":"v2"}"#, Some(V2Auth::Own)),
            (200, r#"{"enabled":true,"users":"v3"}"#, Some(V2Auth::FollowsV3)),
            (200, r#"{"enabled":false}"#, Some(V2Auth::Off)),
            (404, "404 page not found", Some(V2Auth::Unserved)),
            (503, r#"{"message":"not serving"}"#, None),
        ] {
            assert_eq!(V2Auth::parse(status, body.as_bytes()), expected, "{body}");
        }
    }
}
