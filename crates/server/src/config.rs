//! What a member is started with: its [`Config`], and the [`Handles`] that it shares with the rest of the process.
//!
//! All values are parsed; the environment is not read here. A field that a flag sets has the name of that flag. The table
//! of flags has the defaults, so only tests get a `Default`, in which everything is off.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use auth::tokens::Tokens;
use memory::MemoryLimit;
use quota::Retention;
use stdx::Clock;
use telemetry::Registry;
use types::{ClusterId, Limits, MemberCondition, MemberId, MemberRecord, MemberSite, Secret};

/// This program's version.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The configuration of a member.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct Config {
    /// The member's place in its cluster, and the rules for changes of the membership.
    pub cluster: ClusterConfig,
    /// What the start has found out about the initial members.
    pub initial_cluster: InitialCluster,
    /// The timing of Raft.
    pub raft: RaftConfig,
    /// What clients can ask for.
    pub api: ApiConfig,
    /// Authentication.
    pub auth: AuthConfig,
    /// The database and the WAL.
    pub storage: StorageConfig,
    /// The use of memory.
    pub memory: MemoryConfig,
    /// The checks for corruption.
    pub checks: CheckConfig,
    /// Automatic snapshots and the archive, if they are enabled.
    pub backups: Option<BackupConfig>,
}

/// What a member shares with the rest of the process.
#[derive(Clone)]
pub struct Handles {
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The registry for this member's metrics.
    pub registry: Registry,
    /// Where the member reports its state.
    pub condition: tokio::sync::watch::Sender<MemberCondition>,
    /// Gets the keys that expire while this member leads. The gateway needs it too.
    pub audit: Option<Arc<audit::AuditLog>>,
    /// The scheduler of the gateway, whose clients get the memory that the member leaves.
    pub scheduler: Arc<admission::Scheduler>,
    /// Creates and verifies auth tokens.
    pub tokens: Arc<Tokens>,
    /// The runtime for traffic between members. It is separate, so that clients cannot delay a heartbeat.
    pub peer_runtime: tokio::runtime::Handle,
    /// The TLS client for members with https URLs; `None` if there is none to connect to.
    pub peer_tls: Option<Arc<tls::Client>>,
    /// Whether others than members can use the peer port now, so that `--auto-rejoin` adds no new names.
    pub is_peer_port_open: Arc<AtomicBool>,
}

/// The member's place in its cluster, and the rules for changes of the membership.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
#[expect(clippy::struct_excessive_bools, reason = "each is a separate flag")]
pub struct ClusterConfig {
    /// This member's name.
    pub name: String,
    /// This member's client URLs. They are published to the cluster at every start.
    pub advertise_client_urls: Vec<String>,
    /// Whether all of `--listen-peer-urls` are on loopback.
    pub listens_for_peers_on_loopback: bool,
    /// What this member publishes about its site.
    pub site: Option<MemberSite>,
    /// A member that joins must have the same token.
    pub initial_cluster_token: String,
    /// Whether to make this member the only one of its cluster and keep its data, for disaster recovery when the
    /// other members are permanently lost. It is ignored if the last start had [`Self::has_force_flag`].
    pub force_new_cluster: bool,
    /// Whether the settings have `--force-new-cluster`, even if a restart in place ignores it.
    pub has_force_flag: bool,
    /// Whether to reject membership changes that would cost the cluster its majority of started members.
    pub strict_reconfig_check: bool,
    /// The maximum number of learners.
    pub max_learners: usize,
    /// The highest level to which this member lets its cluster rise.
    pub max_level: Option<u32>,
    /// Whether this member, as the leader, adds members that have no data, and, as a learner, promotes itself.
    pub auto_rejoin: bool,
    /// Like `auto_rejoin`, but only for a member that takes the place of a voter, at the same peer URLs.
    pub auto_replace: bool,
}

impl ClusterConfig {
    /// Whether a member that has lost its data can come back without an operator.
    pub fn rejoins(&self) -> bool {
        self.auto_rejoin || self.auto_replace
    }
}

/// What the start has found out about the initial members. A data directory that is not empty has its own ids and members,
/// so `state`, `cluster`, `member` and `members` count only for an empty one.
#[derive(Clone, Debug, Default)]
pub struct InitialCluster {
    /// How the member starts.
    pub state: InitialClusterState,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// This member's id, derived from its peer URLs and the cluster token.
    pub member: MemberId,
    /// All members of the cluster at this start, including this one.
    pub members: Vec<MemberRecord>,
    /// The members in `--initial-cluster`, whose peer URLs a recovery takes if this member has moved.
    pub listed_members: Vec<MemberRecord>,
    /// The peer URLs in that flag, which count as recorded.
    pub listed_urls: Vec<String>,
    /// The names in `--initial-cluster`, if this member would bootstrap a cluster with them after the loss of its data.
    pub bootstrap_names: Option<Vec<String>>,
}

/// What a member does if its data directory is empty. Otherwise it continues with its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InitialClusterState {
    /// Bootstraps a new cluster together with the other initial members.
    #[default]
    New,
    /// Joins an existing cluster that already lists this member. The log starts empty.
    Existing,
}

/// The timing of Raft.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct RaftConfig {
    /// The interval of the leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// The minimum time that a follower without a leader waits before it starts an election.
    pub election_timeout: Duration,
}

impl RaftConfig {
    /// After this time, a client is told that its request may or may not have been executed: 5 seconds plus two
    /// election timeouts, as in etcd.
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// Raft ticks per heartbeat. Ticks are short, so that the election timeouts of several members seldom expire at
    /// the same moment, but not shorter than 2 ms.
    pub(crate) fn heartbeat_ticks(&self) -> usize {
        let ticks = self.heartbeat_interval.as_millis() / 2;
        usize::try_from(ticks).unwrap_or(usize::MAX).clamp(1, 5)
    }

    /// The duration of a Raft tick.
    pub(crate) fn tick_interval(&self) -> Duration {
        self.heartbeat_interval / u32::try_from(self.heartbeat_ticks()).unwrap_or(1)
    }

    /// The election timeout in ticks.
    pub(crate) fn election_ticks(&self) -> usize {
        let ticks = self.election_timeout.as_micros() / self.tick_interval().as_micros().max(1);
        usize::try_from(ticks).unwrap_or(usize::MAX).max(2)
    }
}

/// What clients can ask for.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct ApiConfig {
    /// The limits for a single request.
    pub limits: Limits,
    /// Whether the v2 API is served.
    pub enable_v2: bool,
    /// If set, v2 shows the v3 keys below this prefix instead of its own keyspace.
    pub v2_bridge_prefix: Option<String>,
    /// The interval of progress notifications for idle watches that asked for them.
    pub watch_progress_notify_interval: Duration,
    /// How often the leader saves the remaining time of leases, so that the next leader continues from there; `None`
    /// disables this.
    pub lease_checkpoint_interval: Option<Duration>,
    /// Applying a batch of entries is logged as slow if it takes longer than this.
    pub warning_apply_duration: Duration,
}

/// The settings of authentication.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct AuthConfig {
    /// The bcrypt cost of new password hashes; the work is two to this power.
    pub bcrypt_cost: u32,
    /// With this, the member serves no clients while authentication is off. As the leader, it turns that on.
    pub initial_root_password: Option<InitialRootPassword>,
    /// Whether saving a snapshot needs the root of v2 while only v2 has users.
    pub require_v2_root: bool,
    /// Whether the peer port admits callers that the client port keeps out, by its address or by certificates.
    pub is_peer_port_more_open: bool,
}

/// The password that root gets in each API whose authentication is off.
#[derive(Clone, Debug)]
pub enum InitialRootPassword {
    /// The password itself.
    Plain(Secret),
    /// Its bcrypt hash.
    Hash(Secret),
    /// Why there is none. The member requires authentication all the same, but cannot turn it on.
    Unusable(String),
}

/// The settings of the database and the WAL.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct StorageConfig {
    /// The quota for the size of the database, if there is one.
    pub quota_backend_bytes: Option<u64>,
    /// Whether this member's NOSPACE alarm is disarmed automatically when enough space is free again.
    pub auto_disarm: bool,
    /// How much history automatic compaction keeps.
    pub auto_compaction_retention: Retention,
    /// Whether this member, as a voter, compacts the history when its size in use passes two thirds of its quota.
    pub auto_compaction_at_quota: bool,
    /// The size of a WAL segment.
    pub wal_segment_bytes: u64,
    /// How much WAL is kept for members that lag. While one needs more, the leader keeps this much for each 256 MiB of
    /// its database. A member that lags further gets a snapshot.
    pub wal_bytes_kept: u64,
    /// The database is flushed when this many bytes of WAL would have to be replayed.
    pub replay_bytes_max: u64,
    /// The minimum database size for which a key index cache of the live keys is kept to speed up the next start.
    pub key_index_cache_bytes_min: u64,
}

/// The use of memory.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct MemoryConfig {
    /// Scales the queues of Raft, of the peers and of watches.
    pub limit: MemoryLimit,
    /// Memory for the database's memtables, caches and filters together.
    pub database_bytes: usize,
    /// Whether the caches of the database shrink while the limit is nearly reached.
    pub shrinks_caches: bool,
    /// Whether a v2 listing may exceed the maximum size of a response.
    pub allows_large_v2_listings: bool,
    /// Whether keys and leases are refused that do not fit into the memory of this member and of the voters.
    pub refuse_growth: bool,
}

/// The checks for corruption.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct CheckConfig {
    /// Whether to compare this member's state with the others' at startup, before it serves clients.
    pub initial_corrupt_check: bool,
    /// How often the leader compares the members' states; `None` uses the default.
    pub corrupt_check_time: Option<Duration>,
    /// If set, the leader has all members compare their content after a compaction, at most once in this time.
    pub compact_hash_check_time: Option<Duration>,
}

/// The settings for automatic snapshots and the archive.
#[derive(Clone, Debug)]
pub struct BackupConfig {
    /// The directory or the `s3://` URL for snapshots.
    pub snapshot_dir: PathBuf,
    /// The time between two snapshots.
    pub snapshot_every: Duration,
    /// How many snapshots of this member are kept; at least one.
    pub snapshot_keep: usize,
    /// The directory or the `s3://` URL for the archive of applied entries, if it is enabled.
    pub archive_dir: Option<PathBuf>,
    /// The credentials for a bucket, and the keys to which backups are encrypted.
    pub access: backup_store::Access,
}
