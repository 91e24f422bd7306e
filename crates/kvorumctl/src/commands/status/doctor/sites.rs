//! Whether the standby site could take over, and what a failover would lose.

use proto::kvorumpb::{SiteListResponse, SiteMember};

use super::{Finding, Severity};
use crate::commands::cluster::site::{
    describe_failover_loss, describe_problem, display_name, failover_sites,
};

/// The lag of a site from which it is bad, in microseconds.
const LAG_BAD: i64 = 10_000_000;

/// Nothing for a cluster without sites.
pub(super) fn check_sites(list: &SiteListResponse) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |level, text, hint| findings.push(Finding::of_cluster(level, "sites", text, hint));
    let names = |wanted: &dyn Fn(&str, &SiteMember) -> bool| {
        let members =
            list.sites.iter().flat_map(|site| site.members.iter().filter(|one| wanted(&site.name, one)));
        Some(members.map(display_name).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    };
    if let Some(names) = names(&|_, member| member.ignores_site) {
        let hint = "the active site would lose too many votes; correct the flag, or to rename the site, first restart all voters without it";
        add(Severity::Warning, format!("--site has no effect on {names}"), Some(hint));
    }
    if let Some(names) = names(&|site, member| site.is_empty() && member.is_learner) {
        add(
            Severity::Warning,
            format!("learners without a site, which refuse most requests: {names}"),
            Some("restart them with --site"),
        );
    }
    if let Some(names) = names(&|site, member| site.is_empty() && !member.is_learner && !member.ignores_site)
    {
        add(Severity::Warning, format!("voters without a site: {names}"), Some("restart them with --site"));
    } else if list.active.is_empty() && !list.sites.is_empty() {
        let hint = "correct a mistyped --site, or give one site all votes with `site promote`; voters that are meant to be spread out need no --site";
        add(Severity::Warning, "no site is active, because the voters are in several".to_owned(), Some(hint));
    }
    if list.is_switching {
        let hint =
            "it waits for all members of that site to be current; to reverse it, promote the other site";
        add(Severity::Warning, format!("the switchover to {} is not finished", list.active), Some(hint));
    }
    for site in failover_sites(list) {
        let level = if (0..LAG_BAD).contains(&site.lag_micros) { Severity::Note } else { Severity::Bad };
        add(level, format!("{} is the active site; {}", list.active, describe_failover_loss(site)), None);
    }
    for problem in list
        .sites
        .iter()
        .flat_map(|site| &site.members)
        .filter(|one| one.is_learner)
        .filter_map(describe_problem)
    {
        add(
            Severity::Warning,
            problem,
            Some(
                "its site cannot be promoted until it is current; check that it runs, its disk, and its network",
            ),
        );
    }
    if let Some(names) = names(&|_, member| member.may_bootstrap).filter(|_| list.sites.len() > 1) {
        let hint =
            "restart them with --initial-cluster-state=existing, and with both sites in --initial-cluster";
        add(
            Severity::Warning,
            format!("{names} could bootstrap a second cluster after the loss of their data"),
            Some(hint),
        );
    }
    findings
}
