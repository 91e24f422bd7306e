//! The corruption checks find a member whose stored content differs, although it applied the same entries.

use std::sync::atomic::{AtomicBool, Ordering};

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl_command;
use ::tests::metrics::wait_metric;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, http1, operator_actions, until};
use anyhow::{Context, ensure};
use backend::{Direction, Family, Options, Span, Store};

use super::TIMEOUT;

/// Three members with every kind of content. The last one is stopped, and has lost its first row with this prefix.
fn cluster_with_missing_row(family: Family, prefix: &[u8], flags: &[&str]) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(flags))?;
    let (client, address) = (cluster.member(0).client()?, cluster.member(0).address());
    // Raising the level is followed by a check, which must be over before the row is lost.
    wait_metric(address, "kvorum_cluster_level", "", f64::from(types::LEVEL)..)?;
    client.put("key", "value")?;
    client.grant_lease(3600)?;
    // The event of a file would refer to its row, and a start would find that missing.
    V2Client::new(&[address], TIMEOUT).request_with_retry("PUT", "/node", &[("dir", "true")])?;
    cluster.etcdctl(&[0], &["role", "add", "reader"])?;
    cluster.member(2).client()?.get("key")?;
    cluster.member_mut(2).terminate()?;
    let store = Store::open(&cluster.member(2).data_dir().join("member/db"), &Options::default())?;
    let span = Span { lower: Some(prefix.to_vec()), upper: None };
    let key = store.scan(family, &span, Direction::Forward).key().map(<[u8]>::to_vec);
    let mut batch = store.batch();
    batch.delete(family, &key.filter(|key| key.starts_with(prefix)).context("there is such a row")?);
    store.write(batch)?;
    store.flush()?;
    Ok(cluster)
}

fn wait_corrupt_alarm(cluster: Cluster) -> anyhow::Result<()> {
    let alarms =
        until(TIMEOUT, || cluster.etcdctl(&[0], &["alarm", "list"]).ok().filter(|alarms| !alarms.is_empty()));
    let id = operator_actions::member_id(&cluster, &[0], &cluster.member(2).setup.name)?;
    ensure!(alarms.as_deref().map(str::trim) == Some(&format!("memberID:{id} alarm:CORRUPT")), "{alarms:?}");
    cluster.mark_passed()
}

#[test]
fn periodic_check_finds_a_lost_key() -> anyhow::Result<()> {
    let mut cluster = cluster_with_missing_row(Family::Keys, b"key", &["--corrupt-check-time=500ms"])?;
    cluster.spawn_member(2)?;
    wait_corrupt_alarm(cluster)
}

#[test]
fn initial_check_finds_a_lost_role_before_any_client_is_served() -> anyhow::Result<()> {
    let mut cluster =
        cluster_with_missing_row(Family::Meta, b"auth/role/", &["--feature-gates=InitialCorruptCheck=true"])?;
    cluster.spawn_member(2)?;
    let request = http1::encode_request("GET", "/v2/keys/node", &[], None);
    let first =
        until(TIMEOUT, || http1::send_on_new_connection(cluster.member(2).address(), &request, TIMEOUT).ok());
    let first = first.context("no response")?.body_text();
    ensure!(first.contains("corrupt"), "{first}");
    wait_corrupt_alarm(cluster)
}

#[test]
fn compact_hash_check_finds_a_lost_lease() -> anyhow::Result<()> {
    let flags = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=100ms"];
    let mut cluster = cluster_with_missing_row(Family::Meta, b"lease/", &flags)?;
    cluster.restart(2)?;
    cluster.etcdctl(&[0], &["compact", "2"])?;
    wait_corrupt_alarm(cluster)
}

/// Whether `endpoint hashkv --compare` succeeds, and all that it prints.
fn compare(endpoints: &[String]) -> anyhow::Result<(bool, String)> {
    let words = ["endpoint", "hashkv", "--compare", "--endpoints", &endpoints.join(",")];
    let output = kvorumctl_command()?.args(words).output()?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

#[test]
fn comparison_names_the_member_that_lost_a_v2_node_a_lease_or_a_role() -> anyhow::Result<()> {
    for (family, prefix) in
        [(Family::V2, &b"/node"[..]), (Family::Meta, b"lease/"), (Family::Meta, b"auth/role/")]
    {
        let mut cluster = cluster_with_missing_row(family, prefix, &[])?;
        cluster.restart(2)?;
        let (is_equal, printed) = compare(&[cluster.member(0).setup.client_url()])?;
        let blamed = format!("member {} differs from the majority", cluster.member(2).setup.name);
        ensure!(!is_equal && printed.contains(&blamed) && !printed.contains("same data"), "{printed}");
        wait_corrupt_alarm(cluster)?;
    }
    Ok(())
}

#[test]
fn comparison_succeeds_beside_writes_and_fails_without_a_member() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let leader = cluster.wait_leader()?;
    cluster.member(leader).wait_history_id()?;
    let (client, endpoints) = (cluster.member(leader).client()?, [cluster.member(leader).setup.client_url()]);
    let is_done = AtomicBool::new(false);
    let (is_equal, printed) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                client.put("key", "value")?;
            }
            anyhow::Ok(())
        });
        let compared = compare(&endpoints);
        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("the writer does not panic").and(compared)
    })?;
    ensure!(is_equal && printed.contains("all 3 members have the same data"), "{printed}");

    let follower = cluster.other_members(leader)[0];
    cluster.member_mut(follower).kill()?;
    let (is_equal, printed) = compare(&endpoints)?;
    let missing = format!("member {} was not compared", cluster.member(follower).setup.name);
    ensure!(!is_equal && printed.contains(&missing) && !printed.contains("same data"), "{printed}");
    cluster.mark_passed()
}

#[test]
fn comparison_fails_for_endpoints_of_separate_clusters() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 1);
    let clusters = [Cluster::start(&config)?, Cluster::start(&config)?];
    clusters.iter().try_for_each(|cluster| cluster.member(0).wait_history_id())?;
    let (is_equal, printed) =
        compare(&clusters.each_ref().map(|cluster| cluster.member(0).setup.client_url()))?;
    ensure!(!is_equal && printed.contains("belongs to another cluster"), "{printed}");
    clusters.into_iter().try_for_each(Cluster::mark_passed)
}

#[test]
fn hash_at_a_revision_survives_its_compaction_and_a_restart() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    for revision in [4, 7] {
        let client = cluster.member(0).client()?;
        // More than one step of the hash that precedes the sweep.
        ["a", "b", "a"].iter().try_for_each(|key| client.put(key, &"x".repeat(700_000)).map(drop))?;
        let hash = |cluster: &Cluster| {
            let reply = cluster.member(0).client()?.hash_kv(revision)?;
            anyhow::Ok((reply.hash, reply.compact_revision))
        };
        let before = hash(&cluster)?;
        cluster.etcdctl(&[0], &["compact", "--physical", &revision.to_string()])?;
        ensure!(hash(&cluster)? == before, "at {revision}");
        cluster.member_mut(0).terminate()?;
        cluster.restart(0)?;
        ensure!(hash(&cluster)? == before, "at {revision}, after a restart");
    }
    cluster.mark_passed()
}
