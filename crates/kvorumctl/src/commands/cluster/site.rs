//! `site`: lists the sites, and switches over to another one.

use std::time::{Duration, Instant};

use clap::Subcommand;
use proto::kvorumpb::{Site, SiteListRequest, SiteListResponse, SiteMember, SitePromoteRequest};

use crate::error::{CliError, CliResult};
use crate::output::rows::Rows;
use crate::output::{eprint_line, print_line};
use crate::session::Session;

/// The pause between two looks at a switchover.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The command ends if no vote has moved for this long, unless a timeout is given.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, Subcommand)]
pub(crate) enum SiteCommand {
    /// List the sites, and how many seconds of writes a failover would lose.
    List,
    /// Move all votes to a site, without loss and while clients keep working.
    #[command(
        after_help = "Both sites must run. If the active one is lost, use `kvorum recover`. A switchover goes on if this \
                            command is interrupted; promote the other site to reverse it."
    )]
    Promote {
        /// The site.
        #[arg(value_name = "SITE")]
        site: String,
        /// Also if the site tolerates the failure of fewer members than the voters do now.
        #[arg(long)]
        accept_fewer_failures: bool,
    },
}

impl SiteCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        // This also ends the command in time if no member answers.
        let list = session.call(SiteListRequest::default()).await?;
        let Self::Promote { site, accept_fewer_failures } = self else { return show_sites(session, &list) };
        eprint_line("Checking that the members of the site are current, and have the same data.");
        let request = SitePromoteRequest { site: site.clone(), accept_fewer_failures };
        session.client.call(request, session.long_command_timeout()).await?;
        eprint_line("The votes move now, also if this command is interrupted.");
        follow_switchover(session, &site).await
    }
}

fn show_sites(session: &Session, list: &SiteListResponse) -> CliResult {
    if list.sites.is_empty() {
        eprint_line("The cluster has no sites: no member has --site, or not all members are upgraded.");
    } else if list.is_switching {
        eprint_line(&format!("The switchover to {} is not finished.", list.active));
    }
    let row = |site: &Site| {
        let problems = site.members.iter().filter_map(describe_problem).collect::<Vec<_>>().join("; ");
        let [voters, learners] = [false, true].map(|is_learner| names(&site.members, is_learner).join(","));
        [
            site.name.clone(),
            site_role(list, site).to_owned(),
            voters,
            learners,
            format_lag(site.lag_micros),
            problems,
        ]
    };
    session.show(&Rows::new(
        ["site", "role", "voters", "learners", "lag", "problem"],
        list.sites.iter().map(row).collect(),
    ))
}

/// Prints each change, until all voters are in `site`.
async fn follow_switchover(session: &Session, site: &str) -> CliResult {
    let (mut shown, mut voters, mut moved_at) = (String::new(), String::new(), Instant::now());
    let stall_timeout =
        session.globals.command_timeout.map_or(Some(STALL_TIMEOUT), |_| session.long_command_timeout());
    while stall_timeout.is_none_or(|timeout| moved_at.elapsed() < timeout) {
        let state = match session.client.call(SiteListRequest { linearizable: true }, session.timeout()).await
        {
            Ok(list) if list.active != site => {
                return Err(CliError::general(format!("{} was made the active site meanwhile", list.active)));
            }
            Ok(list) => {
                let now = list
                    .sites
                    .iter()
                    .flat_map(|site| names(&site.members, false))
                    .collect::<Vec<_>>()
                    .join(", ");
                if !list.is_switching {
                    return print_line(&format!("{site} is the active site. Voters: {now}"));
                }
                if now != voters {
                    (voters, moved_at) = (now, Instant::now());
                }
                let members = list.sites.iter().filter(|one| one.name == site).flat_map(|one| &one.members);
                let awaited = members
                    .filter(|one| !one.problem.is_empty())
                    .map(|one| format!("; waiting for {}", display_name(one)));
                format!("Voters: {voters}{}", awaited.collect::<String>())
            }
            Err(error) => format!("Waiting for the cluster: {error}"),
        };
        if state != shown {
            eprint_line(&state);
            shown = state;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(CliError::general(
        "the switchover is not finished, and continues when it can; `kvorumctl site list` shows what it waits for. To reverse it, \
         promote the other site",
    ))
}

fn names(members: &[SiteMember], is_learner: bool) -> Vec<String> {
    members.iter().filter(|member| member.is_learner == is_learner).map(display_name).collect()
}

/// The name, or the id of a member that has not started.
pub(crate) fn display_name(member: &SiteMember) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

pub(crate) fn describe_problem(member: &SiteMember) -> Option<String> {
    let problem = if member.ignores_site { "has a --site that is ignored" } else { &member.problem };
    (!problem.is_empty()).then(|| format!("{} {problem}", display_name(member)))
}

/// `active`, `standby`, or nothing if the cluster has no active site, or the members have no site.
pub(crate) fn site_role(list: &SiteListResponse, site: &Site) -> &'static str {
    match site.name.as_str() {
        name if name.is_empty() || list.active.is_empty() => "",
        name if name == list.active => "active",
        _ => "standby",
    }
}

pub(crate) fn format_lag(micros: i64) -> String {
    if micros < 0 { "unknown".to_owned() } else { format!("{:.2} s", micros as f64 / 1e6) }
}

/// The sites that writes do not have to reach.
pub(crate) fn failover_sites(list: &SiteListResponse) -> impl Iterator<Item = &Site> {
    list.sites
        .iter()
        .filter(|site| site_role(list, site) == "standby" || list.is_switching && site.name == list.active)
}

/// A clause about one of those.
pub(crate) fn describe_failover_loss(site: &Site) -> String {
    let span = if site.lag_micros < 0 { "an unknown span".to_owned() } else { format_lag(site.lag_micros) };
    format!("a failover to {} would now lose {span} of writes", site.name)
}
