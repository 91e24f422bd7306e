//! The metadata of a call: the gRPC headers, or the corresponding headers of a JSON request.
//!
//! Credentials are only extracted here. The member verifies them.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::{ApiError, Caller, Code, Member, SnapshotOptions};
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use types::Secret;

use crate::codec::grpc_frame::Encoding;
use crate::status::RpcError;

/// The prefix of headers that are forwarded as metadata in JSON requests.
const FORWARDED_PREFIX: &str = "grpc-metadata-";

/// The timeout set by the caller.
const TIMEOUT_HEADER: &str = "grpc-timeout";

/// With a shorter timeout, the caller has given up before any response is possible.
const TIMEOUT_MIN: Duration = Duration::from_micros(50);

/// The metadata of one call.
#[derive(Debug, Default)]
pub(crate) struct Metadata(HeaderMap);

impl Metadata {
    /// The metadata of a gRPC call.
    pub(crate) fn from_grpc(headers: HeaderMap) -> Self {
        Self(headers)
    }

    /// The metadata of a JSON request: its authorization, its timeout, and the forwarded headers.
    pub(crate) fn from_json(headers: &HeaderMap) -> Result<Self, RpcError> {
        let mut metadata = HeaderMap::new();
        for (name, value) in headers {
            let forwarded = match name.as_str().strip_prefix(FORWARDED_PREFIX) {
                Some(rest) => HeaderName::from_bytes(rest.as_bytes()).ok(),
                None if name == AUTHORIZATION || name == TIMEOUT_HEADER => Some(name.clone()),
                None => None,
            };
            if let Some(name) = forwarded {
                metadata.append(name, value.clone());
            }
        }
        let metadata = Self(metadata);
        match metadata.0.get(TIMEOUT_HEADER) {
            Some(text) if metadata.time_left().is_none() => {
                let text = String::from_utf8_lossy(text.as_bytes());
                Err(RpcError::new(Code::InvalidArgument, format!("invalid grpc-timeout: {text}")))
            }
            _ => Ok(metadata),
        }
    }

    /// The caller's credentials. `peer_name` is the name in the client certificate, if certificates identify users.
    pub(crate) fn caller(&self, peer_name: Option<&Arc<str>>, address: Option<IpAddr>) -> Caller {
        let token = self.0.get("token").or_else(|| self.0.get(AUTHORIZATION));
        let token = token.map(http::HeaderValue::as_bytes);
        let token = token.map(|token| Secret::new(token.strip_prefix(b"Bearer ").unwrap_or(token)));
        // The request was forwarded by an etcd gateway, which uses its own certificate (CVE-2018-16886).
        let is_passed_on = self.0.contains_key("grpcgateway-accept");
        Caller { token, peer_name: peer_name.filter(|_| !is_passed_on).cloned(), address, is_public: false }
    }

    /// The API version that the client reports.
    pub(crate) fn api_version(&self) -> Option<&HeaderValue> {
        self.0.get("client-api-version")
    }

    /// Whether the call must end if there is no leader.
    pub(crate) fn requires_leader(&self) -> bool {
        self.0.get("hasleader").is_some_and(|value| value == "true")
    }

    /// Whether a watch stream should regularly report its progress, for a browser, which cannot send further requests.
    pub(crate) fn wants_progress(&self) -> bool {
        self.0.get("kvorum-progress").is_some_and(|value| value == "true")
    }

    /// What a client asks of a snapshot, beyond etcd's request.
    pub(crate) fn snapshot_options(&self) -> SnapshotOptions {
        SnapshotOptions {
            allows_stale: self.0.get("kvorum-allow-stale").is_some_and(|value| value == "true"),
            credentials: self.0.get("kvorum-credentials").map(|value| Secret::new(value.as_bytes())),
        }
    }

    /// The compression of the client's messages, also used for responses.
    pub(crate) fn encoding(&self) -> Encoding {
        Encoding::from_header(self.0.get("grpc-encoding"))
    }

    /// The caller's timeout: up to eight digits and a unit. `None` if it is missing or invalid.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        let text = self.0.get(TIMEOUT_HEADER)?.to_str().ok()?;
        let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        let amount: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
        Some(match unit {
            "H" => Duration::from_secs(amount * 3600),
            "M" => Duration::from_secs(amount * 60),
            "S" => Duration::from_secs(amount),
            "m" => Duration::from_millis(amount),
            "u" => Duration::from_micros(amount),
            "n" => Duration::from_nanos(amount),
            _ => return None,
        })
    }

    /// Runs a call with the caller's timeout.
    pub(crate) async fn with_timeout<T>(
        time_left: Option<Duration>,
        call: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<T, RpcError> {
        match time_left {
            None => call.await,
            Some(left) if left < TIMEOUT_MIN => Err(RpcError::deadline_exceeded()),
            Some(left) => {
                tokio::time::timeout(left, call).await.unwrap_or_else(|_| Err(RpcError::deadline_exceeded()))
            }
        }
    }

    /// The checks that etcd makes for every call.
    pub(crate) fn check_api_version_and_leader(&self, member: &dyn Member) -> Result<(), RpcError> {
        if let Some(version) = self.api_version()
            && std::str::from_utf8(version.as_bytes()).is_err()
        {
            return Err(RpcError::new(Code::InvalidArgument, "etcdserver: invalid client api version"));
        }
        if self.requires_leader() && !member.has_leader() {
            return Err(if member.is_cut_off() { ApiError::CutOff } else { ApiError::NoLeader }.into());
        }
        Ok(())
    }
}
