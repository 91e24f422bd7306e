//! `/debug/vars` must have the same fields as in etcd.

use std::time::Duration;

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, http1};
use anyhow::{Context, ensure};
use serde_json::{Map, Value};

const TIMEOUT: Duration = Duration::from_secs(10);

fn fetch_debug_vars(program: &ServerBinary) -> anyhow::Result<Map<String, Value>> {
    let node = StandaloneServer::start(program, &[])?;
    let reply = http1::send_on_new_connection(
        node.address(),
        &http1::encode_request("GET", "/debug/vars", &[], None),
        TIMEOUT,
    )?;
    ensure!(reply.status == 200, "{reply:?}");
    ensure!(reply.header("content-type") == Some("application/json; charset=utf-8"), "{reply:?}");
    let text = reply.body_text();
    ensure!(text.starts_with("{\n\"cmdline\": [\"") && text.ends_with("}\n}\n"), "{text}");
    serde_json::from_str(&text).context("JSON")
}

fn field_names(value: &Value) -> Vec<&str> {
    value.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn debug_vars_have_the_same_fields_as_in_etcd() -> anyhow::Result<()> {
    let etcd = fetch_debug_vars(&ServerBinary::etcd_release(EtcdRelease::V3_4)?)?;
    let ours = fetch_debug_vars(&ServerBinary::kvorum()?)?;
    ensure!(etcd.keys().eq(ours.keys()), "{:?} and {:?}", etcd.keys(), ours.keys());
    let raft = |of: &Map<String, Value>| of["raft.status"].clone();
    ensure!(field_names(&raft(&etcd)) == field_names(&raft(&ours)), "{} and {}", raft(&etcd), raft(&ours));
    for field in ["term", "raftState", "leadtransferee"] {
        ensure!(raft(&etcd)[field] == raft(&ours)[field], "{field}: {} and {}", raft(&etcd), raft(&ours));
    }
    let progress = |of: &Map<String, Value>| {
        let raft = raft(of);
        let (id, lead) = (raft["id"].clone(), raft["lead"].clone());
        let members: Vec<Value> =
            raft["progress"].as_object().into_iter().flatten().map(|(_, at)| at.clone()).collect();
        (id == lead, id == raft["vote"], members.len(), members.first().map(|at| at["state"].clone()))
    };
    ensure!(progress(&etcd) == progress(&ours), "{} and {}", raft(&etcd), raft(&ours));
    let known = field_names(&etcd["memstats"]);
    for name in field_names(&ours["memstats"]) {
        ensure!(known.contains(&name), "etcd has no {name}");
    }
    ensure!(ours["file_descriptor_limit"] == etcd["file_descriptor_limit"], "the limit of descriptors");
    Ok(())
}
