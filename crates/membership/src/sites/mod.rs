//! The rules of a switchover: whether a site may become the active one, and what the leader does next. They have no I/O.
//!
//! INVARIANT: a step depends only on the replicated state and on current answers, so any leader continues where another stopped.
//! INVARIANT: after every step, the voters that answer are a majority.

pub(crate) mod record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use types::{MemberId, MemberRecord, SiteName, SiteSurvey};

use crate::strict_reconfig::has_quorum;

/// What a leader does to give the votes to the active site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SiteStep {
    /// It makes its own site the active one, because there is none.
    Activate(SiteName),
    /// It makes this learner a voter.
    Promote(MemberId),
    /// It makes this voter a learner.
    Demote(MemberId),
    /// It transfers the leadership to this voter.
    Transfer(MemberId),
}

/// Why a site is not promoted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SiteRefusal {
    /// The member that was asked is not current.
    #[error(
        "this member lags, or cannot reach a leader, and a switchover needs both sites. If the active site is lost, keep clients away \
         from it, and run `kvorum recover` beside a member of the standby"
    )]
    NoLeader,
    /// No member has published a site.
    #[error("the cluster has no sites: upgrade all members, and start them with --site")]
    NoSites,
    /// The names of the known sites.
    #[error("no member is in this site; the sites are {0}")]
    UnknownSite(String),
    /// That voter would keep its vote.
    #[error("the voter {0} has no site: restart it with --site, or remove it")]
    VoterWithoutSite(String),
    /// A member of the site, and its problem.
    #[error("{0} {1}; all members of the site must be current, so wait for it, repair it, or remove it")]
    Unhealthy(String, String),
    /// The failures that the site would tolerate, and those that the voters do.
    #[error(
        "the site would tolerate fewer failures than the voters do now: {0} instead of {1}. Add members to it, or use \
         --accept-fewer-failures"
    )]
    FewerFailures(usize, usize),
    /// The hash of this member is missing.
    #[error(
        "{0} has given no hash of its data in time; check that it runs, and that its disk is not almost full"
    )]
    NoHash(String),
    /// The hash of this member is not the majority's.
    #[error("the data of {0} differs from that of the majority of the voters; replace that member")]
    Differs(String),
}

/// The next step of `leader`, if it can take one now.
pub fn next_site_step(survey: &SiteSurvey, leader: MemberId) -> Option<SiteStep> {
    let (sites, voters) = (&survey.sites, voters(survey));
    if sites.active.is_none() {
        let site = sites.site_of(leader)?;
        let own = voters.iter().filter(|voter| sites.site_of(voter.id) == Some(site)).count();
        let are_all_known = voters.iter().all(|voter| sites.site_of(voter.id).is_some());
        return (are_all_known && are_enough_voters(own, voters.len()))
            .then(|| SiteStep::Activate(site.clone()));
    }
    let target = survey.members_of(sites.active.as_ref());
    let healthy = target.iter().filter(|member| survey.problem_of(member.id).is_none());
    let (ready, successors): (Vec<&MemberRecord>, Vec<_>) =
        healthy.copied().partition(|member| member.learner);
    let answers = |member: &MemberRecord| survey.health.contains_key(&member.id);
    let surplus = voters.iter().filter(|voter| voters.len() > target.len() && sites.is_standby(voter.id));
    let demoted = surplus.min_by_key(|voter| (voter.id == leader, answers(voter)));
    let has_majority = has_quorum(successors.len(), voters.len());
    if sites.is_standby(leader) && (has_majority || demoted.is_some_and(|voter| voter.id == leader)) {
        let best =
            successors.iter().max_by_key(|voter| survey.health.get(&voter.id).map(|health| health.applied));
        return best.map(|voter| SiteStep::Transfer(voter.id));
    }
    if let Some(demoted) = demoted {
        let left = voters.iter().filter(|voter| voter.id != demoted.id && answers(voter)).count();
        if has_quorum(left, voters.len() - 1) {
            return Some(SiteStep::Demote(demoted.id));
        }
    }
    let may_promote = !survey.is_switching() || ready.len() + successors.len() == target.len();
    ready.first().filter(|_| may_promote).map(|learner| SiteStep::Promote(learner.id))
}

/// Whether `site` may become the active site, as far as that does not depend on hashes.
pub fn check_site_promotion(
    survey: &SiteSurvey,
    site: &SiteName,
    accepts_fewer_failures: bool,
) -> Result<(), SiteRefusal> {
    let (target, voters) = (survey.members_of(Some(site)), voters(survey));
    if target.is_empty() {
        let known: BTreeSet<_> = survey.sites.members.values().map(|site| site.name.to_string()).collect();
        let known = Vec::from_iter(known).join(", ");
        return Err(if known.is_empty() { SiteRefusal::NoSites } else { SiteRefusal::UnknownSite(known) });
    }
    if let Some(voter) = voters.iter().find(|voter| survey.sites.site_of(voter.id).is_none()) {
        return Err(SiteRefusal::VoterWithoutSite(name(voter)));
    }
    if let Some((member, problem)) = target.iter().find_map(|one| Some((one, survey.problem_of(one.id)?))) {
        return Err(SiteRefusal::Unhealthy(name(member), problem));
    }
    let (then, now) = (tolerated_failures(target.len()), tolerated_failures(voters.len()));
    if then < now && !accepts_fewer_failures { Err(SiteRefusal::FewerFailures(then, now)) } else { Ok(()) }
}

/// Whether every member of `site` has the content hash that a majority of the voters has.
pub fn check_site_hashes(
    survey: &SiteSurvey,
    site: &SiteName,
    hashes: &BTreeMap<MemberId, u64>,
) -> Result<(), SiteRefusal> {
    let voters = voters(survey);
    let no_hash = |member| SiteRefusal::NoHash(name(member));
    for member in survey.members_of(Some(site)) {
        let own = hashes.get(&member.id).ok_or_else(|| no_hash(member))?;
        let agreeing = voters.iter().filter(|voter| hashes.get(&voter.id) == Some(own)).count();
        let missing: Vec<_> = voters.iter().filter(|voter| !hashes.contains_key(&voter.id)).collect();
        if !has_quorum(agreeing + missing.len(), voters.len()) {
            return Err(SiteRefusal::Differs(name(member)));
        }
        if let Some(voter) = missing.first().filter(|_| !has_quorum(agreeing, voters.len())) {
            return Err(no_hash(voter));
        }
    }
    Ok(())
}

fn voters(survey: &SiteSurvey) -> Vec<&MemberRecord> {
    survey.members.iter().filter(|member| !member.learner).collect()
}

/// Whether flags alone may reduce the voters to `left`. A cluster that survives a failure must still do so.
fn are_enough_voters(left: usize, voters: usize) -> bool {
    tolerated_failures(left) >= tolerated_failures(voters).min(1)
}

fn tolerated_failures(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

fn name(member: &MemberRecord) -> String {
    if member.is_started() { member.name.clone() } else { member.id.to_string() }
}
