//! Members in cgroups of 128 MiB are not killed.

use ::tests::cluster::ClusterConfig;
use ::tests::http1::{self, LineStream};
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use serde_json::json;
use testbed::small_machine::MachineLimits;

use super::{TIMEOUT, call, count_keys, expect_error, prefix, put_keys, wait_for_capacity, wait_for_level};

/// A cluster whose first member is in a container, and has time for long requests.
fn prepare_cluster(size: usize) -> anyhow::Result<Cluster> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, size).on_disk().with_timing(500, 5000);
    let mut cluster = Cluster::new_unstarted(&config)?;
    let limits = MachineLimits { memory_bytes: Some(128 << 20), disk_bytes_per_second: None };
    cluster.member_mut(0).set_machine_limits(limits)?;
    Ok(cluster)
}

fn finish(mut cluster: Cluster) -> anyhow::Result<()> {
    cluster.member_mut(0).kill()?;
    cluster.restart(0)?;
    ensure!(cluster.member(0).machine().oom_kills()? == 0);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn bursts_of_large_invalid_bodies_are_answered_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    // Rust's debug format has six bytes for this one.
    let (address, long) = (cluster.member(0).address(), "\x7f".repeat(10_000_000));
    for (path, body) in [
        ("kv/put", format!(r#"{{"prev_kv":"{long}"}}"#)),
        ("kv/txn", format!(r#"{{"sucess":[],"failure":["{long}"]}}"#)),
        ("kv/range", format!(r#""{long}""#)),
        ("lease/keepalive", format!(r#"{{"ID":"{long}"}}"#)),
        ("watch", format!(r#"{{"create_request":{{"filters":"{long}"}}}}"#)),
        ("election/observe", format!(r#"{{"name":"{long}\n"}}"#)),
    ] {
        let request = http1::encode_request("POST", &format!("/v3/{path}"), &[], Some(body.as_bytes()));
        let replies = std::thread::scope(|scope| {
            let clients =
                [(); 16].map(|()| scope.spawn(|| http1::send_on_new_connection(address, &request, TIMEOUT)));
            clients.map(|client| client.join().expect("no panic"))
        });
        for reply in replies {
            let reply = reply.with_context(|| format!("no answer from {path}"))?;
            ensure!(reply.status >= 400 && reply.body.len() < 1000, "{path}: {}", reply.status);
        }
    }
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn lease_that_fills_the_container_ends_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    wait_for_level(address)?;
    let client = Client::with_timeout(address, TIMEOUT)?;
    let lease = client.grant_lease(3600)?;
    put_keys(address, "k/", 250_000, 16, lease)?;
    expect_error(put_keys(address, "l/", 100_000, 16, lease), "not enough memory for more keys")?;
    client.revoke_lease(lease)?;
    ensure!(count_keys(address, "k")? == 0);
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn v2_queue_that_fills_the_container_can_be_deleted_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    let (mut v2, value) = (V2Client::new(&[cluster.member(0).address()], TIMEOUT), "v".repeat(40_000));
    for _ in 0..2 {
        let mut stored = 0;
        while v2.request("POST", "/queue", &[("value", &value)])?.status == 201 {
            stored += 1;
        }
        ensure!(stored > 1000, "{stored} values");
        ensure!(v2.request("DELETE", "/queue?recursive=true", &[])?.status == 200);
    }
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn stalled_listings_of_the_same_values_make_room_for_new_keys_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    // Nothing waits in the queue for responses, which would end them too.
    cluster.member_mut(0).setup.flags.push("--response-memory=2GiB".to_owned());
    cluster.start_all()?;
    let address = cluster.member(0).address();
    let (mut v2, value) = (V2Client::new(&[address], TIMEOUT), "v".repeat(100_000));
    let fill = |v2: &mut V2Client| {
        (0..500).try_for_each(|job| {
            let post = || {
                v2.request("POST", "/queue", &[("value", &value)]).ok().filter(|answer| answer.status == 201)
            };
            until(TIMEOUT, post).map(drop).with_context(|| format!("job {job} stays refused"))
        })
    };
    fill(&mut v2)?;
    let request = http1::encode_request("GET", "/v2/keys/queue", &[], None);
    let readers =
        [LineStream::open(address, &request, TIMEOUT)?, LineStream::open(address, &request, TIMEOUT)?];
    for reader in &readers {
        reader.wait_first_byte(TIMEOUT)?;
    }
    ensure!(v2.request("DELETE", "/queue?recursive=true", &[])?.status == 200);
    fill(&mut v2)?;
    cluster.member(0).wait_log_text(&["ended a v2 listing"])?;
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn large_deletion_is_applied_also_before_all_members_have_started_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(3)?;
    cluster.bootstrap_without(2)?;
    let address = cluster.member(0).address();
    put_keys(address, &format!("k/{:0123}", 0), 200_000, 0, 0)?;
    let in_txn = json!({"success": [{"request_txn": {"success": [{"request_delete_range": prefix("k")}]}}]});
    expect_error(call(address, "kv/range", &prefix("k")), "no memory for its large response")?;
    call(address, "kv/txn", &in_txn)?;
    cluster.restart(2)?;
    until(TIMEOUT, || count_keys(cluster.member(2).address(), "k").ok().filter(|count| *count == 0))
        .context("keys are left")?;
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn lists_that_fit_only_alone_wait_for_each_other_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    put_keys(address, "k/", 45, 1 << 20, 0)?;
    let list = || call(address, "kv/range", &prefix("k")).map(drop);
    std::thread::scope(|scope| {
        let lists = [(); 3].map(|()| scope.spawn(list));
        lists.into_iter().try_for_each(|list| list.join().expect("it does not panic"))
    })?;
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn long_keys_that_fill_the_container_can_be_deleted_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    wait_for_level(address)?;
    for key_bytes in [3000, 30_000, 100_000] {
        expect_error(
            put_keys(address, &format!("k/{}", "-".repeat(key_bytes)), 100_000, 0, 0),
            "not enough memory",
        )?;
        call(address, "kv/deleterange", &prefix("k"))?;
    }
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn gaps_between_small_values_count_against_larger_ones_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    let mut v2 = V2Client::new(&[cluster.member(0).address()], TIMEOUT);
    for (value_bytes, reason) in [(8000, "has room for"), (40_000, "cannot reuse")] {
        let value = "v".repeat(value_bytes);
        for path in ["/kept", "/gaps", "/gaps", "/gaps"].into_iter().cycle() {
            let answer = v2.request("POST", path, &[("value", &value)])?;
            if answer.status != 201 {
                ensure!(answer.body.to_string().contains(reason), "{answer:?}");
                break;
            }
        }
        ensure!(v2.request("DELETE", "/gaps?recursive=true", &[])?.status == 200);
    }
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn full_container_serves_pages_and_large_values_to_many_clients_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    put_keys(address, "v/", 4, 0, 0)?;
    expect_error(put_keys(address, "k/", 1_000_000, 16, 0), "not enough memory for more keys")?;
    let mut page = prefix("k");
    page["limit"] = 500_000.into();
    let client = || {
        ensure!(call(address, "kv/range", &page)?["more"] == true);
        expect_error(call(address, "kv/range", &prefix("k")), "no memory for its large response")?;
        put_keys(address, "v/", 4, 1 << 20, 0)
    };
    std::thread::scope(|scope| {
        let clients = [(); 8].map(|()| scope.spawn(client));
        clients.into_iter().try_for_each(|client| client.join().expect("it does not panic"))
    })?;
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn member_that_the_keys_outgrew_in_its_absence_is_not_killed_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(3)?;
    cluster.start_all()?;
    cluster.member_mut(0).terminate()?;
    let address = cluster.member(1).address();
    wait_for_capacity(address, 0)?;
    let lease = Client::with_timeout(address, TIMEOUT)?.grant_lease(3600)?;
    put_keys(address, "k/", 500_000, 0, lease)?;
    cluster.member_mut(0).spawn()?;
    cluster.member(0).wait_log_text(&["keys do not fit"])?;
    wait_for_capacity(address, 64 << 20)?;
    expect_error(put_keys(address, "l/", 1, 0, 0), "not enough memory for more keys")?;
    ensure!(cluster.member(0).machine().oom_kills()? == 0);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn cluster_follows_a_limit_that_changes_in_place_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(2)?;
    cluster.member(0).machine().set_memory_bytes(2 << 30)?;
    cluster.start_all()?;
    let (member, other) = (cluster.member(0), cluster.member(1).address());
    let mut watch = crate::support::open_watch(member.address(), 1)?;
    member.machine().set_memory_bytes(128 << 20)?;
    wait_for_capacity(other, 64 << 20)?;
    put_keys(member.address(), "large/", 10_000, 20_000, 0)?;
    let (mut v2, value) = (V2Client::new(&[other], TIMEOUT), "v".repeat(40_000));
    while v2.request("POST", "/queue", &[("value", &value)])?.status == 201 {}
    member.machine().set_memory_bytes(256 << 20)?;
    wait_for_capacity(other, 160 << 20)?;
    member.client()?.put("key", "new")?;
    ensure!(crate::support::next_change(&mut watch)?.events.len() == 1);
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn full_container_gives_snapshots_and_feeds_a_member_that_was_away_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(3)?;
    cluster.start_all()?;
    crate::support::make_leader(&mut cluster, 0)?;
    let address = cluster.member(0).address();
    wait_for_level(address)?;
    cluster.member_mut(2).kill()?;
    put_keys(address, "large/", 60, 1_000_000, 0)?;
    expect_error(put_keys(address, "k/", 1_000_000, 16, 0), "not enough memory for more keys")?;
    cluster.restart(2)?;
    ::tests::operator_actions::save_snapshot(&cluster, 0)?;
    ensure!(count_keys(cluster.member(2).address(), "k")? == count_keys(address, "k")?);
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn container_serves_all_waits_that_it_accepts_needs_root() -> anyhow::Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    super::connections::check_waits_up_to_the_limit(cluster.member(0).address(), 3000, "memory limit")?;
    finish(cluster)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn filtered_or_sorted_page_that_does_not_fit_is_shortened_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(1)?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    put_keys(address, "k/", 1400, 100_000, 0)?;
    for (field, value) in [("min_mod_revision", "1"), ("sort_order", "DESCEND"), ("sort_target", "MOD")] {
        let mut query = prefix("k");
        (query["limit"], query[field]) = (2000.into(), value.into());
        let page = call(address, "kv/range", &query).context(field)?;
        ensure!(page["kvs"][0].is_object() && page["more"] == true && page["count"] == "1400", "{field}");
    }
    finish(cluster)
}
