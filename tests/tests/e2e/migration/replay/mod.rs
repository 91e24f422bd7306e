//! After a swap, Kvorum has what etcd has when it is restarted on the same directory.
//!
//! `REPLAY_SEEDS=17..18` chooses the seeds of the long test. Even ones use etcd 3.4, and odd ones 3.5.

mod api;
mod digest;
mod workload;

use std::ops::Range;
use std::{env, fs};

use ::tests::cluster::ClusterConfig;
use ::tests::files::copy_dir;
use ::tests::json::base64;
use ::tests::{Cluster, EtcdRelease, ServerBinary};
use anyhow::{Context, ensure};
use rand::RngExt as _;
use serde_json::json;

use self::api::{JsonClient, PASSWORDS};
use self::workload::RandomWorkload;

/// One member, which starts quickly, and writes its database only where it must.
fn start_etcd(release: EtcdRelease, flags: &[&str]) -> anyhow::Result<(Cluster, JsonClient)> {
    let settings = ClusterConfig::new(&ServerBinary::etcd_release(release)?, 1).with_timing(10, 100);
    let cluster = Cluster::start(
        &settings.with_flags(&["--bcrypt-cost=4", "--backend-batch-interval=1h"]).with_flags(flags),
    )?;
    let api = JsonClient::wait_ready(cluster.member(0).address())?;
    Ok((cluster, api))
}

fn restart_member(cluster: &mut Cluster) -> anyhow::Result<JsonClient> {
    cluster.spawn_member(0)?;
    JsonClient::wait_ready(cluster.member(0).address())
}

/// Starts Kvorum on a copy of the stopped member's directory.
fn start_kvorum_on_copy(etcd: &Cluster) -> anyhow::Result<(Cluster, JsonClient)> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_timing(10, 100);
    // The dump enables v3's authentication as etcd allows it, without a user of v2.
    let mut kvorum = Cluster::new_unstarted(&config.with_flags(&["--require-v2-root=false"]))?;
    copy_dir(&etcd.member(0).data_dir(), &kvorum.member(0).data_dir())?;
    let api = restart_member(&mut kvorum)?;
    Ok((kvorum, api))
}

fn ensure_equal_state(etcd: &[String], kvorum: &[String]) -> anyhow::Result<()> {
    let only = |one: &[String], other: &[String]| {
        one.iter().filter(|line| !other.contains(line)).take(3).cloned().collect::<Vec<_>>().join("\n")
    };
    ensure!(
        etcd == kvorum,
        "only etcd has:\n{}\nonly Kvorum has:\n{}",
        only(etcd, kvorum),
        only(kvorum, etcd)
    );
    Ok(())
}

fn check_conversion_for_seed(seed: u64) -> anyhow::Result<()> {
    let mut workload = RandomWorkload::new(seed, false);
    let snapshots = format!("--snapshot-count={}", workload.random.random_range(30..600));
    let (mut cluster, mut api) = start_etcd(EtcdRelease::ALL[seed as usize % 2], &[&snapshots])?;
    workload.create_users_and_roles(&mut api)?;
    let count = workload.random.random_range(0..80);
    workload.run(&mut api, count)?;

    // etcd writes its database for many kinds of requests. So most seeds put an earlier one back, as if it had not.
    let (snap, earlier) = (cluster.member(0).data_dir().join("member/snap"), cluster.dir().join("earlier"));
    let is_rewound = workload.random.random_ratio(3, 4);
    if is_rewound {
        cluster.member_mut(0).kill()?;
        copy_dir(&snap, &earlier)?;
        api = restart_member(&mut cluster)?;
    }
    workload.run(&mut api, 200)?;
    if workload.random.random_ratio(1, 4) {
        workload.send_v2_auth_request(&mut api)?;
    }
    cluster.member_mut(0).kill()?;
    if is_rewound {
        fs::remove_dir_all(&snap)?;
        fs::rename(&earlier, &snap)?;
    }

    let (kvorum, mut swapped) = start_kvorum_on_copy(&cluster)?;
    ensure_equal_state(
        &restart_member(&mut cluster)?.dump_state().context("etcd")?,
        &swapped.dump_state().context("Kvorum")?,
    )?;
    kvorum.mark_passed().and(cluster.mark_passed())
}

fn check_conversion_for_seeds(seeds: Range<u64>) -> anyhow::Result<()> {
    let failure = |seed| {
        check_conversion_for_seed(seed)
            .err()
            .map(|error| format!("REPLAY_SEEDS={seed}..{}: {error:#}", seed + 1))
            .inspect(|failure| eprintln!("{failure}"))
    };
    let failures: Vec<_> = seeds.filter_map(failure).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn converted_random_history_matches_etcd() -> anyhow::Result<()> {
    check_conversion_for_seeds(0..6)
}

#[test]
#[ignore = "make test-full PART=migration: takes long"]
fn converted_random_history_matches_etcd_at_length() -> anyhow::Result<()> {
    let seeds = env::var("REPLAY_SEEDS").unwrap_or_else(|_| "0..200".to_owned());
    let (first, end) = seeds.split_once("..").context("REPLAY_SEEDS is not a range such as 0..200")?;
    check_conversion_for_seeds(first.parse()?..end.parse()?)
}

/// Kills etcd. Kvorum must have the keys that it had before that.
fn ensure_keys_survive(mut cluster: Cluster, mut api: JsonClient) -> anyhow::Result<()> {
    let expected = api.dump_history()?;
    cluster.member_mut(0).kill()?;
    let (kvorum, mut swapped) = start_kvorum_on_copy(&cluster)?;
    ensure_equal_state(&expected, &swapped.dump_history()?)?;
    kvorum.mark_passed().and(cluster.mark_passed())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn nested_put_that_etcd_acknowledged_under_nospace_is_kept() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        let (cluster, mut api) = start_etcd(release, &["--quota-backend-bytes=1000000"])?;
        // It is refused before it is proposed, and raises the alarm.
        let refused =
            api.call_v3("kv/put", &json!({"key": base64("large"), "value": base64(&"x".repeat(1_100_000))}))?;
        ensure!(refused.to_string().contains("space exceeded"), "{refused}");
        let put = |key| json!({"success": [{"request_put": {"key": base64(key)}}]});
        ensure!(api.call_v3_ok("kv/txn", &put("refused")).is_err());
        api.call_v3_ok("kv/txn", &json!({"success": [{"request_txn": put("nested")}]}))?;
        ensure_keys_survive(cluster, api)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn conversion_does_not_apply_txn_whose_read_failed_in_etcd() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        let (cluster, mut api) = start_etcd(release, &[])?;
        api.add_root()?;
        api.call_v3_ok("auth/user/add", &json!({"name": "ana", "password": PASSWORDS[0]}))?;
        api.call_v3_ok("auth/role/add", &json!({"name": "red"}))?;
        api.call_v3_ok(
            "auth/role/grant",
            &json!({"name": "red", "perm": {"key": base64("a"), "permType": "READWRITE"}}),
        )?;
        api.call_v3_ok("auth/user/grant", &json!({"user": "ana", "role": "red"}))?;
        api.call_v3_ok("auth/enable", &json!({}))?;
        api.log_in("ana")?;
        let put = json!({"key": base64("a")});
        for read in [json!({"key": base64("secret")}), json!({"key": base64("a"), "revision": 99})] {
            let txn = json!({"success": [{"request_range": read}, {"request_put": put}]});
            ensure!(api.call_v3_ok("kv/txn", &txn).is_err());
        }
        api.call_v3_ok("kv/put", &put)?;
        api.log_in("root")?;
        ensure_keys_survive(cluster, api)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn snapshot_that_the_wal_has_not_recorded_is_ignored() -> anyhow::Result<()> {
    let (mut other, mut api) = start_etcd(EtcdRelease::V3_5, &["--snapshot-count=10"])?;
    RandomWorkload::new(0, true).run(&mut api, 60)?;
    other.member_mut(0).terminate()?;
    let (cluster, mut api) = start_etcd(EtcdRelease::V3_5, &[])?;
    api.call_v3_ok("kv/put", &json!({"key": base64("own")}))?;
    let mut copied = 0;
    for file in fs::read_dir(other.member(0).data_dir().join("member/snap"))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "snap") {
            copy_dir(&path, &cluster.member(0).data_dir().join("member/snap"))?;
            copied += 1;
        }
    }
    ensure!(copied > 0, "there is no snapshot");
    ensure_keys_survive(cluster, api).and(other.mark_passed())
}
