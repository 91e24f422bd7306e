//! A queue with in-order keys: producers `POST` jobs, and consumers take the first job of a sorted listing with a
//! conditional delete. Each job must go to one consumer, in order, while the leader is killed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::v2::V2Client;
use ::tests::{Cluster, until};
use anyhow::{Context, ensure};

const PRODUCERS: usize = 20;
const CONSUMERS: usize = 20;

/// Maximum number of jobs in the queue, after which producers wait.
const DEPTH_MAX: usize = 100;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Counters shared by producers and consumers.
#[derive(Default)]
struct JobCounters {
    produced: AtomicUsize,
    taken: AtomicUsize,
    stop: AtomicBool,
}

/// The recorded jobs.
#[derive(Default)]
struct JobHistory {
    /// Key and value of each acknowledged job, in the order of each producer.
    produced: Vec<(String, String)>,
    /// Values of jobs whose `POST` got no response.
    unanswered_posts: BTreeSet<String>,
    /// Taken jobs with key and value, by the index of the delete.
    taken: BTreeMap<u64, (String, String)>,
    /// Keys whose delete got no response.
    unanswered_deletes: BTreeSet<String>,
}

fn produce_jobs(
    addresses: &[SocketAddr],
    producer: usize,
    jobs: usize,
    counts: &JobCounters,
) -> anyhow::Result<JobHistory> {
    let mut client = V2Client::new(addresses, TIMEOUT).with_first_member(producer);
    let mut history = JobHistory::default();
    let mut attempt = 0_usize;
    while history.produced.len() < jobs / PRODUCERS {
        let has_capacity = || {
            let (made, taken) =
                (counts.produced.load(Ordering::Relaxed), counts.taken.load(Ordering::Relaxed));
            (made < taken.saturating_add(DEPTH_MAX)).then_some(())
        };
        // After this time without consumers, the queue may grow.
        let _ = until(Duration::from_secs(5), has_capacity);
        let value = format!("{producer}-{attempt}");
        attempt = attempt.wrapping_add(1);
        match client.request("POST", "/queue", &[("value", &value)]) {
            Ok(response) if response.status == 201 => {
                counts.produced.fetch_add(1, Ordering::Relaxed);
                history.produced.push((response.node("key").as_str().context("a key")?.to_owned(), value));
            }
            Ok(response) if response.status < 500 => anyhow::bail!("{response:?}"),
            _ => {
                history.unanswered_posts.insert(value);
            }
        }
    }
    Ok(history)
}

fn consume_jobs(
    addresses: &[SocketAddr],
    consumer: usize,
    counts: &JobCounters,
) -> anyhow::Result<JobHistory> {
    let mut client = V2Client::new(addresses, TIMEOUT).with_first_member(consumer);
    let mut history = JobHistory::default();
    loop {
        let over = counts.stop.load(Ordering::Acquire);
        let Ok(listed) = client.request("GET", "/queue?sorted=true&quorum=true", &[]) else { continue };
        let jobs = listed.nodes();
        if jobs.is_empty() && over && (listed.status == 200 || listed.error_code() == 100) {
            return Ok(history);
        }
        // Take the first job that no other consumer was faster with, then read the list again.
        for (key, value, index) in jobs {
            match client.request("DELETE", &format!("{key}?prevIndex={index}"), &[]) {
                Ok(response) if response.status == 200 => {
                    counts.taken.fetch_add(1, Ordering::Relaxed);
                    history.taken.insert(response.modified_index(), (key, value));
                    break;
                }
                Ok(response) if response.status < 500 => {
                    ensure!(
                        response.error_code() == 100,
                        "expected that another consumer took it: {response:?}"
                    );
                }
                _ => {
                    history.unanswered_deletes.insert(key);
                    break;
                }
            }
        }
    }
}

#[test]
fn each_job_goes_to_one_consumer_in_order_while_the_leader_dies() -> anyhow::Result<()> {
    run_queue(1_000)
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn each_job_goes_to_one_consumer_at_length() -> anyhow::Result<()> {
    run_queue(10_000)
}

fn run_queue(jobs: usize) -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&["--enable-v2=true"]))?;
    let leader = cluster.wait_leader()?;
    let addresses: Vec<SocketAddr> = (0..3).map(|number| cluster.member(number).address()).collect();
    let counts = JobCounters::default();
    let history = thread::scope(|scope| -> anyhow::Result<JobHistory> {
        let (addresses, counts) = (&addresses, &counts);
        let producers: Vec<_> = (0..PRODUCERS)
            .map(|number| scope.spawn(move || produce_jobs(addresses, number, jobs, counts)))
            .collect();
        let consumers: Vec<_> = (0..CONSUMERS)
            .map(|number| scope.spawn(move || consume_jobs(addresses, number, counts)))
            .collect();
        let half = (0..=jobs / 2).try_for_each(|job| {
            until(Duration::from_mins(1), || (counts.taken.load(Ordering::Relaxed) > job).then_some(()))
        });
        cluster.member_mut(leader).kill()?;
        let mut history = JobHistory::default();
        let mut failed = half.is_none().then(|| anyhow::anyhow!("no job was taken for a minute"));
        for producer in producers {
            match producer.join().expect("a producer does not panic") {
                Ok(of_one) => {
                    let keys: Vec<&String> = of_one.produced.iter().map(|(key, _)| key).collect();
                    ensure!(keys.is_sorted(), "the jobs of one producer are not in its order");
                    history.produced.extend(of_one.produced);
                    history.unanswered_posts.extend(of_one.unanswered_posts);
                }
                Err(error) => failed = Some(error),
            }
        }
        counts.stop.store(true, Ordering::Release);
        for consumer in consumers {
            match consumer.join().expect("a consumer does not panic") {
                Ok(of_one) => {
                    let before = history.taken.len().saturating_add(of_one.taken.len());
                    history.taken.extend(of_one.taken);
                    ensure!(history.taken.len() == before, "two deletes had the same index");
                    history.unanswered_deletes.extend(of_one.unanswered_deletes);
                }
                Err(error) => failed = Some(error),
            }
        }
        failed.map_or(Ok(history), Err)
    })?;
    check_job_history(&history, jobs)?;
    cluster.mark_passed()
}

fn check_job_history(history: &JobHistory, jobs: usize) -> anyhow::Result<()> {
    ensure!(history.produced.len() == jobs, "{} jobs were made", history.produced.len());
    let keys: Vec<&String> = history.taken.values().map(|(key, _)| key).collect();
    ensure!(keys.is_sorted_by(|one, other| one < other), "jobs were taken out of order, or twice");
    let taken: BTreeMap<&String, &String> = history.taken.values().map(|(key, value)| (key, value)).collect();
    for (key, value) in &history.produced {
        match taken.get(key) {
            Some(found) => ensure!(*found == value, "{key} held {found} instead of {value}"),
            None => ensure!(history.unanswered_deletes.contains(key), "{key} was created, but never taken"),
        }
    }
    let made: BTreeSet<&String> = history.produced.iter().map(|(_, value)| value).collect();
    for value in taken.values() {
        ensure!(
            made.contains(*value) || history.unanswered_posts.contains(*value),
            "{value} was never created"
        );
    }
    eprintln!(
        "{} jobs taken in order; {} posts and {} deletes got no response when the leader died",
        taken.len(),
        history.unanswered_posts.len(),
        history.unanswered_deletes.len()
    );
    Ok(())
}
