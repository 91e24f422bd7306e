//! The settings for discovery that [`crate::config::Config`] has no place for: v3 discovery, and the proxy for v2's.

use std::path::PathBuf;
use std::time::Duration;

use client::{Credentials, Endpoint, TlsFiles};

use crate::config::{bool_flag, duration_flag};
use crate::flags::settings::Settings;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct DiscoverySettings {
    pub(crate) v3: Option<V3DiscoverySettings>,
    pub(crate) proxy: Option<String>,
}

/// A cluster in whose v3 keys the initial members register.
pub(crate) struct V3DiscoverySettings {
    pub(crate) token: String,
    /// Without TLS, whose files are only read at the first start.
    pub(crate) client: client::Config,
    pub(crate) tls: TlsFiles,
    pub(crate) request_timeout: Duration,
}

/// A discovery flag that is invalid, or does not fit the others.
#[derive(Debug, thiserror::Error)]
#[error("invalid --{flag}: {reason}")]
pub(crate) struct DiscoveryFlagError {
    flag: &'static str,
    reason: &'static str,
}

impl DiscoverySettings {
    pub(crate) fn read(settings: &Settings) -> Result<Self, DiscoveryFlagError> {
        let text = |flag| Some(settings.value(flag)).filter(|value| !value.is_empty()).map(str::to_owned);
        let refused = |flag, reason| DiscoveryFlagError { flag, reason };
        let proxy = text("discovery-proxy");
        if proxy.as_ref().is_some_and(|url| url.contains("://") && !url.starts_with("http://")) {
            return Err(refused("discovery-proxy", "only http:// is supported"));
        }
        let (token, endpoints) = match (text("discovery-token"), text("discovery-endpoints")) {
            (None, None) => return Ok(Self { v3: None, proxy }),
            (Some(token), Some(endpoints)) => (token, endpoints),
            (None, Some(_)) => return Err(refused("discovery-endpoints", BOTH_FLAGS_REQUIRED)),
            (Some(_), None) => return Err(refused("discovery-token", BOTH_FLAGS_REQUIRED)),
        };
        if ["initial-cluster", "discovery", "discovery-srv"].into_iter().any(|flag| text(flag).is_some()) {
            return Err(refused(
                "discovery-token",
                "do not combine it with --initial-cluster, --discovery or --discovery-srv",
            ));
        }
        let endpoints: Result<_, _> = endpoints.split(',').map(|one| Endpoint::parse(one.trim())).collect();
        let endpoints =
            endpoints.map_err(|_| refused("discovery-endpoints", "each must be host:port or a URL"))?;
        let path = |flag| text(flag).map(PathBuf::from);
        let pair = match (path("discovery-cert"), path("discovery-key")) {
            (None, None) => None,
            (cert, key) => {
                Some(cert.zip(key).ok_or(refused("discovery-cert", "set it with --discovery-key"))?)
            }
        };
        let blindly = bool_flag(settings, "discovery-insecure-skip-tls-verify");
        let tls = TlsFiles { cacert: path("discovery-cacert"), pair, blindly, server_name: None };
        let credentials =
            text("discovery-user").map(|user| match (text("discovery-password"), user.split_once(':')) {
                (None, Some((name, password))) => {
                    Credentials { name: name.to_owned(), password: password.to_owned() }
                }
                (password, _) => Credentials { name: user.clone(), password: password.unwrap_or_default() },
            });
        let client = client::Config {
            endpoints,
            dial_timeout: duration_flag(settings, "discovery-dial-timeout"),
            keepalive_time: duration_flag(settings, "discovery-keepalive-time"),
            keepalive_timeout: duration_flag(settings, "discovery-keepalive-timeout"),
            prefers_tls: tls.cacert.is_some()
                || tls.pair.is_some()
                || !bool_flag(settings, "discovery-insecure-transport"),
            credentials,
            ..client::Config::default()
        };
        let request_timeout = duration_flag(settings, "discovery-request-timeout");
        Ok(Self { v3: Some(V3DiscoverySettings { token, client, tls, request_timeout }), proxy })
    }
}

const BOTH_FLAGS_REQUIRED: &str = "both --discovery-token and --discovery-endpoints must be set";
