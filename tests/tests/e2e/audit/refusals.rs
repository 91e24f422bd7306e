//! Calls that were not executed cannot push the evidence out of the log, and bring no password into it.

use ::tests::json::base64;
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{Audited, SECRETS, TIMEOUT, config};

#[test]
fn flood_of_refused_calls_is_counted_and_executed_calls_keep_their_lines() -> anyhow::Result<()> {
    const CALLS: u64 = 200;
    let cluster = Cluster::start(&config(1, &[])?)?;
    let member = Audited::of_member(&cluster, 0);
    let [root, ana] = member.enable_auth()?;
    let login = json!({"name": format!("ana:{}", SECRETS[0]), "password": "other"});
    member.send("POST", "/v3/auth/authenticate", "", &login.to_string())?;
    member.wait_line(&json!({"result": "denied", "claimed_user": "ana:***"}))?;

    let long = json!({"key": base64(&"\u{1}".repeat(8000))}).to_string();
    for _ in 0..CALLS / 2 {
        ensure!(member.send("POST", "/v3/kv/range", "", &long)?.status != 200);
        ensure!(member.send("POST", "/v3/kv/put", "", &long)?.status != 200);
    }
    member.call("kv/put", &root, &json!({"key": base64("evidence")}))?;
    member.wait_line(&json!({"written": ["evidence"]}))?;
    member.send("POST", "/v3/kv/put", &ana, &long)?;
    member.wait_line(&json!({"result": "denied", "user": "ana"}))?;
    let count = || {
        let lines = member.lines().ok()?;
        let is_anonymous = |line: &&Value| line["keys"].is_array() && line["user"].is_null();
        let written = lines.iter().filter(is_anonymous).count() as u64;
        let counted: u64 = lines.iter().filter_map(|line| line["count"].as_u64()).sum();
        (written + counted == CALLS).then_some(counted)
    };
    ensure!(until(TIMEOUT, count).context("calls are missing")? > 0, "nothing was summarized");
    cluster.mark_passed()
}

#[test]
fn line_of_a_txn_has_the_leases_of_its_puts() -> anyhow::Result<()> {
    let cluster = Cluster::start(&config(1, &[])?)?;
    let member = Audited::of_member(&cluster, 0);
    let put = |key: &str, lease: u64| json!({"request_put": {"key": base64(key), "lease": lease}});
    for id in [0xa, 0xb] {
        member.call("lease/grant", "", &json!({"ID": id, "TTL": 600}))?;
    }
    member.call("kv/txn", "", &json!({"success": [put("one", 0xa), put("plain", 0)]}))?;
    member.wait_line(&json!({"written": ["one", "plain"], "lease": "a"}))?;
    member.call(
        "kv/txn",
        "",
        &json!({"success": [put("one", 0xa), {"request_txn": {"success": [put("two", 0xb)]}}]}),
    )?;
    member.wait_line(&json!({"written": ["one", "two"], "leases": ["a", "b"]}))?;
    cluster.mark_passed()
}
