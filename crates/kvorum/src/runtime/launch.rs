//! Builds a running member from its configuration, and configures the server and the gateway.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::Consistency;
use auth::tokens::Tokens;
use bootstrap::{BootstrapConfig, BootstrapError};
use folder::{DataDir, DataDirError};
use gateway::Listener;
use members::{MemberUrl, Scheme};
use server::{Member, StartError};
use startup::{StartMode, Startup, StartupError};
use stdx::{SystemClock, error_chain};
use telemetry::{Registry, TraceError, Tracer};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::warn;

use crate::config::Config;
use crate::config::member::MemberConfig;
use crate::config::tls::SecurityError;
use crate::flags::feature_gates::Gates;
use crate::runtime::clients::ClientPorts;
use crate::runtime::listen::{BoundListener, ListenError, Port, listen_to_clients, ports, socket_path};
use crate::runtime::listener_plan::{ListenerPlan, has_twin, merge_twins};
use crate::runtime::tls_configs::{TlsConfigs, follow_peer_port};
use crate::runtime::workers::Workers;
use crate::runtime::{bootstrap_peer, memory_limit, root_password};

/// The interval at which the remaining TTL of leases is recorded, as in etcd.
const LEASE_CHECKPOINT_EVERY: Duration = Duration::from_mins(5);
/// Size of a WAL segment, in bytes. Truncated segments are reused, so small segments keep the WAL small.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The database is flushed when a restart would have to replay this many bytes of WAL.
const REPLAY_BYTES_MAX: u64 = 64 << 20;
/// From this database size on, in bytes, the live keys are saved in a separate file for faster starts. Less is read
/// within half a second.
const INVENTORY_BYTES_MIN: u64 = 1 << 30;
/// This many bytes of WAL are always kept for members that lag.
const WAL_BYTES_KEPT: u64 = 64 << 20;

/// Why a member did not start, as one sentence for the operator.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// A listener.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// TLS.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The data directory.
    #[error(transparent)]
    Folder(#[from] DataDirError),
    /// Bootstrapping or joining a cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// Authentication tokens.
    #[error(transparent)]
    Auth(#[from] crate::config::tokens::AuthError),
    /// The member itself.
    #[error("{}{}", error_chain(.0), start_error_hint(.0))]
    Start(#[from] StartError),
    /// Traces.
    #[error(transparent)]
    Trace(#[from] TraceError),
    /// A thread.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
    /// The task that started the member was cancelled or panicked.
    #[error("the start was interrupted: {0}")]
    Cut(#[from] tokio::task::JoinError),
}

/// Why a member did not start. [`LaunchError`], whose variants are fixed by the releases, is a part of it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LaunchFailure {
    #[error(transparent)]
    Launch(LaunchError),
    #[error(transparent)]
    Startup(#[from] StartupError),
    #[error(transparent)]
    RootPassword(#[from] root_password::UnusablePasswordError),
    #[error("--{0}: {1}")]
    LogFile(&'static str, String),
}

impl LaunchFailure {
    /// Whether the flags for the bootstrap or for tokens are wrong.
    pub(crate) fn is_about_flags(&self) -> bool {
        matches!(
            self,
            Self::Startup(StartupError::Bootstrap(_))
                | Self::Launch(LaunchError::Bootstrap(_) | LaunchError::Auth(_))
        )
    }
}

impl<E: Into<LaunchError>> From<E> for LaunchFailure {
    fn from(error: E) -> Self {
        Self::Launch(error.into())
    }
}

/// The next step if the data cannot be opened.
fn start_error_hint(error: &StartError) -> &'static str {
    match error {
        // It has the hint already.
        StartError::DataFolder(_) => "",
        _ if let Some((_, hint)) = folder::find_os_error(&error_chain(error)) => hint,
        StartError::Log(_) | StartError::Store(_) | StartError::State(_) | StartError::Mixed(_) => {
            "; run `kvorum verify --data-dir` with this directory to see what is damaged and how to repair it"
        }
        _ => "",
    }
}

/// A running member with its listeners.
pub struct RunningMember {
    member: Arc<Member>,
    ports: ClientPorts,
    pub(crate) peer_tls: Option<Arc<tls::Client>>,
    /// Unix socket files, which are removed at the end.
    socket_files: Vec<PathBuf>,
    tracer: Option<Tracer>,
    tasks: JoinSet<()>,
    _peer_worker: Workers,
    /// Keeps the data directory locked until everything else is dropped.
    _data_dir: DataDir,
}

impl RunningMember {
    /// Binds the ports, locks the data directory, bootstraps or joins a cluster if there is no data, and starts the
    /// member. From now on, clients can connect, but only probes are answered.
    pub async fn launch(config: &Config) -> Result<Self, LaunchError> {
        Self::start(&config.clone().into(), Registry::new(), watch::Sender::default()).await.map_err(
            |failure| match failure {
                LaunchFailure::Launch(error) => error,
                LaunchFailure::Startup(StartupError::Bootstrap(error)) => error.into(),
                LaunchFailure::Startup(StartupError::Folder(error)) => error.into(),
                other => {
                    let (path, source) = (config.data_dir.clone(), std::io::Error::other(other));
                    DataDirError::Io { act: "use the data directory", path, source }.into()
                }
            },
        )
    }

    /// Like [`Self::launch`], with all settings.
    pub(crate) async fn start(
        member_config: &MemberConfig,
        registry: Registry,
        condition: watch::Sender<types::MemberCondition>,
    ) -> Result<Self, LaunchFailure> {
        let config = &member_config.base;
        let tokens = Arc::new(crate::config::tokens::token_provider(config)?);
        if let Some(reason) = root_password::check_file(member_config)? {
            warn!(reason, "starting without root's initial password");
        }
        // An etcd that still runs here also has the ports, which would be the less helpful error.
        let mut startup = Startup::new(member_config.startup.clone())?.with_condition(condition.clone());
        if TlsConfigs::are_generated(config) {
            startup.check_directory().await?;
        }
        let tls_configs = TlsConfigs::read(config, &registry)?;
        let MemberListeners { peers, clients, also_plain, monitors } = MemberListeners::open(config).await?;
        set_peer_source_address(config);
        let tracer = config.traces.as_ref().map(Tracer::start).transpose()?;
        let mut options = start_options(member_config)?;
        options.condition = condition;
        let (startup, mut tasks) = (startup.with_audit_log(options.audit.clone()), JoinSet::new());
        tasks.spawn(tls_configs.monitor(member_config.bucket_ca.clone()).run(registry.clone()));
        tasks.spawn(follow_peer_port(member_config, Arc::clone(&options.is_peer_port_open), &registry));
        let mut client_ports = ClientPorts::new(member_config, &registry, tracer.clone(), &options)?;
        options.scheduler = Some(client_ports.client_gateway().scheduler());
        let clients = ports(clients, tls_configs.clients.as_ref()).into_iter().zip(also_plain);
        client_ports.start_accepting(clients, ports(monitors, tls_configs.clients.as_ref()));
        let peers = ports(peers, tls_configs.peers.as_ref());
        let peer_worker = Workers::start(["peers".to_owned()])?;
        let [peer_runtime] = peer_worker.handles() else { unreachable!("one name, one thread") };
        report_feature_gates(&registry, &config.gates);
        super::etcd_package::report_risk_of_purge(config, &registry);
        if let Some(limit) = member_config.options.memory_limit.bytes() {
            memory_limit::log_budgets(limit, config.database_memory_bytes, &config.gateway_limits);
        }
        let routes = startup.routes();
        let start = async {
            let (mode, params) = startup.run(tls_configs.peer_client.clone()).await?;
            let listed = bootstrap::config_from_flags(&params);
            options.listed_members =
                if config.peer_urls_are_given { listed.members.clone() } else { Vec::new() };
            options.founders = (options.auto_rejoin && !params.joins)
                .then(|| listed.members.iter().map(|member| member.name.clone()).collect());
            let (initial, advertised) = match mode {
                StartMode::Create(initial) => (initial, None),
                _ => (listed, config.peer_urls_are_given.then_some(params.peer_urls)),
            };
            let folder = folder::open_with_wal(&config.data_dir, config.wal_dir.as_deref())?;
            folder.record_member_version(crate::flags::help::VERSION);
            let mut settings = server_config(config, initial, registry.clone(), peer_runtime.clone(), tokens);
            settings.peer_tls.clone_from(&tls_configs.peer_client);
            let start = move || {
                Member::start_with_options(&settings, &options, &folder).map(|member| (member, folder))
            };
            Ok::<_, LaunchFailure>((tokio::task::spawn_blocking(start).await??, advertised))
        };
        let started = tokio::select! {
            started = start => started,
            never = bootstrap_peer::serve_with_routes(&peers, routes) => match never {},
        };
        if started.is_err() {
            // A surplus member of a discovery binds the same ports again, as a proxy.
            client_ports.abort().await;
        }
        let ((member, folder), advertised) = started?;
        if let Some(every) = member_config.compact_hash_check {
            member.enable_compact_hash_check(every);
        }
        client_ports.attach_member(&member);
        for Port { listener, tls } in peers {
            match listener {
                Listener::Tcp(listener) => member.serve_peers(listener.into_std()?, tls)?,
                Listener::Unix(listener) => member.serve_unix_peers(listener.into_std()?, tls)?,
            }
        }
        if let Some(advertised) = advertised {
            warn_if_peer_urls_differ(&advertised, &member).await;
        }
        if let Some(budgets) = member_config.budgets {
            let (limit, fitted) =
                (member_config.options.memory_limit, (config.database_memory_bytes, config.gateway_limits));
            let gateway = client_ports.client_gateway();
            tasks.spawn(memory_limit::follow(limit, budgets, fitted, Arc::clone(&member), gateway));
        }
        Ok(Self {
            member,
            ports: client_ports,
            peer_tls: tls_configs.peer_client,
            socket_files: socket_files(config),
            tracer,
            tasks,
            _peer_worker: peer_worker,
            _data_dir: folder,
        })
    }

    /// The member.
    pub fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// Starts serving clients. Await [`Member::wait_ready`] first.
    pub fn serve_clients(&mut self) {
        self.ports.open();
    }

    /// Finishes open requests, stops the member, and releases the data directory.
    pub async fn stop(mut self) {
        self.member.drain();
        let stop_member = || {
            let member = Arc::clone(&self.member);
            tokio::task::spawn_blocking(move || member.stop())
        };
        let mut closing = std::pin::pin!(self.ports.close());
        let stopping = tokio::select! {
            () = &mut closing => None,
            // It cannot finish its requests. Stopping ends them, and lets its peers elect a leader meanwhile.
            _ = self.member.wait_stop_reason() => {
                let stopping = stop_member();
                closing.await;
                Some(stopping)
            }
        };
        self.tasks.abort_all();
        for file in &self.socket_files {
            // The file may already be gone.
            drop(std::fs::remove_file(file));
        }
        if let Some(tracer) = self.tracer.take() {
            // This fails only if the task panics.
            drop(tokio::task::spawn_blocking(move || tracer.stop()).await);
        }
        if let Err(error) = stopping.unwrap_or_else(stop_member).await {
            tracing::error!(%error, "the member did not shut down cleanly; the next start replays the log");
        }
    }
}

/// The bound listeners.
struct MemberListeners {
    peers: Vec<BoundListener<Listener>>,
    clients: Vec<BoundListener<Listener>>,
    also_plain: Vec<bool>,
    monitors: Vec<BoundListener<Listener>>,
}

impl MemberListeners {
    async fn open(config: &Config) -> Result<Self, ListenError> {
        ListenerPlan::of_member(config).check_overlaps()?;
        let reuse_port = config.reuse_port;
        let peers = listen_to_clients(&config.listen_peer_urls, "listen-peer-urls", reuse_port).await?;
        let (mut clients, mut also_plain) = (Vec::new(), Vec::new());
        for (urls, flag) in [
            (&config.listen_client_urls, "listen-client-urls"),
            (&config.listen_client_http_urls, "listen-client-http-urls"),
        ] {
            let bound = merge_twins(urls);
            also_plain
                .extend(bound.iter().map(|url| url.scheme().is_tls() && has_twin(urls, url, Scheme::Http)));
            clients.extend(listen_to_clients(&bound, flag, reuse_port).await?);
        }
        let monitors =
            listen_to_clients(&config.listen_metrics_urls, "listen-metrics-urls", reuse_port).await?;
        Ok(Self { peers, clients, also_plain, monitors })
    }
}

/// With etcd's feature gate, connections to peers come from the first advertised address that is not a loopback address.
fn set_peer_source_address(config: &Config) {
    if config.gates.is_enabled("SetMemberLocalAddr") {
        let mut addresses =
            config.advertise_peer_urls.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
        if let Some(address) = addresses.find(|address| !address.is_loopback() && !address.is_unspecified()) {
            transport::set_local_address(address);
        } else {
            warn!("unable to set a member local address due to lack of suitable local addresses");
        }
    }
}

/// The Unix socket files.
fn socket_files(config: &Config) -> Vec<PathBuf> {
    let urls = [
        &config.listen_client_urls,
        &config.listen_client_http_urls,
        &config.listen_metrics_urls,
        &config.listen_peer_urls,
    ];
    urls.into_iter().flatten().filter(|url| url.scheme().is_file()).map(socket_path).collect()
}

/// Reports the enabled features as a metric, as etcd does since 3.6.
fn report_feature_gates(registry: &Registry, gates: &Gates) {
    for name in gates.ignored_gates() {
        warn!(
            { "flag-name" } = format!("feature-gates={name}"),
            reason = "it tunes etcd's own design",
            "flag has no effect"
        );
    }
    for gate in gates.states() {
        let labels = [("name", gate.name), ("stage", gate.stage)];
        let help = "Whether or not a feature is enabled. 1 is enabled, 0 is not.";
        registry.gauge("etcd_server_feature_enabled", help, &labels).set(f64::from(u8::from(gate.is_open)));
    }
}

/// The options of `config`, with the audit log opened.
fn start_options(config: &MemberConfig) -> Result<server::StartOptions, LaunchFailure> {
    let mut options = config.options.clone();
    let audit =
        config.audit.as_ref().map(|audit| audit::AuditLog::open(audit, &config.base.name)).transpose();
    options.audit = audit.map_err(|error| LaunchFailure::LogFile("audit-log-path", error.to_string()))?;
    Ok(options)
}

fn server_config(
    config: &Config,
    initial: BootstrapConfig,
    registry: Registry,
    peers: Handle,
    tokens: Arc<Tokens>,
) -> server::Config {
    server::Config {
        name: config.name.clone(),
        member: initial.member,
        cluster: initial.cluster,
        beginning: if initial.joins {
            server::InitialClusterState::Join
        } else {
            server::InitialClusterState::Found
        },
        founders: initial.members,
        force_alone: config.force_new_cluster,
        pre_vote: config.pre_vote,
        strict_reconfiguration: config.strict_reconfiguration,
        learners_max: config.learners_max,
        corrupt_check_at_start: config.corrupt_check_at_start,
        lease_checkpoint_every: config.lease_checkpoints.then_some(LEASE_CHECKPOINT_EVERY),
        corrupt_check_every: config.corrupt_check_every,
        slow_apply: config.slow_apply,
        watch_progress_every: config.watch_progress_every,
        peers,
        peer_tls: None,
        client_urls: config.advertise_client_urls.iter().map(ToString::to_string).collect(),
        limits: config.limits,
        heartbeat: config.heartbeat,
        election: config.election,
        v2_enabled: config.enable_v2,
        v2_bridge_prefix: config.v2_bridge_prefix.clone(),
        database_memory_bytes: config.database_memory_bytes,
        quota_bytes: config.quota_bytes,
        auto_disarm: config.auto_disarm,
        retention: config.retention,
        segment_bytes: SEGMENT_BYTES,
        replay_bytes_max: REPLAY_BYTES_MAX,
        inventory_bytes_min: INVENTORY_BYTES_MIN,
        log_bytes_kept: WAL_BYTES_KEPT,
        tokens,
        bcrypt_cost: crate::config::tokens::bcrypt_cost(config),
        backups: config.backups.clone(),
        clock: Arc::new(SystemClock),
        registry,
    }
}

/// Warns if the data directory and the flags have different peer URLs. The data directory takes precedence.
async fn warn_if_peer_urls_differ(advertised: &[MemberUrl], member: &Member) {
    let Ok(known) = api::Member::members(member, Consistency::Serializable).await else { return };
    let Some(own) = known.body.into_iter().find(|known| known.id == member.id()) else { return };
    let mut advertised: Vec<String> = advertised.iter().map(ToString::to_string).collect();
    let mut stored = own.peer_urls;
    advertised.sort_unstable();
    stored.sort_unstable();
    if advertised != stored {
        warn!(
            { "local-member-id" } = %member.id(), stored = stored.join(","), advertised = advertised.join(","),
            "the data directory has other peer URLs for this member than --initial-advertise-peer-urls, which is used \
             only at the first start: check --data-dir. If the member has moved, run `etcdctl member update` while the others \
             have a quorum; without one, see All addresses have changed in docs/operations/failures.md"
        );
    }
}
