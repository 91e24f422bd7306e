//! A v2 client that waits for one event after the other. It must see each acknowledged key, once and in order.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::ProxyKind;
use ::tests::http1::{self, LineStream};
use ::tests::until;
use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use super::ROUND_TIMEOUT;
use super::half_failures::TortureRunContext;

/// After this time without an event, it connects again. Behind the v2 proxy it never does, as the proxy moves the wait.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The error code for an index that is no longer in a member's history.
const EVENT_INDEX_CLEARED: u64 = 401;

pub(super) struct V2Watcher {
    /// It has passed all events up to this index.
    index: AtomicU64,
    /// The key of each event by index. `None` if a member no longer had the events up to that index.
    events: Mutex<BTreeMap<u64, Option<String>>>,
}

impl V2Watcher {
    pub(super) fn starting_after_index(index: u64) -> Self {
        Self { index: AtomicU64::new(index), events: Mutex::new(BTreeMap::from([(index, None)])) }
    }

    /// Receives events from a member until the run is over.
    pub(super) fn receive_events(&self, run: &TortureRunContext, member: usize) -> anyhow::Result<()> {
        while run.is_active() {
            let next = self.index.load(Ordering::Relaxed) + 1;
            let Some(event) = long_poll_event(run, member, next) else {
                ensure!(!run.route.allows_no_failure() || !run.is_active(), "a v2 wait is broken");
                // Reason to sleep: a proxy without members is not called too often.
                thread::sleep(POLL_INTERVAL);
                continue;
            };
            let (index, key) = match (event["node"]["modifiedIndex"].as_u64(), event["index"].as_u64()) {
                (Some(index), _) => {
                    (index, Some(event["node"]["key"].as_str().context("no key")?.to_owned()))
                }
                (None, Some(index)) if event["errorCode"] == EVENT_INDEX_CLEARED => (index, None),
                _ if run.route.allows_no_failure() => bail!("a v2 wait is answered with {event}"),
                _ => continue,
            };
            ensure!(index >= next, "a wait for index {next} got {event}");
            self.events.lock().expect("nobody panics while holding it").insert(index, key);
            self.index.store(index, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn wait_for_index(&self, index: u64) -> anyhow::Result<()> {
        until(ROUND_TIMEOUT, || (self.index.load(Ordering::Relaxed) >= index).then_some(()))
            .with_context(|| format!("the v2 waiter is stuck at {:?}, before {index}", self.index))
    }

    /// Fails if it has missed one of these keys.
    pub(super) fn check_no_key_missed(&self, acknowledged: &BTreeMap<String, u64>) -> anyhow::Result<()> {
        self.wait_for_index(acknowledged.values().copied().max().unwrap_or_default())?;
        let events = self.events.lock().expect("nobody panics while holding it");
        for (key, index) in acknowledged {
            let (at, seen) = events.range(index..).next().context("no event")?;
            let is_right = seen.as_ref().is_none_or(|seen| (seen, at) == (key, index));
            ensure!(is_right, "the v2 waiter has missed {key} at {index}, and got {seen:?} at {at}");
        }
        ensure!(events.values().any(Option::is_some), "the v2 waiter got no event");
        Ok(())
    }
}

/// The response to one wait; `None` if it breaks.
fn long_poll_event(run: &TortureRunContext, member: usize, index: u64) -> Option<Value> {
    let target = format!("/v2/keys/torture?wait=true&recursive=true&waitIndex={index}");
    let request = http1::encode_request("GET", &target, &[], None);
    let timeout = run.route.timeout(SILENCE_MAX);
    let mut lines = LineStream::open(run.route.address(member), &request, timeout).ok()?;
    lines.read_head().ok()?;
    let began = Instant::now();
    while run.is_active() && (run.route.proxy == Some(ProxyKind::V2) || began.elapsed() < timeout) {
        if let Some(line) = lines.receive_with_timeout(POLL_INTERVAL).ok()? {
            return serde_json::from_str(&line).ok();
        }
    }
    None
}
