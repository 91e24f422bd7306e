//! The clients of a cluster with authentication: owners of keys, an operator who compacts and defragments, and at each
//! member a reader that must never go back in time, and a client without rights that must never succeed.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ::tests::{Cluster, etcdctl, http1, until};
use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::json;

use super::exclusive_writer::ExclusiveWriter;
use super::failover_client::{FailoverClient, V2_ROOT};

const OWNERS: u64 = 32;
/// Timeout for the operations between two faults.
const TIMEOUT: Duration = Duration::from_mins(5);
/// The pauses of the clients that do not create the load.
const READ_PAUSE: Duration = Duration::from_millis(5);
const MAINTENANCE_PAUSE: Duration = Duration::from_millis(700);

#[derive(Default)]
struct LoadState {
    stop: AtomicBool,
    operations: AtomicU64,
    /// The highest v2 index and v3 revision that any member has shown.
    committed: [AtomicU64; 2],
    violation: Mutex<Option<anyhow::Error>>,
}

/// The running clients.
pub(crate) struct BackgroundLoad {
    members: Vec<SocketAddr>,
    shared: Arc<LoadState>,
    threads: Vec<JoinHandle<()>>,
}

impl BackgroundLoad {
    /// Enables authentication and starts the clients; those for single members only with `at_each_member`.
    pub(crate) fn start(cluster: &Cluster, seed: u64, at_each_member: bool) -> anyhow::Result<Self> {
        let members: Vec<_> = (0..cluster.len()).map(|number| cluster.member(number).address()).collect();
        etcdctl::create_users(|words| cluster.etcdctl(&[0], words).map(drop))?;
        // v2 ignores `--bcrypt-cost`, so a busy machine needs longer for the hash than a failover client waits.
        let credentials = [("Authorization".to_owned(), V2_ROOT.to_owned())];
        for (method, path, body) in [
            ("PUT", "users/root", r#"{"user":"root","password":"secret"}"#),
            ("PUT", "enable", ""),
            ("DELETE", "roles/guest", ""),
        ] {
            let request = http1::encode_request(
                method,
                &format!("/v2/auth/{path}"),
                &credentials,
                Some(body.as_bytes()),
            );
            let reply = http1::send_on_new_connection(members[0], &request, TIMEOUT).context(path)?;
            ensure!(reply.status < 300, "{path}: {} {}", reply.status, reply.body_text());
        }
        let mut session = FailoverClient::new(members.clone(), 0);
        let mut load = Self { members: members.clone(), shared: Arc::default(), threads: Vec::new() };
        for number in 0..OWNERS {
            let rng = StdRng::seed_from_u64(seed.wrapping_add(number));
            let mut owner =
                ExclusiveWriter::new(FailoverClient::new(members.clone(), number as usize), number, rng);
            load.spawn_client_loop(Duration::ZERO, move |is_last| {
                if is_last {
                    owner.read_and_check_keys().and_then(|()| owner.read_v2())
                } else {
                    owner.run_random_operation()
                }
                .map(|()| 1)
            });
        }
        load.spawn_client_loop(MAINTENANCE_PAUSE, move |_| compact_and_defragment(&mut session).map(|()| 0));
        for (number, address) in members.into_iter().enumerate().filter(|_| at_each_member) {
            // This returns once the member has applied the changes above.
            cluster.etcdctl(&[number], &["--user=root:secret", "get", "any"])?;
            let (mut session, mut newest) = (FailoverClient::new(vec![address], 0), [0; 2]);
            let shared = Arc::clone(&load.shared);
            load.spawn_client_loop(READ_PAUSE, move |_| {
                let committed = shared.committed.each_ref().map(|seen| seen.load(Ordering::Relaxed));
                // A member that is down starts later, and must then answer with all that is committed now.
                if !session.is_connected() && TcpStream::connect(address).is_err() {
                    newest = committed;
                }
                let checked = probe_member(&mut session, &mut newest).context(address)?;
                for (committed, seen) in shared.committed.iter().zip(newest) {
                    committed.fetch_max(seen, Ordering::Relaxed);
                }
                Ok(checked)
            });
        }
        Ok(load)
    }

    /// Runs `step` until the end, when its argument is true, or a violation. It returns how many operations it checked.
    fn spawn_client_loop(
        &mut self,
        pause: Duration,
        mut step: impl FnMut(bool) -> anyhow::Result<u64> + Send + 'static,
    ) {
        let shared = Arc::clone(&self.shared);
        self.threads.push(thread::spawn(move || {
            let mut is_last = false;
            while !is_last {
                is_last = shared.stop.load(Ordering::Relaxed);
                match step(is_last) {
                    Ok(checked) => shared.operations.fetch_add(checked, Ordering::Relaxed),
                    Err(error) => {
                        shared.violation.lock().get_or_insert(error);
                        return;
                    }
                };
                // Reason to sleep: limits the rate of the clients that do not create the load.
                thread::sleep(pause);
            }
        }));
    }

    /// The number of checked operations so far.
    pub(crate) fn operation_count(&self) -> u64 {
        self.shared.operations.load(Ordering::Relaxed)
    }

    /// Fails if a client has found a violation.
    pub(crate) fn check_no_violation(&self) -> anyhow::Result<()> {
        match &*self.shared.violation.lock() {
            Some(violation) => bail!("a violation: {violation:#}"),
            None => Ok(()),
        }
    }

    /// Waits for this many more operations.
    pub(crate) fn wait_more_operations(&self, count: u64) -> anyhow::Result<()> {
        let goal = self.operation_count() + count;
        let reached = until(TIMEOUT, || {
            self.check_no_violation().map(|()| (self.operation_count() >= goal).then_some(())).transpose()
        });
        reached.context("the clients make no progress")?
    }

    /// Stops the clients after a last read of everything. Fails after a violation or an alarm.
    pub(crate) fn finish(mut self) -> anyhow::Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().ok().context("a client panicked")?;
        }
        self.check_no_violation()?;
        let alarms = FailoverClient::new(self.members.clone(), 0).v3_with_retry("maintenance/alarm", "{}")?;
        ensure!(alarms["alarms"].is_null(), "{alarms}");
        Ok(())
    }
}

impl Drop for BackgroundLoad {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

/// Compacts everything, and defragments one member after the other.
fn compact_and_defragment(session: &mut FailoverClient) -> anyhow::Result<()> {
    let now = session.v3_with_retry("kv/range", r#"{"key":"YQ=="}"#)?;
    session.v3_with_retry("kv/compaction", &json!({"revision": now["header"]["revision"]}).to_string())?;
    session.switch_to_next_member();
    session.call_v3("maintenance/defragment", "{}").map(drop)
}

/// Reads without a majority, and tries to read and write without credentials. `newest` are the member's highest v2 index
/// and v3 revision so far.
fn probe_member(session: &mut FailoverClient, newest: &mut [u64; 2]) -> anyhow::Result<u64> {
    let mut checked = 0;
    let index = session.send("GET", "/v2/keys/none?quorum=false", V2_ROOT, "");
    let index = index.and_then(|reply| reply.header("x-etcd-index")?.parse().ok());
    for (method, path, body) in [
        ("PUT", "/v2/keys/guarded", "value=anybody"),
        ("POST", "/v3/kv/range", r#"{"key":"YQ==","serializable":true}"#),
    ] {
        let Some(reply) = session.send(method, path, "", body) else { continue };
        ensure!(reply.status >= 400, "{method} {path} succeeds without credentials");
        checked += 1;
    }
    let range = session.call_v3("kv/range", r#"{"key":"YQ==","serializable":true}"#)?;
    let revision = range.and_then(|range| range["header"]["revision"].as_str()?.parse().ok());
    for (seen, newest) in [index, revision].into_iter().zip(newest) {
        let Some(seen) = seen else { continue };
        ensure!(seen >= *newest, "a read goes back from {newest} to {seen}");
        (*newest, checked) = (seen, checked + 1);
    }
    Ok(checked)
}
