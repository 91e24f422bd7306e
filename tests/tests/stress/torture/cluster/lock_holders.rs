//! Clients that contend for one lock, and often give up. It never has two owners, or one that has left.

use std::io::ErrorKind;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use ::tests::http1::{self, Lines};
use ::tests::json::{self, base64};
use ::tests::{Client, until};
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::half_failures::Run;

const PATIENCE: Duration = Duration::from_secs(20);

/// What the clients know together.
#[derive(Default)]
pub(super) struct Contest(Mutex<Ledger>);

#[derive(Default)]
struct Ledger {
    /// The lease that was told that it owns the lock, and has not begun to release it.
    owner: Option<i64>,
    locked: u64,
    departed: u64,
}

impl Contest {
    /// Locks and unlocks until the run is over. Leases outlive it, so only its member removes the key of a caller.
    pub(super) fn take_part(&self, run: &Run, seed: u64) -> anyhow::Result<()> {
        let mut chance = StdRng::seed_from_u64(seed);
        while run.goes_on() {
            let member = run.members[chance.random_range(0..run.members.len())];
            let lease = Client::patient(member, PATIENCE)?.lease(3600)?;
            let body = json!({"name": base64("lock"), "lease": lease}).to_string();
            let request = http1::request("POST", "/v3/lock/lock", &[], Some(body.as_bytes()));
            let call = Lines::open(member, &request, PATIENCE)?;
            let Some(held) = self.wait(call, Duration::from_millis(chance.random_range(1..150)))? else {
                continue;
            };
            let other = self.ledger().owner.replace(lease);
            ensure!(other.is_none(), "the leases {lease} and {other:?} own the lock");
            // Reason to sleep: others give up meanwhile.
            thread::sleep(Duration::from_millis(chance.random_range(0..80)));
            let mut ledger = self.ledger();
            (ledger.owner, ledger.locked) = (None, ledger.locked + 1);
            drop(ledger);
            json::call(member, "lock/unlock", &json!({"key": held["key"]}))?;
        }
        Ok(())
    }

    /// Gives up after `patience`, but only while another client owns the lock: otherwise the answer may be on its way.
    fn wait(&self, call: Lines, patience: Duration) -> anyhow::Result<Option<Value>> {
        let mut call = Some(call);
        let ended = until(PATIENCE, || match call.as_ref()?.is_answered_within(patience) {
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                Some(Err(error))
            }
            Ok(()) => Some(Ok(call.take())),
            Err(_) => {
                let mut ledger = self.ledger();
                ledger.owner?;
                ledger.departed += 1;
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
    pub(super) fn check(&self, run: &Run) -> anyhow::Result<(u64, u64)> {
        let client = Client::new(run.leader)?;
        until(PATIENCE, || client.list("lock/").ok()?.kvs.is_empty().then_some(())).with_context(|| {
            format!("callers that have left are in the queue: {:?}", client.list("lock/"))
        })?;
        let ledger = self.ledger();
        Ok((ledger.locked, ledger.departed))
    }

    fn ledger(&self) -> std::sync::MutexGuard<'_, Ledger> {
        self.0.lock().expect("nobody panics while holding it")
    }
}
