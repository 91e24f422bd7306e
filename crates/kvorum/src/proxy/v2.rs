//! The v2 proxy, which has the flags of a member. As in etcd, a data directory that was used before decides whether the
//! process is a member or a proxy.

use std::error::Error;
use std::time::Duration;

use ::proxy::{ClusterFile, Port, V2Proxy};
use flags::settings::{Notice, Origin, Settings};
use flags::{Effect, Flag};
use lifecycle::{BootstrapError, DiscoveryError, InitialClusterSource};
use membership::InitialCluster;
use telemetry::Registry;
use tracing::{info, warn};

use crate::config::{Config, bool_flag, duration_flag};
use crate::proxy::{RunningProxy, StartError};
use crate::runtime::launch::LaunchError;
use crate::runtime::listen::{listen_to_clients, ports};
use crate::runtime::listener_plan::ListenerPlan;

/// The flags that a proxy uses, and the beginnings of the names of others.
const USED_FLAGS: [&str; 28] = [
    "advertise-client-urls",
    "auto-tls",
    "cert-file",
    "cipher-suites",
    "client-cert-auth",
    "client-crl-file",
    "config-file",
    "cors",
    "data-dir",
    "debug",
    "discovery",
    "discovery-fallback",
    "discovery-proxy",
    "discovery-srv",
    "discovery-srv-name",
    "enable-log-rotation",
    "enable-v2",
    "host-whitelist",
    "initial-cluster",
    "key-file",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "max-concurrent-streams",
    "name",
    "self-signed-cert-validity",
    "socket-reuse-port",
    "trusted-ca-file",
];
const USED_PREFIXES: [&str; 6] = ["client-cert-allowed-", "grpc-keepalive-", "log", "peer-", "proxy", "tls-"];

/// What a process with the flags of a member is.
pub(crate) enum ProcessRole {
    Member,
    /// A member, unless discovery finds the cluster complete.
    Fallback(Options),
    Proxy(Options),
}

/// The settings of a proxy that [`Config`] does not have.
pub(crate) struct Options {
    is_readonly: bool,
    failure_wait: Duration,
    refresh_interval: Duration,
    dial_timeout: Duration,
    write_timeout: Duration,
    read_timeout: Duration,
    /// Whether connections to client URLs use the TLS flags for members.
    uses_peer_tls: bool,
    unused: Vec<&'static str>,
}

impl ProcessRole {
    /// Decides the role, and changes `settings` to those of a member, from which a [`Config`] can be read.
    pub(crate) fn choose(settings: &mut Settings) -> Result<Self, StartError> {
        let data_dir = flags::precedence::data_dir(settings);
        let log = settings.path_value("wal-dir").unwrap_or_else(|| data_dir.join("member/wal"));
        let was_member = log.read_dir().is_ok_and(|mut files| files.next().is_some());
        let was_proxy = ClusterFile::in_data_dir(&data_dir).exists();
        let is_wanted = settings.value("proxy") != "off";
        let falls_back =
            settings.value("discovery-fallback") == "proxy" && !settings.value("discovery").is_empty();
        let role = match (was_member, was_proxy) {
            (true, true) => return Err(StartError::BothRoles(data_dir)),
            (true, false) => Self::Member,
            _ if was_proxy || is_wanted => Self::Proxy(Options::read(settings)),
            _ if falls_back => Self::Fallback(Options::read(settings)),
            _ => Self::Member,
        };
        if let Self::Member = role {
            let reason =
                if is_wanted { "the data directory is that of a member" } else { "this is not a proxy" };
            let flags = Flag::all().filter(|flag| flag.name.starts_with("proxy"));
            let set: Vec<_> = flags.filter(|flag| settings.value(flag.name) != flag.default).collect();
            settings.notices.extend(set.iter().map(|flag| Notice::FlagIgnored { name: flag.name, reason }));
        }
        let may_be_proxy = is_wanted || was_proxy || falls_back;
        let lacks_urls = may_be_proxy && !settings.is_set("advertise-client-urls");
        for (name, is_reset) in [("proxy", is_wanted), ("advertise-client-urls", lacks_urls)] {
            if let Some(flag) = Flag::named(name).filter(|_| is_reset) {
                settings.set(flag, flag.default.to_owned(), Origin::Flag);
            }
        }
        Ok(role)
    }
}

impl Options {
    fn read(settings: &Settings) -> Self {
        let path = |flag: &str| settings.path_value(flag);
        let has_peer_tls = path("peer-client-cert-file").is_some()
            || path("peer-cert-file").is_some()
            || path("peer-trusted-ca-file").is_some()
            || bool_flag(settings, "peer-auto-tls");
        let uses_peer_tls = has_peer_tls && path("cert-file").is_none() && !bool_flag(settings, "auto-tls");
        let is_used = |name: &str| {
            USED_FLAGS.contains(&name) || USED_PREFIXES.iter().any(|start| name.starts_with(start))
        };
        let honoured = Flag::all().filter(|flag| matches!(flag.effect, Effect::Honoured));
        let given = honoured
            .filter(|flag| !matches!(settings.origin(flag.name), Origin::Default | Origin::Package(_)))
            .filter(|flag| settings.value(flag.name) != flag.default);
        Self {
            is_readonly: settings.value("proxy") == "readonly",
            failure_wait: duration_flag(settings, "proxy-failure-wait"),
            refresh_interval: duration_flag(settings, "proxy-refresh-interval"),
            dial_timeout: duration_flag(settings, "proxy-dial-timeout"),
            write_timeout: duration_flag(settings, "proxy-write-timeout"),
            read_timeout: duration_flag(settings, "proxy-read-timeout"),
            uses_peer_tls,
            unused: given.map(|flag| flag.name).filter(|name| !is_used(name)).collect(),
        }
    }
}

/// Whether a member did not start because all places at the discovery URL are taken.
pub(crate) fn is_cluster_full(error: &(dyn Error + 'static)) -> bool {
    matches!(
        error.downcast_ref(),
        Some(LaunchError::Startup(startup::StartupError::Bootstrap(BootstrapError::Discovery(
            DiscoveryError::Full
        ))))
    )
}

pub(crate) async fn start(options: &Options, config: &Config) -> Result<RunningProxy, StartError> {
    info!({ "data-dir" } = %config.data_dir.display(), readonly = options.is_readonly, "v2 API proxy starting");
    for name in &options.unused {
        warn!({ "flag-name" } = name, reason = "this is a proxy", "flag has no effect");
    }
    let (registry, folder) = (Registry::new(), config.data_dir.join("proxy"));
    let file = ClusterFile::in_data_dir(&config.data_dir);
    let known = file.open()?;
    let urls = [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
    let all_urls = [&urls[..], &config.listen_metrics_urls].concat();
    config.client_security.warn_of_ignored_flags(&urls);
    let tls = config.client_security.server_tls(&all_urls, &folder, &registry)?;
    let bind = async |urls, flag| {
        let listening = ports(listen_to_clients(urls, flag, config.socket_reuse_port).await?, tls.as_ref());
        Ok::<_, StartError>(
            listening
                .into_iter()
                .map(|port| Port::new(port.listener, port.tls).with_cors(&config.cors))
                .collect::<Vec<_>>(),
        )
    };
    ListenerPlan::of_v2_proxy(config).check_overlaps()?;
    let clients = bind(&urls, "listen-client-urls").await?;
    let monitors = bind(&config.listen_metrics_urls, "listen-metrics-urls").await?;
    let peer_urls = if let Some(known) = known {
        info!(
            { "peer-urls" } = known.join(","),
            "proxy using peer URLs from cluster file, not from its flags"
        );
        known
    } else {
        initial_peer_urls(&config.startup).await?
    };
    let mut proxy = V2Proxy::new(peer_urls, file);
    proxy.is_readonly = options.is_readonly;
    (proxy.failure_wait, proxy.refresh_interval) = (options.failure_wait, options.refresh_interval);
    (proxy.read_timeout, proxy.write_timeout) = (options.read_timeout, options.write_timeout);
    proxy.dial_timeout = options.dial_timeout;
    proxy.peer_tls =
        config.peer_security.client_tls(&config.advertise_peer_urls, &folder, None, &registry)?;
    proxy.client_tls = if options.uses_peer_tls {
        proxy.peer_tls.clone()
    } else {
        config.client_security.client_tls(&all_urls, &folder, None, &registry)?
    };
    let certificates = tls::CertMonitor::default()
        .with_server(tls.as_ref())
        .with_client("peer", proxy.peer_tls.as_ref())
        .with_client("member", proxy.client_tls.as_ref());
    tokio::spawn(certificates.run(registry.clone()));
    let running = RunningProxy::new(&registry, &config.gateway_limits)?;
    proxy.start(&running.server, clients, monitors).await;
    for url in &urls {
        info!(host = %url, "v2 proxy started listening on client requests");
    }
    Ok(running)
}

async fn initial_peer_urls(startup: &startup::StartupSettings) -> Result<Vec<String>, StartError> {
    let list = match &startup.params.source {
        InitialClusterSource::List(list) => list.clone(),
        InitialClusterSource::Discovery(url) => {
            lifecycle::discovered_members(url, startup.discovery_proxy.as_deref()).await?
        }
        InitialClusterSource::Srv { domain, suffix } => {
            let records = client::srv_records("etcd-server", domain, suffix).await?;
            return Ok(records.into_iter().map(|record| record.url).collect());
        }
        InitialClusterSource::Alone => return Err(StartError::NoMembers),
    };
    let cluster = InitialCluster::parse(&list).map_err(|error| StartError::Value {
        flag: "initial-cluster",
        value: list.clone(),
        reason: error.to_string(),
    })?;
    Ok(cluster
        .names()
        .filter_map(|name| cluster.peer_urls(name))
        .flatten()
        .map(ToString::to_string)
        .collect())
}
