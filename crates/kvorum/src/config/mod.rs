//! The typed configuration of a member, converted from the text of its settings.
//!
//! INVARIANT: every [`Config`] is valid. A start can still fail because of the environment, such as ports and
//! directories.

mod audit;
mod bitnami;
mod discovery;
mod load;
mod member;
pub(crate) mod memory;
pub(crate) mod root_password;
mod shared;
pub(crate) mod storage;
pub mod tls;
pub mod tokens;
pub mod traces;
pub(crate) mod urls;

use std::path::PathBuf;
use std::time::Duration;

use flags::feature_gates::Gates;
use flags::settings::{Origin, Settings};
use flags::values::{
    parse_bool, parse_bytes, parse_duration, parse_duration_in_units, parse_unsigned, parse_urls,
};
use flags::{Effect, Flag, Kind};
use lifecycle::{BootstrapParams, InitialClusterSource};
use startup::StartupSettings;
use telemetry::{LogFormat, LogLevel, LogOutput, LogSettings, Rotation, TraceSettings};
use types::{MemberUrl, UrlError};

pub(crate) use crate::config::member::max_level;
use crate::config::memory::MemoryBudgets;
use crate::config::shared::SharedSettings;
use crate::config::tls::{Security, TlsFlagError};
use crate::config::urls::advertised_urls;

/// Flags in which a Unix socket must be a name in the working directory: only that can be dialed, as in etcd.
const PEER_FLAGS: [&str; 1] = ["initial-advertise-peer-urls"];

/// Why parsing a value cannot fail.
pub(crate) const CHECKED: &str = "the command line has validated it";

/// Everything that a member needs to know before it starts.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct Config {
    /// What the running member gets.
    pub server: server::Config,
    /// What matters before the member opens its data.
    pub startup: StartupSettings,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of the write-ahead log, if it is separate.
    pub wal_dir: Option<PathBuf>,
    /// The feature gates, for the metric that reports them.
    pub feature_gates: Gates,
    /// The budgets of memory before they were fitted to the memory limit.
    pub(crate) budgets: MemoryBudgets,
    /// What should be equal on all members, for the metric that reports it.
    pub(crate) shared_settings: SharedSettings,

    /// URLs to listen on for clients.
    pub listen_client_urls: Vec<MemberUrl>,
    /// Additional URLs to listen on for clients.
    pub listen_client_http_urls: Vec<MemberUrl>,
    /// Additional URLs that serve metrics and health.
    pub listen_metrics_urls: Vec<MemberUrl>,
    /// URLs by which clients reach the member.
    pub advertise_client_urls: Vec<MemberUrl>,
    /// URLs to listen on for other members.
    pub listen_peer_urls: Vec<MemberUrl>,
    /// URLs by which other members reach this one.
    pub advertise_peer_urls: Vec<MemberUrl>,
    /// Whether these were given, and are not the default.
    pub peer_urls_are_given: bool,
    /// Whether several processes may listen on the same port.
    pub socket_reuse_port: bool,

    /// Limits of a client connection.
    pub gateway_limits: gateway::Limits,
    /// Allowed hosts and origins, for web browsers.
    pub cors: cors::CorsConfig,
    /// Whether the JSON API of v3 is served.
    pub enable_grpc_gateway: bool,
    /// Whether the web console is served.
    pub enable_ui: bool,
    /// Whether a standby that is cut off answers serializable reads.
    pub standby_stale_reads: bool,

    /// TLS for client connections.
    pub client_security: Security,
    /// TLS for peer connections.
    pub peer_security: Security,
    /// Whether only members can reach the peer port.
    pub peer_network_trusted: bool,
    /// `AWS_CA_BUNDLE`, if backups go to a bucket.
    pub bucket_ca: Option<PathBuf>,
    /// The type of authentication tokens, and their options.
    pub auth_token: auth::tokens::Options,
    /// The lifetime of a simple token after its last use.
    pub auth_token_ttl: Duration,
    /// The requested bcrypt cost, which may be invalid.
    pub bcrypt_cost: u64,

    /// The log.
    pub log: LogSettings,
    /// The audit log, if it is enabled.
    pub audit: Option<::audit::AuditSettings>,
    /// Traces, if they are enabled.
    pub traces: Option<TraceSettings>,
}

/// Why the settings are invalid. The texts are etcd's where it has one.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Without it, other members and clients would get the wrong URL.
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    AdvertiseMissing,
    /// A host name where an IP address is required.
    #[error("{0}; --{1} accepts IP addresses of this machine, localhost, or 0.0.0.0 for all")]
    NotBindable(UrlError, &'static str),
    /// A URL that others could not connect to.
    #[error("--{flag} {url:?} must be \"host:port\" ({reason})")]
    NotAdvertisable {
        /// The flag.
        flag: &'static str,
        /// The URL.
        url: String,
        /// What is missing.
        reason: UrlError,
    },
    /// A URL scheme that this flag does not support.
    #[error(
        "--{flag}: {url} is not supported; a Unix socket for members is a name in the working directory, as in unix://m1:2380"
    )]
    SchemeNotOffered {
        /// The flag.
        flag: &'static str,
        /// The URL.
        url: MemberUrl,
    },
    /// The TLS settings.
    #[error(transparent)]
    Security(#[from] TlsFlagError),
    /// A heartbeat interval or an election timeout of zero.
    #[error("--{flag} must be >0 (set to {value}ms)")]
    NotPositive {
        /// The flag.
        flag: &'static str,
        /// The value.
        value: u64,
    },
    /// Every delayed heartbeat would start an election.
    #[error(
        "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
    )]
    ElectionTooShort {
        /// In ms.
        election: u64,
        /// In ms.
        heartbeat: u64,
    },
    /// It would take too long to replace a failed leader.
    #[error("--election-timeout[{0}ms] is too long, and should be set less than 50000ms")]
    ElectionTooLong(u64),
    /// More than one source for the initial members.
    #[error(
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\" or \"discovery-srv\""
    )]
    ManySources,
    /// The settings are those of a v2 proxy.
    #[error("--proxy={0} starts a v2 proxy, which has no member configuration")]
    Proxy(String),
    /// The second flag requires the first.
    #[error(
        "setting experimental-enable-lease-checkpoint-persist requires experimental-enable-lease-checkpoint"
    )]
    CheckpointsNotEnabled,
    /// The same with feature gates, in the words of etcd 3.6.
    #[error("enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint")]
    CheckpointGateShut,
    /// A flag and the feature gate that replaces it are both set.
    #[error(
        "cannot specify both flags: --{flag}={set} and --feature-gates={gate}={is_open} at the same time, please just use --feature-gates={gate}={is_open}"
    )]
    FlagAndGate {
        /// The flag.
        flag: &'static str,
        /// Its value.
        set: bool,
        /// The feature gate.
        gate: &'static str,
        /// Its value.
        is_open: bool,
    },
    /// The v2 bridge without the v2 API.
    #[error("--v2-bridge-prefix requires --enable-v2")]
    BridgeWithoutV2,
    /// A flag about snapshots, without a directory for them.
    #[error("--{0} requires --snapshot-dir or --archive-dir")]
    NoBackupFolder(&'static str),
    /// An interval or a number of snapshots that is too small.
    #[error("--snapshot-every must be at least 1s, and --snapshot-keep at least 1")]
    BackupsTooFew,
    /// An invalid retention. The beginning of the text is etcd's.
    #[error(
        "error parsing CompactionRetention: {reason} {value:?}; --auto-compaction-retention must be {wanted}"
    )]
    Retention {
        /// What is wrong, in Go's words where it has some.
        reason: &'static str,
        /// The value.
        value: String,
        /// What a valid value looks like.
        wanted: &'static str,
    },
    /// A setting is given under both of its names.
    #[error("cannot set --{older} and --{newer} at the same time, please use --{newer} only")]
    TwoNames {
        /// The old name.
        older: &'static str,
        /// The new name.
        newer: &'static str,
    },
    /// A flag that is not supported, and that could do harm if it were ignored.
    #[error("--{flag} is not supported: {reason}")]
    Refused {
        /// The flag.
        flag: &'static str,
        /// The reason.
        reason: &'static str,
    },
    /// Invalid token options.
    #[error(transparent)]
    AuthToken(auth::tokens::OptionsError),
    /// An invalid origin.
    #[error("invalid value {0:?} for --cors: an origin is of the form https://host:port")]
    Origin(String),
    /// `default` together with other log destinations.
    #[error("multi logoutput for \"default\" is not supported yet")]
    LogOutputs,
    /// An empty log destination.
    #[error("--log-outputs has an empty entry; use stderr, stdout, systemd/journal or a file path")]
    LogOutputEmpty,
    /// Log rotation without a single log file.
    #[error("--log-outputs requires a single file path when --log-rotate-config-json is defined")]
    RotationNeedsOneFile,
    /// Invalid options for log rotation.
    #[error("--log-rotation-config-json: {0}")]
    Rotation(String),
}

impl Config {
    /// Converts settings whose values have already been checked one by one. That is enough for a reload. A start uses
    /// `Config::load`, which adds what depends on files, on other variables and on the machine.
    ///
    /// # Panics
    /// If a value has not been checked.
    pub fn read(settings: &Settings) -> Result<Self, ConfigError> {
        check_conflicts(settings)?;
        let raft = member::raft_config(settings)?;
        let listen_client_urls = listen_urls(settings, "listen-client-urls")?;
        let listen_client_http_urls = listen_urls(settings, "listen-client-http-urls")?;
        let listen_metrics_urls = listen_urls(settings, "listen-metrics-urls")?;
        let advertise_client_urls = advertised_urls(settings, "advertise-client-urls", "listen-client-urls")?;
        let listen_peer_urls = listen_urls(settings, "listen-peer-urls")?;
        let advertise_peer_urls =
            advertised_urls(settings, "initial-advertise-peer-urls", "listen-peer-urls")?;
        let source = initial_cluster_source(settings)?;
        let feature_gates = Gates::read(settings.value("feature-gates")).expect(CHECKED);
        let mut server = member::server_config(settings, &feature_gates, raft, &advertise_client_urls)?;
        let (client_security, peer_security) =
            (Security::for_clients(settings)?, Security::for_peers(settings)?);
        server.auth.is_peer_port_more_open =
            peer_security.audience(&listen_peer_urls) > client_security.audience(&listen_client_urls);
        server.cluster.listens_for_peers_on_loopback =
            !listen_peer_urls.iter().any(urls::admits_other_machines);
        let mut startup = startup_settings(settings, &server, source, &advertise_peer_urls);
        startup.client_ports =
            listen_client_urls.iter().chain(&listen_client_http_urls).filter_map(urls::tcp_port).collect();
        let gateway_limits = gateway_limits(settings);
        Ok(Self {
            data_dir: startup.data_dir.clone(),
            wal_dir: startup.wal_dir.clone(),
            feature_gates,
            budgets: MemoryBudgets::new(settings, &server, &gateway_limits),
            shared_settings: SharedSettings::default(),
            server,
            startup,
            listen_client_urls,
            listen_client_http_urls,
            listen_metrics_urls,
            advertise_client_urls,
            listen_peer_urls,
            advertise_peer_urls,
            peer_urls_are_given: settings.is_set("initial-advertise-peer-urls"),
            socket_reuse_port: bool_flag(settings, "socket-reuse-port"),
            client_security,
            peer_security,
            peer_network_trusted: bool_flag(settings, "peer-network-trusted"),
            bucket_ca: None,
            gateway_limits,
            cors: cors_config(settings)?,
            enable_grpc_gateway: bool_flag(settings, "enable-grpc-gateway"),
            enable_ui: bool_flag(settings, "enable-ui"),
            standby_stale_reads: bool_flag(settings, "standby-stale-reads"),
            auth_token: auth_token_options(settings)?,
            auth_token_ttl: duration_flag(settings, "auth-token-ttl"),
            bcrypt_cost: u64_flag(settings, "bcrypt-cost"),
            log: log_settings(settings)?,
            audit: None,
            traces: None,
        })
    }
}

fn startup_settings(
    settings: &Settings,
    server: &server::Config,
    source: InitialClusterSource,
    peer_urls: &[MemberUrl],
) -> StartupSettings {
    let params = BootstrapParams {
        name: server.cluster.name.clone(),
        peer_urls: peer_urls.to_vec(),
        token: server.cluster.initial_cluster_token.clone(),
        source,
        joins: settings.value("initial-cluster-state") == "existing",
        name_server: None,
        tls: None,
    };
    let mut startup = StartupSettings::new(params, flags::precedence::data_dir(settings));
    startup.wal_dir = settings.path_value("wal-dir");
    startup.has_default_route_url = urls::is_peer_url_replaced(settings, peer_urls);
    startup.client_urls.clone_from(&server.cluster.advertise_client_urls);
    startup.force_new_cluster = server.cluster.force_new_cluster;
    startup.rejoins = server.cluster.rejoins();
    startup.election = server.raft.election_timeout;
    if let Some(backups) = &server.backups {
        startup.snapshot_dir = Some(backups.snapshot_dir.clone());
        startup.archive_dir.clone_from(&backups.archive_dir);
    }
    startup
}

fn gateway_limits(settings: &Settings) -> gateway::Limits {
    const NEVER: Duration = Duration::from_hours(24 * 3650);
    let positive = |flag| Some(duration_flag(settings, flag)).filter(|time| !time.is_zero());
    // As in etcd, the two only count together.
    let pings = positive("grpc-keepalive-interval").zip(positive("grpc-keepalive-timeout"));
    let (ping_after, ping_time_max) = pings.unwrap_or((NEVER, NEVER));
    gateway::Limits {
        streams_max: u32::try_from(usize_flag(settings, "max-concurrent-streams")).unwrap_or(u32::MAX),
        leaving_bytes_max: storage::response_memory(settings),
        backlog_bytes_max: storage::response_memory(settings),
        ping_after,
        ping_time_max,
        slow_after: duration_flag(settings, "warning-unary-request-duration"),
        times_by_method: settings.value("metrics") == "extensive",
        is_lenient: bool_flag(settings, "lenient-requests"),
        ..gateway::Limits::default()
    }
}

fn cors_config(settings: &Settings) -> Result<cors::CorsConfig, ConfigError> {
    let mut urls = advertised_urls(settings, "advertise-client-urls", "listen-client-urls")?;
    urls.extend(advertised_urls(settings, "initial-advertise-peer-urls", "listen-peer-urls")?);
    // The URLs to listen on have no names besides localhost.
    Ok(parse_cors(settings.list_value("host-whitelist"), settings.list_value("cors"))?
        .with_own_urls(urls.iter().map(MemberUrl::address))
        .with_certificate_users(settings.list_value("ui-cert-users")))
}

/// Checks the values of `--host-whitelist` and `--cors`.
pub(crate) fn parse_cors(hosts: Vec<String>, origins: Vec<String>) -> Result<cors::CorsConfig, ConfigError> {
    let is_origin = |word: &&String| {
        let rest = word.strip_prefix("http://").or_else(|| word.strip_prefix("https://"));
        word.as_str() == "*" || rest.is_some_and(|host| !host.is_empty() && !host.contains('/'))
    };
    match origins.iter().find(|word| !is_origin(word)) {
        Some(word) => Err(ConfigError::Origin(word.clone())),
        None => Ok(cors::CorsConfig::new(hosts, origins)),
    }
}

fn auth_token_options(settings: &Settings) -> Result<auth::tokens::Options, ConfigError> {
    auth::tokens::Options::parse(settings.value("auth-token"), parse_duration).map_err(ConfigError::AuthToken)
}

fn initial_cluster_source(settings: &Settings) -> Result<InitialClusterSource, ConfigError> {
    match settings.value("proxy") {
        "off" => {}
        other => return Err(ConfigError::Proxy(other.to_owned())),
    }
    let value = |flag| Some(settings.value(flag).to_owned()).filter(|value| !value.is_empty());
    match (value("initial-cluster"), value("discovery"), value("discovery-srv")) {
        (None, None, None) => Ok(InitialClusterSource::Alone),
        (Some(list), None, None) => Ok(InitialClusterSource::List(list)),
        (None, Some(url), None) => Ok(InitialClusterSource::Discovery(url)),
        (None, None, Some(domain)) => {
            Ok(InitialClusterSource::Srv { domain, suffix: settings.value("discovery-srv-name").to_owned() })
        }
        _ => Err(ConfigError::ManySources),
    }
}

/// Rejects settings that are invalid only in combination, and unsupported flags.
fn check_conflicts(settings: &Settings) -> Result<(), ConfigError> {
    // etcd does not check this for settings from a file.
    let is_said = matches!(settings.origin("listen-client-urls"), Origin::Flag | Origin::Variable(_));
    if is_said && !settings.is_set("advertise-client-urls") {
        return Err(ConfigError::AdvertiseMissing);
    }
    if let Some((older, newer)) = settings.duplicate_names() {
        return Err(ConfigError::TwoNames { older, newer });
    }
    for flag in Flag::all() {
        if let Effect::Refused(reason) = flag.effect
            && settings.value(flag.name) != flag.default
        {
            return Err(ConfigError::Refused { flag: flag.name, reason });
        }
    }
    Ok(())
}

pub(crate) fn urls_flag(settings: &Settings, flag: &'static str) -> Result<Vec<MemberUrl>, ConfigError> {
    // An empty list means the default, as in etcd.
    let value = match settings.value(flag) {
        "" => Flag::named(flag).map_or("", |flag| flag.default),
        value => value,
    };
    if value.is_empty() {
        return Ok(Vec::new());
    }
    let urls = parse_urls(value).expect(CHECKED);
    let is_offered = |url: &MemberUrl| !(PEER_FLAGS.contains(&flag) && url.address().contains('/'));
    match urls.iter().find(|url| !is_offered(url)) {
        Some(url) => Err(ConfigError::SchemeNotOffered { flag, url: url.clone() }),
        None => Ok(urls),
    }
}

fn listen_urls(settings: &Settings, flag: &'static str) -> Result<Vec<MemberUrl>, ConfigError> {
    let urls = urls_flag(settings, flag)?;
    urls.iter()
        .try_for_each(MemberUrl::check_bindable)
        .map_err(|error| ConfigError::NotBindable(error, flag))?;
    Ok(urls)
}

pub(crate) fn bytes_flag(settings: &Settings, flag: &str) -> u64 {
    parse_bytes(settings.value(flag)).expect(CHECKED)
}

pub(crate) fn bool_flag(settings: &Settings, flag: &str) -> bool {
    parse_bool(settings.value(flag)).expect(CHECKED)
}

pub(crate) fn u64_flag(settings: &Settings, flag: &str) -> u64 {
    parse_unsigned(settings.value(flag)).expect(CHECKED)
}

fn usize_flag(settings: &Settings, flag: &str) -> usize {
    usize::try_from(u64_flag(settings, flag)).unwrap_or(usize::MAX)
}

/// A duration, or a number in the flag's unit.
pub(crate) fn duration_flag(settings: &Settings, flag: &str) -> Duration {
    let value = settings.value(flag);
    match Flag::named(flag).map(|flag| flag.kind) {
        Some(Kind::CountOf(unit)) => {
            let count = parse_duration_in_units(unit, value).expect(CHECKED);
            unit.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
        }
        _ => parse_duration(value).expect(CHECKED),
    }
}

fn log_settings(settings: &Settings) -> Result<LogSettings, ConfigError> {
    let outputs = log_outputs(settings.value("log-outputs"))?;
    let level = settings.value("log-level").parse().unwrap_or_default();
    // The old flag applies only if the new one is at its default.
    let debug = bool_flag(settings, "debug") && settings.value("log-level") == "info";
    let rotation =
        bool_flag(settings, "enable-log-rotation").then(|| settings.value("log-rotation-config-json"));
    let rotation = rotation.map(Rotation::parse).transpose().map_err(ConfigError::Rotation)?;
    // etcd also starts without a file, unless the only output is stderr or stdout.
    let files = outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count();
    if rotation.is_some() && (files > 1 || matches!(outputs[..], [LogOutput::Stderr | LogOutput::Stdout])) {
        return Err(ConfigError::RotationNeedsOneFile);
    }
    let format = match settings.value("log-format") {
        "console" => LogFormat::Console,
        _ => LogFormat::Json,
    };
    Ok(LogSettings { level: if debug { LogLevel::Debug } else { level }, outputs, format, rotation })
}

fn log_outputs(list: &str) -> Result<Vec<LogOutput>, ConfigError> {
    let mut places: Vec<&str> = list.split(',').map(str::trim).collect();
    // As in etcd, an output that is listed twice counts once.
    let mut seen = std::collections::BTreeSet::new();
    places.retain(|place| seen.insert(*place));
    if places.len() > 1 && places.contains(&"default") {
        return Err(ConfigError::LogOutputs);
    }
    let output = |place: &str| match place {
        "default" | "stderr" => Ok(LogOutput::Stderr),
        "stdout" => Ok(LogOutput::Stdout),
        "systemd/journal" => Ok(LogOutput::Journal),
        "" => Err(ConfigError::LogOutputEmpty),
        path => Ok(LogOutput::File(path.into())),
    };
    places.into_iter().map(output).collect()
}
