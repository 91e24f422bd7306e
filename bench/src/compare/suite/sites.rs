//! Measures a cluster of two distant sites: how far the standby lags under load, and how long a switchover delays writes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use testbed::sockets;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::client::{Client, header_revision};
use crate::child::isolated_command;
use crate::compare::server::{InitialCluster, MemberConfig, ServerProcess};
use crate::compare::systems::{self, ServerProgram};
use crate::load::CallStats;
use crate::{call, output};

const SITES: [&str; 2] = ["east", "west"];
const SITE_MEMBERS: usize = 3;
const ROUND_TRIP: Duration = Duration::from_millis(80);
const KEY: &str = "/sites";
const VALUE: &[u8] = &[b'x'; 256];
/// The puts per second at each member during a switchover.
const PROBE_RATE: u32 = 100;
/// The puts that a client may have sent without a response.
const IN_FLIGHT_MAX: usize = 10_000;
/// The time that is measured after `site promote` has ended, and the time that is not measured after the start.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_mins(1);

/// The settings of the measurement.
pub(crate) struct SitesSettings {
    /// The path of kvorum, if it is not next to this program.
    pub(crate) kvorum: Option<PathBuf>,
    /// The directory for the data.
    pub(crate) dir: PathBuf,
    /// The puts per second while the lag is measured.
    pub(crate) rate: u32,
    /// How long the lag is measured.
    pub(crate) duration: Duration,
    /// The number of switchovers.
    pub(crate) rounds: u64,
}

/// An acknowledged put.
struct Write {
    due: Instant,
    acknowledged: Instant,
    revision: i64,
}

/// Measures both, and prints two tables.
pub(crate) async fn run_sites(settings: &SitesSettings) -> Result<ExitCode> {
    let kvorum = systems::find_server_programs(&["kvorum".to_owned()], settings.kvorum.as_deref())?.remove(0);
    let dir = tempfile::Builder::new().prefix("kvorum-bench-").tempdir_in(&settings.dir);
    let dir = dir.context("cannot create a data folder")?;
    let servers = start_sites(&kvorum, dir.path()).await?;
    let addresses: Vec<String> = servers.iter().map(ServerProcess::client_address).collect();
    output::print_line(&format!("{}, three and three members, {ROUND_TRIP:?} apart\n", kvorum.version));
    measure_lag(&addresses, settings).await?;
    output::print_line(
        "\n| switchover to | takes | longest put at the old site | without switchover | at the new site | without switchover |",
    );
    output::print_line("|---|---|---|---|---|---|");
    for round in 1..=settings.rounds {
        measure_switchover(&kvorum, &addresses, round as usize % 2).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts both sites, of which the first is active.
async fn start_sites(kvorum: &ServerProgram, dir: &Path) -> Result<Vec<ServerProcess>> {
    let pids: [Arc<Mutex<Vec<u32>>>; 2] = Default::default();
    let configs = (0..2 * SITE_MEMBERS).map(|number| {
        let (name, distant) = (format!("m{}", number + 1), Arc::clone(&pids[1 - number / SITE_MEMBERS]));
        let round_trip = move |caller, relay| {
            let distant = distant.lock().expect("nobody panics while holding it");
            let is_distant =
                |inode| distant.iter().flat_map(|pid| sockets::open_sockets(*pid)).any(|own| own == inode);
            if sockets::socket_inode(caller, relay).is_ok_and(is_distant) {
                ROUND_TRIP
            } else {
                Duration::ZERO
            }
        };
        MemberConfig::new(&name, &dir.join(&name), None, kvorum.conditions)?.with_peer_delay(round_trip)
    });
    let configs = configs.collect::<Result<Vec<_>>>()?;
    let mut servers: Vec<ServerProcess> = Vec::new();
    // A site can be promoted only if none of its members would found a new cluster.
    for initial_cluster in [InitialCluster::new(&configs), InitialCluster::existing(&configs)] {
        servers.clear();
        for (number, config) in configs.iter().enumerate() {
            let mut system = kvorum.clone();
            system.flags.push(format!("--site={}", SITES[number / SITE_MEMBERS]));
            let server = ServerProcess::launch(&system, config, &initial_cluster)?;
            pids[number / SITE_MEMBERS].lock().expect("nobody panics while holding it").push(server.pid());
            servers.push(server);
        }
        for server in &mut servers {
            server.wait_ready(kvorum).await?;
        }
    }
    let began = Instant::now();
    while let Err(error) = promote(kvorum, &servers[0].client_address(), SITES[0]).await {
        ensure!(began.elapsed() < TIMEOUT, error);
        sleep(SETTLE_TIME).await;
    }
    Ok(servers)
}

async fn promote(kvorum: &ServerProgram, address: &str, site: &str) -> Result<()> {
    let mut command = isolated_command(&kvorum.program.with_file_name("kvorumctl"));
    command.args(["--endpoints", address, "site", "promote", site]);
    let output = spawn_blocking(move || command.output()).await?.context("cannot start kvorumctl")?;
    ensure!(
        output.status.success(),
        "site promote {site} fails: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Puts at the leader, and watches at the standby.
async fn measure_lag(addresses: &[String], settings: &SitesSettings) -> Result<()> {
    let mut leader = None;
    for address in &addresses[..SITE_MEMBERS] {
        let status = call::member_status(address).await?;
        leader = leader.or((status.leader == status.member).then_some(address));
    }
    let leader = leader.context("the active site has no leader")?;
    let (writer, watcher) =
        (Client::connect(leader, None).await?, Client::connect(&addresses[SITE_MEMBERS], None).await?);
    let mut watch =
        watcher.watch(WatchCreateRequest { key: KEY.into(), ..WatchCreateRequest::default() }).await?;
    let (begin, events, mut reported) =
        (Instant::now() + SETTLE_TIME, RefCell::new(BTreeMap::new()), CallStats::new());
    let receive = async {
        loop {
            let (received, now) = (watch.next_events().await?, Instant::now());
            let revisions = received.into_iter().filter_map(|event| Some((event.kv?.mod_revision, now)));
            events.borrow_mut().extend(revisions);
        }
    };
    let write = async {
        let end = Cell::new(Some(begin + settings.duration));
        let scrape = async {
            while Instant::now() < begin + settings.duration {
                sleep(SETTLE_TIME).await;
                reported.add_success(reported_lag(leader).await?, 1, true);
            }
            Ok(())
        };
        let (writes, ()) = tokio::try_join!(put_at_rate(&writer, settings.rate, &end), scrape)?;
        while events.borrow().len() < writes.len() {
            sleep(ROUND_TRIP).await;
        }
        Ok(writes)
    };
    let writes: Result<Vec<Write>> = tokio::select! {
        failure = receive => failure,
        writes = timeout(settings.duration + TIMEOUT, write) => writes.context("the standby does not catch up")?,
    };
    let (mut puts, mut lags) = (CallStats::new(), CallStats::new());
    for write in writes?.iter().filter(|write| write.due >= begin) {
        let event = *events.borrow().get(&write.revision).context("a put has no event")?;
        puts.add_success(write.acknowledged - write.due, 1, true);
        lags.add_success(event.saturating_duration_since(write.acknowledged), 1, true);
    }
    output::print_line(&format!(
        "| at {} puts per second | median | p99 | longest |\n|---|---|---|---|",
        settings.rate
    ));
    for (name, stats) in [
        ("put at the active site", puts),
        ("from its response to its event at the standby", lags),
        ("`kvorum_site_lag_seconds`", reported),
    ] {
        let latency = stats.latency();
        let [p50, p99, max] = [latency.p50, latency.p99, latency.max].map(|micros| micros / 1000.0);
        output::print_line(&format!("| {name} | {p50:.0} ms | {p99:.0} ms | {max:.0} ms |"));
    }
    Ok(())
}

/// The standby's lag in the metrics of the member at `address`.
async fn reported_lag(address: &str) -> Result<Duration> {
    let (mut socket, mut page) = (TcpStream::connect(address).await?, String::new());
    socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").await?;
    socket.read_to_string(&mut page).await?;
    let series = format!("kvorum_site_lag_seconds{{site=\"{}\"}} ", SITES[1]);
    let value = page.lines().find_map(|line| line.strip_prefix(&series)).context("no lag is reported")?;
    Duration::try_from_secs_f64(value.parse()?).with_context(|| format!("the reported lag is {value}"))
}

/// Puts at every member during a switchover to `target`, and then for the same time without one.
async fn measure_switchover(kvorum: &ServerProgram, addresses: &[String], target: usize) -> Result<()> {
    let mut clients = Vec::new();
    for address in addresses {
        clients.push(Client::connect(address, None).await?);
    }
    let (end, begin) = (Cell::new(None), Instant::now());
    let switch = async {
        promote(kvorum, &addresses[0], SITES[target]).await?;
        let took = begin.elapsed();
        end.set(Some(begin + 2 * (took + SETTLE_TIME)));
        Ok(took)
    };
    let put = |number: usize| put_at_rate(&clients[number], PROBE_RATE, &end);
    let (took, m1, m2, m3, m4, m5, m6) =
        tokio::try_join!(switch, put(0), put(1), put(2), put(3), put(4), put(5))?;
    let by_site = [[m1, m2, m3], [m4, m5, m6]];
    let longest = |site: usize, is_during: bool| {
        let writes = by_site[site]
            .iter()
            .flatten()
            .filter(|write| (write.due < begin + took + SETTLE_TIME) == is_during);
        writes.map(|write| (write.acknowledged - write.due).as_millis()).max().unwrap_or_default()
    };
    let cells =
        [1 - target, target].map(|site| format!("{} ms | {} ms", longest(site, true), longest(site, false)));
    output::print_line(&format!(
        "| {} | {:.1} s | {} |",
        SITES[target],
        took.as_secs_f64(),
        cells.join(" | ")
    ));
    Ok(())
}

/// Sends puts until `end`, without waiting for earlier responses. Fails if one of them does.
async fn put_at_rate(client: &Client, rate: u32, end: &Cell<Option<Instant>>) -> Result<Vec<Write>> {
    let (mut due, mut calls, mut writes) = (Instant::now(), JoinSet::new(), Vec::new());
    while end.get().is_none_or(|end| due < end) {
        sleep_until(due).await;
        while let Some(write) = calls.try_join_next() {
            writes.push(write??);
        }
        ensure!(calls.len() < IN_FLIGHT_MAX, "{IN_FLIGHT_MAX} puts have no response");
        let (mut kv, put) = (
            client.kv_client(),
            PutRequest { key: KEY.into(), value: VALUE.into(), ..PutRequest::default() },
        );
        calls.spawn(async move {
            let header = kv.put(put).await.context("a put failed")?.into_inner().header;
            anyhow::Ok(Write { due, acknowledged: Instant::now(), revision: header_revision(header)? })
        });
        due += Duration::from_secs(1) / rate;
    }
    calls.join_all().await.into_iter().chain(writes.into_iter().map(Ok)).collect()
}
