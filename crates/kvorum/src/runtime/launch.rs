//! Builds a running member from its configuration, and configures the server and the gateway.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Consistency;
use auth::tokens::Tokens;
use bootstrap::{BootstrapConfig, BootstrapError, BootstrapParams, InitialClusterSource, ReachablePeer};
use folder::{DataDir, DataDirError};
use gateway::Listener;
use members::{MemberUrl, Scheme};
use server::{Member, StartError};
use stdx::{SystemClock, error_chain};
use telemetry::{Registry, TraceError, Tracer};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::warn;
use types::MemberRecord;

use crate::config::discovery::DiscoverySettings;
use crate::config::extensions::ConfigExtensions;
use crate::config::tls::SecurityError;
use crate::config::{Config, InitialState};
use crate::flags::feature_gates::Gates;
use crate::runtime::backup_check::{BackupsExistError, check_before_founding};
use crate::runtime::clients::ClientPorts;
use crate::runtime::data_check::check_before_start;
use crate::runtime::listen::{BoundListener, ListenError, Port, listen_to_clients, ports, socket_path};
use crate::runtime::workers::Workers;
use crate::runtime::{bootstrap_peer, conversion, rejoin, v3_discovery};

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
/// The interval at which TLS files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The interval at which certificates are checked for expiry.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_hours(24);

/// The interval at which a new member checks whether the cluster in its way has ended.
const BOOTSTRAP_RETRY_INTERVAL: Duration = Duration::from_secs(1);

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

/// Like [`LaunchError`], whose variants are fixed by the releases, with further causes.
pub(crate) enum LaunchFailure {
    Known(LaunchError),
    Refused(Box<dyn std::error::Error + Send + Sync>),
}

impl<E: Into<LaunchError>> From<E> for LaunchFailure {
    fn from(error: E) -> Self {
        Self::Known(error.into())
    }
}

impl LaunchFailure {
    pub(crate) fn into_error(self) -> Box<dyn std::error::Error> {
        match self {
            Self::Known(error) => error.into(),
            Self::Refused(error) => error,
        }
    }
}

/// The next step if the data cannot be opened.
fn start_error_hint(error: &StartError) -> &'static str {
    match error {
        // RocksDB only reports this as text.
        _ if error_chain(error).contains("No space left on device") => {
            "; free some space on the disk, and start again"
        }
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
    /// Unix socket files, which are removed at the end.
    socket_files: Vec<PathBuf>,
    tracer: Option<Tracer>,
    tasks: Vec<JoinHandle<()>>,
    _peer_worker: Workers,
    /// Keeps the data directory locked until everything else is dropped.
    _data_dir: DataDir,
}

impl RunningMember {
    /// Binds the ports, locks the data directory, bootstraps or joins a cluster if there is no data, and starts the
    /// member. From now on, clients can connect, but only probes are answered.
    pub async fn launch(config: &Config) -> Result<Self, LaunchError> {
        let launched = Self::launch_with_extensions(config, &ConfigExtensions::default()).await;
        launched.map_err(|failure| match failure {
            LaunchFailure::Known(error) => error,
            LaunchFailure::Refused(error) => std::io::Error::other(error).into(),
        })
    }

    /// Like [`Self::launch`], with further settings.
    pub(crate) async fn launch_with_extensions(
        config: &Config,
        extensions: &ConfigExtensions,
    ) -> Result<Self, LaunchFailure> {
        let tokens = Arc::new(crate::config::tokens::token_provider(config)?);
        let registry = Registry::new();
        // Existing certificate files are read before anything is changed. Others are generated in the data directory.
        let are_generated = config.client_security.uses_auto_tls() || config.peer_security.uses_auto_tls();
        let early = if are_generated { None } else { Some(TlsConfigs::read(config, &registry)?) };
        // An etcd that still runs here also has the ports, which would be the less helpful error.
        let staging = conversion::find_etcd_data(config)?;
        // The ports are bound first, so that a second start with the same settings fails before it touches the data.
        let MemberListeners { peers, clients, also_plain, monitors } = MemberListeners::open(config).await?;
        set_peer_source_address(config);
        let mut params = bootstrap_params(config);
        let mut folder = None;
        if early.is_none() && staging.is_none() {
            bootstrap::align_own_urls(&mut params).await;
            folder = Some(open_data_dir(config, &params).await?);
        }
        let tls_configs = match early {
            Some(tls_configs) => tls_configs,
            None => TlsConfigs::read(config, &registry)?,
        };
        let tracer = config.traces.as_ref().map(Tracer::start).transpose()?;
        let mut options = extensions.server.clone();
        options.cluster_token.clone_from(&params.token);
        options.founders = (options.auto_rejoin && !params.joins).then(|| {
            bootstrap::config_from_flags(&params).members.into_iter().map(|member| member.name).collect()
        });
        let audit =
            extensions.audit.as_ref().map(|audit| audit::AuditLog::open(audit, &config.name)).transpose();
        options.audit =
            audit.map_err(|error| LaunchFailure::Refused(format!("--audit-log-path: {error}").into()))?;
        let mut client_ports = ClientPorts::new(
            config,
            extensions.has_console,
            &registry,
            tracer.clone(),
            options.audit.clone(),
        )?;
        let clients = ports(clients, tls_configs.clients.as_ref()).into_iter().zip(also_plain);
        client_ports.start_accepting(clients, ports(monitors, tls_configs.clients.as_ref()));
        bootstrap::align_own_urls(&mut params).await;
        params.tls.clone_from(&tls_configs.peer_client);
        let peers = ports(peers, tls_configs.peers.as_ref());
        let peer_worker = Workers::start(["peers".to_owned()])?;
        let [peer_runtime] = peer_worker.handles() else { unreachable!("one name, one thread") };
        report_feature_gates(&registry, &config.gates);
        let (is_conversion, (published, pages)) = (staging.is_some(), watch::channel(None));
        let start = async {
            if let Some(staging) = staging {
                conversion::run(staging, config, &params, &published).await?;
            }
            let rejoined = prepare_empty_start(config, extensions, &params, &peers).await?;
            let folder = match folder {
                Some(folder) => folder,
                None => open_data_dir(config, &params).await?,
            };
            let has_data = folder::has_wal(&config.data_dir);
            let initial = if has_data {
                // As in etcd, the bootstrap flags are used only at the first start.
                bootstrap::config_from_flags(&params)
            } else if let Some(initial) = rejoined {
                initial
            } else {
                tokio::select! {
                    initial = bootstrap_with_retry(&mut params, &extensions.discovery) => initial?,
                    () = bootstrap_peer::serve_with_routes(&peers, Arc::new(|_| None)) => unreachable!("it never completes"),
                }
            };
            let mut settings = server_config(config, initial, registry.clone(), peer_runtime.clone(), tokens);
            settings.peer_tls.clone_from(&tls_configs.peer_client);
            let start = move || {
                Member::start_with_options(&settings, &options, &folder).map(|member| (member, folder))
            };
            let started = tokio::task::spawn_blocking(start);
            // The other members are asked while the data is opened. Nothing is sent to them before they have answered.
            let reachable = if has_data && !is_conversion {
                bootstrap::reachable_peers(&params).await
            } else {
                Vec::new()
            };
            let (member, folder) = started.await??;
            check_cluster_id(reachable, &params, &member).await?;
            Ok::<_, LaunchFailure>((member, folder, has_data))
        };
        let started = tokio::select! {
            started = start => started,
            // Until the member answers itself, the others must see that it has the result.
            () = bootstrap_peer::serve_with_routes(&peers, conversion::route_handler(pages)), if is_conversion => unreachable!("it never completes"),
        };
        if started.is_err() {
            // A surplus member of a discovery binds the same ports again, as a proxy.
            client_ports.abort().await;
        }
        let (member, folder, has_data) = started?;
        client_ports.attach_member(&member);
        for Port { listener, tls } in peers {
            match listener {
                Listener::Tcp(listener) => member.serve_peers(listener.into_std()?, tls)?,
                Listener::Unix(listener) => member.serve_unix_peers(listener.into_std()?, tls)?,
            }
        }
        if has_data {
            warn_if_peer_urls_differ(config, &params, &member).await;
        }
        let tasks = vec![tokio::spawn(reload_tls(tls_configs))];
        Ok(Self {
            member,
            ports: client_ports,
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
        self.ports.close().await;
        for chore in &self.tasks {
            chore.abort();
        }
        for file in &self.socket_files {
            // The file may already be gone.
            drop(std::fs::remove_file(file));
        }
        if let Some(tracer) = self.tracer.take() {
            // This fails only if the task panics.
            drop(tokio::task::spawn_blocking(move || tracer.stop()).await);
        }
        let member = Arc::clone(&self.member);
        if let Err(error) = tokio::task::spawn_blocking(move || member.stop()).await {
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
        let reuse_port = config.reuse_port;
        let peers = listen_to_clients(&config.listen_peer_urls, "listen-peer-urls", reuse_port).await?;
        let (mut clients, mut also_plain) = (Vec::new(), Vec::new());
        for (urls, flag) in [
            (&config.listen_client_urls, "listen-client-urls"),
            (&config.listen_client_http_urls, "listen-client-http-urls"),
        ] {
            // As in etcd, one port serves http and https if both are listed.
            let has_twin = |url: &MemberUrl, scheme| {
                !url.scheme().is_file()
                    && urls.iter().any(|other| other.scheme() == scheme && other.address() == url.address())
            };
            let mut bound = urls.clone();
            bound.retain(|url| url.scheme().is_tls() || !has_twin(url, Scheme::Https));
            also_plain.extend(bound.iter().map(|url| url.scheme().is_tls() && has_twin(url, Scheme::Http)));
            clients.extend(listen_to_clients(&bound, flag, reuse_port).await?);
        }
        let monitors =
            listen_to_clients(&config.listen_metrics_urls, "listen-metrics-urls", reuse_port).await?;
        Ok(Self { peers, clients, also_plain, monitors })
    }
}

/// What a member without data does before its directory is created. With `--auto-rejoin`, that finds its identity.
async fn prepare_empty_start(
    config: &Config,
    extensions: &ConfigExtensions,
    params: &BootstrapParams,
    peers: &[Port<Listener>],
) -> Result<Option<BootstrapConfig>, LaunchFailure> {
    if folder::has_wal(&config.data_dir) {
        return Ok(None);
    }
    let (options, data_dir) = (&extensions.server, &config.data_dir);
    let prepare = async {
        let may_found = || check_before_founding(config, &options.backup_access, params);
        let refuse = |error: BackupsExistError| LaunchFailure::Refused(error.into());
        match may_found().await {
            checked if !options.auto_rejoin => return checked.map(|()| None).map_err(refuse),
            // The others may only be slower to start.
            Err(error) => warn!(reason = %error, "this member has no data, and waits"),
            Ok(()) => {}
        }
        // Mistakes in the flags or the directories must not cost the old identity.
        check_data_dir(config, params).await?;
        rejoin::check_dirs(data_dir, config.wal_dir.as_deref())?;
        let initial = rejoin::found_or_rejoin(params, data_dir).await;
        if initial.as_ref().is_some_and(|initial| !initial.joins) {
            // The last member with data may have lost it while this one waited.
            may_found().await.map_err(refuse)?;
        }
        Ok(initial)
    };
    let routes = if options.auto_rejoin {
        rejoin::empty_member_routes(params, data_dir)
    } else {
        Arc::new(|_: &str| None)
    };
    tokio::select! {
        prepared = prepare => prepared,
        () = bootstrap_peer::serve_with_routes(peers, routes) => unreachable!("it never completes"),
    }
}

/// Bootstraps or joins a cluster. While the other members still belong to a former cluster, it waits for them.
async fn bootstrap_with_retry(
    params: &mut BootstrapParams,
    discovery: &DiscoverySettings,
) -> Result<BootstrapConfig, BootstrapError> {
    if let Some(v3) = &discovery.v3 {
        v3_discovery::discover_members(params, v3).await?;
    }
    let mut logged = String::new();
    loop {
        let begun = bootstrap::create_or_join_with_proxy(params, discovery.proxy.as_deref()).await;
        if let Err(
            BootstrapError::AlreadyBootstrapped(_)
            | BootstrapError::ClusterRuns { .. }
            | BootstrapError::Differs { .. },
        ) = begun
            && let Some(initial) = conversion::join_with_empty_dir(params).await
        {
            return Ok(initial);
        }
        match begun {
            Err(error @ BootstrapError::ClusterRuns { .. }) if error.to_string() == logged => {}
            Err(error @ BootstrapError::ClusterRuns { .. }) => {
                logged = error.to_string();
                warn!(
                    error = logged,
                    "waiting until no member in --initial-cluster belongs to another cluster"
                );
            }
            begun => return begun,
        }
        tokio::time::sleep(BOOTSTRAP_RETRY_INTERVAL).await;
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

/// Locks the data directory, after the checks that can refuse a start without changing a file.
async fn open_data_dir(config: &Config, params: &BootstrapParams) -> Result<DataDir, LaunchError> {
    check_data_dir(config, params).await?;
    Ok(folder::open_with_wal(&config.data_dir, config.wal_dir.as_deref())?)
}

async fn check_data_dir(config: &Config, params: &BootstrapParams) -> Result<(), LaunchError> {
    let (data_dir, wal_dir) = (config.data_dir.clone(), config.wal_dir.clone());
    let has_wal =
        tokio::task::spawn_blocking(move || check_before_start(&data_dir, wal_dir.as_deref())).await??;
    if !has_wal {
        bootstrap::validate_params(params)?;
    }
    Ok(())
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

/// The settings for bootstrapping.
fn bootstrap_params(config: &Config) -> BootstrapParams {
    BootstrapParams {
        name: config.name.clone(),
        peer_urls: config.advertise_peer_urls.clone(),
        token: config.token.clone(),
        source: config.initial.clone(),
        joins: config.initial_state == InitialState::Existing,
        name_server: None,
        tls: None,
    }
}

/// Reads all files that the TLS flags name, and discards the result. Nothing is generated.
pub(crate) fn check_tls_files(config: &Config) -> Result<(), SecurityError> {
    let are_generated = config.client_security.uses_auto_tls() || config.peer_security.uses_auto_tls();
    if are_generated { Ok(()) } else { TlsConfigs::read(config, &Registry::new()).map(drop) }
}

/// The TLS configurations that result from the flags.
struct TlsConfigs {
    clients: Option<Arc<tls::Server>>,
    peers: Option<Arc<tls::Server>>,
    peer_client: Option<Arc<tls::Client>>,
}

impl TlsConfigs {
    fn read(config: &Config, registry: &Registry) -> Result<Self, SecurityError> {
        let (of_clients, of_peers) = (&config.client_security, &config.peer_security);
        let domain = match &config.initial {
            InitialClusterSource::Srv { domain, .. } => Some(domain.clone()),
            _ => None,
        };
        let folder = &config.data_dir;
        let (clients, http) = (&config.listen_client_urls[..], &config.listen_client_http_urls[..]);
        // No warning for metrics URLs: they serve no keys, and kubeadm always has one without TLS for its probes.
        of_clients.warn_of_ignored_flags(&[clients, http].concat());
        of_peers.warn_of_ignored_flags(&config.listen_peer_urls);
        let listened = [clients, http, &config.listen_metrics_urls[..]].concat();
        Ok(Self {
            clients: of_clients.server_tls(&listened, folder, registry)?,
            peers: of_peers.server_tls(&config.listen_peer_urls, folder, registry)?,
            peer_client: of_peers.client_tls(&config.listen_peer_urls, folder, domain, registry)?,
        })
    }
}

/// Reloads changed TLS files, and warns once a day about certificates that expire soon.
async fn reload_tls(tls_configs: TlsConfigs) {
    // The certificates were checked at the start.
    let mut inspected = Instant::now();
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let servers = || tls_configs.clients.iter().chain(&tls_configs.peers);
        servers().for_each(|server| server.reload());
        tls_configs.peer_client.iter().for_each(|client| client.reload());
        let client = tls_configs.peer_client.iter().filter(|_| tls_configs.peers.is_none());
        client.clone().for_each(|client| client.update_expiry_metric());
        if inspected.elapsed() > EXPIRY_CHECK_INTERVAL {
            inspected = Instant::now();
            servers().for_each(|server| server.check_expiry());
            client.for_each(|client| client.check_expiry());
        }
    }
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

/// Fails if the other members in the flags belong to another cluster. If the data directory certainly is this member's own,
/// only those count that know this member, or that it knows: the list may be outdated, and another cluster may use the
/// addresses of members that were removed.
async fn check_cluster_id(
    mut reachable: Vec<ReachablePeer>,
    params: &BootstrapParams,
    member: &Member,
) -> Result<(), BootstrapError> {
    let known = api::Member::members(member, Consistency::Serializable).await;
    let known = known.map(|reply| reply.body).unwrap_or_default();
    let own_urls = bootstrap::own_urls(params);
    let is_own = |one: &MemberRecord| one.peer_urls.iter().any(|url| own_urls.contains(url));
    if known.iter().any(|one| one.id == member.id() && is_own(one)) {
        reachable.retain(|other| {
            other.knows_this_member || known.iter().any(|one| one.peer_urls.contains(&other.url))
        });
    }
    bootstrap::check_cluster_id(&reachable, member.cluster())
}

/// Warns if the data directory and the flags have different peer URLs. The data directory takes precedence.
async fn warn_if_peer_urls_differ(config: &Config, params: &BootstrapParams, member: &Member) {
    if !config.peer_urls_are_given {
        return;
    }
    let Ok(known) = api::Member::members(member, Consistency::Serializable).await else { return };
    let Some(own) = known.body.into_iter().find(|known| known.id == member.id()) else { return };
    let mut advertised: Vec<String> = params.peer_urls.iter().map(ToString::to_string).collect();
    let mut stored = own.peer_urls;
    advertised.sort_unstable();
    stored.sort_unstable();
    if advertised != stored {
        warn!(
            { "local-member-id" } = %member.id(), stored = stored.join(","), advertised = advertised.join(","),
            "the data directory has other peer URLs for this member than --initial-advertise-peer-urls, which is used \
             only at the first start: check --data-dir, or change the URLs with `etcdctl member update`"
        );
    }
}

#[doc(hidden)]
#[deprecated(note = "use `RunningMember`")]
pub type Running = RunningMember;
