//! The panels show a known load of each API on three members, and that load raises no alert.
//!
//! A rate depends on the speed of the machine. So the queries of the panels run with each counter's total in place of its rate.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use ::tests::cluster::ClusterConfig;
use ::tests::http1::{self, LineStream};
use ::tests::json::{self, base64};
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use serde_json::json;

use super::alerts::read_alert_rules;
use super::prometheus::{PrometheusProcess, TIMEOUT, panel_queries};

/// A query of a panel, and by how much the sum of its series grows.
type Expected = (&'static str, RangeInclusive<u32>);

const V2_PANELS: &[Expected] = &[
    ("Keys and history: v2 keys", 30..=30),
    ("Watches and waits: v2 waits", 3..=3),
    ("Expirations: v2 keys", 3..=3),
    ("Calls: v2", 39..=39),
    ("Calls: v2 failed", 0..=0),
    ("v2 requests: {{method}}", 39..=39),
    ("v2 size: {{instance}}", 90_000..=130_000),
    ("Client traffic in: {{instance}} v2", 30_000..=32_000),
    ("Client traffic out: {{instance}} v2", 30_000..=36_000),
];
const V3_PANELS: &[Expected] = &[
    ("Keys and history: v3 keys", 30..=30),
    ("Watches and waits: v3 watches", 3..=3),
    ("Active streams: Watch", 3..=3),
    ("Expirations: v3 leases", 3..=3),
    ("Calls: v3", 39..=39),
    ("Calls: v3 failed", 0..=0),
    ("Client traffic in: {{instance}} v3", 30_000..=32_000),
    ("Client traffic out: {{instance}} v3", 3_000..=6_000),
];

/// Thirteen requests, which leave ten keys, and a wait. As in etcd, that is not counted as a request.
fn run_v2_load(address: SocketAddr) -> anyhow::Result<LineStream> {
    let (mut v2, dir) = (V2Client::new(&[address], TIMEOUT), address.port());
    let request = http1::encode_request("GET", "/v2/keys/quiet?wait=true", &[], None);
    let wait = LineStream::open(address, &request, TIMEOUT)?;
    for key in 0..10 {
        ensure!(v2.request("PUT", &format!("/{dir}/{key}"), &[("value", &"v".repeat(1000))])?.status == 201);
    }
    ensure!(v2.request("PUT", &format!("/{dir}/brief"), &[("ttl", "1")])?.status == 201);
    ensure!(v2.request("PUT", &format!("/{dir}/0"), &[("prevExist", "false")])?.status == 412);
    ensure!(v2.request("GET", "/missing", &[])?.status == 404);
    Ok(wait)
}

/// Thirteen calls, which leave ten keys, and a watch.
fn run_v3_load(address: SocketAddr) -> anyhow::Result<LineStream> {
    let (client, dir) = (Client::with_timeout(address, TIMEOUT)?, address.port());
    let watch = json::start_v3_call(address, "watch", &json!({"create_request": {"key": base64("quiet")}}))?;
    (0..10).try_for_each(|key| client.put(&format!("{dir}/{key}"), &"v".repeat(1000)).map(drop))?;
    client.grant_lease(1)?;
    ensure!(client.get(&format!("{dir}/0"))?.is_some() && client.get("missing")?.is_none());
    Ok(watch)
}

/// Runs `load` at each member. The panels of the other API must not move, and `latency` must have a value.
fn check_panels(
    load: fn(SocketAddr) -> anyhow::Result<LineStream>,
    (busy, idle): (&[Expected], &[Expected]),
    latency: &str,
) -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&["--metrics=extensive"]);
    let cluster = Cluster::start(&config.with_timing(100, 3000))?;
    let addresses = [0, 1, 2].map(|number| cluster.member(number).address());
    let rules = read_alert_rules()? + "      - {record: evaluated_at, expr: time()}\n";
    let prometheus = PrometheusProcess::start(&addresses, &rules, "2s")?;
    let wait_for = |query: &str| until(TIMEOUT, || prometheus.query_values(query).ok()?.pop());
    wait_for("count(last_over_time(etcd_server_has_leader[1h])) == 3")
        .context("not all members are scraped")?;
    let queries: BTreeMap<_, _> = panel_queries()?.into_iter().collect();
    let total = |panel: &str| {
        let query = queries[panel].replace("rate(", "last_over_time(").replace("[1m]", "[1h]");
        format!("(sum({query}) or vector(0))")
    };
    // Grafana shows this panel's series by name, so it would be blank without one.
    wait_for(&queries["Active site: {{site}}"]).context("the active site of a cluster without sites")?;
    let mut conditions = Vec::new();
    for (panel, growth) in busy.iter().cloned().chain(idle.iter().map(|(panel, _)| (*panel, 0..=0))) {
        let before = wait_for(&total(panel)).context(panel)?;
        conditions.push((panel, format!("- {before} >= {} <= {}", growth.start(), growth.end())));
    }
    conditions.extend([latency, "Apply duration, p99: {{instance}}"].map(|panel| (panel, "> 0".to_owned())));

    let _open = addresses.into_iter().map(load).collect::<anyhow::Result<Vec<_>>>()?;
    let wait_for_panels = || {
        conditions.iter().try_for_each(|(panel, condition)| {
            let shown = wait_for(&format!("{} {condition}", total(panel))).map(drop);
            shown.with_context(|| format!("{panel}: not {:?} {condition}", wait_for(&total(panel))))
        })
    };
    wait_for_panels()?;
    let now = wait_for("vector(time())").context("the time")?;
    wait_for(&format!("evaluated_at > {now} + 2")).context("the rules are not evaluated")?;
    // A sum that counts every member may pass the right value while only some are scraped.
    wait_for_panels()?;
    // Only the alerts about the machine's speed and free space may be pending.
    let alerts = r#"ALERTS{alertstate="firing"} or ALERTS{alertname!~".*(Slow|Durations|DiskNearlyFull)"}"#;
    wait_for(&format!("absent({alerts})"))
        .with_context(|| format!("{:?}", prometheus.get_json("/api/v1/alerts")))?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs Prometheus"]
fn panels_show_a_load_of_only_v2_and_no_alert_fires() -> anyhow::Result<()> {
    check_panels(run_v2_load, (V2_PANELS, V3_PANELS), "v2 requests by method, p99: {{method}}")
}

#[test]
#[ignore = "make test-interop: needs Prometheus"]
fn panels_show_a_load_of_only_v3_and_no_alert_fires() -> anyhow::Result<()> {
    let latency = "v3 calls by method, p99 (with --metrics=extensive): {{grpc_method}}";
    check_panels(run_v3_load, (V3_PANELS, V2_PANELS), latency)
}
