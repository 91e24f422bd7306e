//! Three members execute some requests of each kind, one of them is restarted, and a fourth is added. It is the same
//! for every program, so that families with labels have samples.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, http1, operator_actions};
use anyhow::{Context, ensure};

use crate::metrics::exposition::{self, MetricFamilies};

/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Requests with their bodies. Keys and values are base64.
const REQUESTS: [(&str, &str); 12] = [
    ("/v3/kv/put", r#"{"key":"YQ==","value":"YQ=="}"#),
    ("/v3/kv/put", r#"{"key":"Yg==","value":"YQ=="}"#),
    ("/v3/kv/range", r#"{"key":"YQ=="}"#),
    ("/v3/kv/deleterange", r#"{"key":"YQ=="}"#),
    ("/v3/kv/txn", r#"{"success":[{"request_put":{"key":"YQ=="}}]}"#),
    ("/v3/lease/grant", r#"{"TTL":100,"ID":7}"#),
    ("/v3/lease/keepalive", r#"{"ID":7}"#),
    ("/v3/lease/revoke", r#"{"ID":7}"#),
    ("/v3/maintenance/status", "{}"),
    ("/v3/maintenance/defragment", "{}"),
    ("/v3/maintenance/hash", "{}"),
    ("/v3/kv/compaction", r#"{"revision":4,"physical":true}"#),
];

/// The merged metrics of all members at the end.
pub(crate) fn run_and_scrape(program: &ServerBinary) -> anyhow::Result<MetricFamilies> {
    let settings = ClusterConfig::new(program, 3).with_flags(&["--enable-v2=true", "--metrics=extensive"]);
    let mut cluster = Cluster::start(&settings)?;
    for number in 0..3 {
        let address = cluster.member(number).address();
        for (path, body) in REQUESTS {
            // On the second member, objects may already exist or be deleted, so errors are ignored.
            http_status(address, "POST", path, Some(body))?;
        }
        // Does not exist in 3.4.23.
        http_status(address, "GET", "/readyz", None)?;
        ensure!(
            http_status(address, "PUT", "/v2/keys/a", Some("value=1"))? < 300,
            "a v2 key could not be set"
        );
        ensure!(
            http_status(address, "GET", "/v2/keys/none", None)? == 404,
            "a v2 key exists that should not"
        );
    }
    let leader = cluster.wait_leader()?;
    operator_actions::expose_alarm_metric(cluster.member(leader).address())?;
    let follower = *cluster.other_members(leader).first().context("three members")?;
    cluster.member_mut(follower).kill()?;
    // The other members notice the failure when they continue.
    ensure!(
        http_status(cluster.member(leader).address(), "POST", "/v3/kv/put", Some(REQUESTS[0].1))? == 200,
        "a put failed"
    );
    cluster.restart(follower)?;
    let newcomer = operator_actions::add_member(&mut cluster, &[leader])?;
    let members = [0, 1, 2, newcomer];
    cluster.wait_equal_hashes(&members)?;
    let response = members.iter().map(|number| exposition::scrape(cluster.member(*number).address()));
    let response = exposition::merge_families(response.collect::<anyhow::Result<_>>()?);
    cluster.mark_passed()?;
    Ok(response)
}

fn http_status(address: SocketAddr, method: &str, path: &str, body: Option<&str>) -> anyhow::Result<u16> {
    let request = http1::encode_request(method, path, &[], body.map(str::as_bytes));
    let reply = http1::send_on_new_connection(address, &request, TIMEOUT).with_context(|| path.to_owned())?;
    Ok(reply.status)
}
