//! Compares peer URLs as etcd does: a name and one of its addresses mean the same member.

use std::net::UdpSocket;

use membership::InitialCluster;
use types::MemberUrl;

use crate::decision::{Answer, StartFlags};
use crate::{BootstrapParams, InitialClusterSource, PEER_TIMEOUT};

/// Makes the advertised URLs of `params` those in the list of initial members, where both mean the same.
pub async fn align_own_urls(params: &mut BootstrapParams) {
    let InitialClusterSource::List(list) = &params.source else { return };
    let Ok(cluster) = InitialCluster::parse(list) else { return };
    let listed: Vec<String> =
        cluster.peer_urls(&params.name).into_iter().flatten().map(ToString::to_string).collect();
    for url in &mut params.peer_urls {
        if let Some(Ok(same)) =
            find_equivalent_url(url.as_str(), &listed).await.map(|same| MemberUrl::parse(same))
        {
            *url = same;
        }
    }
}

/// Whether one of `urls` has an address of this machine. A name that does not resolve has none. Nothing is sent to them.
pub async fn leads_to_this_machine(urls: &[MemberUrl]) -> bool {
    let search = async {
        for url in urls {
            let addresses = net::resolve_host(url.host()).await.unwrap_or_default();
            if addresses.into_iter().any(|address| UdpSocket::bind((address, 0)).is_ok()) {
                return true;
            }
        }
        false
    };
    tokio::time::timeout(PEER_TIMEOUT, search).await.unwrap_or(false)
}

/// Whether the host of `url` has an address that other machines could dial.
pub async fn has_routable_address(url: &MemberUrl) -> bool {
    let addresses = tokio::time::timeout(PEER_TIMEOUT, net::resolve_host(url.host())).await;
    addresses.into_iter().flatten().flatten().any(|address| !address.to_canonical().is_loopback())
}

impl StartFlags {
    /// Sets [`Self::aliases`] for the members that `answers` list.
    pub async fn resolve_aliases(&mut self, answers: &[Answer]) {
        let listed: Vec<String> = self.members.iter().flat_map(|member| member.peer_urls.clone()).collect();
        let members = answers.iter().filter_map(Answer::status).flat_map(|status| &status.members);
        let recorded: Vec<String> = members.flat_map(|member| member.peer_urls.clone()).collect();
        // A name that still resolves to the address of another listed member does not mean that member.
        let unlisted: Vec<String> = recorded.iter().filter(|url| !listed.contains(url)).cloned().collect();
        self.aliases.clear();
        for url in listed.into_iter().filter(|url| !recorded.contains(url)) {
            if let Some(same) = find_equivalent_url(&url, &unlisted).await {
                self.aliases.insert(url, same.clone());
            }
        }
    }
}

/// The one of `candidates` that is `url`, or else one with the same scheme and port, and an address in common.
pub(crate) async fn find_equivalent_url<'a>(url: &str, candidates: &'a [String]) -> Option<&'a String> {
    if let Some(same) = candidates.iter().find(|candidate| *candidate == url) {
        return Some(same);
    }
    let url = MemberUrl::parse(url).ok().filter(|url| !url.scheme().is_file())?;
    let port = |url: &MemberUrl| url.address().rsplit(':').next().map(str::to_owned);
    for candidate in candidates {
        let Ok(other) = MemberUrl::parse(candidate) else { continue };
        if other.scheme() == url.scheme() && port(&other) == port(&url) {
            let these = net::resolve_host(url.host()).await.ok()?;
            let those = net::resolve_host(other.host()).await.unwrap_or_default();
            if these.iter().any(|address| those.contains(address)) {
                return Some(candidate);
            }
        }
    }
    None
}
