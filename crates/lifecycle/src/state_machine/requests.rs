//! The requests of `kvorum recover` to a running member.
//!
//! INVARIANT: a plan is written only for a survey that was made after the operator's confirmation, and is never withdrawn.
//! INVARIANT: a member shows that it is recovering from before that survey on. So of two that survey each other, one sees it.

use std::time::{Duration, Instant};

use super::{Observation, RunAction};
use crate::Successor;
use crate::decision::Verdict;
use crate::recovery::{RecoveryAction, RecoveryRefusal, RecoveryRequest, Survey};

/// The pause before a request is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A request from before the start waits this long, because the members that seemed lost may be starting too.
pub(super) const START_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct RecoveryRequests {
    has_ticked: bool,
    /// The last request, and from when on it is due. That is `None` once it is answered.
    current: Option<(u64, Option<Instant>)>,
    /// The request whose survey is under way.
    surveyed: Option<RecoveryRequest>,
    is_confirmed: bool,
    logged: String,
}

impl RecoveryRequests {
    pub(super) fn is_recovering(&self) -> bool {
        self.is_confirmed
    }

    /// `sibling` is the other side of a split brain.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        seen: &Observation,
        sibling: &mut Option<Successor>,
    ) -> Option<RunAction> {
        let is_left_over = !std::mem::replace(&mut self.has_ticked, true);
        self.is_confirmed = seen
            .request
            .iter()
            .chain(&self.surveyed)
            .any(|request| request.action == RecoveryAction::Recover);
        let request = seen.request.as_ref().filter(|_| self.surveyed.is_none())?;
        if self.current.is_none_or(|(id, _)| id != request.id) {
            let is_delayed = is_left_over && request.action == RecoveryAction::Recover;
            self.current = Some((request.id, Some(if is_delayed { now + START_DELAY } else { now })));
            // Only a later contact counts: the other side may have given up its history too.
            sibling.take_if(|_| request.action == RecoveryAction::Rejoin);
        }
        // Until the log is replayed, the members and alarms are those of an earlier time.
        self.current?.1.filter(|due| now >= *due && seen.is_replayed)?;
        if seen.has_request_expired {
            self.fail(now, "it has expired; repeat the command".to_owned());
            return Some(RunAction::RemoveRequest);
        }
        if request.action == RecoveryAction::Rejoin {
            return sibling.take().map(|sibling| RunAction::Supersede(Verdict::Rejoining, sibling));
        }
        self.surveyed = Some(request.clone());
        Some(RunAction::Survey(request.id))
    }

    pub(super) fn finish_survey(&mut self, now: Instant, survey: Box<Survey>) -> Vec<RunAction> {
        let Some(request) = self.surveyed.take() else { return Vec::new() };
        debug_assert_eq!(request.id, survey.request, "one survey runs at a time");
        self.current = Some((request.id, None));
        let checked = survey.check(&request.lost).and_then(|roster| {
            request.no_clock.then(|| survey.check_exact_bump(request.revision_bump)).transpose()?;
            Ok(roster)
        });
        match (request.action, checked) {
            (RecoveryAction::Recover, Ok(roster)) => vec![RunAction::Recover(request, roster, survey)],
            // The other one gives up.
            (RecoveryAction::Recover, Err(refusal @ RecoveryRefusal::Concurrent(_))) => {
                self.fail(now, refusal.to_string());
                Vec::new()
            }
            (RecoveryAction::Recover, Err(refusal)) => {
                self.fail(now, refusal.to_string());
                let removal = (!refusal.may_pass()).then_some(RunAction::RemoveRequest);
                removal.into_iter().chain([RunAction::Reply(survey)]).collect()
            }
            _ => vec![RunAction::Reply(survey)],
        }
    }

    /// The request is tried again for as long as it exists.
    pub(super) fn fail(&mut self, now: Instant, reason: String) {
        self.surveyed = None;
        self.current = self.current.map(|(id, _)| (id, Some(now + RETRY_INTERVAL)));
        if reason != self.logged {
            tracing::warn!(reason, "the request of `kvorum recover` was not carried out");
            self.logged = reason;
        }
    }
}
