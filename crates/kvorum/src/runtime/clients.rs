//! Serves the ports for clients and for metrics. They answer probes from the start, while the member does not exist yet.
//!
//! INVARIANT: only probes are executed before [`ClientPorts::open`].

use std::sync::Arc;
use std::thread;

use gateway::{Gateway, GatewayConfig};
use telemetry::{Registry, Tracer};
use tls::Listener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::runtime::listen::Port;
use crate::runtime::rlimit;
use crate::runtime::workers::Workers;

/// See the module documentation.
pub(crate) struct ClientPorts {
    /// The one for clients, and one for monitors, so that clients cannot use up their memory for responses.
    gateways: [Gateway; 2],
    listeners: JoinSet<()>,
    is_open: watch::Sender<bool>,
    stop: watch::Sender<bool>,
    _workers: Workers,
}

impl ClientPorts {
    /// Starts the threads.
    pub(crate) fn new(
        config: &Config,
        registry: &Registry,
        tracer: Option<Tracer>,
        audit: Option<Arc<audit::AuditLog>>,
        condition: &watch::Sender<types::MemberCondition>,
    ) -> std::io::Result<Self> {
        let memory_limit = config.server.memory.limit;
        let workers = thread::available_parallelism().map_or(2, usize::from).min(memory_limit.plan().workers);
        let workers = Workers::start((0..workers).map(|number| format!("worker-{number}")))?;
        let (limits, is_open) = (config.gateway_limits, watch::Sender::new(false));
        let files = rlimit::client_connections_max();
        let monitor_files = gateway::Limits { connections_max: files, ..limits }.metrics_connections_max();
        let common = || GatewayConfig {
            limits,
            max_request_bytes: config.server.api.limits.request_bytes_max,
            cors: config.cors.clone(),
            workers: workers.handles().to_vec(),
            condition: Some(condition.clone()),
            ..GatewayConfig::default()
        };
        let clients = GatewayConfig {
            open_files_max: files.saturating_sub(monitor_files).max(1),
            memory_limit,
            enable_grpc_gateway: config.enable_grpc_gateway,
            enable_ui: config.enable_ui,
            standby_stale_reads: config.standby_stale_reads,
            tracer,
            audit,
            is_ready: Some(is_open.subscribe()),
            ..common()
        };
        let clients = Gateway::new(clients, registry);
        // It has its own slots: whoever checks this member must get an answer also if there are too many clients.
        let monitors =
            GatewayConfig { open_files_max: monitor_files, monitored: Some(clients.scheduler()), ..common() };
        let monitors = Gateway::new(monitors, registry);
        let gateways = [clients, monitors];
        Ok(Self {
            gateways,
            listeners: JoinSet::new(),
            is_open,
            stop: watch::Sender::new(false),
            _workers: workers,
        })
    }

    /// Accepts connections. With each client port comes whether it also serves http.
    pub(crate) fn start_accepting(
        &mut self,
        clients: impl Iterator<Item = (Port<Listener>, bool)>,
        monitors: Vec<Port<Listener>>,
    ) {
        let [for_clients, for_monitors] = &self.gateways;
        let clients = clients.map(|(port, also_plain)| {
            (port, if also_plain { for_clients.accepting_plaintext() } else { for_clients.clone() })
        });
        let monitors = monitors.into_iter().map(|port| (port, for_monitors.clone()));
        for (Port { listener, tls }, gateway) in clients.chain(monitors) {
            let mut stop = self.stop.subscribe();
            self.listeners.spawn(async move {
                // An error means that the sender is gone, which also means stop.
                gateway.serve(listener, tls, async move { drop(stop.wait_for(|stop| *stop).await) }).await;
            });
        }
    }

    /// From now on, `member` answers the probes.
    pub(crate) fn attach_member(&self, member: &Arc<server::Member>) {
        for gateway in &self.gateways {
            gateway.attach_member(member.clone());
        }
    }

    pub(super) fn client_gateway(&self) -> Gateway {
        self.gateways[0].clone()
    }

    /// Serves clients. Must come after [`Self::attach_member`].
    pub(crate) fn open(&self) {
        self.is_open.send_replace(true);
    }

    /// Closes the ports at once. Dropping this value would close them only later.
    pub(crate) async fn abort(&mut self) {
        self.listeners.shutdown().await;
    }

    /// Closes the ports, and finishes open requests.
    pub(crate) async fn close(&mut self) {
        self.stop.send_replace(true);
        while self.listeners.join_next().await.is_some() {}
    }
}
