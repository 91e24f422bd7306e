//! Members that find each other through a discovery URL: stored in our own v2 keys, and through etcd's discovery
//! service (Debian's etcd-discovery) on top of Kvorum and of etcd. Also v3 discovery.

use std::process::{Command, Stdio};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer, etcdctl, http1, until};
use anyhow::{Context, ensure};

use crate::support::KillOnDrop;

/// The program's name in Debian's package.
const SERVICE_PROGRAM: &str = "discovery.etcd.io";
/// Timeout for the start of the service.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The discovery service, which stores its data in the v2 keys of a node. It is stopped when this is dropped.
struct DiscoveryService {
    _child: KillOnDrop,
    port: u16,
}

impl DiscoveryService {
    fn start(keys: &StandaloneServer) -> anyhow::Result<Self> {
        let port = ::tests::free_port()?;
        let child = Command::new(SERVICE_PROGRAM)
            .args(["--etcd", &keys.url(), "--host", &format!("http://127.0.0.1:{port}")])
            .args(["--addr", &format!("127.0.0.1:{port}")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| {
                format!("start {SERVICE_PROGRAM}; `make test-interop` installs etcd-discovery")
            })?;
        Ok(Self { _child: KillOnDrop(child), port })
    }

    /// Creates a discovery URL for a cluster of `size`.
    fn url(&self, size: usize) -> anyhow::Result<String> {
        let address = ([127, 0, 0, 1], self.port).into();
        let request = http1::encode_request("GET", &format!("/new?size={size}"), &[], None);
        let reply =
            until(TIMEOUT, || http1::send_on_new_connection(address, &request, Duration::from_secs(5)).ok());
        let url = reply.context("the service does not answer")?.body_text();
        ensure!(url.starts_with("http://127.0.0.1:"), "this is not a URL: {url}");
        Ok(url)
    }
}

/// Three members form a cluster with these flags. A fourth finds the cluster full.
fn form_cluster(flags: &[&str]) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let fourth = cluster.add_process("new")?;
    for number in 0..=fourth {
        let setup = &mut cluster.member_mut(number).setup;
        setup.initial_cluster.clear();
        setup.flags.extend(flags.iter().map(ToString::to_string));
    }
    for number in 0..3 {
        cluster.spawn_member(number)?;
    }
    for number in 0..3 {
        cluster.member_mut(number).wait_ready()?;
    }
    cluster.member(0).client()?.put("k", "met")?;
    ensure!(cluster.member(2).client()?.get("k")?.as_deref() == Some("met"), "it is not one cluster");
    // After that linearizable read, this member has applied the names of all.
    let members = cluster.member(2).client()?.members()?;
    let mut names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    ensure!(names == ["m1", "m2", "m3"], "{names:?}");

    cluster.spawn_member(fourth)?;
    expect_exit_with_log_text(
        &mut cluster,
        fourth,
        "failed to join discovery cluster (discovery: cluster is full); ",
    )?;
    cluster.member_mut(1).kill()?;
    cluster.spawn_member(1)?;
    cluster.member_mut(1).wait_ready().context("a member with its data does not need the service")?;
    Ok(cluster)
}

/// Like [`form_cluster`], through `url`. A member without its data finds its place taken.
fn check_discovery(url: &str) -> anyhow::Result<()> {
    let mut cluster = form_cluster(&["--discovery", url])?;
    cluster.member_mut(1).kill()?;
    cluster.member(1).wipe()?;
    cluster.spawn_member(1)?;
    expect_exit_with_log_text(
        &mut cluster,
        1,
        "failed to join discovery cluster (discovery: found duplicate id); ",
    )?;
    cluster.mark_passed()
}

fn expect_exit_with_log_text(cluster: &mut Cluster, number: usize, words: &str) -> anyhow::Result<()> {
    let status = cluster.member_mut(number).wait_exit()?;
    ensure!(!status.success(), "it exited with {status}");
    cluster.member(number).wait_log_text(&[words])
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn v3_discovery_works_with_kvorum_and_etcd_as_service() -> anyhow::Result<()> {
    for program in [ServerBinary::kvorum()?, ServerBinary::etcd()?] {
        let service = StandaloneServer::start(&program, &["--bcrypt-cost=4"])?;
        Client::new(service.address())?.put("/_etcd/registry/here/_config/size", "3")?;
        etcdctl::create_users(|words| etcdctl::run(&service.url(), words).map(drop))?;
        let endpoints = format!("--discovery-endpoints={}", service.url());
        let mut cluster =
            form_cluster(&["--discovery-token=here", &endpoints, "--discovery-user=root:secret"])?;
        for (flag, words) in [
            ("--discovery-token=other", "discovery: size key not found"),
            ("--discovery-user=root:wrong", "authentication failed"),
        ] {
            cluster.member_mut(3).setup.flags.push(flag.to_owned());
            cluster.spawn_member(3)?;
            expect_exit_with_log_text(&mut cluster, 3, words)?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

/// An HTTP proxy gets the whole URL in the request line, which a member accepts as well. So it can be its own proxy.
#[test]
fn discovery_proxy_is_used_without_resolving_the_service() -> anyhow::Result<()> {
    let keys = start_node_with_discovery_size_key()?;
    form_cluster(&[
        "--discovery=http://discovery.invalid/v2/keys/_etcd/registry/here",
        "--discovery-proxy",
        &keys.url(),
    ])?
    .mark_passed()
}

/// A node with the v2 key that announces three members.
fn start_node_with_discovery_size_key() -> anyhow::Result<StandaloneServer> {
    let keys = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let size = http1::encode_request(
        "PUT",
        "/v2/keys/_etcd/registry/here/_config/size",
        &[("Content-Type".to_owned(), "application/x-www-form-urlencoded".to_owned())],
        Some(b"value=3"),
    );
    let reply = http1::send_on_new_connection(keys.address(), &size, TIMEOUT)?;
    ensure!(reply.status == 201, "{}", reply.body_text());
    Ok(keys)
}

#[test]
fn v2_discovery_works_with_a_key_in_kvorum() -> anyhow::Result<()> {
    let keys = start_node_with_discovery_size_key()?;
    check_discovery(&format!("{}/v2/keys/_etcd/registry/here", keys.url()))
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn v2_discovery_works_with_service_backed_by_kvorum() -> anyhow::Result<()> {
    let keys = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    check_discovery(&DiscoveryService::start(&keys)?.url(3)?)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn v2_discovery_works_with_service_backed_by_etcd() -> anyhow::Result<()> {
    let keys = StandaloneServer::start(&ServerBinary::etcd()?, &[])?;
    check_discovery(&DiscoveryService::start(&keys)?.url(3)?)
}
