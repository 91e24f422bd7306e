//! Two members on one side of a link, and one on the other. Clients are on the side of their member.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use tests::cluster::{ClusterConfig, LinkState, PacketLink};
use tests::etcdctl::kvorumctl;
use tests::v2::{V2Client, V2Response};
use tests::{Cluster, ServerBinary, free_port, json};

use super::plan::Plan;

pub(super) const NEAR: [usize; 2] = [0, 1];
pub(super) const FAR: usize = 2;
pub(super) const ALL: [usize; 3] = [0, 1, 2];

/// Longer than a member lets a request wait.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Network {
    /// Without it, the cluster has its own links on loopback.
    link: Option<PacketLink>,
    client_addresses: [SocketAddr; 3],
    pub(super) peer_urls: [Vec<String>; 3],
}

impl Network {
    /// The members are not started yet.
    pub(super) fn create(plan: &Plan) -> anyhow::Result<(Self, Cluster)> {
        let (heartbeat, election) = plan.timers();
        let mut config = ClusterConfig::new(&ServerBinary::kvorum()?, ALL.len())
            .with_timing(heartbeat.as_millis() as u64, election.as_millis() as u64)
            .with_flags(if plan.replaces_itself { &["--auto-replace"] } else { &[] });
        (config.with_tls, config.with_links) = (plan.has_tls, plan.bits_per_second.is_none());
        let mut cluster = Cluster::new_unstarted(&config)?;
        let link = plan.bits_per_second.map(|rate| PacketLink::new(plan.round_trip, rate)).transpose()?;
        let peer_urls = if let Some(link) = &link {
            place_members(&mut cluster, link, plan)?
        } else {
            cluster.links().set_round_trip(&NEAR, &[FAR], plan.round_trip);
            ALL.map(|member| vec![cluster.member(member).setup.peer_url()])
        };
        let client_addresses = ALL.map(|member| cluster.member(member).address());
        Ok((Self { link, client_addresses, peer_urls }, cluster))
    }

    /// Runs `action` on the machine of `member`.
    pub(super) fn beside<T>(
        &self,
        member: usize,
        action: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        match &self.link {
            Some(link) if member == FAR => link.far.run(action),
            Some(link) => link.near.run(action),
            None => action(),
        }
    }

    pub(super) fn set_cut(&self, cluster: &Cluster, is_cut: bool) {
        match &self.link {
            Some(link) => link.set_cut(is_cut),
            None if is_cut => cluster.links().partition(&NEAR, &[FAR], LinkState::Silent),
            None => cluster.links().heal(),
        }
    }

    pub(super) fn v3(&self, member: usize, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.beside(member, || {
            json::call_v3_with_timeout(self.client_addresses[member], path, body, REQUEST_TIMEOUT)
        })
    }

    /// Fails unless the request succeeds.
    pub(super) fn v2(
        &self,
        member: usize,
        method: &str,
        path: &str,
        form: &[(&str, &str)],
    ) -> anyhow::Result<V2Response> {
        let mut client = V2Client::new(&[self.client_addresses[member]], REQUEST_TIMEOUT);
        let response = self.beside(member, || client.request(method, path, form))?;
        ensure!(response.status < 300, "{method} {path}: {}", response.body);
        Ok(response)
    }
}

/// Gives the members addresses on the link, and returns their peer URLs.
fn place_members(cluster: &mut Cluster, link: &PacketLink, plan: &Plan) -> anyhow::Result<[Vec<String>; 3]> {
    if let Some(tls) = &cluster.member(FAR).setup.tls {
        fs::remove_dir_all(&tls.dir)?;
        let hosts = format!("127.0.0.1,{},{}", link.near.address, link.far.address);
        kvorumctl(&["tls", "init", "--dir", &tls.dir.to_string_lossy(), "--hosts", &hosts])?;
    }
    let url = |address: SocketAddr| format!("{}://{address}", if plan.has_tls { "https" } else { "http" });
    let (mut peer_urls, mut listed) = (ALL.map(|_| Vec::new()), Vec::new());
    for (member, urls) in peer_urls.iter_mut().enumerate() {
        let setup = &mut cluster.member_mut(member).setup;
        let machine = if member == FAR { &link.far } else { &link.near };
        let listened = SocketAddr::from((machine.address, setup.peer_port));
        let mut advertised = listened;
        if plan.has_proxy {
            advertised = (link.near.address, free_port()?).into();
            link.near.start_proxy(advertised.port(), listened)?;
        }
        urls.extend(plan.has_dead_url.then(|| url((PacketLink::DEAD_ADDRESS, setup.peer_port).into())));
        urls.push(url(advertised));
        // The last value of a flag counts.
        setup.flags.push(format!("--listen-peer-urls={}", url(listened)));
        setup.flags.push(format!("--initial-advertise-peer-urls={}", urls.join(",")));
        listed.extend(urls.iter().map(|url| format!("{}={url}", setup.name)));
    }
    for member in ALL {
        cluster.member_mut(member).setup.initial_cluster = listed.join(",");
    }
    Ok(peer_urls)
}
