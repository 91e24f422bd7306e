//! Joining a running cluster: with the identity that `member add` has created, or with a new one from the leader.

use std::collections::BTreeSet;
use std::time::Duration;

use stdx::error_chain;
use transport::JoinRequest;
use types::{ClusterId, MemberRecord};

use crate::{BootstrapConfig, BootstrapError, BootstrapParams};

/// The leader takes several steps.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(8);

/// The leader has not given this member an identity.
#[derive(Debug, Default, thiserror::Error)]
#[error("the leader {url} does not add it yet: {reason}")]
pub struct RejoinError {
    url: String,
    reason: String,
}

/// Asks the leader, which has the peer URLs `leader`, to add this member as a learner in place of its old identity.
pub async fn request_identity(
    params: &BootstrapParams,
    site: Option<types::SiteName>,
    leader: &[String],
) -> Result<BootstrapConfig, RejoinError> {
    let mut request = JoinRequest::default();
    request.name.clone_from(&params.name);
    request.token.clone_from(&params.token);
    request.site = site;
    request.peer_urls = params.peer_urls.iter().map(ToString::to_string).collect();
    let mut last = RejoinError::default();
    for url in leader {
        match request.send(url, params.tls.as_deref(), REJOIN_TIMEOUT).await {
            Ok((cluster, member, members)) => {
                return Ok(BootstrapConfig::joining(&params.name, cluster, member, members));
            }
            Err(error) => last = RejoinError { url: url.clone(), reason: error_chain(&error) },
        }
    }
    Err(last)
}

/// Compares the member list of the cluster with `--initial-cluster` as etcd does.
pub(crate) fn check_member_list(
    name: &str,
    listed: &[MemberRecord],
    cluster: ClusterId,
    members: &[MemberRecord],
) -> Result<(), BootstrapError> {
    let described = describe_members(cluster, members);
    let differs = |difference: String| BootstrapError::Differs { cluster: described.clone(), difference };
    let own_urls = listed.iter().find(|member| member.name == name).map(|own| own.peer_urls.clone());
    let own_urls = own_urls.unwrap_or_default();
    let own = members.iter().find(|member| same_urls(&member.peer_urls, &own_urls)).map(|member| member.id);
    if listed.len() != members.len() {
        let mut difference = format!(
            "member count is unequal; --initial-cluster names {} members and the cluster has {}",
            listed.len(),
            members.len()
        );
        if own.is_none() {
            difference.push_str(&member_add_hint(name, &own_urls));
        }
        return Err(differs(difference));
    }
    for member in members {
        if !listed.iter().any(|listed| same_urls(&listed.peer_urls, &member.peer_urls)) {
            let urls = member.peer_urls.join(" ");
            let mut difference =
                format!("PeerURLs: no match found for existing member ({}, [{urls}])", member.id);
            if own.is_none() {
                difference.push_str(&member_add_hint(name, &own_urls));
            }
            return Err(differs(difference));
        }
    }
    if own.is_none() {
        return Err(differs(format!(
            "unmatched member while checking PeerURLs{}",
            member_add_hint(name, &own_urls)
        )));
    }
    Ok(())
}

fn member_add_hint(name: &str, own_urls: &[String]) -> String {
    let urls = own_urls.join(",");
    format!(
        "; the cluster does not know this member: run `etcdctl member add {name} --peer-urls={urls}` before its first \
         start"
    )
}

fn same_urls(these: &[String], those: &[String]) -> bool {
    let set = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<_>>();
    set(these) == set(those)
}

fn describe_members(cluster: ClusterId, members: &[MemberRecord]) -> String {
    let member =
        |member: &MemberRecord| format!("{} {:?} [{}]", member.id, member.name, member.peer_urls.join(" "));
    format!("{cluster}: {}", members.iter().map(member).collect::<Vec<_>>().join(", "))
}
