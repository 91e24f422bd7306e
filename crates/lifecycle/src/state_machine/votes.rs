//! Which members vote: publishes this member's site, and promotes it as a learner. With sites, the leader moves the votes
//! instead, by the rules of [`next_site_step`].
//!
//! INVARIANT: one survey or step is under way at a time, and a step of the leader follows a survey at once.

use std::time::{Duration, Instant};

use membership::{SiteStep, is_rejoined_member_id, next_site_step};
use types::{MemberId, MemberRecord, SiteSurvey};

use super::{Observation, RunAction};

/// The pause after a step that has failed, or a survey that has led to none.
const RETRY_INTERVAL: Duration = Duration::from_millis(150);
/// The pause between two surveys, unless the leader has votes to move.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct VoteMover {
    /// `None` while something is under way.
    due: Option<Instant>,
    survey_due: Instant,
    is_leader: bool,
    is_spread: bool,
    has_warned: bool,
}

impl VoteMover {
    pub(super) fn new(now: Instant) -> Self {
        Self { due: Some(now), survey_due: now, is_leader: false, is_spread: false, has_warned: false }
    }

    pub(super) fn tick(&mut self, now: Instant, seen: &Observation) -> Option<RunAction> {
        let (own, sites) = (&seen.own, &seen.own.sites);
        self.is_leader = seen.is_leader;
        self.is_spread = own.records().has_spread_voters;
        if seen.health.ignores_site && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "--site has no effect, because this voter would leave the active site with too few voters; correct the flag, or to \
                 rename the site, first restart all voters without it"
            );
        }
        self.due.filter(|due| now >= *due)?;
        let is_misplaced =
            |one: &MemberRecord| sites.site_of(one.id).is_some() && one.learner != sites.is_standby(one.id);
        let may_publish = seen.is_ready && own.has_leader() && !seen.health.ignores_site;
        let action = if now >= self.survey_due {
            RunAction::SurveySites
        } else if may_publish && sites.members.get(&own.member) != seen.site.as_ref() {
            RunAction::PublishSite
        } else if seen.is_leader && own.members.iter().any(is_misplaced) {
            RunAction::SurveySites
        } else if promotes_itself(seen) {
            RunAction::MoveVote(SiteStep::Promote(own.member))
        } else {
            return None;
        };
        self.due = None;
        Some(action)
    }

    pub(super) fn finish_survey(
        &mut self,
        now: Instant,
        survey: &SiteSurvey,
        me: MemberId,
    ) -> Option<RunAction> {
        debug_assert!(self.due.is_none(), "no survey was asked for");
        let step = next_site_step(survey, me)
            .filter(|step| self.is_leader && !(self.is_spread && matches!(step, SiteStep::Activate(_))));
        self.survey_due = now + SURVEY_INTERVAL;
        self.due = step.is_none().then_some(now + RETRY_INTERVAL);
        step.map(RunAction::MoveVote)
    }

    pub(super) fn finish_step(&mut self, now: Instant, has_succeeded: bool) {
        debug_assert!(self.due.is_none(), "no step was asked for");
        self.due = Some(if has_succeeded { now } else { now + RETRY_INTERVAL });
    }
}

/// Whether the voters are in several sites, of which none would survive a failure. `None` while there are too few to tell, as
/// during a replacement or after a recovery.
pub(super) fn are_voters_spread(own: &crate::MemberStatus) -> Option<bool> {
    const TOLERANT_VOTERS_MIN: usize = 3;
    if own.sites.active.is_some() {
        return Some(false);
    }
    let sites: Vec<_> = own.voters().map(|voter| own.sites.site_of(voter.id)).collect::<Option<_>>()?;
    let is_small = |site| sites.iter().filter(|other| *other == site).count() < TOLERANT_VOTERS_MIN;
    (sites.len() >= TOLERANT_VOTERS_MIN).then(|| sites.iter().all(is_small))
}

/// The leader checks that it has the log.
fn promotes_itself(Observation { own, site, health, is_ready, election, .. }: &Observation) -> bool {
    // A measurement of the lag takes two round trips, which between distant members would always be too much.
    let mut health = *health;
    health.lag = health.lag.map(|lag| if lag <= *election / 4 { Duration::ZERO } else { lag });
    // Before the cluster has recorded its sites, only a voter's replacement can have joined by itself with one.
    let is_left_to_leader = own.sites.active.is_some()
        || own.sites.site_of(own.member).is_some()
        || site.is_some() && !is_rejoined_member_id(own.member);
    own.rejoins
        && own.is_learner()
        && own.has_leader()
        && *is_ready
        && (!is_left_to_leader || own.records().has_spread_voters)
        && health.problem().is_none()
}
