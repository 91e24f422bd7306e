//! The configuration of a member, except its data directory. All values are parsed; the environment is not read here.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use auth::tokens::Tokens;
use quota::Retention;
use stdx::Clock;
use telemetry::Registry;
use types::{ClusterId, Limits, MemberId, MemberRecord, Secret};

/// What a member does if its data directory is empty. Otherwise it continues with its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialClusterState {
    /// Bootstraps a new cluster together with the other initial members.
    Found,
    /// Joins an existing cluster that already lists this member. The log starts empty.
    Join,
}

/// The settings for automatic snapshots and the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    /// The directory or the `s3://` URL for snapshots.
    pub snapshots: PathBuf,
    /// The time between two snapshots.
    pub every: Duration,
    /// How many snapshots of this member are kept; at least one.
    pub keep: usize,
    /// The same for the archive of applied entries, if it is enabled.
    pub archive: Option<PathBuf>,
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

/// Settings for which [`Config`] has no field.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a separate setting")]
pub struct StartOptions {
    /// The credentials for backups in a bucket, and the keys to which backups are encrypted.
    pub backup_access: bucket::Access,
    /// Whether this member, as the leader, adds members that have no data, and, as a learner, promotes itself.
    pub auto_rejoin: bool,
    /// Like `auto_rejoin`, but only for a member that takes the place of a voter, at the same peer URLs.
    pub auto_replace: bool,
    /// Whether others than members can use the peer port now, so that `auto_rejoin` adds no new names.
    pub is_peer_port_open: Arc<std::sync::atomic::AtomicBool>,
    /// Whether anybody may save a snapshot while only v2 has users.
    pub waives_v2_root: bool,
    /// With this, the member serves no clients while authentication is off. As the leader, it turns that on.
    pub initial_root_password: Option<InitialRootPassword>,
    /// The highest level to which this member lets its cluster rise.
    pub level_max: Option<u32>,
    /// A member that joins must have the same `--initial-cluster-token`.
    pub cluster_token: String,
    /// The names in `--initial-cluster`, if this member would found a cluster with them after the loss of its data.
    pub founders: Option<Vec<String>>,
    /// The members in `--initial-cluster`, whose peer URLs a recovery takes if this member has moved.
    pub listed_members: Vec<types::MemberRecord>,
    /// What this member publishes about its site.
    pub site: Option<types::MemberSite>,
    /// Gets the keys that expire while this member leads. The gateway needs it too.
    pub audit: Option<Arc<audit::AuditLog>>,
    /// Scales the queues of Raft, of the peers and of watches.
    pub memory_limit: memory::MemoryLimit,
    /// That of the gateway, whose clients then get the memory that this limit leaves.
    pub scheduler: Option<Arc<admission::Scheduler>>,
    /// Where the member reports its state.
    pub condition: tokio::sync::watch::Sender<types::MemberCondition>,
    /// Whether the caches of the database shrink while that limit is nearly reached.
    pub shrinks_caches: bool,
    /// Whether a v2 listing may exceed the maximum size of a response.
    pub allows_large_v2_listings: bool,
    /// Whether keys and leases may grow beyond what fits into the memory of this member and of the voters.
    pub allows_growth: bool,
    /// Whether this member, as a voter, compacts the history when its size in use passes two thirds of its quota.
    pub compacts_at_quota: bool,
}

/// The configuration of a member.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is a separate setting")]
pub struct Config {
    /// This member's name.
    pub name: String,
    /// This member's id, derived from its peer URLs and the cluster token. Only used with an empty data directory: an
    /// existing one contains the id.
    pub member: MemberId,
    /// The cluster's id. Only used with an empty data directory.
    pub cluster: ClusterId,
    /// How the member starts. Only used with an empty data directory.
    pub beginning: InitialClusterState,
    /// All members of the cluster at this start, including this one. Only used with an empty data directory.
    pub founders: Vec<MemberRecord>,
    /// Whether to make this member the only one of its cluster and keep its data, for disaster recovery when the
    /// other members are permanently lost.
    pub force_alone: bool,
    /// Whether a member asks the others if it could win (pre-vote) before it disturbs a leader with an election.
    pub pre_vote: bool,
    /// Whether to reject membership changes that would cost the cluster its majority of started members.
    pub strict_reconfiguration: bool,
    /// The maximum number of learners.
    pub learners_max: usize,
    /// Whether to compare this member's state with the others' at startup, before it serves clients.
    pub corrupt_check_at_start: bool,
    /// How often the leader compares the members' states; `None` uses the default.
    pub corrupt_check_every: Option<Duration>,
    /// The runtime for traffic between members. It is separate, so that clients cannot delay a heartbeat.
    pub peers: tokio::runtime::Handle,
    /// The TLS client for members with https URLs; `None` if there is none to connect to.
    pub peer_tls: Option<Arc<tls::Client>>,
    /// This member's client URLs. They are published to the cluster at every start.
    pub client_urls: Vec<String>,
    /// The limits for a single request.
    pub limits: Limits,
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// The minimum time that a follower without a leader waits before it starts an election.
    pub election: Duration,
    /// Whether the v2 API is served.
    pub v2_enabled: bool,
    /// If set, v2 shows the v3 keys below this prefix instead of its own keyspace.
    pub v2_bridge_prefix: Option<String>,
    /// Memory for the database's memtables, caches and filters together, in bytes.
    pub database_memory_bytes: usize,
    /// The quota for the size of the database, in bytes, if there is one.
    pub quota_bytes: Option<u64>,
    /// Whether this member's NOSPACE alarm is disarmed automatically when enough space is free again.
    pub auto_disarm: bool,
    /// How much history automatic compaction keeps.
    pub retention: Retention,
    /// The size of a WAL segment, in bytes.
    pub segment_bytes: u64,
    /// The database is flushed when this many bytes of WAL would have to be replayed.
    pub replay_bytes_max: u64,
    /// The minimum database size, in bytes, for which a key index cache of the live keys is kept to speed up the next start.
    pub inventory_bytes_min: u64,
    /// How much WAL is kept for members that lag, in bytes. While one needs more, the leader keeps this much for each
    /// 256 MiB of its database. A member that lags further gets a snapshot.
    pub log_bytes_kept: u64,
    /// Applying a batch of entries is logged as slow if it takes longer than this.
    pub slow_apply: Duration,
    /// The interval of progress notifications for idle watches that asked for them.
    pub watch_progress_every: Duration,
    /// How often the leader saves the remaining time of leases, so that the next leader continues from there; `None`
    /// disables this.
    pub lease_checkpoint_every: Option<Duration>,
    /// Creates and verifies auth tokens.
    pub tokens: Arc<Tokens>,
    /// The bcrypt cost of new password hashes; the work is two to this power.
    pub bcrypt_cost: u32,
    /// Automatic snapshots and the archive, if enabled.
    pub backups: Option<BackupConfig>,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The registry for this member's metrics.
    pub registry: Registry,
}

impl Config {
    /// After this time, a client is told that its request may or may not have been executed: 5 seconds plus two
    /// election timeouts, as in etcd.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election
    }

    /// Raft ticks per heartbeat. Ticks are short, so that the election timeouts of several members seldom expire at
    /// the same moment, but not shorter than 2 ms.
    pub fn heartbeat_ticks(&self) -> usize {
        let ticks = self.heartbeat.as_millis() / 2;
        usize::try_from(ticks).unwrap_or(usize::MAX).clamp(1, 5)
    }

    /// The duration of a Raft tick.
    pub fn tick_interval(&self) -> Duration {
        self.heartbeat / u32::try_from(self.heartbeat_ticks()).unwrap_or(1)
    }

    /// The election timeout in ticks.
    pub fn election_ticks(&self) -> usize {
        let ticks = self.election.as_micros() / self.tick_interval().as_micros().max(1);
        usize::try_from(ticks).unwrap_or(usize::MAX).max(2)
    }
}

/// This program's version.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The part of the configuration that request handlers read.
pub(crate) struct HandlerSettings {
    pub(crate) limits: Limits,
    pub(crate) v2_enabled: bool,
    pub(crate) retention: Retention,
    pub(crate) strict_reconfiguration: bool,
    pub(crate) learners_max: usize,
    pub(crate) election: Duration,
    pub(crate) heartbeat: Duration,
    pub(crate) corrupt_check_at_start: bool,
    pub(crate) request_timeout: Duration,
    pub(crate) inventory_bytes_min: u64,
    pub(crate) bcrypt_cost: u32,
}

impl Config {
    pub(crate) fn handler_settings(&self) -> HandlerSettings {
        HandlerSettings {
            limits: self.limits,
            v2_enabled: self.v2_enabled,
            retention: self.retention,
            strict_reconfiguration: self.strict_reconfiguration,
            learners_max: self.learners_max,
            election: self.election,
            heartbeat: self.heartbeat,
            corrupt_check_at_start: self.corrupt_check_at_start,
            request_timeout: self.request_timeout(),
            inventory_bytes_min: self.inventory_bytes_min,
            bcrypt_cost: self.bcrypt_cost,
        }
    }
}
