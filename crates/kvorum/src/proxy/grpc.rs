//! `kvorum grpc-proxy start`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::proxy::{GrpcProxy, Port, Registration};
use client::{Tls, TlsFiles};
use telemetry::Registry;
use tls::{AllowedNames, CertPair, ClientCertPolicy, PortKind, Protocol, ServerSettings, Trust, Version};
use tracing::{info, warn};

use crate::config::tls::{SecurityError, TlsFlagError};
use crate::config::urls::admits_other_machines;
use crate::proxy::flags::Options;
use crate::proxy::{RunningProxy, StartError, cert_common_name};

/// The limits of TLS handshakes, as in a member.
const HANDSHAKES_MAX: usize = 2048;
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
const YEAR: Duration = Duration::from_hours(365 * 24);
/// The year of a certificate's dates has four digits.
const VALIDITY_YEARS_MAX: u64 = 1000;

pub(crate) async fn start(options: &Options) -> Result<RunningProxy, StartError> {
    let (registry, address) = (Registry::new(), options.text_value("listen-addr"));
    check_crl_applies(options)?;
    let listener = options.bind_listener("listen-addr", address).await?;
    let mut proxy = GrpcProxy::new(options.endpoints(listener.local_addr()?)?);
    proxy.client = client_config(options)?;
    proxy.has_certificate = options.path_value("cert").is_some();
    proxy.pings_when_idle = options.is_true("permit-without-stream");
    proxy.sync_interval = options.duration_value("endpoints-auto-sync-interval");
    options.text_value("namespace").clone_into(&mut proxy.namespace);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let url = Some(options.text_value("advertise-client-url")).filter(|url| !url.is_empty());
    let parse = |url: &str| types::MemberUrl::parse(&format!("http://{}", url.rsplit("://").next()?)).ok();
    if let Some(url) = url.filter(|url| parse(url).is_some_and(|url| membership::is_wildcard(&url))) {
        warn!(
            "{}",
            crate::config::urls::WildcardClientUrl { flag: "advertise-client-url", url: url.to_owned() }
        );
    }
    proxy.advertised = url.map(|url| (host.trim().to_owned(), url.to_owned()));
    proxy.registration = resolver_registration(options)?;
    let tls = server_tls(options, &registry)?;
    let certificates = tls::CertMonitor::default()
        .with_server(tls.as_ref())
        .with_client("member", proxy.client.tls.as_ref().map(Tls::grpc_client));
    tokio::spawn(certificates.run(registry.clone()));
    let defaults = gateway::Limits::default();
    let streams_max = u32::try_from(options.number_value("max-concurrent-streams")).unwrap_or(u32::MAX);
    let limits = gateway::Limits {
        streams_max: if streams_max == 0 { defaults.streams_max } else { streams_max },
        ping_after: options.duration_value("grpc-keepalive-interval").unwrap_or(YEAR),
        ping_time_max: options.duration_value("grpc-keepalive-timeout").unwrap_or(defaults.ping_time_max),
        ..defaults
    };
    let running = RunningProxy::new(&registry, &limits)?;
    let monitor = options.metrics_port(tls.as_ref()).await?;
    let port = Port::new(listener, tls).with_cors(&options.cors_config()?);
    proxy.start(&running.server, port, monitor).await?;
    info!(address, "listening for gRPC proxy client requests");
    info!(address, "started gRPC proxy");
    Ok(running)
}

fn resolver_registration(options: &Options) -> Result<Option<Registration>, StartError> {
    match (options.text_value("resolver-prefix"), options.number_value("resolver-ttl")) {
        ("", 0) => Ok(None),
        ("", _) => Err(options.value_error("resolver-prefix", "--resolver-ttl requires it")),
        (_, 0) => Err(options.value_error("resolver-ttl", "--resolver-prefix requires at least 1")),
        _ if options.text_value("advertise-client-url").is_empty() => {
            Err(options.value_error("advertise-client-url", "--resolver-prefix requires it"))
        }
        (prefix, ttl) => Ok(Some(Registration::new(prefix.to_owned(), Duration::from_secs(ttl)))),
    }
}

fn client_config(options: &Options) -> Result<client::Config, StartError> {
    let (pair, blindly) = (key_pair(options, "cert", "key")?, options.is_true("insecure-skip-tls-verify"));
    if let Some(CertPair { cert, .. }) = &pair
        && let Some(name) = cert_common_name(cert)?
    {
        return Err(StartError::CommonName { name, file: cert.clone() });
    }
    if blindly {
        warn!("--insecure-skip-tls-verify was given; the certificates of members are not verified");
    }
    let pair = pair.map(|CertPair { cert, key }| (cert, key));
    let files = TlsFiles { cacert: options.path_value("cacert"), pair, blindly, server_name: None };
    let prefers_tls = files != TlsFiles::default();
    let tls = match Tls::new(&files) {
        // Without the system's CAs, only https endpoints fail.
        Err(_) if !prefers_tls => None,
        tls => Some(tls?),
    };
    let defaults = client::Config::default();
    Ok(client::Config {
        tls,
        prefers_tls,
        keepalive_time: options.duration_value("dial-keepalive-time").unwrap_or_default(),
        keepalive_timeout: options
            .duration_value("dial-keepalive-timeout")
            .unwrap_or(defaults.keepalive_timeout),
        request_bytes_max: options.bytes_value("max-send-bytes").unwrap_or(defaults.request_bytes_max),
        reply_bytes_max: options.bytes_value("max-recv-bytes").unwrap_or(defaults.reply_bytes_max),
        ..defaults
    })
}

/// Without a CA, clients show no certificate, so a CRL would keep no other machine out.
fn check_crl_applies(options: &Options) -> Result<(), StartError> {
    let urls = options.listen_urls("listen-addr", options.text_value("listen-addr"))?;
    let is_ignored =
        options.path_value("client-crl-file").is_some() && options.path_value("trusted-ca-file").is_none();
    if is_ignored && urls.iter().any(admits_other_machines) {
        return Err(options.value_error("trusted-ca-file", "--client-crl-file requires it"));
    }
    Ok(())
}

fn server_tls(options: &Options, registry: &Registry) -> Result<Option<Arc<tls::Server>>, StartError> {
    let (given, trusted) =
        (key_pair(options, "cert-file", "key-file")?, options.path_value("trusted-ca-file"));
    if given.is_some() || !options.is_true("auto-tls") {
        options.warn_if_set(
            &["auto-tls", "self-signed-cert-validity", "data-dir"],
            "no certificate is generated",
        );
    }
    if trusted.is_none() {
        options.warn_if_set(&["client-crl-file"], "--trusted-ca-file is not set");
    }
    let protocol = tls_protocol(options).map_err(TlsFlagError::from)?;
    let pair = match given {
        Some(pair) => pair,
        None if options.is_true("auto-tls") => generate_cert(options)?,
        None if trusted.is_some() => {
            return Err(options.value_error("cert-file", "--trusted-ca-file requires it"));
        }
        None => {
            let flags = ["listen-cipher-suites", "tls-min-version", "tls-max-version"];
            options.warn_if_set(&flags, "clients connect without TLS");
            return Ok(None);
        }
    };
    let rules = trusted.map(|file| ClientCertPolicy {
        trust: Trust::File(file),
        crl: options.path_value("client-crl-file"),
        allowed: AllowedNames::All,
        from_own_address: false,
        names_callers: false,
    });
    let settings = ServerSettings {
        side: PortKind::Client,
        pair,
        rules,
        protocol,
        inside: vec!["h2", "http/1.1"],
        handshakes_max: HANDSHAKES_MAX,
        handshake_time_max: HANDSHAKE_TIME_MAX,
    };
    Ok(Some(tls::Server::new(settings, registry)?))
}

fn generate_cert(options: &Options) -> Result<CertPair, StartError> {
    let years = options.number_value("self-signed-cert-validity").min(VALIDITY_YEARS_MAX);
    if years == 0 {
        return Err(TlsFlagError::NoValidity.into());
    }
    let host = options
        .text_value("listen-addr")
        .rsplit_once(':')
        .map_or("", |(host, _)| host.trim_matches(['[', ']']));
    let hosts = [if host.is_empty() { "localhost" } else { host }.to_owned()];
    let folder = Path::new(options.text_value("data-dir")).join("fixtures/proxy");
    Ok(tls::load_or_create_self_signed(&folder, &hosts, YEAR * years as u32)?)
}

fn tls_protocol(options: &Options) -> Result<Protocol, tls::ProtocolError> {
    let version = |flag, default| match options.text_value(flag) {
        "" => Ok(default),
        word => word.parse::<Version>(),
    };
    let (min, max) =
        (version("tls-min-version", Version::Tls12)?, version("tls-max-version", Version::Tls13)?);
    Protocol::new(min, max, &options.list_value("listen-cipher-suites").collect::<Vec<_>>())
}

fn key_pair(options: &Options, cert: &str, key: &str) -> Result<Option<CertPair>, SecurityError> {
    match (options.path_value(cert), options.path_value(key)) {
        (None, None) => Ok(None),
        (Some(cert), Some(key)) => Ok(Some(CertPair { cert, key })),
        _ => Err(SecurityError::Half {
            key: options.text_value(key).to_owned(),
            cert: options.text_value(cert).to_owned(),
        }),
    }
}
