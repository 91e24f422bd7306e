//! Converts the flags that the crate `server` acts on into its configuration.

use std::time::Duration;

use flags::feature_gates::{Gates, compact_hash_check_interval};
use flags::settings::Settings;
use memory::MemoryLimit;
use server::{
    ApiConfig, AuthConfig, BackupConfig, CheckConfig, ClusterConfig, InitialCluster, MemoryConfig,
    RaftConfig, StorageConfig,
};
use types::{Limits, MemberUrl};

use crate::config::{
    ConfigError, bool_flag, bytes_flag, duration_flag, storage, tokens, u64_flag, usize_flag,
};

/// The interval at which the remaining TTL of leases is recorded, as in etcd.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_mins(5);
/// Truncated segments are reused, so small segments keep the WAL small.
const WAL_SEGMENT_BYTES: u64 = 16 << 20;
/// This many bytes of WAL are always kept for members that lag.
const WAL_BYTES_KEPT: u64 = 64 << 20;
/// The database is flushed when a restart would have to replay this many bytes of WAL.
const REPLAY_BYTES_MAX: u64 = 64 << 20;
/// From this database size on, the live keys are saved in a separate file for faster starts. Less is read within half a
/// second.
const KEY_INDEX_CACHE_BYTES_MIN: u64 = 1 << 30;

/// [`super::Config::load`] adds the site, root's password, the memory limit and the access to backups. [`super::Config::read`] adds what follows
/// from the ports, and the start adds the initial cluster.
pub(super) fn server_config(
    settings: &Settings,
    gates: &Gates,
    raft: RaftConfig,
    client_urls: &[MemberUrl],
) -> Result<server::Config, ConfigError> {
    let v2_bridge_prefix = v2_bridge_prefix(settings)?;
    Ok(server::Config {
        cluster: ClusterConfig {
            name: settings.value("name").to_owned(),
            advertise_client_urls: client_urls.iter().map(ToString::to_string).collect(),
            listens_for_peers_on_loopback: false,
            site: None,
            initial_cluster_token: settings.value("initial-cluster-token").to_owned(),
            force_new_cluster: bool_flag(settings, "force-new-cluster"),
            has_force_flag: bool_flag(settings, "force-new-cluster"),
            strict_reconfig_check: bool_flag(settings, "strict-reconfig-check"),
            max_learners: usize_flag(settings, "max-learners"),
            max_level: max_level(settings),
            auto_rejoin: bool_flag(settings, "auto-rejoin"),
            auto_replace: bool_flag(settings, "auto-replace"),
        },
        initial_cluster: InitialCluster::default(),
        raft,
        backups: backup_config(settings)?,
        storage: StorageConfig {
            quota_backend_bytes: storage::backend_quota_bytes(settings),
            auto_disarm: bool_flag(settings, "auto-disarm"),
            auto_compaction_retention: storage::auto_compaction_retention(settings)?,
            auto_compaction_at_quota: bool_flag(settings, "auto-compaction-at-quota"),
            wal_segment_bytes: WAL_SEGMENT_BYTES,
            wal_bytes_kept: WAL_BYTES_KEPT,
            replay_bytes_max: REPLAY_BYTES_MAX,
            key_index_cache_bytes_min: KEY_INDEX_CACHE_BYTES_MIN,
        },
        memory: MemoryConfig {
            limit: MemoryLimit::default(),
            database_bytes: storage::database_memory(settings),
            shrinks_caches: !settings.is_set("database-memory"),
            allows_large_v2_listings: !settings.is_set("response-memory"),
            refuse_growth: bool_flag(settings, "refuse-growth"),
        },
        checks: CheckConfig {
            initial_corrupt_check: is_feature_enabled(
                settings,
                gates,
                "InitialCorruptCheck",
                "experimental-initial-corrupt-check",
            )?,
            corrupt_check_time: corrupt_check_interval(settings),
            compact_hash_check_time: compact_hash_check_interval(settings, gates),
        },
        api: ApiConfig {
            limits: Limits {
                request_bytes_max: usize::try_from(bytes_flag(settings, "max-request-bytes"))
                    .unwrap_or(usize::MAX),
                txn_ops_max: usize_flag(settings, "max-txn-ops"),
                response_bytes_max: storage::response_bytes_max(settings),
            },
            enable_v2: bool_flag(settings, "enable-v2"),
            v2_bridge_prefix,
            watch_progress_notify_interval: watch_progress_interval(settings),
            lease_checkpoint_interval: lease_checkpoints_enabled(settings, gates)?
                .then_some(LEASE_CHECKPOINT_INTERVAL),
            warning_apply_duration: duration_flag(settings, "warning-apply-duration"),
        },
        auth: AuthConfig {
            bcrypt_cost: tokens::valid_bcrypt_cost(u64_flag(settings, "bcrypt-cost")),
            initial_root_password: None,
            require_v2_root: bool_flag(settings, "require-v2-root"),
            is_peer_port_more_open: false,
        },
    })
}

pub(super) fn raft_config(settings: &Settings) -> Result<RaftConfig, ConfigError> {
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
    Ok(RaftConfig {
        heartbeat_interval: Duration::from_millis(heartbeat),
        election_timeout: Duration::from_millis(election),
    })
}

fn millis_flag(settings: &Settings, flag: &str) -> u64 {
    u64::try_from(duration_flag(settings, flag).as_millis()).unwrap_or(u64::MAX)
}

fn backup_config(settings: &Settings) -> Result<Option<BackupConfig>, ConfigError> {
    let archive_dir = settings.path_value("archive-dir");
    let Some(snapshot_dir) = settings.path_value("snapshot-dir").or_else(|| archive_dir.clone()) else {
        let alone = ["snapshot-every", "snapshot-keep"].into_iter().find(|flag| settings.is_set(flag));
        return alone.map_or(Ok(None), |flag| Err(ConfigError::NoBackupFolder(flag)));
    };
    let snapshot_every = duration_flag(settings, "snapshot-every");
    let snapshot_keep = usize_flag(settings, "snapshot-keep");
    if snapshot_every < Duration::from_secs(1) || snapshot_keep == 0 {
        return Err(ConfigError::BackupsTooFew);
    }
    Ok(Some(BackupConfig {
        snapshot_dir,
        snapshot_every,
        snapshot_keep,
        archive_dir,
        access: backup_store::Access::default(),
    }))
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

fn corrupt_check_interval(settings: &Settings) -> Option<Duration> {
    Some(duration_flag(settings, "corrupt-check-time")).filter(|every| !every.is_zero())
}

/// As in etcd, the minimum is 100 ms, and 0 means the default.
fn watch_progress_interval(settings: &Settings) -> Duration {
    let every = duration_flag(settings, "watch-progress-notify-interval");
    let every = if every.is_zero() { Duration::from_mins(10) } else { every };
    every.max(Duration::from_millis(100))
}

/// `--max-level`, unless it is 0.
pub(crate) fn max_level(settings: &Settings) -> Option<u32> {
    u32::try_from(u64_flag(settings, "max-level")).ok().filter(|level| *level > 0)
}
