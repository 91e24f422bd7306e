//! The same v2 requests raise the same counters as in etcd, on the member that gets them and on another one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, http1, until};
use anyhow::{Context as _, ensure};

const TIMEOUT: Duration = Duration::from_secs(30);
/// etcd also counts its own reads of users and members as `get`.
const PREFIXES: [&str; 7] = [
    "etcd_http_received_total",
    "etcd_http_failed_total",
    "etcd_http_successful_duration_seconds_count",
    "etcd_debugging_store_writes_total",
    "etcd_debugging_store_reads_total{action=\"getRecursive\"}",
    "etcd_debugging_store_watch",
    "etcd_debugging_store_expires_total",
];
const REQUESTS: &str = "PUT /a?value=1, PUT /a?prevExist=false, PUT /b?prevExist=true, PUT /a?prevValue=2, \
    PUT /a?prevValue=1&value=2, PUT /a?refresh=true&ttl=900, PUT /a?prevExist=true&refresh=true&ttl=900, PUT /a?ttl=x, POST /q, PUT /q, \
    GET /a, GET /b, GET /q?recursive=true, GET /b?recursive=true, GET /a?quorum=true, GET /b?quorum=true, \
    GET /beat?wait=true&waitIndex=1, GET /beat?wait=true&waitIndex=900, DELETE /q, DELETE /q?recursive=true, DELETE /b, \
    DELETE /b?prevValue=1, DELETE /a?prevValue=2, PUT /e?ttl=1, GET /e?wait=true&waitIndex=NEXT";

type Counts = BTreeMap<String, i64>;

/// The counters of a member that has applied everything.
fn read_counts(address: SocketAddr) -> anyhow::Result<Counts> {
    let get = |path| {
        http1::send_on_new_connection(address, &http1::encode_request("GET", path, &[], None), TIMEOUT)
    };
    let range = http1::encode_request("POST", "/v3/kv/range", &[], Some(br#"{"key":"YQ=="}"#));
    ensure!(http1::send_on_new_connection(address, &range, TIMEOUT)?.status == 200);
    let mut counts: Counts = serde_json::from_slice(&get("/v2/stats/store")?.body)?;
    counts.retain(|name, _| !name.starts_with("gets"));
    for line in get("/metrics")?
        .body_text()
        .lines()
        .filter(|line| PREFIXES.iter().any(|prefix| line.starts_with(prefix)))
    {
        let (name, count) = line.rsplit_once(' ').context("a sample has no value")?;
        counts.insert(name.to_owned(), count.parse()?);
    }
    Ok(counts)
}

fn count_requests(program: &ServerBinary) -> anyhow::Result<Vec<Counts>> {
    let cluster = Cluster::start(&ClusterConfig::new(program, 2).with_flags(&["--enable-v2=true"]))?;
    let addresses = [0, 1].map(|number| cluster.member(number).address());
    let (mut v2, mut index) = (V2Client::new(&addresses[..1], TIMEOUT), 0);
    // etcd writes the version of the cluster to its v2 store.
    let version = http1::encode_request("GET", "/version", &[], None);
    until(TIMEOUT, || {
        let text = http1::send_on_new_connection(addresses[0], &version, TIMEOUT).ok()?.body_text();
        (!text.contains("not_decided") && !text.contains("\"3.0.0")).then_some(())
    })
    .context("the cluster has no version")?;
    for _ in 0..1100 {
        v2.request("PUT", "/beat", &[])?;
    }
    let before = addresses.map(read_counts);
    for (method, path) in REQUESTS.split(", ").filter_map(|request| request.split_once(' ')) {
        index = v2.request(method, &path.replace("NEXT", &(index + 1).to_string()), &[])?.index;
    }
    let mut increases = Vec::new();
    for (address, before) in addresses.into_iter().zip(before) {
        let mut counts = read_counts(address)?;
        for (name, count) in before? {
            *counts.entry(name).or_default() -= count;
        }
        counts.retain(|_, count| *count != 0);
        increases.push(counts);
    }
    cluster.mark_passed()?;
    Ok(increases)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn v2_requests_are_counted_as_in_etcd() -> anyhow::Result<()> {
    let (ours, theirs) = (count_requests(&ServerBinary::kvorum()?)?, count_requests(&ServerBinary::etcd()?)?);
    ensure!(ours == theirs && !ours[1].is_empty(), "Kvorum: {ours:#?}\netcd: {theirs:#?}");
    Ok(())
}
