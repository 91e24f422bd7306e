//! Three etcd members with TLS, users, leases and v2 data are killed under load, and Kvorum starts with their flags.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use ::tests::{Program, Release, until};
use anyhow::{Context, ensure};
use client::{Client, Config, Credentials, Endpoint, Tls, TlsFiles};
use proto::etcdserverpb::{HashKvRequest, MemberListRequest, PutRequest, RangeRequest};

use crate::tls::disaster::{fill, image};
use crate::tls::member::{Member, PATIENCE, three_of, wait_healthy};
use crate::tls::serving::stocked;
use crate::tls::shop::Shop;

/// A client of one member, as the user root.
fn root(shop: &Shop, member: &Member) -> anyhow::Result<Client> {
    let pair = Some((shop.path("client.pem"), shop.path("client-key.pem")));
    let files = TlsFiles { cacert: Some(shop.path("ca.pem")), pair, blindly: false, server_name: None };
    let _runtime = tests::client::runtime().enter();
    Ok(Client::new(Config {
        endpoints: vec![Endpoint::parse(&member.url())?],
        tls: Some(Tls::new(&files)?),
        credentials: Some(Credentials { name: "root".to_owned(), password: "secret".to_owned() }),
        ..Config::default()
    }))
}

fn call<C: client::Call>(client: &Client, request: C) -> anyhow::Result<C::Reply> {
    Ok(tests::client::runtime().block_on(client.call(request, Some(PATIENCE)))?)
}

/// The id of the cluster, and the ids and URLs of its members.
fn identity(client: &Client) -> anyhow::Result<String> {
    let mut list = call(client, MemberListRequest::default())?;
    list.members.sort_by_key(|member| member.id);
    Ok(format!("{:?} {:?}", list.header.map(|header| header.cluster_id), list.members))
}

/// Writes through the first two members, and kills the last one, and later the others. Returns the acknowledged keys with
/// their revisions.
fn kill_under_load(shop: &Shop, members: &mut [Member]) -> anyhow::Result<Vec<(String, i64)>> {
    let clients = [root(shop, &members[0])?, root(shop, &members[1])?];
    let (stop, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let write = |writer: usize| {
        let keys = (0..).map(|number| format!("load/{writer}/{number}"));
        let put = |key: String| {
            let request = PutRequest { key: key.clone().into(), ..Default::default() };
            // The last writes wait for members that are gone.
            let reply = tests::client::runtime()
                .block_on(clients[writer % 2].call(request, Some(Duration::from_secs(3))));
            let revision = reply.ok()?.header?.revision;
            count.fetch_add(1, Ordering::Relaxed);
            Some((key, revision))
        };
        keys.take_while(|_| !stop.load(Ordering::Relaxed)).filter_map(put).collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let writers: Vec<_> = (0..8).map(|writer| scope.spawn(move || write(writer))).collect();
        let killed = [&[2][..], &[0, 1]].into_iter().try_for_each(|victims| {
            let goal = count.load(Ordering::Relaxed) + 300;
            until(PATIENCE, || (count.load(Ordering::Relaxed) >= goal).then_some(()))
                .context("writes stall")?;
            victims.iter().try_for_each(|victim| members[*victim].kill())
        });
        stop.store(true, Ordering::Relaxed);
        killed.map(|()| writers.into_iter().flat_map(|writer| writer.join().expect("no panic")).collect())
    })
}

fn swap(release: Release) -> anyhow::Result<()> {
    let shop = stocked()?;
    // Snapshots of the v2 tree are made and the log is cut while the test runs.
    let mut members =
        three_of(&Program::release(release)?, &shop, &["--bcrypt-cost=4", "--snapshot-count=100"])?;
    fill(&shop, &members)?;
    let (before, ids) = (image(&shop, &members[0])?, identity(&root(&shop, &members[0])?)?);
    let acknowledged = kill_under_load(&shop, &mut members)?;

    for member in members.iter_mut().rev() {
        member.program = Program::kvorum()?;
        member.spawn()?;
    }
    let mut hashes = Vec::new();
    for member in &members {
        wait_healthy(&shop, member)?;
        let client = root(&shop, member)?;
        ensure!(identity(&client)? == ids, "{} instead of {ids}", identity(&client)?);
        let load = RangeRequest { key: "load/".into(), range_end: "load0".into(), ..Default::default() };
        let found = call(&client, load)?.kvs;
        for (key, revision) in &acknowledged {
            let is_kept = found.iter().any(|kv| kv.key == key && kv.mod_revision == *revision);
            ensure!(is_kept, "{} lacks {key} at {revision}", member.name);
        }
        let hash = call(&client, HashKvRequest::default())?;
        hashes.push((hash.header.map(|header| header.revision), hash.hash));
        let after = image(&shop, member)?;
        // "bG9hZC" is "load/" in base64.
        let after: Vec<&str> =
            after.lines().filter(|line| !line.contains("load/") && !line.contains("bG9hZC")).collect();
        let difference = after.iter().zip(before.lines()).find(|(after, before)| *after != before);
        ensure!(after.iter().copied().eq(before.lines()), "{}: {difference:?}", member.name);
    }
    ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    Ok(())
}

#[test]
fn killed_members_of_etcd_3_4_come_back_as_kvorum() -> anyhow::Result<()> {
    swap(Release::ALL[0])
}

#[test]
fn killed_members_of_etcd_3_5_come_back_as_kvorum() -> anyhow::Result<()> {
    swap(Release::ALL[1])
}
