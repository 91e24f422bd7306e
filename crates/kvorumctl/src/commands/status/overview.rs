//! `status`: one line for each member of the cluster.

use std::collections::BTreeMap;

use clap::Args;
use proto::kvorumpb::SiteListResponse;

use crate::commands::cluster::site::{describe_failover_loss, failover_sites, format_lag, site_role};
use crate::commands::status::condition::{fetch_condition, fetch_peer_failures, split_condition};
use crate::commands::status::limits::near_limits;
use crate::commands::status::public_status::NO_LOGIN;
use crate::commands::status::topology::{self, MemberEndpoint, PeerState};
use crate::commands::support::metrics;
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::rows::Rows;
use crate::output::{eprint_line, print_line};
use crate::session::Session;

const TITLES: [&str; 7] = ["member", "id", "state", "endpoint", "size", "revision", "problem"];

#[derive(Debug, Args)]
#[command(
    after_help = "A member is down if the others have no connection to it, and unreachable if only this program has \
                  none. The exit status is 1 if one is down or reports a problem, other than a limit that is only near. \
                  `doctor` checks more."
)]
pub(crate) struct StatusArgs {}

impl StatusArgs {
    pub(crate) async fn run(session: &Session) -> CliResult {
        let (members, mut targets) = topology::locate_members(session).await?;
        for MemberEndpoint { endpoint, status, .. } in &mut targets {
            let Ok(status) = status else { continue };
            if let Some(condition) =
                fetch_condition(&session.client.for_endpoint(endpoint), Some(topology::GRACE_MIN)).await
            {
                status.errors.retain(|error| !condition.contains(error));
                status.errors.push(condition);
            }
        }
        let mut known = BTreeMap::new();
        for MemberEndpoint { member, endpoint, .. } in targets.iter().filter(|target| target.status.is_ok()) {
            let page = metrics::fetch_metrics(&session.client, endpoint, session.timeout()).await;
            known.extend(page.map(|(metrics, _)| (member.id, metrics)));
        }
        let peer_state = |target: &MemberEndpoint| PeerState::from_metrics(target.member.id, known.values());
        let metrics_of = |id| known.get(&id).filter(|metrics| topology::metrics_match_member(metrics, id));
        let limits_of = |id| metrics_of(id).into_iter().flat_map(near_limits);
        let row = |target: &MemberEndpoint| {
            let v2_size = metrics_of(target.member.id).and_then(|all| all.sum("kvorum_v2_size_bytes"));
            let limits = limits_of(target.member.id).map(|near| near.text);
            let (state, size, revision, problem) = match &target.status {
                Ok(status) => (
                    topology::raft_role_name(status),
                    go::format_size(status.db_size.unsigned_abs() + v2_size.unwrap_or(0.0) as u64),
                    status.header.unwrap_or_default().revision.to_string(),
                    status.errors.iter().cloned().chain(limits).collect::<Vec<_>>().join(", "),
                ),
                Err(reason) => {
                    let (state, problem) =
                        split_condition(reason).unwrap_or((peer_state(target).as_str(), reason));
                    (state, String::new(), String::new(), problem.to_owned())
                }
            };
            let id = if target.member.id == 0 { String::new() } else { format!("{:x}", target.member.id) };
            [target.name(), id, state.to_owned(), target.endpoint.to_string(), size, revision, problem]
        };
        let unstarted = members.iter().filter(|member| member.client_ur_ls.is_empty());
        let unstarted = unstarted
            .map(|member| ["", &format!("{:x}", member.id), "unstarted", "", "", "", ""].map(str::to_owned));
        let rows = targets.iter().map(row).chain(unstarted).collect();
        match topology::fetch_sites(session, &targets).await {
            list if list.sites.is_empty() => session.show(&Rows::new(TITLES, rows))?,
            list => show_with_sites(session, &list, rows)?,
        }
        if members.is_empty() && targets.iter().any(|target| target.status.is_ok()) {
            eprint_line(&format!("warning: {NO_LOGIN}"));
        }
        let clients = targets.iter().map(|target| session.client.for_endpoint(&target.endpoint)).collect();
        for failure in fetch_peer_failures(clients, Some(topology::GRACE_MIN)).await {
            eprint_line(&format!("warning: member {failure}"));
        }
        let is_unhealthy = |target: &MemberEndpoint| match &target.status {
            Ok(_) if limits_of(target.member.id).any(|near| near.is_reached) => true,
            Ok(status) => status.leader == 0 || !status.errors.is_empty(),
            Err(reason) => peer_state(target) == PeerState::Down || split_condition(reason).is_some(),
        };
        if targets.iter().any(is_unhealthy) { Err(CliError::silent(exit::ERROR)) } else { Ok(()) }
    }
}

/// Adds each member's site and lag, and says what a failover would lose.
fn show_with_sites(session: &Session, list: &SiteListResponse, rows: Vec<[String; 7]>) -> CliResult {
    let extend = |[name, id, state, endpoint, size, revision, problem]: [String; 7]| {
        let mut members =
            list.sites.iter().flat_map(|site| site.members.iter().map(move |member| (site, member)));
        let Some((site, member)) = members.find(|(_, member)| format!("{:x}", member.id) == id) else {
            return [name, id, state, String::new(), endpoint, size, revision, String::new(), problem];
        };
        let state = if state == "learner" && site_role(list, site) == "standby" {
            "standby".to_owned()
        } else {
            state
        };
        let lag = if member.is_learner { format_lag(member.lag_micros) } else { String::new() };
        // A member without a size has not answered, which its own problem explains.
        let problem = match (problem.is_empty(), member.problem.is_empty() || size.is_empty()) {
            (true, _) => member.problem.clone(),
            (false, true) => problem,
            (false, false) => format!("{problem}, {}", member.problem),
        };
        [name, id, state, site.name.clone(), endpoint, size, revision, lag, problem]
    };
    let titles = ["member", "id", "state", "site", "endpoint", "size", "revision", "lag", "problem"];
    session.show(&Rows::new(titles, rows.into_iter().map(extend).collect()))?;
    if list.active.is_empty() || !session.output.is_for_people() {
        return Ok(());
    }
    let role = if list.is_switching { "is getting the votes" } else { "is the active site" };
    let clauses: Vec<_> = [format!("{} {role}", list.active)]
        .into_iter()
        .chain(failover_sites(list).map(describe_failover_loss))
        .collect();
    print_line(&format!("\n{}.", clauses.join("; ")))
}
