//! With `--auto-compaction-at-quota`, history alone never stops writes.
//!
//! Live keys take a third of the quota of three members. A writer that needs 40 s for the quota's size overwrites them with ten
//! times the quota, and the leader is restarted halfway. The test takes seven minutes, and fails if a put is refused, or a
//! watch misses a revision.
//!
//! `HISTORY_QUOTA_MIB` sets the quota, which is 64 MiB by default.

use std::thread;
use std::time::{Duration, Instant};

use ::tests::client::runtime;
use ::tests::cluster::ClusterConfig;
use ::tests::metrics::metric_sum;
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context as _, ensure};
use client::{Client, Config, Endpoint, Watch, prefix_end};
use proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;

use super::{TIMEOUT, db_size};
use crate::soak::number_from_env;

const PREFIX: &str = "key/";
const PUTS_PER_QUOTA: u32 = 2048;
const KEYS: u32 = PUTS_PER_QUOTA.div_ceil(3);
const PUTS: u32 = KEYS + 10 * PUTS_PER_QUOTA;
const TIME_PER_QUOTA: Duration = Duration::from_secs(40);
/// A writer that was held up makes up for at most this much time, so that it never comes in a burst.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);

#[test]
#[ignore = "make test-full PART=storage: takes long"]
fn compaction_at_quota_admits_ten_quotas_of_overwrites_through_a_leader_restart() -> anyhow::Result<()> {
    let quota = number_from_env("HISTORY_QUOTA_MIB")?.unwrap_or(64) << 20;
    let flags = ["--auto-compaction-at-quota", &format!("--quota-backend-bytes={quota}")];
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&flags))?;
    let leader = cluster.wait_leader()?;
    let writer = client_of(&cluster, &[(leader + 1) % 3])?;
    let watchers = [client_of(&cluster, &[leader])?, client_of(&cluster, &[0, 1, 2])?];
    let watchers = watchers.map(|client| runtime().spawn(watch_all_revisions(client)));

    let (began, (progress, puts)) = (Instant::now(), watch::channel(0));
    let peak = thread::scope(|scope| {
        let writing = scope.spawn(|| write(&writer, quota, &progress));
        let (mut peak, mut was_restarted) = (0, false);
        while !writing.is_finished() {
            if !was_restarted && *puts.borrow() >= PUTS / 2 {
                ensure!(cluster.wait_leader()? == leader, "the leader has changed");
                cluster.member_mut(leader).terminate()?;
                cluster.restart(leader)?;
                was_restarted = true;
            }
            for number in 0..3 {
                peak = peak.max(db_size(cluster.member(number))?);
            }
            // Reason to sleep: the interval between two samples of the size.
            thread::sleep(Duration::from_millis(500));
        }
        writing.join().expect("the writer does not panic")?;
        ensure!(was_restarted, "the leader was not restarted");
        Ok(peak)
    })?;
    let took = began.elapsed();

    for watcher in watchers {
        runtime().block_on(async { tokio::time::timeout(TIMEOUT, watcher).await })???;
    }
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty(), "an alarm is active");
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    let count = |number| cluster.member(number).log().matches("the history was cut short").count();
    let left = metric_sum(cluster.member((leader + 1) % 3).address(), "kvorum_history_seconds", "")? as u64;
    eprintln!(
        "{PUTS} puts in {took:.0?}; the DB size was at most {} % of the quota; compactions by member: {:?}; {left} s of history",
        peak * 100 / quota,
        [0, 1, 2].map(count)
    );
    cluster.mark_passed()
}

fn client_of(cluster: &Cluster, members: &[usize]) -> anyhow::Result<Client> {
    let endpoint = |number: &usize| Endpoint::parse(&cluster.member(*number).setup.client_url());
    let endpoints = members.iter().map(endpoint).collect::<Result<_, _>>()?;
    let _runtime = runtime().enter();
    Ok(Client::new(Config { endpoints, ..Config::default() }))
}

/// Fails if a put does, or if a revision of the last ten seconds cannot be read.
fn write(client: &Client, quota: u64, progress: &watch::Sender<u32>) -> anyhow::Result<()> {
    let (mut random, mut sent) = (StdRng::seed_from_u64(1), Vec::new());
    let mut due = Instant::now();
    for number in 0..PUTS {
        let mut value = vec![0_u8; usize::try_from(quota / u64::from(PUTS_PER_QUOTA))?];
        random.fill(&mut value[..]);
        // Reason to sleep: this is the rate of the writer.
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let now = Instant::now();
        due = due.max(now.checked_sub(CATCH_UP_MAX).unwrap_or(now)) + TIME_PER_QUOTA / PUTS_PER_QUOTA;
        let key = format!("{PREFIX}{}", number % KEYS);
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        let reply =
            runtime().block_on(client.call(put, Some(TIMEOUT))).with_context(|| format!("put {number}"))?;
        sent.push((now, reply.header.context("a header")?.revision));
        progress.send_replace(number);

        let is_recent = |at: Instant| at.elapsed() < Duration::from_secs(10);
        let oldest = sent.get(sent.partition_point(|(at, _)| !is_recent(*at)));
        if let Some(&(at, revision)) = oldest.filter(|_| number % 10 == 0) {
            let read = RangeRequest { key: "absent".into(), revision, ..RangeRequest::default() };
            let result = runtime().block_on(client.call(read, Some(TIMEOUT)));
            ensure!(
                result.is_ok() || !is_recent(at),
                "revision {revision} of the last ten seconds: {result:?}"
            );
        }
    }
    Ok(())
}

/// Each put makes one revision, and the first one is 2.
async fn watch_all_revisions(client: Client) -> anyhow::Result<()> {
    let mut next = 2;
    let create = WatchCreateRequest {
        key: PREFIX.into(),
        range_end: prefix_end(PREFIX.as_bytes()),
        start_revision: next,
        ..WatchCreateRequest::default()
    };
    let mut watch = Watch::open(&client, create);
    while next < i64::from(PUTS) + 2 {
        let response = watch.next().await.context("the watch has ended")??;
        ensure!(!response.canceled, "the watch was canceled before revision {next}: {response:?}");
        for pair in response.events.into_iter().filter_map(|event| event.kv) {
            ensure!(pair.mod_revision == next, "the watch got revision {} for {next}", pair.mod_revision);
            next += 1;
        }
    }
    Ok(())
}
