//! A TTL runs from the moment at which the leader orders the write, by the leader's clock.

use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{ClusterConfig, LagInjector, LinkState};
use ::tests::metrics::metric_sum;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};

use crate::support::make_leader;

const TIMEOUT: Duration = Duration::from_secs(30);
const KEYSPACES: [&[&str]; 2] = [&[], &["--v2-bridge-prefix=/v2/"]];

fn config(flags: &[&str]) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links().with_timing(100, 3000).with_flags(flags))
}

fn client(cluster: &Cluster, member: usize) -> V2Client {
    V2Client::new(&[cluster.member(member).address()], TIMEOUT)
}

#[test]
fn refresh_that_arrives_late_does_not_shorten_the_ttl() -> anyhow::Result<()> {
    for flags in KEYSPACES {
        let mut cluster = Cluster::start(&config(flags)?)?;
        let leader = cluster.wait_leader()?;
        let far = cluster.other_members(leader)[0];
        let mut near = client(&cluster, leader);
        let refresh = |client: &mut V2Client| {
            client.request("PUT", "/lock?prevValue=a", &[("ttl", "600"), ("refresh", "true")])
        };
        near.request("PUT", "/lock", &[("value", "a"), ("ttl", "600")])?;
        cluster.links().set_link_state(far, leader, LinkState::Silent);
        let (timely, late) = thread::scope(|scope| {
            let late = scope.spawn(|| refresh(&mut client(&cluster, far)));
            let pending = || metric_sum(cluster.member(far).address(), "etcd_server_proposals_pending", "");
            let is_forwarded = until(TIMEOUT, || (pending().ok()? > 0.0).then_some(()));
            let timely = refresh(&mut near);
            cluster.links().heal();
            is_forwarded.context("the refresh is not proposed")?;
            anyhow::Ok((timely?, late.join().expect("no panic")?))
        })?;
        ensure!(late.modified_index() > timely.modified_index(), "{late:?} {timely:?}");
        let [timely, late] = [timely, late].map(|reply| {
            super::expiry::parse_expiration(reply.node("expiration").as_str().unwrap_or_default())
        });
        ensure!(late? > timely?, "{flags:?}");
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn ttl_of_centuries_does_not_wrap_into_the_past() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    for (query, ttl) in [("", "18446744073709551615"), ("?prevExist=true", "10000000000")] {
        let written =
            client(&cluster, 0).request("PUT", &format!("/k{query}"), &[("value", "a"), ("ttl", ttl)])?;
        ensure!(written.status < 300 && written.node("expiration").is_null(), "{written:?}");
    }
    cluster.mark_passed()
}

#[test]
fn clock_of_the_member_that_is_asked_does_not_count_needs_cc() -> anyhow::Result<()> {
    for flags in KEYSPACES {
        let mut cluster = Cluster::new_unstarted(&config(flags)?)?;
        let lag = LagInjector::compile_library(cluster.dir())?;
        for (number, ahead) in [(1, "3600"), (2, "-3600")] {
            let setup = &mut cluster.member_mut(number).setup;
            lag.set_ld_preload(setup);
            setup.environment.push(("TESTS_CLOCK_AHEAD_S".to_owned(), ahead.to_owned()));
        }
        cluster.start_all()?;
        make_leader(&mut cluster, 0)?;
        for number in [1, 2] {
            let mut skewed = client(&cluster, number);
            assert_eq!(skewed.request("PUT", "/long", &[("value", "a"), ("ttl", "600")])?.node("ttl"), 600);
            let shows_ttl = || {
                skewed
                    .request("GET", "/long", &[])
                    .ok()?
                    .node("ttl")
                    .as_i64()
                    .filter(|ttl| (500..=601).contains(ttl))
            };
            until(TIMEOUT, shows_ttl).context("a read shows the TTL by the member's own clock")?;

            let sent = Instant::now();
            let index = skewed.request("PUT", "/short", &[("value", "a"), ("ttl", "2")])?.modified_index();
            let event = skewed.request("GET", &format!("/short?wait=true&waitIndex={}", index + 1), &[])?;
            ensure!(
                event.body["action"] == "expire" && sent.elapsed() >= Duration::from_secs(2),
                "{event:?}"
            );
        }
        cluster.mark_passed()?;
    }
    Ok(())
}
