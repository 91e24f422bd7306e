//! `endpoint hashkv --compare`: one member collects the content hashes of all, at the same index of the log.
//!
//! INVARIANT: the command succeeds only if all members have reported the same hash, and every endpoint is one of those members.
//! After a failed repair, the endpoints may belong to separate clusters, each of which agrees with itself.

use client::{ClientError, Code, Endpoint};
use proto::kvorumpb::{
    CompareMembersRequest, CompareMembersResponse, HistoryRequest, HistoryResponse, MemberHash,
};

use super::endpoint::call_all_endpoints;
use crate::error::{CliError, CliResult};
use crate::output::rows::Rows;
use crate::output::{line_text, print_line};
use crate::session::Session;

/// An endpoint, and what it says about itself.
type Identity = (String, HistoryResponse);

pub(super) async fn compare_members(session: &Session, endpoints: &[Endpoint]) -> CliResult {
    let (identities, failed) = call_all_endpoints(session, endpoints, HistoryRequest {}, "cluster").await;
    let identity_of = |endpoint: &Endpoint| identities.iter().find(|(url, _)| *url == endpoint.to_string());
    // A member that is cut off, a learner and an older version cannot lead the comparison, but can take part in it.
    let mut error = failed;
    for (endpoint, (_, asked)) in
        endpoints.iter().filter_map(|endpoint| Some((endpoint, identity_of(endpoint)?)))
    {
        let client = session.client.for_endpoint(endpoint);
        match client.call(CompareMembersRequest {}, session.long_command_timeout()).await {
            Ok(reply) => {
                let problems = endpoints.iter().filter_map(|endpoint| match identity_of(endpoint) {
                    None => Some(format!("endpoint {endpoint} was not compared, because it does not answer")),
                    Some(identity) => check_membership(identity, asked, &reply),
                });
                return report(session, &reply, problems);
            }
            Err(refusal) if is_unknown_call(&refusal) && error.is_some() => {}
            Err(refusal) => error = Some(refusal),
        }
    }
    Err(match error {
        Some(error) if !is_unknown_call(&error) => {
            CliError::from(error).wrap_message("the members were not compared: {}")
        }
        _ => CliError::general(
            "--compare needs an endpoint with Kvorum 0.10.0 or later; without it, `endpoint hashkv --cluster` shows hashes of the v3 keys",
        ),
    })
}

fn is_unknown_call(error: &ClientError) -> bool {
    error.code() == Some(Code::Unimplemented)
}

/// A problem, unless the endpoint is a member of the cluster that `asked` has compared.
fn check_membership(
    (url, own): &Identity,
    asked: &HistoryResponse,
    reply: &CompareMembersResponse,
) -> Option<String> {
    let header = own.header.unwrap_or_default();
    let is_member = header.cluster_id == reply.header.unwrap_or_default().cluster_id
        && reply.members.iter().any(|member| member.id == header.member_id)
        // A new cluster has no id for a moment.
        && (own.id == asked.id || own.id.is_empty() || asked.id.is_empty());
    (!is_member)
        .then(|| format!("endpoint {url} was not compared, because it belongs to another cluster or history"))
}

fn report(
    session: &Session,
    reply: &CompareMembersResponse,
    endpoint_problems: impl Iterator<Item = String>,
) -> CliResult {
    let mut members: Vec<&MemberHash> = reply.members.iter().collect();
    members.sort_by_key(|&member| &member.name);
    let row = |member: &&MemberHash| {
        let hash = if member.has_hash { format!("{:08x}", member.hash) } else { String::new() };
        [
            line_text(member.name.as_bytes()),
            format!("{:x}", member.id),
            reply.index.to_string(),
            hash,
            member.problem.clone(),
        ]
    };
    session
        .show(&Rows::new(["member", "id", "index", "hash", "problem"], members.iter().map(row).collect()))?;
    let describe = |member: &&MemberHash| {
        let name = if member.name.is_empty() {
            format!("{:x}", member.id)
        } else {
            line_text(member.name.as_bytes())
        };
        (!member.problem.is_empty()).then(|| format!("member {name} {}", member.problem))
    };
    let details: Vec<String> = members.iter().filter_map(describe).chain(endpoint_problems).collect();
    if !details.is_empty() {
        return Err(CliError { details, ..CliError::general("the comparison of the members has failed") });
    }
    match members.len() {
        _ if !session.output.is_for_people() => Ok(()),
        1 => print_line("the cluster has only one member, so there is nothing to compare"),
        count => print_line(&format!("all {count} members have the same data")),
    }
}
