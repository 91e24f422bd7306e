//! Data that fitted etcd's quota still fits after a swap.

use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::v2::V2Client;
use ::tests::{Cluster, EtcdRelease, ServerBinary, until};
use anyhow::{Context, ensure};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;

const TIMEOUT: Duration = Duration::from_mins(1);
const QUOTA_BYTES: i64 = 4 << 20;

fn start_etcd() -> anyhow::Result<Cluster> {
    let program = ServerBinary::etcd_release(EtcdRelease::V3_5)?;
    Cluster::start(
        &ClusterConfig::new(&program, 1).with_flags(&[&format!("--quota-backend-bytes={QUOTA_BYTES}")]),
    )
}

fn switch_to_kvorum(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).set_program(&ServerBinary::kvorum()?);
    cluster.restart(0)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn converted_long_keys_fit_in_quota_and_writes_continue_up_to_it() -> anyhow::Result<()> {
    const KEY_BYTES: i64 = 20_000;
    let mut random = StdRng::seed_from_u64(1);
    let mut key = || Alphanumeric.sample_string(&mut random, KEY_BYTES as usize / 2).replace("", "\0");
    let mut cluster = start_etcd()?;
    let client = cluster.member(0).client()?;
    let mut keys = QUOTA_BYTES * 7 / 10 / KEY_BYTES;
    (0..keys).try_for_each(|_| client.put(&key(), "").map(drop))?;
    cluster.etcdctl(&[0], &["defrag"])?;
    let before = client.status()?.db_size;

    switch_to_kvorum(&mut cluster)?;
    let client = cluster.member(0).client()?;
    let after = client.status()?.db_size;
    ensure!((keys * KEY_BYTES..=before).contains(&after), "{before} bytes became {after}");
    let refused = loop {
        match client.put(&key(), "") {
            Ok(_) => keys += 1,
            Err(error) => break format!("{error:#}"),
        }
        ensure!(keys * KEY_BYTES < QUOTA_BYTES * 11 / 10, "the quota stops nothing");
    };
    ensure!(refused.contains("database space exceeded"), "{refused}");
    ensure!(keys * KEY_BYTES > QUOTA_BYTES * 97 / 100, "only {keys} keys fit");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn v2_data_above_the_quota_can_grow_by_one_more_quota() -> anyhow::Result<()> {
    const VALUE_BYTES: i64 = 100_000;
    let mut random = StdRng::seed_from_u64(1);
    let mut add = |cluster: &Cluster| {
        let value = Alphanumeric.sample_string(&mut random, VALUE_BYTES as usize);
        V2Client::new(&[cluster.member(0).address()], TIMEOUT).request("POST", "/queue", &[("value", &value)])
    };
    let mut cluster = start_etcd()?;
    for _ in 0..2 * QUOTA_BYTES / VALUE_BYTES {
        ensure!(add(&cluster)?.status == 201);
    }
    switch_to_kvorum(&mut cluster)?;
    for _ in 0..QUOTA_BYTES * 9 / 10 / VALUE_BYTES {
        let answer = add(&cluster)?;
        ensure!(answer.status == 201, "{answer:?}");
    }
    let refused = until(TIMEOUT, || add(&cluster).ok().filter(|answer| answer.status != 201));
    let refused = refused.context("v2 has no limit")?;
    ensure!(refused.body.to_string().contains("database space exceeded"), "{refused:?}");
    cluster.mark_passed()
}
