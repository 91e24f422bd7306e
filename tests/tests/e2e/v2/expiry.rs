//! TTLs: a hundred thousand nodes that expire in the same second, and the effect of restarts and leader changes.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::v2::V2Client;
use ::tests::{Cluster, until};
use anyhow::{Context, bail, ensure};
use serde_json::Value;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Number of nodes that expire together.
const NODES: usize = 100_000;

/// Number of clients that write them.
const WRITERS: usize = 16;

/// Number of permanent nodes that are written first, to measure how long writing takes.
const CALIBRATION_NODES: usize = 2_000;

/// Time for writing, as a multiple of the measured time. It increases with each attempt, in case the machine becomes
/// slower.
const TIME_FACTORS: [u32; 3] = [2, 5, 12];

/// Additional time before the first node expires.
const LEAD_TIME: Duration = Duration::from_secs(8);

/// How long the test waits for the last expiry.
const LATE_MAX: Duration = Duration::from_secs(30);

fn member_addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    (0..cluster.len()).map(|number| cluster.member(number).address()).collect()
}

/// Parses an expiration as printed by etcd to the time since 1970.
pub(super) fn parse_expiration(text: &str) -> anyhow::Result<Duration> {
    let parse = |range: std::ops::Range<usize>| -> anyhow::Result<u64> {
        Ok(text.get(range).context("a time")?.parse()?)
    };
    let (year, month, day) = (parse(0..4)?, parse(5..7)?, parse(8..10)?);
    // The number of days before a month, in a year that starts in March.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (month * 153 + 2) / 5 + day - 1 - 719_468;
    let seconds = days * 86_400 + parse(11..13)? * 3_600 + parse(14..16)? * 60 + parse(17..19)?;
    let fraction = text.get(19..).context("a time")?.trim_start_matches('.').trim_end_matches('Z');
    let nanos: u32 = format!("{fraction:0<9}").parse()?;
    Ok(Duration::new(seconds, nanos))
}

fn unix_time_now() -> anyhow::Result<Duration> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?)
}

/// Writes `count` nodes below `dir` that all expire at about the time `end`. Returns the last expiration.
fn write_nodes(
    addresses: &[SocketAddr],
    dir: &str,
    count: usize,
    end: Option<Duration>,
) -> anyhow::Result<Duration> {
    let write = |writer: usize| -> anyhow::Result<Duration> {
        let mut client = V2Client::new(addresses, TIMEOUT).with_first_member(writer);
        let mut last = Duration::ZERO;
        for number in (writer..count).step_by(WRITERS) {
            let path = format!("/{dir}/{}/{number}", number % 100);
            let Some(end) = end else {
                client.request("PUT", &path, &[("value", "x")])?;
                continue;
            };
            let left = end.saturating_sub(unix_time_now()?).as_secs_f64().round().max(1.0).to_string();
            let response = client.request("PUT", &path, &[("value", "x"), ("ttl", &left)])?;
            ensure!(response.status == 201, "{response:?}");
            last =
                last.max(parse_expiration(response.node("expiration").as_str().context("an expiration")?)?);
        }
        Ok(last)
    };
    thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        let ends = writers.into_iter().map(|writer| writer.join().expect("the writer does not panic"));
        ends.collect::<anyhow::Result<Vec<_>>>().map(|ends| ends.into_iter().max().unwrap_or_default())
    })
}

/// Writes all nodes so that they expire at about the same time, soon after the last write. Returns the last
/// expiration, which is in the future.
fn write_expiring_nodes(addresses: &[SocketAddr]) -> anyhow::Result<Duration> {
    let began = Instant::now();
    write_nodes(addresses, "pilots", CALIBRATION_NODES, None)?;
    let calibration = began.elapsed();
    for factor in TIME_FACTORS {
        let writing = calibration * (NODES / CALIBRATION_NODES) as u32 * factor;
        let last = write_nodes(addresses, "crowd", NODES, Some(unix_time_now()? + writing + LEAD_TIME))?;
        if last.saturating_sub(unix_time_now()?) > Duration::from_secs(1) {
            return Ok(last);
        }
        // Some expired before the last one was written.
        V2Client::new(addresses, TIMEOUT).request("DELETE", "/crowd?recursive=true", &[])?;
    }
    bail!("this machine is too slow to write {NODES} nodes in time")
}

/// The current index of a member's keyspace. Reading a missing node costs almost nothing.
fn current_index(client: &mut V2Client) -> anyhow::Result<u64> {
    Ok(client.request("GET", "/none", &[])?.index)
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn mass_expiry_reaches_all_members_at_length() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&["--enable-v2=true"]))?;
    cluster.wait_leader()?;
    let addresses = member_addresses(&cluster);
    let last = write_expiring_nodes(&addresses)?;
    let ahead = last.saturating_sub(unix_time_now()?);
    // Each expired node increases the index.
    let end = current_index(&mut V2Client::new(&addresses, TIMEOUT))? + NODES as u64;
    let mut gone = Vec::new();
    thread::scope(|scope| -> anyhow::Result<()> {
        let waiting: Vec<_> = addresses
            .iter()
            .map(|address| {
                scope.spawn(move || -> anyhow::Result<Duration> {
                    let mut client = V2Client::new(&[*address], ahead + LATE_MAX + TIMEOUT);
                    // Reason to sleep: no node expires before, and requests would slow down the members.
                    thread::sleep(
                        last.saturating_sub(unix_time_now()?).saturating_sub(Duration::from_millis(200)),
                    );
                    let found = until(LATE_MAX + TIMEOUT, || match current_index(&mut client) {
                        Ok(index) if index == end => unix_time_now().ok(),
                        _ => None,
                    });
                    found.with_context(|| format!("{:?} of {end}", current_index(&mut client)))
                })
            })
            .collect();
        for member in waiting {
            gone.push(member.join().expect("the thread does not panic")?);
        }
        Ok(())
    })?;
    let late: Vec<Duration> = gone.iter().map(|gone| gone.saturating_sub(last)).collect();
    eprintln!("{NODES} nodes had expired on the members {late:?} after the last was due");
    // The remaining nodes and the index must be the same on all members.
    let left: Vec<(u64, Value)> = addresses
        .iter()
        .map(|address| {
            let response = V2Client::new(&[*address], TIMEOUT).request(
                "GET",
                "/crowd?recursive=true&sorted=true",
                &[],
            )?;
            Ok((response.index, response.body))
        })
        .collect::<anyhow::Result<_>>()?;
    ensure!(left.iter().all(|member| *member == left[0] && member.0 == end), "the members differ");
    cluster.mark_passed()
}

#[test]
fn ttls_keep_running_through_leader_changes_and_restarts() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&["--enable-v2=true"]))?;
    let leader = cluster.wait_leader()?;
    let addresses = member_addresses(&cluster);
    let mut client = V2Client::new(&addresses, TIMEOUT);
    let began = Instant::now();
    for (path, ttl) in [("/soon/a", "4"), ("/later/b", "9"), ("/never/c", "3600")] {
        let response = client.request("PUT", path, &[("value", "x"), ("ttl", ttl)])?;
        ensure!(response.status == 201, "{response:?}");
    }
    let response = client.request("PUT", "/dir", &[("dir", "true"), ("ttl", "9")])?;
    ensure!(response.status == 201, "{response:?}");
    client.request_with_retry("PUT", "/dir/inside", &[("value", "x")])?;
    cluster.member_mut(leader).kill()?;
    let others = cluster.other_members(leader);
    cluster.wait_leader_among(&others)?;
    let mut client =
        V2Client::new(&others.iter().map(|other| addresses[*other]).collect::<Vec<_>>(), TIMEOUT);
    let gone = until(TIMEOUT, || {
        (client.request("GET", "/soon/a", &[]).ok()?.error_code() == 100).then(|| began.elapsed())
    });
    let gone = gone.context("the first node did not expire")?;
    ensure!(gone >= Duration::from_millis(3_900), "it expired after {gone:?}");
    for other in &others {
        cluster.member_mut(*other).kill()?;
    }
    cluster.start_all()?;
    cluster.wait_leader()?;
    let mut waits: Vec<V2Client> =
        addresses.iter().map(|address| V2Client::new(&[*address], TIMEOUT)).collect();
    for client in &mut waits {
        let response = client.request_with_retry("GET", "/never/c?quorum=true", &[])?;
        ensure!(
            response.node("ttl").as_i64().is_some_and(|ttl| (3_500..=3_600).contains(&ttl)),
            "{response:?}"
        );
        for path in ["/later/b", "/dir"] {
            let gone =
                until(TIMEOUT, || (client.request("GET", path, &[]).ok()?.error_code() == 100).then_some(()));
            ensure!(
                gone.is_some() && began.elapsed() >= Duration::from_millis(8_900),
                "{path} did not expire, or too early"
            );
        }
        // Past events must still be available, also after restarts and leader changes.
        let response = client.request_with_retry("GET", "/dir/inside?wait=true&waitIndex=9", &[])?;
        ensure!(response.body["action"] == "expire" && response.node("key") == "/dir", "{response:?}");
    }
    cluster.mark_passed()
}
