//! What a leader remembers from one request of a member without data to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use membership::RejoinContext;
use types::MemberId;

use crate::MemberStatus;

/// A member that runs and hears no leader asks for votes within two election timeouts.
const SILENT_ELECTIONS: u32 = 3;
/// A learner that is silent for this long no longer keeps others from joining.
const LEARNER_SILENCE: Duration = Duration::from_secs(30);

/// The timers around [`RejoinContext::plan`].
#[derive(Debug, Default)]
pub struct JoinTracker {
    /// For each peer, the bytes received from it, and since when that has not changed without a connection.
    silence: BTreeMap<MemberId, (u64, Instant)>,
    /// See [`RejoinContext::vacated_urls`].
    pub vacated_urls: Vec<String>,
}

impl JoinTracker {
    /// The context for a request, without the flags and the connections. `disconnected` has the bytes received from each such
    /// peer. The caller takes those learners out of [`RejoinContext::joining`] that say that they do not promote themselves.
    pub fn context(
        &mut self,
        now: Instant,
        election: Duration,
        own: MemberStatus,
        disconnected: &BTreeMap<MemberId, u64>,
    ) -> RejoinContext {
        self.silence.retain(|id, (bytes, _)| disconnected.get(id) == Some(bytes));
        for (id, bytes) in disconnected {
            self.silence.entry(*id).or_insert((*bytes, now));
        }
        let silent_for = |span| -> BTreeSet<_> {
            self.silence.iter().filter(|(_, (_, since))| now - *since >= span).map(|(id, _)| *id).collect()
        };
        let (mut context, gone) = (RejoinContext::default(), silent_for(LEARNER_SILENCE));
        let learners = own.members.iter().filter(|member| member.learner).map(|learner| learner.id);
        context.joining =
            learners.filter(|id| !gone.contains(id) && own.sites.site_of(*id).is_none()).collect();
        context.silent = silent_for(SILENT_ELECTIONS * election);
        context.vacated_urls.clone_from(&self.vacated_urls);
        context.former_members = own.former_members().to_vec();
        context.members = own.members;
        context.sites = own.sites;
        context
    }
}
