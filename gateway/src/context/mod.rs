//! What a request can use: the state that all connections share, and the properties of its own.

pub(crate) mod audit;
pub(crate) mod measured_call;

use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admission::{MemoryCharge, Scheduler};
use api::{Caller, Member};
use cors::{ConnectionKind, CorsConfig};

use crate::conn::activity::{ConnectionActivity, LineFraming};
use crate::limits::Limits;
use crate::limits::call_limit::CallLimit;
use crate::metrics::Metrics;
use crate::metrics::slow_log::SlowLog;
use crate::strict::Strictness;

/// The properties of a connection.
#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent properties")]
pub struct Connection {
    /// The verified common name of the client's certificate; `None` without a certificate, or if certificates do not
    /// identify users.
    pub peer_name: Option<Arc<str>>,
    /// Whether it uses TLS.
    pub is_encrypted: bool,
    /// The client's address, as far as it tells clients apart; `None` for a Unix socket.
    pub address: Option<IpAddr>,
    /// Whether its listener only serves metrics and health checks.
    pub is_monitor: bool,
    /// Whether the JSON form of v3 is disabled.
    pub is_json_shut: bool,
    /// The client's whole address.
    pub(crate) socket_address: Option<SocketAddr>,
    /// Whether the client has shown a certificate, also one that identifies no user.
    pub(crate) has_certificate: bool,
    /// Whether it serves the web console.
    pub(crate) has_console: bool,
    /// Whether it gets no reads from a standby member that is cut off.
    pub(crate) refuses_stale_reads: bool,
    /// Tells when the member serves, if it did not when the connection began.
    pub(crate) is_ready: Option<tokio::sync::watch::Receiver<bool>>,
    /// Its activity, once it is being served.
    pub(crate) activity: Option<Arc<ConnectionActivity>>,
}

impl Connection {
    pub(crate) fn kind(&self) -> ConnectionKind {
        let Self { is_encrypted, has_certificate, is_monitor, .. } = *self;
        ConnectionKind { is_encrypted, has_certificate, is_monitor }
    }

    pub(crate) fn line_framing(&self, version: http::Version) -> LineFraming {
        self.activity.as_ref().map_or(LineFraming::None, |activity| activity.line_framing(version))
    }

    /// An empty charge on its account.
    pub(crate) fn new_memory_charge(&self) -> MemoryCharge {
        self.activity.as_ref().map_or_default(|activity| activity.account.new_charge())
    }
}

/// The member, once it exists. Before that, no request gets past `router::readiness`.
#[derive(Default)]
pub(crate) struct MemberCell(pub(crate) OnceLock<Arc<dyn Member>>);

impl Deref for MemberCell {
    type Target = Arc<dyn Member>;

    fn deref(&self) -> &Arc<dyn Member> {
        self.0.get().expect("requests are dispatched only after the member was attached")
    }
}

/// The state that all connections share.
pub(crate) struct GatewayState {
    pub(crate) member: MemberCell,
    pub(crate) registry: telemetry::Registry,
    pub(crate) limits: Limits,
    /// The maximum size of a request message in bytes: etcd's `--max-request-bytes` plus 512 KiB.
    pub(crate) message_bytes_max: usize,
    pub(crate) metrics: Metrics,
    pub(crate) cors: CorsConfig,
    pub(crate) scheduler: Arc<Scheduler>,
    /// The scheduler that the metrics show, if it is that of another gateway.
    pub(crate) monitored: Option<Arc<Scheduler>>,
    pub(crate) slow_log: SlowLog,
    pub(crate) strictness: Arc<Strictness>,
    pub(crate) audit: Option<Arc<::audit::AuditLog>>,
    /// The state of the member, also while that does not exist yet.
    pub(crate) condition: Option<tokio::sync::watch::Sender<types::MemberCondition>>,
    /// Limits the number of calls in progress.
    pub(crate) call_limit: Arc<CallLimit>,
    pub(crate) connection_reserve: crate::limits::memory::ConnectionReserve,
}

impl GatewayState {
    /// Logs a request if it was slow.
    pub(crate) fn log_if_slow(&self, what: &str, took: Duration) {
        if took > self.limits.slow_after {
            self.slow_log.log(self.member.as_ref(), what, took);
        }
    }

    /// The caller of a unary call that has arrived completely. Its credentials are only read, and kept in `credentials`, while
    /// the member checks them.
    pub(crate) fn unary_caller<'a>(
        &self,
        credentials: &'a OnceLock<Caller>,
        read: impl FnOnce() -> Caller,
    ) -> &'a Caller {
        // A member with the bridge may learn of v2's users only during the call.
        if self.member.auth_enabled()
            || self.member.requires_v2_root()
            || self.member.v2_bridge_prefix().is_some()
        {
            credentials.get_or_init(read)
        } else {
            Caller::PUBLIC
        }
    }
}

impl GatewayState {
    /// `None` if nobody reports it.
    pub(crate) fn condition(&self) -> Option<types::MemberCondition> {
        self.condition.as_ref().map(|condition| condition.borrow().clone())
    }
}
