//! The settings of v3 discovery, and the proxy for v2 discovery.

use std::path::PathBuf;

use client::{Credentials, Endpoint, TlsFiles};
use flags::settings::Settings;
use startup::{StartupSettings, V3DiscoverySettings};

use crate::config::{bool_flag, duration_flag};

/// A discovery flag that is invalid, or does not fit the others.
#[derive(Debug, thiserror::Error)]
#[error("invalid --{flag}: {reason}")]
pub(crate) struct DiscoveryFlagError {
    flag: &'static str,
    reason: &'static str,
}

pub(super) fn read_settings(
    settings: &Settings,
    startup: &mut StartupSettings,
) -> Result<(), DiscoveryFlagError> {
    let text = |flag| Some(settings.value(flag)).filter(|value| !value.is_empty()).map(str::to_owned);
    let refused = |flag, reason| DiscoveryFlagError { flag, reason };
    startup.discovery_proxy = text("discovery-proxy");
    if startup.discovery_proxy.as_ref().is_some_and(|url| url.contains("://") && !url.starts_with("http://"))
    {
        return Err(refused("discovery-proxy", "only http:// is supported"));
    }
    let (token, endpoints) = match (text("discovery-token"), text("discovery-endpoints")) {
        (None, None) => return Ok(()),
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
        (cert, key) => Some(cert.zip(key).ok_or(refused("discovery-cert", "set it with --discovery-key"))?),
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
    startup.v3_discovery = Some(V3DiscoverySettings::new(token, client, tls, request_timeout));
    Ok(())
}

const BOTH_FLAGS_REQUIRED: &str = "both --discovery-token and --discovery-endpoints must be set";
