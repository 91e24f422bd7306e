//! While keys fill the smallest voter, only their growth is refused.

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::metrics::metric_sum;
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer};
use anyhow::ensure;

use super::{TIMEOUT, call, expect_error, prefix, put_keys, wait_for_capacity};
use crate::support::write_until_wal_truncated;

const REFUSAL: &str = "not enough memory for more keys";
const SMALL_LIMIT: &str = "--memory-limit=4000000";
const SMALL_CAPACITY: u32 = 1_800_000;

/// Three members, of which the last has little memory.
fn start_unequal_cluster() -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    cluster.member_mut(2).setup.flags.push(SMALL_LIMIT.to_owned());
    cluster.start_all()?;
    crate::support::make_leader(&mut cluster, 0)?;
    wait_for_capacity(cluster.member(0).address(), SMALL_CAPACITY)?;
    Ok(cluster)
}

#[test]
fn full_member_refuses_only_growth_in_each_api_until_keys_are_deleted() -> anyhow::Result<()> {
    for flags in [&[SMALL_LIMIT][..], &[SMALL_LIMIT, "--v2-bridge-prefix=/v2/"]] {
        let server = StandaloneServer::start(&ServerBinary::kvorum()?, flags)?;
        let address = server.address();
        let (client, mut v2) = (Client::with_timeout(address, TIMEOUT)?, V2Client::new(&[address], TIMEOUT));
        let lease = client.grant_lease(600)?;
        client.put("old", "")?;
        ensure!(v2.request("PUT", "/lock", &[("value", "a"), ("ttl", "600")])?.status == 201);
        expect_error(put_keys(address, "k/", 10_000, 0, lease), REFUSAL)?;
        expect_error(call(address, "lease/grant", &serde_json::json!({"TTL": 60})), r#""code":8"#)?;
        client.put("old", &"v".repeat(100_000))?;
        for (method, path, form, code) in [
            ("PUT", "/lock", &[("value", "ab"), ("prevValue", "a"), ("ttl", "600")][..], 0),
            ("PUT", "/lock", &[("refresh", "true"), ("ttl", "600")], 0),
            ("PUT", "/lock", &[("value", "b"), ("prevExist", "false")], 105),
            ("PUT", "/new", &[("value", "b"), ("prevExist", "true")], 100),
            ("PUT", "/new", &[("value", "b")], 300),
            ("POST", "/queue", &[("value", "b")], 300),
        ] {
            let answer = v2.request(method, path, form)?;
            let is_refused = answer.body.to_string().contains(REFUSAL);
            ensure!(
                answer.error_code() == code && is_refused == (code == 300),
                "{flags:?} {form:?}: {answer:?}"
            );
        }
        expect_error(
            kvorumctl(&["--endpoints", &server.url(), "--command-timeout=20s", "doctor"]),
            "new ones are refused",
        )?;
        client.revoke_lease(lease)?;
        client.put("new", "")?;
        ensure!(v2.request("POST", "/queue", &[("value", "b")])?.status == 201);
    }
    Ok(())
}

#[test]
fn smallest_voter_limits_all_members_unless_it_opts_out_or_is_gone() -> anyhow::Result<()> {
    let mut cluster = start_unequal_cluster()?;
    let address = cluster.member(0).address();
    let named = format!("member {} (", cluster.member(2).setup.name);
    expect_error(put_keys(address, "k/", 20_000, 0, 0), &named)?;
    cluster.member_mut(2).terminate()?;
    wait_for_capacity(address, 0)?;
    put_keys(address, "without/", 1, 0, 0)?;
    cluster.restart(2)?;
    wait_for_capacity(address, SMALL_CAPACITY)?;
    expect_error(put_keys(address, "with/", 1, 0, 0), &named)?;
    cluster.member_mut(2).terminate()?;
    cluster.member_mut(2).setup.flags.push("--refuse-growth=false".to_owned());
    cluster.restart(2)?;
    wait_for_capacity(address, 0)?;
    put_keys(cluster.member(2).address(), "with/", 1, 0, 0)?;
    cluster.mark_passed()
}

#[test]
fn member_restarts_itself_for_a_snapshot_that_does_not_fit_beside_its_keys() -> anyhow::Result<()> {
    let mut cluster = start_unequal_cluster()?;
    put_keys(cluster.member(2).address(), "k/", 10_000, 0, 0)?;
    cluster.member_mut(2).terminate()?;
    write_until_wal_truncated(&cluster, [0, 1])?;
    cluster.restart(2)?;
    cluster.member(2).wait_log_text(&["restarting in order to load a snapshot"])?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    ensure!(call(cluster.member(2).address(), "kv/deleterange", &prefix("k"))?["deleted"] == "10000");
    cluster.mark_passed()
}

#[test]
fn v2_values_fill_the_whole_capacity_and_each_deletion_makes_room() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &[SMALL_LIMIT])?;
    let (mut v2, value) = (V2Client::new(&[server.address()], TIMEOUT), "v".repeat(64 << 10));
    let mut send = |method, number: usize| {
        anyhow::Ok(
            v2.request(
                method,
                &format!("/{number}"),
                &[("value", if method == "PUT" { value.as_str() } else { "" })],
            )?
            .error_code(),
        )
    };
    let fitting = (SMALL_CAPACITY as usize).div_ceil(value.len());
    for number in 0..fitting {
        for _ in 0..4 {
            ensure!(send("PUT", number)? == 0, "value {number} of {fitting} is refused");
        }
    }
    ensure!(send("PUT", fitting)? == 300);
    ensure!(send("DELETE", 0)? == 0 && send("PUT", fitting)? == 0);
    let history = metric_sum(server.address(), "kvorum_memory_bytes", "v2_history")?;
    ensure!((4e6..4.3e6).contains(&history), "the history has {history} bytes");
    Ok(())
}
