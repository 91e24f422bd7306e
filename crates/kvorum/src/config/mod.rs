//! The typed configuration of a member, converted from the text of its settings.
//!
//! INVARIANT: every [`Config`] is valid. A start can still fail because of the environment, such as ports and
//! directories.

mod audit;
mod bitnami;
mod discovery;
pub(crate) mod member;
pub(crate) mod memory;
pub(crate) mod root_password;
pub(crate) mod storage;
pub mod tls;
pub mod tokens;
pub mod traces;
pub(crate) mod urls;

use std::path::PathBuf;
use std::time::Duration;

use bootstrap::InitialClusterSource;
use members::{MemberUrl, UrlError};
use server::Retention;
use telemetry::{LogFormat, LogLevel, LogOutput, LogSettings, Rotation, TraceSettings};
use types::Limits;

use crate::config::tls::{Security, TlsFlagError};
use crate::config::urls::advertised_urls;
use crate::flags::feature_gates::Gates;
use crate::flags::settings::{Origin, Settings};
use crate::flags::values::{
    parse_bool, parse_bytes, parse_duration, parse_duration_in_units, parse_unsigned, parse_urls,
};
use crate::flags::{Effect, Flag, Kind};

/// Flags in which a Unix socket must be a name in the working directory: only that can be dialed, as in etcd.
const PEER_FLAGS: [&str; 1] = ["initial-advertise-peer-urls"];

/// Why parsing a value cannot fail.
pub(crate) const CHECKED: &str = "the command line has validated it";

/// Everything that a member needs to know before it starts.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct Config {
    /// The name of the member.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of the write-ahead log, if it is separate.
    pub wal_dir: Option<PathBuf>,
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
    /// Where the list of initial members comes from.
    pub initial: InitialClusterSource,
    /// Whether to bootstrap a cluster or join one.
    pub initial_state: InitialState,
    /// The token from which the cluster and member ids are derived.
    pub token: String,
    /// Whether several processes may listen on the same port.
    pub reuse_port: bool,
    /// Whether the JSON API of v3 is served.
    pub json_is_served: bool,
    /// Whether the v2 API is served.
    pub enable_v2: bool,
    /// The prefix of the v3 keys that v2 serves, if the v2 bridge is enabled.
    pub v2_bridge_prefix: Option<String>,
    /// Automatic snapshots and the archive.
    pub backups: Option<server::BackupConfig>,
    /// The quota of the database, in bytes.
    pub quota_bytes: Option<u64>,
    /// Memory for the memtables, caches and filters of the database together, in bytes.
    pub database_memory_bytes: usize,
    /// Whether the NOSPACE alarm is disarmed automatically.
    pub auto_disarm: bool,
    /// How much history automatic compaction keeps.
    pub retention: Retention,
    /// Limits of a single request.
    pub limits: Limits,
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// The election timeout.
    pub election: Duration,
    /// Whether members run a pre-vote before an election.
    pub pre_vote: bool,
    /// Whether membership changes that would cause a loss of quorum are rejected.
    pub strict_reconfiguration: bool,
    /// The maximum number of learners.
    pub learners_max: usize,
    /// Whether the member compares its data with the other members at start.
    pub corrupt_check_at_start: bool,
    /// The interval at which the leader compares the members' data.
    pub corrupt_check_every: Option<Duration>,
    /// The interval of progress notifications for idle watches.
    pub watch_progress_every: Duration,
    /// TLS for client connections.
    pub client_security: Security,
    /// TLS for peer connections.
    pub peer_security: Security,
    /// Limits of a client connection.
    pub gateway_limits: gateway::Limits,
    /// Allowed hosts and origins, for web browsers.
    pub browsers: gateway::CorsConfig,
    /// Whether the leader records the remaining TTL of leases.
    pub lease_checkpoints: bool,
    /// The feature gates, for the metric that reports them.
    pub gates: Gates,
    /// The type of authentication tokens, and their options.
    pub auth_tokens: auth::tokens::Options,
    /// The lifetime of a simple token after its last use.
    pub auth_token_ttl: Duration,
    /// The requested bcrypt cost, which may be invalid.
    pub bcrypt_cost: u64,
    /// Whether to start a new cluster of only this member.
    pub force_new_cluster: bool,
    /// The log.
    pub log: LogSettings,
    /// Requests that take longer to apply are reported as slow.
    pub slow_apply: Duration,
    /// Traces, if they are enabled.
    pub traces: Option<TraceSettings>,
}

/// What the first start does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialState {
    /// Bootstraps a cluster.
    New,
    /// Joins a cluster.
    Existing,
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
    /// No longer returned.
    #[error("--discovery-proxy is not supported; use a --discovery URL that this member can reach directly")]
    DiscoveryProxy,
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
    /// Converts settings whose values have already been checked one by one.
    pub fn read(settings: &Settings) -> Result<Self, ConfigError> {
        check_conflicts(settings)?;
        let name = settings.value("name").to_owned();
        let data_dir = crate::flags::precedence::data_dir(settings);
        let (heartbeat, election) = raft_timeouts(settings)?;
        let limits = Limits {
            request_bytes_max: usize::try_from(bytes_flag(settings, "max-request-bytes"))
                .unwrap_or(usize::MAX),
            txn_ops_max: usize_flag(settings, "max-txn-ops"),
            response_bytes_max: storage::response_bytes_max(settings),
        };
        let state = settings.value("initial-cluster-state");
        let gates = feature_gates(settings);
        Ok(Self {
            data_dir,
            wal_dir: settings.path_value("wal-dir"),
            listen_client_urls: listen_urls(settings, "listen-client-urls")?,
            listen_client_http_urls: listen_urls(settings, "listen-client-http-urls")?,
            listen_metrics_urls: listen_urls(settings, "listen-metrics-urls")?,
            advertise_client_urls: advertised_urls(settings, "advertise-client-urls", "listen-client-urls")?,
            listen_peer_urls: listen_urls(settings, "listen-peer-urls")?,
            advertise_peer_urls: advertised_urls(
                settings,
                "initial-advertise-peer-urls",
                "listen-peer-urls",
            )?,
            peer_urls_are_given: settings.is_set("initial-advertise-peer-urls"),
            initial: initial_cluster_source(settings)?,
            initial_state: if state == "existing" { InitialState::Existing } else { InitialState::New },
            token: settings.value("initial-cluster-token").to_owned(),
            reuse_port: bool_flag(settings, "socket-reuse-port"),
            json_is_served: bool_flag(settings, "enable-grpc-gateway"),
            enable_v2: bool_flag(settings, "enable-v2"),
            v2_bridge_prefix: v2_bridge_prefix(settings)?,
            backups: backup_config(settings)?,
            quota_bytes: storage::backend_quota_bytes(settings),
            database_memory_bytes: storage::database_memory(settings),
            auto_disarm: bool_flag(settings, "auto-disarm"),
            retention: storage::auto_compaction_retention(settings)?,
            limits,
            heartbeat: Duration::from_millis(heartbeat),
            election: Duration::from_millis(election),
            pre_vote: bool_flag(settings, "pre-vote"),
            strict_reconfiguration: bool_flag(settings, "strict-reconfig-check"),
            learners_max: usize_flag(settings, "max-learners"),
            corrupt_check_at_start: is_feature_enabled(
                settings,
                &gates,
                "InitialCorruptCheck",
                "experimental-initial-corrupt-check",
            )?,
            corrupt_check_every: corrupt_check_interval(settings),
            watch_progress_every: watch_progress_interval(settings),
            client_security: Security::for_clients(settings)?,
            peer_security: Security::for_peers(settings)?,
            gateway_limits: gateway_limits(settings),
            browsers: cors_config(settings)?,
            lease_checkpoints: lease_checkpoints_enabled(settings, &gates)?,
            gates,
            auth_tokens: auth_token_options(settings)?,
            auth_token_ttl: duration_flag(settings, "auth-token-ttl"),
            bcrypt_cost: u64_flag(settings, "bcrypt-cost"),
            force_new_cluster: bool_flag(settings, "force-new-cluster"),
            log: log_settings(settings)?,
            slow_apply: duration_flag(settings, "warning-apply-duration"),
            traces: None,
            name,
        })
    }
}

fn feature_gates(settings: &Settings) -> Gates {
    Gates::read(settings.value("feature-gates")).expect(CHECKED)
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

fn backup_config(settings: &Settings) -> Result<Option<server::BackupConfig>, ConfigError> {
    let archive = settings.path_value("archive-dir");
    let Some(snapshots) = settings.path_value("snapshot-dir").or_else(|| archive.clone()) else {
        let alone = ["snapshot-every", "snapshot-keep"].into_iter().find(|flag| settings.is_set(flag));
        return alone.map_or(Ok(None), |flag| Err(ConfigError::NoBackupFolder(flag)));
    };
    let every = parse_duration(settings.value("snapshot-every")).expect(CHECKED);
    let keep = usize_flag(settings, "snapshot-keep");
    if every < Duration::from_secs(1) || keep == 0 {
        return Err(ConfigError::BackupsTooFew);
    }
    Ok(Some(server::BackupConfig { snapshots, every, keep, archive }))
}

fn v2_bridge_prefix(settings: &Settings) -> Result<Option<String>, ConfigError> {
    let prefix = Some(settings.value("v2-bridge-prefix")).filter(|prefix| !prefix.is_empty());
    if prefix.is_some() && !bool_flag(settings, "enable-v2") {
        return Err(ConfigError::BridgeWithoutV2);
    }
    Ok(prefix.map(str::to_owned))
}

/// Whether the leader records the remaining TTL of leases. Unlike in etcd, these records are always persisted.
fn lease_checkpoints_enabled(settings: &Settings, gates: &Gates) -> Result<bool, ConfigError> {
    let flag = "experimental-enable-lease-checkpoint";
    let enabled = is_feature_enabled(settings, gates, "LeaseCheckpoint", flag)?;
    let flag = "experimental-enable-lease-checkpoint-persist";
    if is_feature_enabled(settings, gates, "LeaseCheckpointPersist", flag)? && !enabled {
        let by_gate = gates.is_enabled("LeaseCheckpointPersist");
        return Err(if by_gate {
            ConfigError::CheckpointGateShut
        } else {
            ConfigError::CheckpointsNotEnabled
        });
    }
    Ok(enabled)
}

/// Whether a feature is enabled, by its gate or by the older flag.
fn is_feature_enabled(
    settings: &Settings,
    gates: &Gates,
    gate: &'static str,
    flag: &'static str,
) -> Result<bool, ConfigError> {
    let (is_open, set) = (gates.is_enabled(gate), bool_flag(settings, flag));
    if gates.is_set_explicitly(gate) && settings.is_set(flag) {
        return Err(ConfigError::FlagAndGate { flag, set, gate, is_open });
    }
    Ok(if settings.is_set(flag) { set || gates.given_value(gate) == Some(true) } else { is_open })
}

fn cors_config(settings: &Settings) -> Result<gateway::CorsConfig, ConfigError> {
    let mut urls = advertised_urls(settings, "advertise-client-urls", "listen-client-urls")?;
    urls.extend(advertised_urls(settings, "initial-advertise-peer-urls", "listen-peer-urls")?);
    // The URLs to listen on have no names besides localhost.
    Ok(parse_cors(settings.list_value("host-whitelist"), settings.list_value("cors"))?
        .with_own_urls(urls.iter().map(MemberUrl::address))
        .with_certificate_users(settings.list_value("ui-cert-users")))
}

/// Checks the values of `--host-whitelist` and `--cors`.
pub(crate) fn parse_cors(
    hosts: Vec<String>,
    origins: Vec<String>,
) -> Result<gateway::CorsConfig, ConfigError> {
    let is_origin = |word: &&String| {
        let rest = word.strip_prefix("http://").or_else(|| word.strip_prefix("https://"));
        word.as_str() == "*" || rest.is_some_and(|host| !host.is_empty() && !host.contains('/'))
    };
    match origins.iter().find(|word| !is_origin(word)) {
        Some(word) => Err(ConfigError::Origin(word.clone())),
        None => Ok(gateway::CorsConfig::new(hosts, origins)),
    }
}

fn auth_token_options(settings: &Settings) -> Result<auth::tokens::Options, ConfigError> {
    auth::tokens::Options::parse(settings.value("auth-token"), parse_duration).map_err(ConfigError::AuthToken)
}

/// The heartbeat interval and the election timeout, in ms.
fn raft_timeouts(settings: &Settings) -> Result<(u64, u64), ConfigError> {
    let positive = |flag| match millis_flag(settings, flag) {
        0 => Err(ConfigError::NotPositive { flag, value: 0 }),
        value => Ok(value),
    };
    let (heartbeat, election) = (positive("heartbeat-interval")?, positive("election-timeout")?);
    if election < heartbeat.saturating_mul(5) {
        return Err(ConfigError::ElectionTooShort { election, heartbeat });
    }
    if election > 50_000 {
        return Err(ConfigError::ElectionTooLong(election));
    }
    Ok((heartbeat, election))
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

fn corrupt_check_interval(settings: &Settings) -> Option<Duration> {
    Some(duration_flag(settings, "corrupt-check-time")).filter(|every| !every.is_zero())
}

/// As in etcd, the minimum is 100 ms, and 0 means the default.
fn watch_progress_interval(settings: &Settings) -> Duration {
    let every = duration_flag(settings, "watch-progress-notify-interval");
    let every = if every.is_zero() { Duration::from_mins(10) } else { every };
    every.max(Duration::from_millis(100))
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

fn millis_flag(settings: &Settings, flag: &str) -> u64 {
    u64::try_from(duration_flag(settings, flag).as_millis()).unwrap_or(u64::MAX)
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
