//! What a gateway is created with.

use std::sync::Arc;

use admission::Scheduler;
use cors::CorsConfig;
use memory::MemoryLimit;
use telemetry::Tracer;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::limits::Limits;

/// The configuration of a [`crate::Gateway`].
pub struct GatewayConfig {
    /// The limits of connections and of their queues.
    pub limits: Limits,
    /// The member's limit for one request, in bytes.
    pub max_request_bytes: usize,
    /// The connections that the limit of open files allows.
    pub open_files_max: usize,
    /// What waits in the kernel for the clients is kept within a part of this limit.
    pub memory_limit: MemoryLimit,
    /// The allowed hosts and origins, for web browsers.
    pub cors: CorsConfig,
    /// Whether the JSON form of v3 is served.
    pub enable_grpc_gateway: bool,
    /// Whether the web console is served at `/ui/`.
    pub enable_ui: bool,
    /// Whether a standby that is cut off answers serializable reads.
    pub standby_stale_reads: bool,
    /// Runtimes with one thread each, over which connections are distributed. Without any, connections are served where
    /// they are accepted.
    pub workers: Vec<Handle>,
    /// Sends spans of requests to a trace collector.
    pub tracer: Option<Tracer>,
    /// Records the calls.
    pub audit: Option<Arc<audit::AuditLog>>,
    /// The state of the member, which `/health` shows, and which the clients get that it does not serve.
    pub condition: Option<watch::Sender<types::MemberCondition>>,
    /// Until this is true, only `/metrics` and health checks are answered. Other requests wait, and those of HTTP are
    /// then refused.
    pub is_ready: Option<watch::Receiver<bool>>,
    /// If set, the gateway serves only metrics and health checks, and `/metrics` shows these queues of the gateway for clients.
    pub monitored: Option<Arc<Scheduler>>,
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            max_request_bytes: types::Limits::default().request_bytes_max,
            open_files_max: usize::MAX,
            memory_limit: MemoryLimit::default(),
            cors: CorsConfig::default(),
            enable_grpc_gateway: true,
            enable_ui: false,
            standby_stale_reads: true,
            workers: Vec::new(),
            tracer: None,
            audit: None,
            condition: None,
            is_ready: None,
            monitored: None,
        }
    }
}
