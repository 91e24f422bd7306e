//! Three etcd members with TLS, users, leases and v2 data are killed under load, and Kvorum starts with their flags.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};
use client::{Client, Config, Credentials, Endpoint, Tls, TlsFiles};
use proto::etcdserverpb::{HashKvRequest, MemberListRequest, PutRequest, RangeRequest};

use crate::tls::disaster_recovery::{dump_state, write_test_data};
use crate::tls::member::{TIMEOUT, start_three_members, wait_healthy};
use crate::tls::pki::Pki;
use crate::tls::valid_certificates::standard_pki;

/// A client of one member, as the user root.
fn root_client(pki: &Pki, member: &StandaloneServer) -> anyhow::Result<Client> {
    let pair = Some((pki.path("client.pem"), pki.path("client-key.pem")));
    let files = TlsFiles { cacert: Some(pki.path("ca.pem")), pair, blindly: false, server_name: None };
    let _runtime = tests::client::runtime().enter();
    Ok(Client::new(Config {
        endpoints: vec![Endpoint::parse(&member.https_url())?],
        tls: Some(Tls::new(&files)?),
        credentials: Some(Credentials { name: "root".to_owned(), password: "secret".to_owned() }),
        ..Config::default()
    }))
}

fn call_blocking<C: client::Call>(client: &Client, request: C) -> anyhow::Result<C::Reply> {
    Ok(tests::client::runtime().block_on(client.call(request, Some(TIMEOUT)))?)
}

/// The id of the cluster, and the ids and URLs of its members.
fn cluster_identity(client: &Client) -> anyhow::Result<String> {
    let mut list = call_blocking(client, MemberListRequest::default())?;
    list.members.sort_by_key(|member| member.id);
    Ok(format!("{:?} {:?}", list.header.map(|header| header.cluster_id), list.members))
}

/// Writes through the first two members, and kills the last one, and later the others. Returns the acknowledged keys
/// with their revisions.
fn kill_under_load(pki: &Pki, members: &mut [StandaloneServer]) -> anyhow::Result<Vec<(String, i64)>> {
    let clients = [root_client(pki, &members[0])?, root_client(pki, &members[1])?];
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
            until(TIMEOUT, || (count.load(Ordering::Relaxed) >= goal).then_some(()))
                .context("writes stall")?;
            victims.iter().try_for_each(|victim| members[*victim].kill())
        });
        stop.store(true, Ordering::Relaxed);
        killed.map(|()| writers.into_iter().flat_map(|writer| writer.join().expect("no panic")).collect())
    })
}

fn check_conversion(release: EtcdRelease) -> anyhow::Result<()> {
    let pki = standard_pki()?;
    // Snapshots of the v2 tree are made and the WAL is truncated while the test runs.
    let mut members = start_three_members(
        &ServerBinary::etcd_release(release)?,
        &pki,
        &["--bcrypt-cost=4", "--snapshot-count=100"],
    )?;
    write_test_data(&pki, &members)?;
    let (before, ids) = (dump_state(&pki, &members[0])?, cluster_identity(&root_client(&pki, &members[0])?)?);
    let acknowledged = kill_under_load(&pki, &mut members)?;

    for member in members.iter_mut().rev() {
        member.program = ServerBinary::kvorum()?;
        member.spawn()?;
    }
    let mut hashes = Vec::new();
    for member in &members {
        wait_healthy(&pki, member)?;
        let client = root_client(&pki, member)?;
        ensure!(cluster_identity(&client)? == ids, "{} instead of {ids}", cluster_identity(&client)?);
        let load = RangeRequest { key: "load/".into(), range_end: "load0".into(), ..Default::default() };
        let found = call_blocking(&client, load)?.kvs;
        for (key, revision) in &acknowledged {
            let is_kept = found.iter().any(|kv| kv.key == key && kv.mod_revision == *revision);
            ensure!(is_kept, "{} lacks {key} at {revision}", member.name);
        }
        let hash = call_blocking(&client, HashKvRequest::default())?;
        hashes.push((hash.header.map(|header| header.revision), hash.hash));
        let after = dump_state(&pki, member)?;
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
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn killed_etcd_3_4_members_restart_as_kvorum() -> anyhow::Result<()> {
    check_conversion(EtcdRelease::V3_4)
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn killed_etcd_3_5_members_restart_as_kvorum() -> anyhow::Result<()> {
    check_conversion(EtcdRelease::V3_5)
}
