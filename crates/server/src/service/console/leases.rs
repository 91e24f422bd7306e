//! Lists leases, and finds the locks and elections among their keys.
//!
//! A client of a lock or an election writes the key `NAME/ID`, in which the id of its lease is in hexadecimal.
//!
//! INVARIANT: a caller who may not read every attached key learns only of leases that have keys, and all of them readable.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{ApiError, Caller, LeaseOverview, LeaseSelection, LeaseSummary};
use auth::Permissions;
use bytes::Bytes;
use tokio::time::{Instant, timeout};
use types::{LeaseId, MemberId};

use crate::lease::forward::FORWARDED_IDS_MAX;
use crate::lease::lessor::{LeaseQuery, MISSING, RETRY};
use crate::member::Member;
use crate::service::admission_control::reserve_response_memory;

const FIRST_KEYS: usize = 5;
/// Other requests of this thread get a turn after so many leases.
const LEASES_PER_TURN: usize = 512;
/// The list does not wait longer for the remaining times.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The first locks by name, each with the number of its clients.
struct FirstLocks {
    clients: BTreeMap<Bytes, usize>,
    max: usize,
    has_more: bool,
}

impl FirstLocks {
    fn add_client(&mut self, name: &[u8]) {
        *self.clients.entry(Bytes::copy_from_slice(name)).or_default() += 1;
        if self.clients.len() > self.max {
            self.clients.pop_last();
            self.has_more = true;
        }
    }
}

/// The end of the keys with which this lease takes part in locks.
fn lock_suffix(id: LeaseId) -> String {
    format!("/{}{:x}", if id.0 < 0 { "-" } else { "" }, id.0.unsigned_abs())
}

impl Member {
    pub(super) async fn list_leases(
        &self,
        caller: &Caller,
        selection: LeaseSelection,
    ) -> Result<LeaseOverview, ApiError> {
        self.node.require_user(caller)?;
        let authorization = self.node.authorize(caller)?;
        let (state, may_read) =
            (self.node.state.load_full(), |key: &[u8]| authorization.permissions.can_read_key(key));
        let mut locks = FirstLocks { clients: BTreeMap::new(), max: selection.locks_max, has_more: false };
        // Each lease whose keys are all readable, and whether it has any.
        let (mut readable, mut is_partial) = (Vec::new(), false);
        for ids in state.leases.ids().chunks(LEASES_PER_TURN) {
            for id in ids.iter().filter(|id| selection.lease.is_none_or(|only| only == **id)) {
                let (suffix, mut has_keys, mut has_hidden) = (lock_suffix(*id), false, false);
                state.leases.visit_keys(*id, usize::MAX, |key| {
                    has_keys = true;
                    if !may_read(key) {
                        has_hidden = true;
                    } else if let Some(name) = key.strip_suffix(suffix.as_bytes())
                        && key.starts_with(&selection.lock_prefix)
                    {
                        locks.add_client(name);
                    }
                });
                is_partial |= has_hidden;
                readable.extend((!has_hidden).then_some((*id, has_keys)));
            }
            tokio::task::yield_now().await;
        }
        // The other leases were not examined.
        is_partial |= selection.lease.is_some() && !matches!(authorization.permissions, Permissions::All);
        readable.retain(|(_, has_keys)| *has_keys || !is_partial);

        let summarize = |(id, _): &(LeaseId, bool)| {
            let mut first_keys = Vec::new();
            // The lease may have got other keys meanwhile.
            state.leases.visit_keys(*id, FIRST_KEYS, |key| {
                first_keys.extend(may_read(key).then(|| Bytes::copy_from_slice(key)));
            });
            let (granted_ttl, key_count) = (state.leases.get(*id)?.ttl, state.leases.key_count(*id));
            Some(LeaseSummary { id: *id, ttl: None, granted_ttl, key_count, first_keys })
        };
        let mut leases: Vec<_> = readable.iter().take(selection.leases_max).filter_map(summarize).collect();
        let names = leases.iter().flat_map(|lease| &lease.first_keys).chain(locks.clients.keys());
        reserve_response_memory(2 * names.map(Bytes::len).sum::<usize>()).await?;
        if self.node.shared.leader() != MemberId(0) {
            drop(timeout(LEADER_TIMEOUT, self.add_times_left(&mut leases)).await);
        }
        Ok(LeaseOverview {
            leases,
            lease_count: readable.len(),
            is_partial,
            locks: locks.clients.into_iter().collect(),
            has_more_locks: locks.has_more,
        })
    }

    async fn add_times_left(&self, leases: &mut [LeaseSummary]) -> Result<(), ApiError> {
        for leases in leases.chunks_mut(FORWARDED_IDS_MAX) {
            let ids: Vec<LeaseId> = leases.iter().map(|lease| lease.id).collect();
            let times = self
                .query_leader_with_retry(LeaseQuery::TimeLeft, &ids, Instant::now() + LEADER_TIMEOUT)
                .await?;
            for (lease, left) in leases.iter_mut().zip(times) {
                lease.ttl = Some(left).filter(|left| ![MISSING, RETRY].contains(left));
            }
        }
        Ok(())
    }
}
