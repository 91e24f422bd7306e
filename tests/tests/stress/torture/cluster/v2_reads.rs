//! The history of v2 writes and of reads without the parameter `quorum` is linearizable. The v2 index stands for the revision.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use ::tests::v2::{V2Client, V2Response};
use anyhow::ensure;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::faults::Fault;
use super::history::{History, OpKind, Operation, Outcome};
use super::linearizability::{HistoryStats, check_with_other_writers};
use super::{PARTITIONS_MAX, TortureRun, with_seed};

const KEYS: usize = 4;
const TIMEOUT: Duration = Duration::from_millis(300);
/// The pause after each request.
const PAUSE: Duration = Duration::from_millis(2);
/// The operations that succeed before each fault, and after the last.
const OPERATIONS_BETWEEN_FAULTS: u64 = 300;
const FAULTS: [Fault; 6] = [
    Fault::Partition,
    Fault::PartitionLeader,
    Fault::Slow,
    Fault::PauseLeader,
    Fault::OneWay,
    Fault::KillLeader,
];

#[test]
fn plain_v2_reads_are_linearizable() -> anyhow::Result<()> {
    with_seed(|seed| {
        let stats = record_and_check(seed, "", &FAULTS)??;
        ensure!(stats.writes > 0 && stats.reads > 0 && stats.unknown > 0, "{stats:?}");
        Ok(())
    })
}

#[test]
fn checker_detects_stale_local_v2_reads() -> anyhow::Result<()> {
    let verdict = record_and_check(1, "?quorum=false", &[Fault::Partition; PARTITIONS_MAX])?;
    ensure!(
        verdict.as_ref().is_err_and(|error| error.to_string().starts_with("out of order")),
        "{verdict:?}"
    );
    Ok(())
}

/// Each member has a client that only reads, with `query`, and one that also writes. The inner result is that of the check.
fn record_and_check(
    seed: u64,
    query: &str,
    faults: &[Fault],
) -> anyhow::Result<anyhow::Result<HistoryStats>> {
    let mut torture = TortureRun::start(seed)?;
    let (addresses, history) = (torture.route.addresses.clone(), std::sync::Arc::clone(&torture.history));
    let first_index =
        V2Client::new(&addresses, super::ROUND_TIMEOUT).request_with_retry("GET", "/", &[])?.index;
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for number in 0..2 * addresses.len() {
            let client = Client {
                number,
                address: addresses[number / 2],
                query,
                history: &history,
                is_over: &is_over,
            };
            scope.spawn(move || client.run(seed));
        }
        let progress = |torture: &TortureRun| {
            torture.wait_acknowledged_operations(history.acknowledged_count() + OPERATIONS_BETWEEN_FAULTS)
        };
        let faulted = faults.iter().try_for_each(|fault| {
            progress(&torture)?;
            fault.inject(&mut torture.cluster, &mut torture.rng)?;
            torture.restart_stopped_members()?;
            torture.cluster.wait_ready()
        });
        let result = faulted.and_then(|()| progress(&torture));
        is_over.store(true, Ordering::Relaxed);
        result
    })?;
    torture.cluster.mark_passed()?;
    Ok(check_with_other_writers(&history.operations(), usize::try_from(first_index)?))
}

struct Client<'a> {
    number: usize,
    address: SocketAddr,
    query: &'a str,
    history: &'a History,
    is_over: &'a AtomicBool,
}

impl Client<'_> {
    fn run(self, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed.wrapping_add(self.number as u64));
        let (mut v2, mut written) = (V2Client::new(&[self.address], TIMEOUT), 0);
        while !self.is_over.load(Ordering::Relaxed) {
            let (key, began) = (rng.random_range(0..KEYS), self.history.elapsed());
            let (kind, response) = if self.number.is_multiple_of(2) || rng.random_bool(0.3) {
                (OpKind::Get, v2.request("GET", &format!("/{key}{}", self.query), &[]))
            } else {
                written += 1;
                let value = format!("{}-{written}", self.number);
                let response = v2.request("PUT", &format!("/{key}"), &[("value", &value)]);
                (OpKind::Put(value), response)
            };
            let outcome = response.map_or(Outcome::Unknown, |response| outcome_of(&kind, &response));
            self.history.add(Operation {
                client: self.number,
                key,
                kind,
                outcome,
                began,
                ended: self.history.elapsed(),
            });
            // Reason to sleep: it limits the rate of calls, especially to a dead member.
            thread::sleep(PAUSE);
        }
    }
}

fn outcome_of(kind: &OpKind, response: &V2Response) -> Outcome {
    let (index, modified) = (response.index.cast_signed(), response.modified_index().cast_signed());
    match (kind, response.status) {
        (OpKind::Put(_), 200 | 201) => Outcome::Written(modified),
        (OpKind::Get, 200 | 404) => {
            Outcome::Read(index, response.node("value").as_str().map(|value| (value.to_owned(), modified)))
        }
        _ => Outcome::Unknown,
    }
}
