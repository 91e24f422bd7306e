//! Joining a running cluster: asks its members for the member list, and compares it with `--initial-cluster`.

use std::collections::BTreeSet;
use std::time::Duration;

use members::InitialCluster;
use stdx::error_chain;
use tokio::time::sleep;
use transport::{MemberList, get_members};
use types::{ClusterId, MemberRecord};

use crate::{BootstrapConfig, BootstrapError, BootstrapParams};

/// Time limit for the response of a member.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of attempts. There are several, because not all members know a new member immediately.
const ROUNDS_MAX: u32 = 4;
/// The pause between two attempts.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// Asks the other members in `listed` in turn, until one knows this member.
pub(crate) async fn join(
    params: &BootstrapParams,
    listed: &InitialCluster,
) -> Result<BootstrapConfig, BootstrapError> {
    let mut round = 1;
    loop {
        let refused = match try_join(params, listed).await {
            Ok(config) => return Ok(config),
            Err(error) => error,
        };
        if round == ROUNDS_MAX {
            return Err(refused);
        }
        tracing::warn!(error = %refused, round, "this member cannot join yet; trying again");
        sleep(ROUND_PAUSE).await;
        round += 1;
    }
}

/// A single attempt, without validation of the list.
#[cfg(test)]
pub(crate) async fn try_join_from_list(
    params: &BootstrapParams,
    list: &str,
) -> Result<BootstrapConfig, BootstrapError> {
    try_join(params, &InitialCluster::parse(list)?).await
}

async fn try_join(
    params: &BootstrapParams,
    listed: &InitialCluster,
) -> Result<BootstrapConfig, BootstrapError> {
    let records = listed.members(&params.token)?;
    let others = records.iter().filter(|member| member.name != params.name);
    let mut reasons = Vec::new();
    let mut differs = None;
    for url in others.flat_map(|member| &member.peer_urls) {
        let answer = get_members(url, params.tls.as_deref(), RESPONSE_TIMEOUT).await;
        let MemberList { cluster: Some(cluster), members } = (match answer {
            Ok(answer) => answer,
            Err(error) => {
                tracing::warn!(address = %url, error = error_chain(&error), "failed to get cluster response");
                reasons.push(format!("{url}: {}", error_chain(&error)));
                continue;
            }
        }) else {
            reasons.push(format!("{url} does not report a cluster id"));
            continue;
        };
        let known: Vec<String> = members.iter().flat_map(|member| member.peer_urls.clone()).collect();
        let mut aligned = records.clone();
        for url in aligned.iter_mut().flat_map(|member| &mut member.peer_urls) {
            if let Some(same) = crate::peer_urls::find_equivalent_url(url, &known).await {
                url.clone_from(same);
            }
        }
        match check_member_list(params, &aligned, cluster, members) {
            Ok(config) => return Ok(config),
            Err(error) => differs = Some(error),
        }
    }
    if reasons.is_empty() {
        reasons.push("--initial-cluster contains only this member: add the other members".to_owned());
    }
    Err(differs.unwrap_or_else(|| BootstrapError::NobodyAnswers { reasons: reasons.join("; ") }))
}

/// Compares the member list of the cluster with `--initial-cluster`, and finds this member in it.
pub(crate) fn check_member_list(
    params: &BootstrapParams,
    listed: &[MemberRecord],
    cluster: ClusterId,
    mut members: Vec<MemberRecord>,
) -> Result<BootstrapConfig, BootstrapError> {
    let described = describe_members(cluster, &members);
    let differs = |difference: String| BootstrapError::Differs { cluster: described.clone(), difference };
    let own_urls = listed.iter().find(|member| member.name == params.name).map(|own| own.peer_urls.clone());
    let own_urls = own_urls.unwrap_or_default();
    let own = members.iter().find(|member| same_urls(&member.peer_urls, &own_urls)).map(|member| member.id);
    if listed.len() != members.len() {
        let mut difference = format!(
            "member count is unequal; --initial-cluster names {} members and the cluster has {}",
            listed.len(),
            members.len()
        );
        if own.is_none() {
            difference.push_str(&member_add_hint(params, &own_urls));
        }
        return Err(differs(difference));
    }
    for member in &members {
        if !listed.iter().any(|listed| same_urls(&listed.peer_urls, &member.peer_urls)) {
            let urls = member.peer_urls.join(" ");
            let mut difference =
                format!("PeerURLs: no match found for existing member ({}, [{urls}])", member.id);
            if own.is_none() {
                difference.push_str(&member_add_hint(params, &own_urls));
            }
            return Err(differs(difference));
        }
    }
    let Some(own) = own else {
        return Err(differs(format!(
            "unmatched member while checking PeerURLs{}",
            member_add_hint(params, &own_urls)
        )));
    };
    // It has voted and acknowledged entries, which others rely on, but its directory is empty.
    if members.iter().any(|member| member.id == own && !member.client_urls.is_empty()) {
        return Err(BootstrapError::AlreadyBootstrapped(own));
    }
    if let Some(other) = members.iter().find(|member| member.id != own && member.name == params.name) {
        tracing::warn!(
            name = params.name, other = %other.id,
            "another member already has this name; use a unique --name for each member"
        );
    }
    for member in members.iter_mut().filter(|member| member.id == own) {
        params.name.clone_into(&mut member.name);
    }
    members.sort_unstable_by_key(|member| member.id);
    Ok(BootstrapConfig { joins: true, cluster, member: own, members })
}

fn member_add_hint(params: &BootstrapParams, own_urls: &[String]) -> String {
    let urls = own_urls.join(",");
    format!(
        "; the cluster does not know this member: run `etcdctl member add {} --peer-urls={urls}` before its first \
         start",
        params.name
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
