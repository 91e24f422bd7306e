//! Builds a running member from its configuration, and configures the server and the gateway.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use api::Consistency;
use datadir::{DataDir, DataDirError};
use flags::feature_gates::Gates;
use lifecycle::BootstrapParams;
use server::{InitialCluster, InitialClusterState, Member, StartError};
use startup::{StartMode, Startup, StartupError};
use stdx::{SystemClock, error_chain};
use telemetry::{Registry, TraceError, Tracer};
use tls::Listener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::warn;
use types::{MemberUrl, Scheme};

use crate::config::Config;
use crate::config::tls::SecurityError;
use crate::runtime::clients::ClientPorts;
use crate::runtime::listen::{BoundListener, ListenError, Port, listen_to_clients, ports, socket_path};
use crate::runtime::listener_plan::{ListenerPlan, has_twin, merge_twins};
use crate::runtime::tls_configs::{TlsConfigs, follow_peer_port};
use crate::runtime::workers::Workers;
use crate::runtime::{bootstrap_peer, memory_limit, root_password};

/// Why a member did not start, as one sentence for the operator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LaunchError {
    /// A listener.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// TLS.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The data directory.
    #[error(transparent)]
    Folder(#[from] DataDirError),
    /// The start before the data is opened: bootstrapping, joining or converting.
    #[error(transparent)]
    Startup(#[from] StartupError),
    /// The file with root's initial password.
    #[error(transparent)]
    RootPassword(#[from] root_password::UnusablePasswordError),
    /// A log file, with its flag.
    #[error("--{0}: {1}")]
    LogFile(&'static str, String),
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

impl LaunchError {
    /// Whether the flags for the bootstrap or for tokens are wrong.
    pub(crate) fn is_about_flags(&self) -> bool {
        matches!(self, Self::Startup(StartupError::Bootstrap(_)) | Self::Auth(_))
    }
}

/// The next step if the data cannot be opened.
fn start_error_hint(error: &StartError) -> &'static str {
    match error {
        // It has the hint already.
        StartError::DataFolder(_) => "",
        _ if let Some((_, hint)) = datadir::find_os_error(&error_chain(error)) => hint,
        StartError::Log(_) | StartError::Store(_) | StartError::State(_) | StartError::Mixed(_) => {
            "; run `kvorum verify --data-dir` with this directory to see what is damaged and how to repair it"
        }
        _ => "",
    }
}

/// A running member with its listeners.
pub(crate) struct RunningMember {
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
    pub(crate) async fn start(
        config: &Config,
        registry: Registry,
        condition: watch::Sender<types::MemberCondition>,
    ) -> Result<Self, LaunchError> {
        let tokens = Arc::new(crate::config::tokens::token_provider(config)?);
        if let Some(reason) = root_password::check_file(config)? {
            warn!(reason, "starting without root's initial password");
        }
        // An etcd that still runs here also has the ports, which would be the less helpful error.
        let mut startup = Startup::new(config.startup.clone())?.with_condition(condition.clone());
        if TlsConfigs::are_generated(config) {
            startup.check_directory().await?;
        }
        let tls_configs = TlsConfigs::read(config, &registry)?;
        let MemberListeners { peers, clients, also_plain, monitors } = MemberListeners::open(config).await?;
        set_peer_source_address(config);
        let tracer = config.traces.as_ref().map(Tracer::start).transpose()?;
        let audit = open_audit_log(config)?;
        let (startup, mut tasks) = (startup.with_audit_log(audit.clone()), JoinSet::new());
        let is_peer_port_open = Arc::default();
        tasks.spawn(tls_configs.monitor(config.bucket_ca.clone()).run(registry.clone()));
        tasks.spawn(follow_peer_port(config, Arc::clone(&is_peer_port_open), &registry));
        let mut client_ports =
            ClientPorts::new(config, &registry, tracer.clone(), audit.clone(), &condition)?;
        let clients = ports(clients, tls_configs.clients.as_ref()).into_iter().zip(also_plain);
        client_ports.start_accepting(clients, ports(monitors, tls_configs.clients.as_ref()));
        let peers = ports(peers, tls_configs.peers.as_ref());
        let peer_worker = Workers::start(["peers".to_owned()])?;
        let [peer_runtime] = peer_worker.handles() else { unreachable!("one name, one thread") };
        report_feature_gates(&registry, &config.feature_gates);
        config.shared_settings.report(&registry);
        super::etcd_package::report_risk_of_purge(config, &registry);
        let memory = &config.server.memory;
        if let Some(limit) = memory.limit.bytes() {
            memory_limit::log_budgets(limit, memory.database_bytes, &config.gateway_limits);
        }
        let handles = server::Handles {
            clock: Arc::new(SystemClock),
            registry,
            condition,
            audit,
            scheduler: client_ports.client_gateway().scheduler(),
            tokens,
            peer_runtime: peer_runtime.clone(),
            peer_tls: tls_configs.peer_client.clone(),
            is_peer_port_open,
        };
        let routes = startup.routes();
        let start = async {
            let (mode, params) = startup.run(tls_configs.peer_client.clone()).await?;
            let is_created = matches!(mode, StartMode::Create(_));
            let initial_cluster = initial_cluster(config, mode, &params);
            let advertised = (!is_created && config.peer_urls_are_given).then_some(params.peer_urls);
            let folder = datadir::open(&config.data_dir, config.wal_dir.as_deref())?;
            folder.record_member_version(crate::help::VERSION);
            crate::config::tokens::warn_if_bcrypt_cost_is_invalid(config);
            let server = server::Config { initial_cluster, ..config.server.clone() };
            let start = move || Member::start(&server, &handles, &folder).map(|member| (member, folder));
            Ok::<_, LaunchError>((tokio::task::spawn_blocking(start).await??, advertised))
        };
        let started = tokio::select! {
            started = start => started,
            never = bootstrap_peer::serve(&peers, routes) => match never {},
        };
        if started.is_err() {
            // A surplus member of a discovery binds the same ports again, as a proxy.
            client_ports.abort().await;
        }
        let ((member, folder), advertised) = started?;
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
        let (fitted, gateway) =
            ((memory.database_bytes, config.gateway_limits), client_ports.client_gateway());
        tasks.spawn(memory_limit::follow(memory.limit, config.budgets, fitted, Arc::clone(&member), gateway));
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
    pub(crate) fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// Starts serving clients. Await [`Member::wait_ready`] first.
    pub(crate) fn serve_clients(&mut self) {
        self.ports.open();
    }

    /// Finishes open requests, stops the member, and releases the data directory.
    pub(crate) async fn stop(mut self) {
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
        let reuse_port = config.socket_reuse_port;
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
    if config.feature_gates.is_enabled("SetMemberLocalAddr") {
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

fn open_audit_log(config: &Config) -> Result<Option<Arc<audit::AuditLog>>, LaunchError> {
    let log = config.audit.as_ref().map(|audit| audit::AuditLog::open(audit, &config.server.cluster.name));
    log.transpose().map_err(|error| LaunchError::LogFile("audit-log-path", error.to_string()))
}

/// The members that the start has decided on, or else those of the flags.
fn initial_cluster(config: &Config, mode: StartMode, params: &BootstrapParams) -> InitialCluster {
    let listed = lifecycle::config_from_flags(params);
    let listed_members = if config.peer_urls_are_given { listed.members.clone() } else { Vec::new() };
    let bootstrap_names = (config.server.cluster.auto_rejoin && !params.joins)
        .then(|| listed.members.iter().map(|member| member.name.clone()).collect());
    let initial = if let StartMode::Create(initial) = mode { initial } else { listed };
    InitialCluster {
        state: if initial.joins { InitialClusterState::Existing } else { InitialClusterState::New },
        cluster: initial.cluster,
        member: initial.member,
        members: initial.members,
        listed_members,
        listed_urls: lifecycle::listed_urls(params),
        bootstrap_names,
    }
}

/// Warns if the data directory and the flags have different peer URLs. The data directory takes precedence.
async fn warn_if_peer_urls_differ(advertised: &[MemberUrl], member: &Member) {
    let Ok(known) = api::ClusterApi::members(member, api::Caller::PUBLIC, Consistency::Serializable).await
    else {
        return;
    };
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
