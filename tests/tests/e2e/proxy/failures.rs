//! Each proxy with etcdctl, while members die, are replaced, or are all gone.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ::tests::cluster::ClusterConfig;
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer, operator_actions, until};
use anyhow::{Context, ensure};

use crate::proxy::{ChildProcess, Proxy, ProxyKind, TIMEOUT, expect_error_text, http_request, start_node};
use crate::support::make_leader;

/// Writes values that count up, each to a key of its own.
struct ProxyWriter<'a> {
    proxy: &'a Proxy,
    count: usize,
}

impl ProxyWriter<'_> {
    /// Makes three writes that succeed. One that fails is not repeated, and may have been executed.
    fn write_three_times(&mut self) -> anyhow::Result<()> {
        for _ in 0..3 {
            let written = until(TIMEOUT, || {
                self.count += 1;
                self.proxy.put(&format!("/k/{:04}", self.count), &format!("value-{}.", self.count)).ok()
            });
            written.with_context(|| format!("no write succeeds:\n{}", self.proxy.process.output()))?;
        }
        Ok(())
    }
}

fn check_member_replacement(kind: ProxyKind) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(
        &ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&["--strict-reconfig-check=false"]),
    )?;
    let setups = (0..3).map(|number| &cluster.member(number).setup);
    let urls: Vec<String> = setups
        .map(|setup| if kind == ProxyKind::V2 { setup.peer_url() } else { setup.client_url() })
        .collect();
    let (flags, watch): (&[&str], &[&str]) = match kind {
        ProxyKind::V2 => (
            &["--proxy-refresh-interval=100"],
            &["watch", "--forever", "--recursive", "--after-index=1", "/k"],
        ),
        ProxyKind::Gateway => (&[], &["watch", "--rev=1", "--prefix", "/k"]),
        ProxyKind::Grpc => {
            (&["--endpoints-auto-sync-interval=100ms"], &["watch", "--rev=1", "--prefix", "/k"])
        }
    };
    let proxy = Proxy::start(kind, &urls, flags)?;
    proxy.put("/first", "")?;
    let watcher = ChildProcess::start(proxy.etcdctl_command().args(watch))?;
    let mut writes = ProxyWriter { proxy: &proxy, count: 0 };
    writes.write_three_times()?;
    watcher.wait_for_output(&format!("value-{}.", writes.count))?;

    let leader = cluster.wait_leader()?;
    let (dead, others) = (cluster.member(leader).client()?.member_id()?, cluster.other_members(leader));
    cluster.member_mut(leader).kill()?;
    writes.write_three_times()?;
    let new = if kind == ProxyKind::Gateway {
        // It knows only addresses.
        operator_actions::replace_member(&mut cluster, leader)?;
        cluster.member_mut(leader).wait_ready()?;
        leader
    } else {
        operator_actions::remove_member(&cluster, &others, dead)?;
        let new = operator_actions::add_member(&mut cluster, &others)?;
        proxy.process.wait_for_output(&cluster.member(new).setup.client_url())?;
        new
    };
    // In the end, the watch and the writes can only be at the new member.
    for other in others {
        let id = cluster.member(other).client()?.member_id()?;
        make_leader(&mut cluster, new)?;
        operator_actions::remove_member(&cluster, &[new], id)?;
        cluster.member_mut(other).kill()?;
        writes.write_three_times()?;
    }

    let mut stored: Vec<(u64, String)> = if kind == ProxyKind::V2 {
        let listed = V2Client::new(&[cluster.member(new).address()], TIMEOUT).request("GET", "/k", &[])?;
        listed.nodes().into_iter().map(|(_, value, index)| (index, value)).collect()
    } else {
        let pairs = cluster.member(new).client()?.get_prefix("/k")?.kvs.into_iter();
        pairs.map(|kv| (kv.mod_revision as u64, String::from_utf8_lossy(&kv.value).into_owned())).collect()
    };
    stored.sort();
    let (revisions, stored): (Vec<u64>, Vec<&str>) =
        stored.iter().map(|(at, value)| (*at, value.as_str())).unzip();
    ensure!(stored.len() >= 12, "{stored:?}");
    let last = *stored.last().context("not empty")?;
    // Through the gateway, etcdctl connects again by itself. It exits if that member knows no leader at the moment.
    let has_exited = |output: &str| kind == ProxyKind::Gateway && output.contains("(etcdserver: no leader)");
    let output = until(TIMEOUT, || {
        Some(watcher.output()).filter(|output| output.contains(last) || has_exited(output))
    });
    let mut output = output.with_context(|| watcher.output())?;
    if let Some(next) = revisions.get(output.matches("value-").count()).filter(|_| has_exited(&output)) {
        let again = ChildProcess::start(proxy.etcdctl_command().args([
            "watch",
            &format!("--rev={next}"),
            "--prefix",
            "/k",
        ]))?;
        again.wait_for_output(last)?;
        output += &again.output();
    }
    let seen: Vec<&str> = output.lines().filter(|line| line.starts_with("value-")).collect();
    ensure!(seen == stored, "the watch saw {seen:?} of {stored:?}");
    cluster.mark_passed()
}

#[test]
fn v2_proxy_survives_replacement_of_all_members() -> anyhow::Result<()> {
    check_member_replacement(ProxyKind::V2)
}

#[test]
fn gateway_survives_replacement_of_all_members() -> anyhow::Result<()> {
    check_member_replacement(ProxyKind::Gateway)
}

#[test]
fn grpc_proxy_survives_replacement_of_all_members() -> anyhow::Result<()> {
    check_member_replacement(ProxyKind::Grpc)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn proxies_explain_an_outage_and_recover() -> anyhow::Result<()> {
    let mut node = start_node()?;
    let kinds = [ProxyKind::V2, ProxyKind::Gateway, ProxyKind::Grpc];
    let start_all = |node: &StandaloneServer| {
        kinds
            .map(|kind| Proxy::start_for_node(kind, node, &[]))
            .into_iter()
            .collect::<anyhow::Result<Vec<_>>>()
    };
    let mut proxies = start_all(&node)?;
    proxies.iter().try_for_each(|proxy| proxy.put("/k", "before"))?;
    node.kill()?;
    proxies.extend(start_all(&node)?);
    for (number, proxy) in proxies.iter().enumerate() {
        // The first request may find a connection that is not known to be dead yet.
        let health = proxy.http_request("GET", "/health")?;
        let expect = if number == 3 { "no member has answered" } else { "no member is reachable" };
        ensure!(
            health.status >= 502 && health.body_text().contains(expect),
            "{number}: {}",
            health.body_text()
        );
        let error = expect_error_text(proxy.put("/k", "during"))?;
        // etcdctl for v2 prints only the status.
        let expect = if proxy.kind == ProxyKind::V2 { "client: etcd member" } else { expect };
        ensure!(error.contains(expect), "{number}: {error}");
    }
    node.restart()?;
    for proxy in &proxies {
        until(TIMEOUT, || proxy.put("/k", "after").ok()).with_context(|| proxy.process.output())?;
        ensure!(proxy.http_request("GET", "/health")?.status == 200);
    }
    Ok(())
}

/// What a member answers after its removal.
const REFUSAL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nkvorum-reason: removed\r\nconnection: close\r\ncontent-length: 7\r\n\r\nremoved";

/// Forwards connections to `node`. While `is_armed`, it passes the next request that contains `cut-here` to the member,
/// and disconnects its client before the response. It refuses the next one with `refuse-once`, and all with `refuse-always`.
fn spawn_relay(listener: TcpListener, node: &StandaloneServer, is_armed: &Arc<AtomicBool>) {
    let (address, is_armed) = (node.address(), Arc::clone(is_armed));
    let forward = move |mut client: TcpStream, is_armed: Arc<AtomicBool>| -> io::Result<()> {
        let mut member = TcpStream::connect(address)?;
        let (mut from, mut to) = (member.try_clone()?, client.try_clone()?);
        // After a cut, it still reads, because a member withdraws the write of a client that has left.
        thread::spawn(move || io::copy(&mut from, &mut to).or_else(|_| io::copy(&mut from, &mut io::sink())));
        let mut buffer = vec![0; 65_536];
        loop {
            let length = client.read(&mut buffer)?;
            let has = |mark: &str| buffer[..length].windows(mark.len()).any(|word| word == mark.as_bytes());
            if has("refuse-always") || has("refuse-once") && is_armed.swap(false, Ordering::SeqCst) {
                return client.write_all(REFUSAL);
            }
            let is_cut = has("cut-here") && is_armed.swap(false, Ordering::SeqCst);
            if is_cut {
                client.shutdown(Shutdown::Both)?;
            }
            member.write_all(&buffer[..length])?;
            if is_cut || length == 0 {
                return Ok(());
            }
        }
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let is_armed = Arc::clone(&is_armed);
            thread::spawn(move || forward(client, is_armed));
        }
    });
}

/// A member with two client URLs, each of which is a relay.
fn start_node_behind_relays() -> anyhow::Result<(StandaloneServer, Vec<String>, Arc<AtomicBool>)> {
    let listeners = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
    let urls = listeners.iter().map(|listener| Ok(format!("http://{}", listener.local_addr()?)));
    let urls = urls.collect::<io::Result<Vec<String>>>()?;
    let node =
        StandaloneServer::start(&ServerBinary::kvorum()?, &["--advertise-client-urls", &urls.join(",")])?;
    let is_armed = Arc::new(AtomicBool::new(false));
    for listener in listeners {
        spawn_relay(listener, &node, &is_armed);
    }
    Ok((node, urls, is_armed))
}

#[test]
fn v2_proxy_sends_a_refused_request_to_another_member() -> anyhow::Result<()> {
    let (node, _, is_armed) = start_node_behind_relays()?;
    let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
    for (method, query, status) in [("POST", "?value=job", 201), ("GET", "", 200)] {
        is_armed.store(true, Ordering::SeqCst);
        let reply = proxy.http_request(method, &format!("/v2/keys/refuse-once{query}"))?;
        let text = reply.body_text();
        ensure!(reply.status == status && text.matches("job").count() == 1, "{method}: {text}");
        ensure!(!is_armed.load(Ordering::SeqCst), "the {method} was not refused");
    }
    let reply = proxy.http_request("GET", "/v2/keys/refuse-always")?;
    ensure!(reply.status == 503 && reply.body_text() == "removed", "{}", reply.body_text());
    Ok(())
}

#[test]
fn v2_proxy_returns_a_refusal_if_the_other_member_is_frozen() -> anyhow::Result<()> {
    // The kernel accepts connections to a listener that nobody serves.
    let (relay, frozen) = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
    let urls = format!("http://{},http://{}", relay.local_addr()?, frozen.local_addr()?);
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--advertise-client-urls", &urls])?;
    spawn_relay(relay, &node, &Arc::default());
    let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
    let address = frozen.local_addr()?.to_string();
    let is_marked = |line: &str| line.contains("endpoint unavailable") && line.contains(&address);
    until(TIMEOUT, || proxy.process.output().lines().any(is_marked).then_some(()))
        .with_context(|| proxy.process.output())?;
    for method in ["GET", "DELETE"] {
        let reply = proxy.http_request(method, "/v2/keys/refuse-always")?;
        ensure!(reply.status == 503 && reply.body_text() == "removed", "{method}: {}", reply.body_text());
    }
    Ok(())
}

#[test]
fn unanswered_read_is_retried_but_write_is_not() -> anyhow::Result<()> {
    let (node, urls, is_armed) = start_node_behind_relays()?;
    let arm = || {
        ensure!(!is_armed.swap(true, Ordering::SeqCst), "the last request was not cut");
        Ok(())
    };

    let proxy = Proxy::start(ProxyKind::Grpc, &urls, &[])?;
    arm()?;
    let error = expect_error_text(proxy.put("cut-here", "once"))?;
    ensure!(error.contains("may have been executed"), "{error}");
    let direct = Client::new(node.address())?;
    let stored =
        until(TIMEOUT, || direct.get_prefix("cut-here").ok()?.kvs.pop()).context("it was executed")?;
    ensure!(stored.version == 1, "{stored:?}");
    arm()?;
    ensure!(Client::new(proxy.address)?.get("cut-here")?.as_deref() == Some("once"));

    let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
    arm()?;
    let reply = proxy.http_request("POST", "/v2/keys/cut-here?value=once")?;
    ensure!(
        reply.status == 502 && reply.body_text().contains("may have been executed"),
        "{}",
        reply.body_text()
    );
    let executed = until(TIMEOUT, || {
        http_request(node.address(), "GET", "/v2/keys/cut-here").ok().filter(|reply| reply.status == 200)
    });
    executed.context("it was executed")?;
    arm()?;
    let listed = proxy.http_request("GET", "/v2/keys/cut-here?quorum=true")?.body_text();
    ensure!(listed.matches("once").count() == 1, "{listed}");
    arm()
}
