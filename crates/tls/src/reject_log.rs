//! Logs rejected connections, with a limit on the number of lines per second.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::PortKind;

/// Maximum number of lines per second. Further ones are counted, and the next line reports their number.
const LINES_MAX: u32 = 10;

/// The rate limit of one listener.
#[derive(Debug)]
pub(crate) struct RejectLog {
    side: PortKind,
    window: Mutex<RateWindow>,
}

#[derive(Debug)]
struct RateWindow {
    began: Instant,
    lines: u32,
    suppressed: u64,
}

impl RejectLog {
    pub(crate) fn new(side: PortKind) -> Self {
        Self { side, window: Mutex::new(RateWindow { began: Instant::now(), lines: 0, suppressed: 0 }) }
    }

    /// Logs a rejected connection, in etcd's words.
    pub(crate) fn log(&self, remote: SocketAddr, server_name: &str, error: &str) {
        let Some(suppressed) = self.check_rate_limit() else { return };
        let of = self.side.label();
        if suppressed == 0 {
            tracing::warn!(
                { "remote-addr" } = %remote, { "server-name" } = server_name, listener = of, error,
                "rejected connection on {of} endpoint"
            );
        } else {
            tracing::warn!(
                { "remote-addr" } = %remote, { "server-name" } = server_name, listener = of, error,
                { "suppressed-lines" } = suppressed, "rejected connection on {of} endpoint"
            );
        }
    }

    /// The number of lines suppressed since the last one, or `None` if this line must be suppressed too.
    fn check_rate_limit(&self) -> Option<u64> {
        let mut window = self.window.lock();
        if window.began.elapsed() >= Duration::from_secs(1) {
            (window.began, window.lines) = (Instant::now(), 0);
        }
        if window.lines >= LINES_MAX {
            window.suppressed += 1;
            return None;
        }
        window.lines += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_flood_is_rate_limited_and_counted() {
        let reject_log = RejectLog::new(PortKind::Client);
        let logged = (0..1000).filter_map(|_| reject_log.check_rate_limit()).count();
        // On a very slow machine it may take more than a second.
        assert!((10..100).contains(&logged), "{logged}");
        reject_log.window.lock().began -= Duration::from_secs(2);
        assert!(reject_log.check_rate_limit().is_some_and(|suppressed| suppressed > 0));
        assert_eq!(reject_log.check_rate_limit(), Some(0));
    }
}
