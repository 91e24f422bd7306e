//! Shows the operator which parts of requests have no effect, and who sends them: each is counted, and logged at a limited rate.
//!
//! INVARIANT: one client cannot keep the lines about another out of the log, nor can ignored parts keep refused ones out.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, Hash};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use admission::{ClientIdentity, Request};
use parking_lot::Mutex;
use telemetry::{Counter, Registry};
use tracing::{info, warn};

/// The same part from the same client is logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_mins(10);
/// The maximum number of lines about one outcome in that time, for one client and for all together.
const CLIENT_LINES_MAX: usize = 20;
const LINES_MAX: usize = 500;

/// The values of the label `kind`.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum PartKind {
    /// A field of a JSON object.
    Field,
    /// A parameter of a URL or a form.
    Parameter,
    /// A body, or the text after its object.
    Body,
    /// The operand, the target or the result of a comparison.
    Comparison,
    /// One of the requests of a stream.
    StreamRequest,
}

const KINDS: [&str; 5] = ["field", "parameter", "body", "comparison", "stream-request"];

/// The values of the label `outcome`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Refused,
    /// Only `--lenient-requests` has kept it from being refused.
    Lenient,
    Ignored,
}

const OUTCOMES: [&str; 3] = ["refused", "lenient", "ignored"];

/// The counters and the log, by outcome.
pub(super) struct PartReport([([Counter; KINDS.len()], Mutex<LogWindow>); OUTCOMES.len()]);

/// What has been logged in the current interval.
#[derive(Default)]
struct LogWindow {
    began: Option<Instant>,
    /// The hashes of the parts, by client.
    parts: HashMap<Option<IpAddr>, HashSet<u64>>,
    lines: usize,
}

impl PartReport {
    pub(super) fn new(registry: &Registry) -> Self {
        let help = "Parts of requests that have no effect, by kind, and by whether the request was refused for them.";
        Self(OUTCOMES.map(|outcome| {
            let counter = |kind| {
                registry.counter(
                    "kvorum_unused_request_parts_total",
                    help,
                    &[("kind", kind), ("outcome", outcome)],
                )
            };
            (KINDS.map(counter), Mutex::default())
        }))
    }

    /// Counts a part of the current request, and logs its `text` unless the rate limit is reached.
    pub(super) fn record(
        &self,
        outcome: Outcome,
        kind: PartKind,
        part: impl Hash,
        text: impl FnOnce() -> String,
    ) {
        let (counters, window) = &self.0[outcome as usize];
        counters[kind as usize].increment(1);
        let address = Request::with_current(Request::client_address).flatten();
        if !window.lock().admit(address, (kind, part), Instant::now()) {
            return;
        }
        let client = address.map_or(ClientIdentity::Local, ClientIdentity::Address).to_string();
        match outcome {
            Outcome::Refused => {
                warn!(
                    client,
                    problem = text(),
                    "refused a request, because a part of it would have no effect"
                );
            }
            Outcome::Lenient => {
                warn!(client, problem = text(), "without --lenient-requests, this request would be refused");
            }
            Outcome::Ignored => info!(client, part = text(), "ignored a part of a request, as etcd does"),
        }
    }
}

impl LogWindow {
    /// Whether a line about this part may be logged now.
    fn admit(&mut self, client: Option<IpAddr>, part: impl Hash, now: Instant) -> bool {
        if self.began.is_none_or(|began| now.saturating_duration_since(began) >= LOG_INTERVAL) {
            *self = Self { began: Some(now), ..Self::default() };
        }
        if self.lines == LINES_MAX {
            return false;
        }
        let hash = self.parts.hasher().hash_one(part);
        let logged = self.parts.entry(client).or_default();
        let is_new = logged.len() < CLIENT_LINES_MAX && logged.insert(hash);
        self.lines += usize::from(is_new);
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn each_client_gets_its_own_lines_in_each_interval() {
        let (mut window, start) = (LogWindow::default(), Instant::now());
        let client = |number: u32| Some(IpAddr::from(Ipv4Addr::from(number)));
        assert_eq!([7, 7, 8].map(|part| window.admit(client(1), part, start)), [true, false, true]);
        assert_eq!((0..1000).filter(|part| window.admit(client(2), part, start)).count(), CLIENT_LINES_MAX);
        let others = (3..2000).filter(|number| window.admit(client(*number), 7, start)).count();
        assert_eq!(others, LINES_MAX - CLIENT_LINES_MAX - 2);
        assert!(window.parts.len() <= LINES_MAX);
        assert!(window.admit(client(1), 7, start + LOG_INTERVAL));
    }
}
