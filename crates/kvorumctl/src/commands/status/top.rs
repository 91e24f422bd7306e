//! `top`: shows the members and their load, and updates periodically.
//!
//! On a terminal it redraws the screen; otherwise it appends lines. It only reads values that members provide anyway,
//! so the overhead is negligible. `--hot` watches all v3 keys and costs more. For v2, it has a member count the events
//! in its history, because no wait gets those of hidden keys.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use client::Watch;
use proto::etcdserverpb::{LeaseLeasesRequest, StatusResponse, WatchCreateRequest};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::commands::status::limits::{describe_refusals, near_limits};
use crate::commands::status::load::{self, ClusterLoad};
use crate::commands::status::public_status::is_public;
use crate::commands::status::topology::{self, MemberEndpoint, PeerState};
use crate::commands::support::keyboard;
use crate::commands::support::metrics::{self, Metrics, format_seconds};
use crate::commands::support::signal::StopSignal;
use crate::commands::support::v2_stats::V2Stats;
use crate::error::{CliError, CliResult};
use crate::flags::parse_duration;
use crate::go;
use crate::output::{Fields, Output, Printable, pluralize, print};
use crate::session::Session;

/// The measuring time for a single output, since rates need two measurements.
const ONCE_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of prefixes that are counted, and that are shown.
const PREFIXES_MAX: usize = 10_000;
const PREFIXES_SHOWN: usize = 5;
/// The maximum length of a name, so that a row fits into 80 columns.
const NAME_MAX: usize = 20;
/// The escape sequence for redrawing: moves the cursor home and clears the screen below it.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

#[derive(Debug, Args)]
#[command(
    after_help = "puts, reads, txns and v2 are requests per second. sync is the 99th percentile of fsyncs of the log. lag is the number \
                  of log entries that a member has not applied yet. rtt is the round trip from here to the member. A member is down if the others have no connection to it, \
                  and unreachable if only this program has none. Press q to quit.\n\n\
                  Below the members are the queues in which requests wait, and the heaviest clients and prefixes of the last 30 to 60 s. \
                  reading is the average number of threads that read for them, and waiting that of their requests in queues. \
                  With authentication, only root can see clients and prefixes.\n\n\
                  Examples:\n  kvorumctl top\n  kvorumctl top --once -w json\n  kvorumctl top --hot --every 5s"
)]
pub(crate) struct TopArgs {
    /// Print once, then exit.
    #[arg(long)]
    once: bool,
    /// Interval between updates.
    #[arg(long, default_value = "2s", value_parser = parse_duration, value_name = "TIME")]
    every: Duration,
    /// Show the prefixes with the most changes, in v3 and v2. This watches all v3 keys, so members have to send every change.
    #[arg(long)]
    hot: bool,
    /// Number of key parts, separated by /, that make a hot prefix.
    #[arg(long, default_value_t = 2, value_name = "PARTS")]
    depth: usize,
    /// User for the hot prefixes of v2, if it has its own users. Default: that of --user. Hidden keys need a root.
    #[arg(long, requires = "hot", value_name = "NAME:PASSWORD")]
    v2_user: Option<String>,
}

/// The values read from one member.
#[derive(Clone, Debug, Default)]
struct MemberSample {
    status: Option<StatusResponse>,
    round_trip: Duration,
    metrics: Option<Metrics>,
    usage: Option<load::UsageRpcResult>,
}

/// A row of the output.
#[derive(Clone, Debug, Default)]
struct MemberRow {
    name: String,
    role: &'static str,
    is_up: bool,
    version: String,
    size: u64,
    v2_size: u64,
    problems: Vec<String>,
    puts: f64,
    reads: f64,
    txns: f64,
    v2: f64,
    watchers: f64,
    sync: Option<f64>,
    lag: u64,
    round_trip: Duration,
    cpu: f64,
    memory: f64,
}

/// The complete output.
#[derive(Debug, Default)]
struct TopScreen {
    revision: i64,
    keys: Option<f64>,
    v2_keys: Option<f64>,
    leases: Option<usize>,
    alarms: Vec<String>,
    rows: Vec<MemberRow>,
    load: ClusterLoad,
    hot: Option<Vec<(String, f64)>>,
    v2_hot: Option<Vec<(String, f64)>>,
    v2_hot_note: Option<String>,
}

/// Asks for the changes of v2 since the last update.
struct V2Changes {
    stats: V2Stats,
    depth: usize,
    /// The index and the time of the last answer.
    last: Option<(u64, Instant)>,
}

/// The number of changes by prefix since the last update.
#[derive(Debug, Default)]
struct PrefixCounts(BTreeMap<Vec<u8>, u64>);

impl TopArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let mut stop = StopSignal::listen()?;
        tokio::select! {
            done = Box::pin(self.refresh_loop(session)) => done,
            () = stop.recv() => Ok(()),
            () = keyboard::wait_for_quit(), if !self.once => Ok(()),
        }
    }

    async fn refresh_loop(&self, session: &Session) -> CliResult {
        let (mut members, mut targets) = topology::locate_members(session).await?;
        let mut v2 = V2Changes {
            stats: V2Stats::new(session, self.v2_user.as_deref()),
            depth: self.depth,
            last: None,
        };
        let mut before = sample_members(session, &targets).await;
        let mut since = Instant::now();
        let mut watch = self.hot.then(|| {
            let everything = Bytes::from_static(b"\0");
            let create =
                WatchCreateRequest { key: everything.clone(), range_end: everything, ..Default::default() };
            Watch::open(&session.client, create)
        });
        let mut counts = PrefixCounts::default();
        if self.hot {
            v2.take_top_prefixes(&targets, &before).await;
        }
        let mut ticks =
            interval(if self.once { ONCE_INTERVAL } else { self.every.max(Duration::from_millis(100)) });
        // If an update takes too long, do not catch up with several updates in a row.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                Some(reply) = next_watch_response(&mut watch) => {
                    for pair in reply?.events.iter().filter_map(|event| event.kv.as_ref()) {
                        counts.add(&pair.key, self.depth);
                    }
                    continue;
                }
            }
            let now = sample_members(session, &targets).await;
            let mut screen = build_screen(session, &targets, &before, &now, since.elapsed()).await;
            if self.hot {
                screen.hot = Some(counts.take_top_prefixes(since.elapsed()));
                screen.v2_hot = v2.take_top_prefixes(&targets, &now).await;
                screen.v2_hot_note = v2.stats.note.take();
            }
            (before, since) = (now, Instant::now());
            if !self.once && io::stdout().is_terminal() {
                print(CLEAR_SCREEN.as_bytes())?;
            }
            session.show(&screen)?;
            if self.once {
                return Ok(());
            }
            // The member list is available again when the quorum has returned.
            let has_leader = before.iter().flat_map(|sample| &sample.status).any(|status| status.leader != 0);
            if members.is_empty()
                && has_leader
                && let Ok(located) = topology::locate_members(session).await
            {
                (members, targets) = located;
                (before, since) = (sample_members(session, &targets).await, Instant::now());
            }
        }
    }
}

/// The next response of a watch. Never completes without a watch.
async fn next_watch_response(
    watch: &mut Option<Watch>,
) -> Option<Result<proto::etcdserverpb::WatchResponse, CliError>> {
    match watch {
        Some(watch) => Some(watch.next().await?.map_err(CliError::from)),
        None => std::future::pending().await,
    }
}

impl V2Changes {
    /// The prefixes with the most changes per second, from a member that has just answered.
    async fn take_top_prefixes(
        &mut self,
        targets: &[MemberEndpoint],
        samples: &[MemberSample],
    ) -> Option<Vec<(String, f64)>> {
        let answered = targets
            .iter()
            .zip(samples)
            .filter_map(|(target, sample)| Some((target, sample.status.as_ref()?)));
        // Behind a proxy, none may have.
        if let Some((target, _)) = answered.min_by_key(|(_, status)| status.leader == 0) {
            self.stats.client = self.stats.client.for_endpoint(&target.endpoint);
        }
        let (after, since) = self.last.unwrap_or((u64::MAX, Instant::now()));
        let route = format!("changes?afterIndex={after}&depth={}&limit={PREFIXES_SHOWN}", self.depth);
        let changes = self.stats.fetch(&route).await?;
        self.last = Some((changes["index"].as_u64()?, Instant::now()));
        let seconds = since.elapsed().as_secs_f64().max(0.001);
        let rate = |group: &Value| {
            Some((go::quote(group["prefix"].as_str()?.as_bytes()), group["changes"].as_f64()? / seconds))
        };
        changes["groups"].as_array()?.iter().map(rate).collect()
    }
}

impl PrefixCounts {
    fn add(&mut self, key: &[u8], depth: usize) {
        let ends = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
        let end = ends.map(|(at, _)| at + 1).take(depth.max(1)).last().unwrap_or(key.len());
        let prefix = key.get(..end).unwrap_or(key);
        if let Some(count) = self.0.get_mut(prefix) {
            *count += 1;
        } else if self.0.len() < PREFIXES_MAX {
            self.0.insert(prefix.to_vec(), 1);
        }
    }

    /// The prefixes with the most changes per second. Resets the counters.
    fn take_top_prefixes(&mut self, within: Duration) -> Vec<(String, f64)> {
        let mut all: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
        all.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let shown = |(prefix, count): (Vec<u8>, u64)| {
            (go::quote(&prefix), count as f64 / within.as_secs_f64().max(0.001))
        };
        all.into_iter().take(PREFIXES_SHOWN).map(shown).collect()
    }
}

/// Reads all members in parallel and returns the results in order.
async fn sample_members(session: &Session, targets: &[MemberEndpoint]) -> Vec<MemberSample> {
    let mut tasks = JoinSet::new();
    for (at, target) in targets.iter().enumerate() {
        let (id, endpoint, timeout) = (target.member.id, target.endpoint.clone(), session.timeout());
        let (client, status) = (session.client.clone(), topology::fetch_endpoint_status(session, &endpoint));
        let usage = load::fetch_usage(session, &endpoint);
        tasks.spawn(async move {
            let started = Instant::now();
            let status =
                status.await.ok().filter(|status| status.header.is_some_and(|header| header.member_id == id));
            let round_trip = started.elapsed();
            if status.is_none() {
                return (at, MemberSample::default());
            }
            if status.as_ref().is_some_and(is_public) {
                // The status has waited for the login, and so would the usage.
                let started = Instant::now();
                let metrics =
                    metrics::fetch_metrics(&client, &endpoint, timeout).await.map(|(metrics, _)| metrics);
                return (at, MemberSample { status, round_trip: started.elapsed(), metrics, usage: None });
            }
            let (page, usage) = tokio::join!(metrics::fetch_metrics(&client, &endpoint, timeout), usage);
            let metrics = page
                .map(|(metrics, _)| metrics)
                .filter(|metrics| topology::metrics_match_member(metrics, id));
            (at, MemberSample { status, round_trip, metrics, usage: Some(usage) })
        });
    }
    let mut sample = tasks.join_all().await;
    sample.sort_by_key(|(at, _)| *at);
    sample.into_iter().map(|(_, sample)| sample).collect()
}

async fn build_screen(
    session: &Session,
    targets: &[MemberEndpoint],
    before: &[MemberSample],
    now: &[MemberSample],
    within: Duration,
) -> TopScreen {
    let statuses = now.iter().filter_map(|sample| sample.status.as_ref());
    let with_leader = targets
        .iter()
        .zip(now)
        .find(|(_, sample)| sample.status.as_ref().is_some_and(|status| status.leader != 0));
    let leases = match with_leader {
        Some((target, _)) => session
            .client
            .for_endpoint(&target.endpoint)
            .call(LeaseLeasesRequest {}, session.timeout())
            .await
            .ok(),
        None => None,
    };
    let applied = statuses.clone().map(|status| status.raft_index).max().unwrap_or(0);
    let rows = targets.iter().zip(before).zip(now).map(|((target, before), sample)| {
        let state = PeerState::from_metrics(
            target.member.id,
            now.iter().filter_map(|sample| sample.metrics.as_ref()),
        );
        let silent = || MemberRow { name: target.name(), role: state.as_str(), ..MemberRow::default() };
        member_row(target.name(), before, sample, applied, within).unwrap_or_else(silent)
    });
    let is_raised =
        |alarm: &&str| statuses.clone().flat_map(|status| &status.errors).any(|error| error.contains(alarm));
    let alarms = ["NOSPACE", "CORRUPT"].into_iter().filter(is_raised).map(str::to_owned).collect();
    let highest = |name| now.iter().filter_map(|sample| sample.metrics.as_ref()?.sum(name)).reduce(f64::max);
    let mut load = ClusterLoad::default();
    for ((target, before), sample) in targets.iter().zip(before).zip(now) {
        let name = target.name();
        if let Some(all) = &sample.metrics {
            load.add_queue_stats(&name, all, &metrics_delta(before, all), within);
        }
        if let Some(usage) = &sample.usage {
            load.add_member_usage(&name, usage);
        }
    }
    TopScreen {
        revision: statuses
            .filter_map(|status| status.header)
            .map(|header| header.revision)
            .max()
            .unwrap_or(0),
        keys: highest("etcd_debugging_mvcc_keys_total"),
        v2_keys: highest("kvorum_v2_keys"),
        leases: leases.map(|reply| reply.leases.len()),
        alarms,
        rows: rows.collect(),
        load,
        ..TopScreen::default()
    }
}

fn metrics_delta(before: &MemberSample, now: &Metrics) -> Metrics {
    before.metrics.as_ref().map_or_default(|before| now.delta_since(before))
}

fn member_row(
    name: String,
    before: &MemberSample,
    now: &MemberSample,
    applied: u64,
    within: Duration,
) -> Option<MemberRow> {
    let status = now.status.as_ref()?;
    let all = now.metrics.clone().unwrap_or_default();
    let new = metrics_delta(before, &all);
    let rate = |names: &[&str]| {
        let sum: f64 = names.iter().filter_map(|name| new.sum(name)).sum();
        sum / within.as_secs_f64().max(0.001)
    };
    let refusals = describe_refusals(&new).map(|counts| format!("just refused: {counts}"));
    Some(MemberRow {
        name,
        role: topology::raft_role_name(status),
        is_up: true,
        version: status.version.clone(),
        size: status.db_size.unsigned_abs(),
        v2_size: all.sum("kvorum_v2_size_bytes").unwrap_or(0.0) as u64,
        problems: near_limits(&all).into_iter().map(|near| near.text).chain(refusals).collect(),
        puts: rate(&["etcd_mvcc_put_total", "etcd_mvcc_delete_total"]),
        reads: rate(&["etcd_mvcc_range_total"]),
        txns: rate(&["etcd_mvcc_txn_total"]),
        v2: rate(&["etcd_debugging_store_reads_total", "etcd_debugging_store_writes_total"]),
        watchers: all.sum("etcd_debugging_mvcc_watcher_total").unwrap_or(0.0)
            + all.sum("etcd_debugging_store_watchers").unwrap_or(0.0),
        sync: new.quantile("etcd_disk_wal_fsync_duration_seconds", 0.99),
        lag: applied.saturating_sub(status.raft_applied_index),
        round_trip: now.round_trip,
        cpu: rate(&["process_cpu_seconds_total"]) * 100.0,
        memory: all.sum("process_resident_memory_bytes").unwrap_or(0.0),
    })
}

/// Shortens a name, which may be an address.
fn truncate_name(name: &str) -> String {
    if name.chars().count() <= NAME_MAX {
        return name.to_owned();
    }
    let begin: String = name.chars().take(NAME_MAX - 1).collect();
    format!("{begin}~")
}

impl Printable for TopScreen {
    fn simple(&self, _output: Output) -> Vec<u8> {
        if !self.rows.iter().any(|row| row.is_up) {
            return b"no member answers\n".to_vec();
        }
        let mut text = format!("revision {}", self.revision);
        let _ = self.keys.map(|keys| write!(text, ", {}", pluralize(keys as u64, "key")));
        let _ = self.v2_keys.map(|keys| write!(text, ", {}", pluralize(keys as u64, "v2 key")));
        let _ = self.leases.map(|leases| write!(text, ", {}", pluralize(leases as u64, "lease")));
        let alarms = if self.alarms.is_empty() { "none".to_owned() } else { self.alarms.join(" ") };
        let _ = writeln!(text, ", alarms: {alarms}");
        let titles = [
            "member", "role", "size", "puts", "reads", "txns", "v2", "watch", "sync", "lag", "rtt", "cpu",
            "mem",
        ];
        let mut rows = vec![titles.map(str::to_owned).to_vec()];
        for row in &self.rows {
            if !row.is_up {
                // Leave the other cells empty, since the values are unknown.
                let cells = [truncate_name(&row.name), row.role.to_owned()];
                rows.push(cells.into_iter().chain(titles.iter().skip(2).map(|_| "-".to_owned())).collect());
                continue;
            }
            let rounded = |number: f64| format!("{number:.0}");
            let compact = |text: String| text.replace(' ', "");
            rows.push(vec![
                truncate_name(&row.name),
                row.role.to_owned(),
                compact(go::format_size(row.size + row.v2_size)),
                rounded(row.puts),
                rounded(row.reads),
                rounded(row.txns),
                rounded(row.v2),
                rounded(row.watchers),
                row.sync.map_or("-".to_owned(), |sync| compact(format_seconds(sync))),
                row.lag.to_string(),
                compact(format_seconds(row.round_trip.as_secs_f64())),
                format!("{:.0}%", row.cpu),
                compact(go::format_size(row.memory as u64)),
            ]);
        }
        let width =
            |at: usize| rows.iter().filter_map(|row| row.get(at)).map(|cell| cell.chars().count()).max();
        let widths: Vec<usize> = (0..titles.len()).map(|at| width(at).unwrap_or(0)).collect();
        for row in &rows {
            for (at, (cell, width)) in row.iter().zip(&widths).enumerate() {
                let _ = match at {
                    0 => write!(text, "{cell:<width$}"),
                    1 => write!(text, " {cell:<width$}"),
                    _ => write!(text, " {cell:>width$}"),
                };
            }
            text.push('\n');
        }
        for row in &self.rows {
            text.extend(row.problems.iter().map(|problem| format!("{}: {problem}\n", row.name)));
        }
        for (prefix, rate) in self.hot.iter().flatten() {
            let _ = writeln!(text, "{rate:>8.1} changes/s  {prefix}");
        }
        for (prefix, rate) in self.v2_hot.iter().flatten() {
            let _ = writeln!(text, "{rate:>8.1} changes/s  {prefix} (v2)");
        }
        text.extend(self.v2_hot_note.iter().map(|note| format!("{note}\n")));
        self.load.write_tables(&mut text);
        text.into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let row = |row: &MemberRow| {
            json!({
                "name": row.name,
                "role": row.role,
                "version": row.version,
                "dbSize": row.size,
                "v2Size": row.v2_size,
                "problems": row.problems,
                "putsPerSecond": row.puts,
                "readsPerSecond": row.reads,
                "txnsPerSecond": row.txns,
                "v2PerSecond": row.v2,
                "watchers": row.watchers,
                "syncP99Seconds": row.sync.filter(|sync| sync.is_finite()),
                "lagEntries": row.lag,
                "roundTripSeconds": row.round_trip.as_secs_f64(),
                "cpuPercent": row.cpu,
                "memoryBytes": row.memory,
            })
        };
        let hot = |(prefix, rate): &(String, f64)| json!({"prefix": prefix, "changesPerSecond": rate});
        let mut top = json!({
            "revision": self.revision,
            "keys": self.keys,
            "v2Keys": self.v2_keys,
            "leases": self.leases,
            "alarms": self.alarms,
            "members": self.rows.iter().map(row).collect::<Value>(),
            "hot": self.hot.as_ref().map(|all| all.iter().map(hot).collect::<Value>()),
            "v2Hot": self.v2_hot.as_ref().map(|all| all.iter().map(hot).collect::<Value>()),
        });
        self.load.append_to_json(&mut top);
        top
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("Revision", self.revision);
        for row in &self.rows {
            fields.blank_line();
            fields.push_quoted("Member", row.name.as_bytes());
            fields.push_quoted("Role", row.role.as_bytes());
            fields.push_value("PutsPerSecond", row.puts);
            fields.push_value("ReadsPerSecond", row.reads);
            fields.push_value("Watchers", row.watchers);
            fields.push_value("LagEntries", row.lag);
        }
        self.load.append_to_fields(&mut fields);
        fields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_counted_by_prefix() {
        let mut counts = PrefixCounts::default();
        for key in ["/a/b/c", "/a/b/d", "/a/x", "alone", "/a/b/e/f"] {
            counts.add(key.as_bytes(), 2);
        }
        let hottest = counts.take_top_prefixes(Duration::from_secs(1));
        assert_eq!(hottest.first(), Some(&("\"/a/b/\"".to_owned(), 3.0)));
        assert_eq!(hottest.len(), 3);
        assert!(counts.take_top_prefixes(Duration::from_secs(1)).is_empty());
    }
}
