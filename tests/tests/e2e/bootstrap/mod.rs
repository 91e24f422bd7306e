//! Members that find each other through a discovery URL: stored in our own v2 keys, and through etcd's discovery
//! service (Debian's etcd-discovery) on top of Kvorum and of etcd. Also v3 discovery.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ::tests::cluster::Settings;
use ::tests::{Client, Cluster, Node, Program, etcdctl, http1, until};
use anyhow::{Context, ensure};

/// The program's name in Debian's package.
const SERVICE: &str = "discovery.etcd.io";
/// Timeout for the start of the service.
const PATIENCE: Duration = Duration::from_secs(10);

/// The discovery service, which stores its data in the v2 keys of a node. It is stopped when this is dropped.
struct Service {
    child: Child,
    port: u16,
}

impl Service {
    fn start(keys: &Node) -> anyhow::Result<Self> {
        let port = ::tests::free_port()?;
        let child = Command::new(SERVICE)
            .args(["--etcd", &keys.url(), "--host", &format!("http://127.0.0.1:{port}")])
            .args(["--addr", &format!("127.0.0.1:{port}")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("start {SERVICE}; `make test` installs etcd-discovery"))?;
        Ok(Self { child, port })
    }

    /// Creates a discovery URL for a cluster of `size`.
    fn url(&self, size: usize) -> anyhow::Result<String> {
        let address = ([127, 0, 0, 1], self.port).into();
        let request = http1::request("GET", &format!("/new?size={size}"), &[], None);
        let reply = until(PATIENCE, || http1::exchange(address, &request, Duration::from_secs(5)).ok());
        let url = reply.context("the service does not answer")?.body_text();
        ensure!(url.starts_with("http://127.0.0.1:"), "this is not a URL: {url}");
        Ok(url)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Three members form a cluster with these flags. A fourth finds the cluster full.
fn form(flags: &[&str]) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::prepare(&Settings::new(&Program::kvorum()?, 3))?;
    let fourth = cluster.add_process("new")?;
    for number in 0..=fourth {
        let setup = &mut cluster.member_mut(number).setup;
        setup.initial_cluster.clear();
        setup.flags.extend(flags.iter().map(ToString::to_string));
    }
    for number in 0..3 {
        cluster.spawn(number)?;
    }
    for number in 0..3 {
        cluster.member_mut(number).wait_ready()?;
    }
    cluster.member(0).client()?.put("k", "met")?;
    ensure!(cluster.member(2).client()?.get("k")?.as_deref() == Some("met"), "it is not one cluster");
    let members = cluster.member(1).client()?.members()?;
    let mut names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    ensure!(names == ["m1", "m2", "m3"], "{names:?}");

    cluster.spawn(fourth)?;
    refused(&mut cluster, fourth, "failed to join discovery cluster (discovery: cluster is full); ")?;
    cluster.member_mut(1).kill()?;
    cluster.spawn(1)?;
    cluster.member_mut(1).wait_ready().context("a member with its data does not need the service")?;
    Ok(cluster)
}

/// Like [`form`], through `url`. A member without its data finds its place taken.
fn meet(url: &str) -> anyhow::Result<()> {
    let mut cluster = form(&["--discovery", url])?;
    cluster.member_mut(1).kill()?;
    cluster.member(1).wipe()?;
    cluster.spawn(1)?;
    refused(&mut cluster, 1, "failed to join discovery cluster (discovery: found duplicate id); ")?;
    cluster.done()
}

fn refused(cluster: &mut Cluster, number: usize, words: &str) -> anyhow::Result<()> {
    let status = cluster.member_mut(number).wait_ended()?;
    ensure!(!status.success(), "it exited with {status}");
    cluster.member(number).wait_logged(&[words])
}

#[test]
fn v3_discovery_with_kvorum_and_with_etcd_as_the_service() -> anyhow::Result<()> {
    for program in [Program::kvorum()?, Program::etcd()?] {
        let service = Node::start(&program, &["--bcrypt-cost=4"])?;
        Client::new(service.address())?.put("/_etcd/registry/here/_config/size", "3")?;
        etcdctl::found_users(|words| etcdctl::run(&service.url(), words).map(drop))?;
        let endpoints = format!("--discovery-endpoints={}", service.url());
        let mut cluster = form(&["--discovery-token=here", &endpoints, "--discovery-user=root:secret"])?;
        for (flag, words) in [
            ("--discovery-token=other", "discovery: size key not found"),
            ("--discovery-user=root:wrong", "authentication failed"),
        ] {
            cluster.member_mut(3).setup.flags.push(flag.to_owned());
            cluster.spawn(3)?;
            refused(&mut cluster, 3, words)?;
        }
        cluster.done()?;
    }
    Ok(())
}

/// An HTTP proxy gets the whole URL in the request line, which a member accepts as well. So it can be its own proxy.
#[test]
fn through_a_proxy_without_resolving_the_name_of_the_service() -> anyhow::Result<()> {
    let keys = with_size()?;
    form(&[
        "--discovery=http://discovery.invalid/v2/keys/_etcd/registry/here",
        "--discovery-proxy",
        &keys.url(),
    ])?
    .done()
}

/// A node with the v2 key that announces three members.
fn with_size() -> anyhow::Result<Node> {
    let keys = Node::start(&Program::kvorum()?, &[])?;
    let size = http1::request(
        "PUT",
        "/v2/keys/_etcd/registry/here/_config/size",
        &[("Content-Type".to_owned(), "application/x-www-form-urlencoded".to_owned())],
        Some(b"value=3"),
    );
    let reply = http1::exchange(keys.address(), &size, PATIENCE)?;
    ensure!(reply.status == 201, "{}", reply.body_text());
    Ok(keys)
}

#[test]
fn under_a_key_of_kvorum() -> anyhow::Result<()> {
    let keys = with_size()?;
    meet(&format!("{}/v2/keys/_etcd/registry/here", keys.url()))
}

#[test]
fn under_a_url_of_the_service_in_front_of_kvorum() -> anyhow::Result<()> {
    let keys = Node::start(&Program::kvorum()?, &[])?;
    meet(&Service::start(&keys)?.url(3)?)
}

#[test]
fn under_a_url_of_the_service_in_front_of_etcd() -> anyhow::Result<()> {
    let keys = Node::start(&Program::etcd()?, &[])?;
    meet(&Service::start(&keys)?.url(3)?)
}
