//! A v2 client that runs next to the others. It writes each key once and stores its index.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ::tests::{Cluster, http1, until};
use anyhow::{Context, ensure};
use serde_json::Value;

use super::endpoints::ClientEndpoints;

/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Pause between two writes.
const PAUSE: Duration = Duration::from_millis(10);

/// Timeout for members to have equal data.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);

/// The running client.
pub(crate) struct BackgroundWriter {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<anyhow::Result<BTreeMap<String, u64>>>,
}

impl BackgroundWriter {
    /// Starts the client at the member `first`. `numbers` provides keys that are not used in other rounds.
    pub(super) fn start(route: &ClientEndpoints, first: usize, numbers: &Arc<AtomicU64>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let thread = thread::spawn({
            let (route, stop, numbers) = (route.clone(), Arc::clone(&stop), Arc::clone(numbers));
            move || write_until_stopped(&route, first, &numbers, &stop)
        });
        Self { stop, thread }
    }

    /// Stops the client. Returns the acknowledged keys with their indexes.
    pub(crate) fn finish(self) -> anyhow::Result<BTreeMap<String, u64>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().ok().context("the v2 client panicked")?
    }
}

/// Fails if the members' data stays different, or if an acknowledged key is missing.
pub(crate) fn check_members_have_same_keys(
    cluster: &Cluster,
    acknowledged: &BTreeMap<String, u64>,
) -> anyhow::Result<usize> {
    let all = || (0..cluster.len()).map(|number| list_keys(cluster.member(number).address()));
    let mut last = String::new();
    let same = until(CONVERGE_TIMEOUT, || {
        let mut found = all().collect::<anyhow::Result<Vec<_>>>().ok()?;
        last = format!("{:?}", found.iter().map(BTreeMap::len).collect::<Vec<_>>());
        found.dedup();
        (found.len() == 1).then(|| found.pop()).flatten()
    });
    let same = same.with_context(|| format!("members have different v2 keys; their numbers: {last}"))?;
    for (key, index) in acknowledged {
        let now = same.get(key);
        ensure!(now == Some(index), "{key} was acknowledged at index {index} and is now at {now:?}");
    }
    Ok(same.len())
}

fn write_until_stopped(
    route: &ClientEndpoints,
    mut member: usize,
    numbers: &AtomicU64,
    stop: &AtomicBool,
) -> anyhow::Result<BTreeMap<String, u64>> {
    let mut acknowledged = BTreeMap::new();
    while !stop.load(Ordering::Relaxed) {
        let key = format!("/torture/{}", numbers.fetch_add(1, Ordering::Relaxed));
        match create_key(route.address(member), &key, route.timeout(TIMEOUT)) {
            Ok(index) => {
                acknowledged.insert(key, index);
            }
            Err(error) if route.allows_no_failure() => return Err(error.context("a v2 write fails")),
            Err(_) => member += 1,
        }
        // Reason to sleep: limits the write rate, because the other clients create the load.
        thread::sleep(PAUSE + route.pause);
    }
    Ok(acknowledged)
}

/// Returns the index of the key.
pub(super) fn create_key(address: SocketAddr, key: &str, timeout: Duration) -> anyhow::Result<u64> {
    let request = http1::encode_request("PUT", &format!("/v2/keys{key}"), &[], Some(b"value=x"));
    let reply = http1::send_on_new_connection(address, &request, timeout)?;
    ensure!(reply.status == 201, "{}: {}", reply.status, reply.body_text());
    serde_json::from_slice::<Value>(&reply.body)?["node"]["createdIndex"].as_u64().context("no index")
}

/// The v2 keys of one member.
fn list_keys(address: SocketAddr) -> anyhow::Result<BTreeMap<String, u64>> {
    let request = http1::encode_request("GET", "/v2/keys/torture?recursive=true&quorum=false", &[], None);
    let reply = http1::send_on_new_connection(address, &request, TIMEOUT).context("list the v2 keys")?;
    ensure!(matches!(reply.status, 200 | 404), "{}", reply.body_text());
    let body: Value = serde_json::from_slice(&reply.body).context("the list is JSON")?;
    let nodes = body.pointer("/node/nodes").and_then(Value::as_array).into_iter().flatten();
    let key =
        |node: &Value| Some((node.get("key")?.as_str()?.to_owned(), node.get("createdIndex")?.as_u64()?));
    Ok(nodes.filter_map(key).collect())
}
