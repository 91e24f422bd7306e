//! Clients that contend for one lock, and often give up. It never has two owners, or one that has left.

use std::io::ErrorKind;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use ::tests::http1::{self, LineStream};
use ::tests::json::{self, base64};
use ::tests::{Client, client, until};
use anyhow::{Context as _, bail, ensure};
use proto::v3lockpb::LockRequest;
use proto::v3lockpb::lock_client::LockClient;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::endpoints::AllowedFailures;
use super::half_failures::TortureRunContext;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The time for a call whose member may be lost.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The watchers see the keys of the lock, so that each revision has an event.
const NAME: &str = "key-lock";
const QUEUE: &str = "key-lock/";

/// What the clients know together.
#[derive(Default)]
pub(super) struct LockContention(Mutex<LockState>);

#[derive(Default)]
struct LockState {
    /// The lease that was told that it owns the lock, and has not begun to release it.
    owner: Option<i64>,
    /// The leases of the callers that have left the queue while it owned the lock.
    left: Vec<i64>,
    locked: u64,
    gave_up: u64,
}

impl LockContention {
    /// Locks and unlocks until the run is over. Leases outlive it, so only its member removes the key of a caller.
    pub(super) fn lock_and_unlock_repeatedly(
        &self,
        run: &TortureRunContext,
        seed: u64,
    ) -> anyhow::Result<()> {
        let mut rng = StdRng::seed_from_u64(seed);
        while run.is_active() {
            if run.route.failures != AllowedFailures::Load {
                self.contend_and_revoke(run, &mut rng)?;
                continue;
            }
            let member = run.route.address(rng.random_range(0..run.members.len()));
            let lease = Client::with_timeout(member, TIMEOUT)?.grant_lease(3600)?;
            let body = json!({"name": base64(NAME), "lease": lease}).to_string();
            let request = http1::encode_request("POST", "/v3/lock/lock", &[], Some(body.as_bytes()));
            let call = LineStream::open(member, &request, TIMEOUT)?;
            let timeout = Duration::from_millis(rng.random_range(1..150));
            let Some(held) = self.wait_for_lock(run, (lease, call), timeout)? else { continue };
            self.hold_lock(run, lease, &mut rng)?;
            // A member that has not noticed yet that its caller has left would give it the lock.
            let left = std::mem::take(&mut self.state().left);
            until(TIMEOUT, || (left.is_empty() || !is_any_queued(run, &left)?).then_some(()))
                .with_context(|| format!("callers that have left stay in the queue: {left:?}"))?;
            json::call_v3(member, "lock/unlock", &json!({"key": held["key"]}))?;
        }
        Ok(())
    }

    fn hold_lock(&self, run: &TortureRunContext, lease: i64, rng: &mut StdRng) -> anyhow::Result<()> {
        let other = self.state().owner.replace(lease);
        ensure!(other.is_none(), "the leases {lease} and {other:?} own the lock");
        // Reason to sleep: others give up meanwhile.
        thread::sleep(Duration::from_millis(rng.random_range(0..80)));
        // On a busy machine that is too short, so the first owner waits for it.
        until(TIMEOUT, || (self.state().gave_up > 0 || !run.is_active()).then_some(()))
            .context("no caller leaves the queue")?;
        let mut state = self.state();
        (state.owner, state.locked) = (None, state.locked + 1);
        Ok(())
    }

    /// Behind a proxy or a long link, the lock can be granted while a cancellation is on its way, and a response can be
    /// lost. So each attempt ends with the revocation of its lease.
    fn contend_and_revoke(&self, run: &TortureRunContext, rng: &mut StdRng) -> anyhow::Result<()> {
        let member = rng.random_range(0..run.route.addresses.len());
        let (lease, call) = spawn_lock_call(run, member)?;
        let (began, timeout) = (Instant::now(), Duration::from_millis(rng.random_range(1..150)));
        let gives_up = || began.elapsed() > timeout && self.state().owner.is_some();
        until(SHORT_TIMEOUT, || (call.is_finished() || gives_up()).then_some(()));
        call.abort();
        match client::runtime().block_on(call) {
            Ok(Ok(())) => self.hold_lock(run, lease, rng)?,
            Ok(Err(error)) if run.route.allows_no_failure() => bail!("a call for the lock fails: {error}"),
            _ => self.state().gave_up += 1,
        }
        revoke_lease(run, member, lease)
    }

    /// A caller that leaves the proxy must leave the queue, although its lease lives.
    pub(super) fn check_cancellation(&self, run: &TortureRunContext) -> anyhow::Result<()> {
        let client = Client::new(run.members[run.leader])?;
        let wait_length = |length| {
            until(TIMEOUT, || (client.get_prefix(QUEUE).ok()?.kvs.len() == length).then_some(()))
                .with_context(|| {
                    format!("the queue does not have {length} callers: {:?}", client.get_prefix(QUEUE))
                })
        };
        let (owner, call) = spawn_lock_call(run, 0)?;
        client::runtime().block_on(call)?.context("a free lock is not granted")?;
        let (_, call) = spawn_lock_call(run, 0)?;
        wait_length(2)?;
        call.abort();
        wait_length(1)?;
        let mut state = self.state();
        (state.locked, state.gave_up) = (state.locked + 1, state.gave_up + 1);
        revoke_lease(run, 0, owner)
    }

    /// Gives up after `timeout`, but only while it is queued behind an owner: otherwise the answer may be on its way.
    fn wait_for_lock(
        &self,
        run: &TortureRunContext,
        (lease, call): (i64, LineStream),
        timeout: Duration,
    ) -> anyhow::Result<Option<Value>> {
        let mut call = Some(call);
        let ended = until(TIMEOUT, || match call.as_ref()?.wait_first_byte(timeout) {
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                Some(Err(error))
            }
            Ok(()) => Some(Ok(call.take())),
            Err(_) => {
                let owner = self.state().owner?;
                is_any_queued(run, &[lease]).filter(|is_queued| *is_queued)?;
                let mut state = self.state();
                state.owner.filter(|current| *current == owner)?;
                state.left.push(lease);
                state.gave_up += 1;
                call = None;
                Some(Ok(None))
            }
        });
        let Some(mut call) = ended.context("no waiting client gets the lock: its owner has left")?? else {
            return Ok(None);
        };
        let held: Value = serde_json::from_str(&call.receive()?.unwrap_or_default())?;
        ensure!(held["key"].is_string(), "{held}");
        Ok(Some(held))
    }

    /// Fails if a caller is left in the queue. Returns the numbers of locks, and of callers that gave up.
    pub(super) fn check_no_waiters_left(&self, run: &TortureRunContext) -> anyhow::Result<(u64, u64)> {
        let client = Client::new(run.members[run.leader])?;
        until(TIMEOUT, || client.get_prefix(QUEUE).ok()?.kvs.is_empty().then_some(())).with_context(
            || format!("callers that have left are in the queue: {:?}", client.get_prefix(QUEUE)),
        )?;
        Ok(self.locked_and_abandoned_counts())
    }

    pub(super) fn locked_and_abandoned_counts(&self) -> (u64, u64) {
        let state = self.state();
        (state.locked, state.gave_up)
    }

    fn state(&self) -> std::sync::MutexGuard<'_, LockState> {
        self.0.lock().expect("nobody panics while holding it")
    }
}

/// Whether one of these leases has a key in the queue. `None` if the leader does not answer.
fn is_any_queued(run: &TortureRunContext, leases: &[i64]) -> Option<bool> {
    let queue = Client::new(run.members[run.leader]).ok()?.get_prefix(QUEUE).ok()?;
    Some(queue.kvs.iter().any(|waiter| leases.contains(&waiter.lease)))
}

/// Asks for the lock with a new lease. Returns that, and the call.
fn spawn_lock_call(
    run: &TortureRunContext,
    member: usize,
) -> anyhow::Result<(i64, JoinHandle<tonic::Result<()>>)> {
    let lease = run.route.repeat(|| run.route.client(member, SHORT_TIMEOUT)?.grant_lease(3600));
    let lease = lease.context("no lease is granted")?;
    let mut locks = LockClient::new(run.route.connect(member, TIMEOUT)?);
    let call = async move { locks.lock(LockRequest { name: NAME.into(), lease }).await.map(drop) };
    Ok((lease, client::runtime().spawn(call)))
}

fn revoke_lease(run: &TortureRunContext, member: usize, lease: i64) -> anyhow::Result<()> {
    let revoke = || match run.route.client(member, SHORT_TIMEOUT)?.revoke_lease(lease) {
        Err(error) if !run.route.allows_no_failure() && error.to_string().contains("lease not found") => {
            Ok(())
        }
        result => result,
    };
    run.route.repeat(revoke).context("a lease cannot be revoked")
}
