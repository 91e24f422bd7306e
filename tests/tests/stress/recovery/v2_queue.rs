//! A v2 queue fills three members of 256 MiB. The messages lead to it, and four consumers drain it by pages while the leader is
//! killed. Patroni uses the same members all the time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, thread};

use ::tests::cluster::ClusterConfig;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, bail, ensure};
use rand::distr::{Alphanumeric, SampleString as _};
use testbed::small_machine::MachineLimits;

use super::patroni::{
    Backend, LEADER_KEY, Node, create_dir, ctl, prepare_store, primary_start, stored_leader, wait_replicated,
    wait_roles, with_one_primary_at_most,
};
use super::{TIMEOUT, addresses, wait};

const QUEUE: &str = "/jobs";
const MEMORY_BYTES: u64 = 256 << 20;
const PRODUCERS: usize = 64;
const CONSUMERS: usize = 4;
/// Each consumer deletes the jobs of a page over this many connections.
const CONNECTIONS: usize = 16;
const PAGE_JOBS: usize = 1000;
/// All consumers compete for one job in this many. They share out the others, which saves requests.
const CONTESTED_DIVISOR: u64 = 11;
const DRAIN_TIMEOUT: Duration = Duration::from_mins(10);

/// A job is known by its index.
type Job = u64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Deletion {
    Done,
    /// A request got no answer, and then the job was gone.
    Unknown,
    Lost,
}

/// Runs `work` for each input in a thread of its own, and joins the results.
fn in_parallel<I: Send, T: Send>(
    inputs: impl Iterator<Item = I>,
    work: impl Fn(I) -> anyhow::Result<Vec<T>> + Sync,
) -> anyhow::Result<Vec<T>> {
    thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = inputs.map(|input| scope.spawn(move || work(input))).collect();
        let mut all = Vec::new();
        for thread in threads {
            all.extend(thread.join().ok().context("a client has panicked")??);
        }
        Ok(all)
    })
}

fn client(members: &[SocketAddr], first: usize) -> V2Client {
    V2Client::new(members, TIMEOUT).with_first_member(first)
}

fn produce_until_refused(mut v2: V2Client, job_bytes: usize) -> anyhow::Result<Vec<Job>> {
    let mut jobs = Vec::new();
    let value = Alphanumeric.sample_string(&mut rand::rng(), job_bytes);
    while ((jobs.len() * job_bytes) as u64) < MEMORY_BYTES {
        let answer = v2.request("POST", QUEUE, &[("value", &value)])?;
        if answer.status != 201 {
            ensure!(
                answer.status == 507 && answer.body.to_string().contains("kvorumctl keys stat"),
                "{answer:?}"
            );
            return Ok(jobs);
        }
        jobs.push(answer.modified_index());
    }
    bail!("no job is refused")
}

/// Goes through the queue once.
fn for_each_page(
    mut v2: V2Client,
    mut visit: impl FnMut(Vec<Job>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut after = String::new();
    loop {
        let page =
            v2.request_with_retry("GET", &format!("{QUEUE}?quorum=true&limit={PAGE_JOBS}{after}"), &[])?;
        let nodes = page.nodes();
        visit(nodes.iter().map(|(_, _, job)| *job).collect())?;
        if !page.body["more"].as_bool().with_context(|| format!("{page:?}"))? {
            return Ok(());
        }
        after = format!("&after={}", nodes.last().context("an empty page is not the last")?.0);
    }
}

fn list_by_pages(v2: V2Client) -> anyhow::Result<Vec<Job>> {
    let mut jobs = Vec::new();
    for_each_page(v2, |page| {
        jobs.extend(page);
        Ok(())
    })?;
    Ok(jobs)
}

fn delete(v2: &mut V2Client, job: Job) -> anyhow::Result<Deletion> {
    let path = format!("{QUEUE}/{job:020}?prevIndex={job}");
    let (answer, if_gone) = match v2.request("DELETE", &path, &[]) {
        Ok(answer) if answer.status < 500 || answer.status == 507 => (answer, Deletion::Lost),
        _ => (v2.request_with_retry("DELETE", &path, &[])?, Deletion::Unknown),
    };
    match answer.status {
        200 => Ok(Deletion::Done),
        404 => Ok(if_gone),
        _ => bail!("{answer:?}"),
    }
}

fn consume(
    members: &[SocketAddr],
    number: usize,
    attempts: &AtomicUsize,
) -> anyhow::Result<Vec<(Job, Deletion)>> {
    let mut clients: Vec<_> = (0..CONNECTIONS).map(|_| client(members, number)).collect();
    let mut results = Vec::new();
    for_each_page(client(members, number), |mut jobs| {
        jobs.retain(|job| *job as usize % CONSUMERS == number || job.is_multiple_of(CONTESTED_DIVISOR));
        results.extend(in_parallel(clients.iter_mut().enumerate(), |(first, v2)| {
            jobs.iter().skip(first).step_by(CONNECTIONS).map(|&job| Ok((job, delete(v2, job)?))).collect()
        })?);
        attempts.fetch_add(jobs.len(), Ordering::Relaxed);
        Ok(())
    })?;
    Ok(results)
}

fn check_found_and_listed(cluster: &Cluster, jobs: &[Job]) -> anyhow::Result<()> {
    let (members, report) = (addresses(cluster), ctl(cluster, 0, "--command-timeout=2m keys stat")?);
    ensure!(report.contains(QUEUE), "{report}");
    // The usual client accepts no body of this size.
    let (mut stream, mut whole) = (TcpStream::connect(members[0])?, String::new());
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(
        format!("GET /v2/keys{QUEUE}?quorum=true HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .as_bytes(),
    )?;
    stream.read_to_string(&mut whole)?;
    eprintln!("{report}\nthe listing of {} jobs begins with {whole:.600}", jobs.len());
    if whole.starts_with("HTTP/1.1 507") {
        ensure!(whole.contains("limit") && whole.contains("after"), "the refusal does not name the pages");
    } else {
        ensure!(whole.matches("\"value\"").count() == jobs.len(), "the listing is incomplete");
    }
    ensure!(list_by_pages(client(&members, 1))? == jobs, "the pages differ from the accepted jobs");
    Ok(())
}

/// Patroni renews its lock, and publishes each new position of PostgreSQL's log.
fn check_patroni_writes(members: &[SocketAddr], roles: [&Node; 2]) -> anyhow::Result<()> {
    let (mut v2, errors) = (client(members, 0), roles.map(Node::error_count));
    let since = v2.request("GET", &format!("{LEADER_KEY}?quorum=true"), &[])?.index;
    // The position gets another digit, so the values get longer.
    for number in 0..6 {
        roles[0].sql("select pg_switch_wal()").context("the primary does not answer")?;
        wait_replicated(roles, &format!("full_{number}"))?;
    }
    let position =
        roles[0].sql("select pg_current_wal_lsn() - '0/0'").context("there is no position")?.parse().ok();
    for (key, field) in
        [("status", "optime"), ("members/a", "xlog_location"), ("members/b", "xlog_location"), ("leader", "")]
    {
        wait(&format!("Patroni writes {key}"), || {
            v2.request("GET", &format!("/service/shop/{key}"), &[]).is_ok_and(|answer| {
                let value: serde_json::Value =
                    answer.node("value").as_str().and_then(|text| text.parse().ok()).unwrap_or_default();
                answer.modified_index() > since && (field.is_empty() || value[field].as_u64() >= position)
            })
        })?;
    }
    ensure!(roles.map(Node::error_count) == errors, "a request of Patroni has failed");
    Ok(())
}

fn drain_through_killed_leader(cluster: &mut Cluster, jobs: &[Job]) -> anyhow::Result<()> {
    let (members, attempts) = (addresses(cluster), AtomicUsize::new(0));
    let results = thread::scope(|scope| {
        let consumers =
            scope.spawn(|| in_parallel(0..CONSUMERS, |number| consume(&members, number, &attempts)));
        let wait_attempts = |count| {
            until(DRAIN_TIMEOUT, || {
                (consumers.is_finished() || attempts.load(Ordering::Relaxed) > count).then_some(())
            })
            .context("the consumers are stuck")
        };
        wait_attempts(jobs.len() / 20)?;
        let leader = cluster.wait_leader()?;
        cluster.kill_members(&[leader])?;
        wait_attempts(jobs.len() / 4)?;
        cluster.restart(leader)?;
        consumers.join().ok().context("a consumer has panicked")?
    })?;
    let mut deleted = BTreeSet::new();
    for (job, _) in results.iter().filter(|(_, result)| *result == Deletion::Done) {
        ensure!(deleted.insert(job), "job {job} was deleted twice");
    }
    let taken: BTreeMap<_, _> =
        results.iter().copied().filter(|(_, result)| *result != Deletion::Lost).collect();
    eprintln!("{} jobs were deleted without an answer", taken.len() - deleted.len());
    ensure!(taken.keys().eq(jobs), "{} of {} jobs were taken", taken.len(), jobs.len());
    for member in members {
        ensure!(list_by_pages(client(&[member], 0))?.is_empty(), "jobs remain at {member}");
        let mut v2 = client(&[member], 0);
        wait("new keys are accepted", || {
            v2.request("POST", "/new", &[]).is_ok_and(|answer| answer.status == 201)
        })?;
    }
    Ok(())
}

fn check_full_queue(job_bytes: usize) -> anyhow::Result<()> {
    let dir = &create_dir()?;
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).on_disk().with_timing(100, 1000);
    let mut cluster = Cluster::new_unstarted(&config)?;
    for number in 0..3 {
        cluster.member_mut(number).set_machine_limits(MachineLimits {
            memory_bytes: Some(MEMORY_BYTES),
            disk_bytes_per_second: None,
        })?;
    }
    cluster.start_all()?;
    let (members, section) = (addresses(&cluster), prepare_store(&cluster, Backend::V2, dir)?);
    let nodes = [Node::start("a", dir, &section)?, Node::start("b", dir, &section)?];
    let roles = wait_roles(&nodes, || stored_leader(&cluster, 0, Backend::V2, 0))?;
    wait_replicated(roles, "before")?;
    let tenure = || {
        let lock =
            client(&members, 0).request_with_retry("GET", &format!("{LEADER_KEY}?quorum=true"), &[])?;
        primary_start(roles[0])
            .zip(lock.node("createdIndex").as_u64())
            .context("Patroni has lost its primary")
    };
    let before = tenure()?;
    with_one_primary_at_most(&nodes, || {
        let mut jobs =
            in_parallel(0..PRODUCERS, |number| produce_until_refused(client(&members, number), job_bytes))?;
        jobs.sort_unstable();
        check_patroni_writes(&members, roles)?;
        check_found_and_listed(&cluster, &jobs)?;
        drain_through_killed_leader(&mut cluster, &jobs)
    })?;
    wait_replicated(roles, "after")?;
    ensure!(tenure()? == before, "Patroni has not kept its primary");
    for number in 0..3 {
        let machine = cluster.member(number).machine();
        eprintln!("member {number} has used up to {} MiB", machine.peak_anonymous_bytes() >> 20);
        ensure!(machine.oom_kills()? == 0, "member {number} has run out of memory");
    }
    drop(nodes);
    fs::remove_dir_all(dir)?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=queues: needs Patroni, root and cgroups"]
fn full_queue_of_small_jobs_is_found_and_drained_needs_root() -> anyhow::Result<()> {
    check_full_queue(100)
}

#[test]
#[ignore = "make test-full PART=queues: needs Patroni, root and cgroups"]
fn full_queue_of_large_jobs_is_found_and_drained_needs_root() -> anyhow::Result<()> {
    check_full_queue(5000)
}
