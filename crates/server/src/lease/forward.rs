//! Sends the queries of this member's clients about leases to the leader, many in one request.

use std::sync::Arc;

use api::ApiError;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use transport::Transport;
use types::{LeaseId, MemberId};

use crate::lease::lessor::LeaseQuery;
use crate::state::status::SharedStatus;

/// The maximum number of leases in one query to another member.
pub(crate) const FORWARDED_IDS_MAX: usize = 16_384;
/// Leases that wait to be sent to the leader; more are rejected as too many requests.
const WAITING_IDS_MAX: usize = 1 << 20;
/// Queries of one kind in flight at once. What arrives meanwhile is part of the next one.
const REQUESTS_MAX: usize = 2;

/// Sends the queries of this member's clients to the leader.
pub(crate) struct LeaseForwarder {
    transport: Arc<Transport>,
    shared: Arc<SharedStatus>,
    handle: Handle,
    /// By [`LeaseQuery`].
    waiting: [Mutex<PendingQueries>; 3],
}

/// The number of leases in a client's query, and where the answers go.
type QueryWaiter = (usize, oneshot::Sender<Vec<i64>>);

#[derive(Default)]
struct PendingQueries {
    ids: Vec<LeaseId>,
    /// The queries that they belong to, in order.
    queries: Vec<QueryWaiter>,
    requests: usize,
}

impl LeaseForwarder {
    pub(crate) fn new(transport: Arc<Transport>, shared: Arc<SharedStatus>, handle: Handle) -> Self {
        Self { transport, shared, handle, waiting: Default::default() }
    }

    /// Asks the leader about up to [`FORWARDED_IDS_MAX`] leases, together with those of other clients. `None` if it did
    /// not answer; it may have renewed them nevertheless.
    pub(crate) async fn query_leader(
        self: &Arc<Self>,
        query: LeaseQuery,
        ids: &[LeaseId],
    ) -> Result<Option<Vec<i64>>, ApiError> {
        debug_assert!(ids.len() <= FORWARDED_IDS_MAX, "the question is too long");
        let (reply, answers) = oneshot::channel();
        let starts = {
            let mut waiting = self.waiting[query as usize].lock();
            if waiting.ids.len() + ids.len() > WAITING_IDS_MAX {
                return Err(ApiError::TooManyRequests);
            }
            waiting.ids.extend_from_slice(ids);
            waiting.queries.push((ids.len(), reply));
            let starts = waiting.requests < REQUESTS_MAX;
            waiting.requests += usize::from(starts);
            starts
        };
        if starts {
            self.handle.spawn(Arc::clone(self).send_pending_queries(query));
        }
        Ok(answers.await.ok())
    }

    async fn send_to_leader(&self, query: LeaseQuery, ids: &[LeaseId]) -> Option<Vec<i64>> {
        let leader = self.shared.leader();
        if leader == MemberId(0) {
            return None;
        }
        let request = self.transport.query_peer(leader, encode_query(query, ids));
        let answer = tokio::select! {
            answer = request => answer,
            () = self.shared.wait_for_leader_change(leader) => return None,
            _ = self.shared.wait_stop_reason() => return None,
        };
        match answer {
            Ok(answer) => decode_answers(&answer).filter(|answers| answers.len() == ids.len()),
            Err(error) => {
                tracing::debug!(%leader, %error, "the leader did not answer a question about leases");
                None
            }
        }
    }

    /// Sends queries until none are waiting.
    async fn send_pending_queries(self: Arc<Self>, query: LeaseQuery) {
        loop {
            let (ids, queries) = {
                let mut waiting = self.waiting[query as usize].lock();
                let (ids, queries) = waiting.take_batch();
                if queries.is_empty() {
                    waiting.requests -= 1;
                    return;
                }
                (ids, queries)
            };
            // If this fails, the dropped channels notify the clients.
            let Some(answers) = self.send_to_leader(query, &ids).await else { continue };
            let mut rest = answers.as_slice();
            for (count, reply) in queries {
                let (own, others) = rest.split_at(count.min(rest.len()));
                // The client may be gone.
                let _ = reply.send(own.to_vec());
                rest = others;
            }
        }
    }
}

impl PendingQueries {
    /// Takes as many leases as fit into one query.
    fn take_batch(&mut self) -> (Vec<LeaseId>, Vec<QueryWaiter>) {
        let mut count = 0;
        let fits = |(own, _): &&(usize, _)| {
            count += own;
            count <= FORWARDED_IDS_MAX
        };
        let queries = self.queries.iter().take_while(fits).count();
        let queries: Vec<_> = self.queries.drain(..queries).collect();
        let ids: usize = queries.iter().map(|(own, _)| own).sum();
        (self.ids.drain(..ids).collect(), queries)
    }
}

// docs/FORMATS.md describes these formats.

fn encode_query(query: LeaseQuery, ids: &[LeaseId]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + 8 * ids.len());
    bytes.put_u8(match query {
        LeaseQuery::KeepAlive => 1,
        LeaseQuery::TimeLeft => 2,
        LeaseQuery::UnappliedGrant => 3,
    });
    for id in ids {
        bytes.put_i64(id.0);
    }
    bytes.freeze()
}

pub(crate) fn decode_query(mut bytes: Bytes) -> Option<(LeaseQuery, Vec<LeaseId>)> {
    let query = match bytes.try_get_u8().ok()? {
        1 => LeaseQuery::KeepAlive,
        2 => LeaseQuery::TimeLeft,
        3 => LeaseQuery::UnappliedGrant,
        _ => return None,
    };
    let ids: Vec<LeaseId> = decode_answers(&bytes)?.into_iter().map(LeaseId).collect();
    (ids.len() <= FORWARDED_IDS_MAX).then_some((query, ids))
}

pub(crate) fn encode_answers(answers: &[i64]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 * answers.len());
    for answer in answers {
        bytes.put_i64(*answer);
    }
    bytes.freeze()
}

fn decode_answers(bytes: &[u8]) -> Option<Vec<i64>> {
    let (words, rest) = bytes.as_chunks::<8>();
    rest.is_empty().then(|| words.iter().map(|word| i64::from_be_bytes(*word)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_queries_and_answers_round_trip() {
        let ids = [LeaseId(1), LeaseId(i64::MIN), LeaseId(-1)];
        for query in [LeaseQuery::KeepAlive, LeaseQuery::TimeLeft, LeaseQuery::UnappliedGrant] {
            assert_eq!(decode_query(encode_query(query, &ids)), Some((query, ids.to_vec())));
        }
        let answers = [3, -1, i64::MAX];
        assert_eq!(decode_answers(&encode_answers(&answers)), Some(answers.to_vec()));
        let good = encode_query(LeaseQuery::KeepAlive, &ids);
        for cut in (0..good.len()).filter(|cut| cut % 8 != 1) {
            assert_eq!(decode_query(good.slice(..cut)), None, "cut to {cut}");
        }
        assert_eq!(decode_query(Bytes::from_static(&[4])), None);
        let too_many = vec![LeaseId(1); FORWARDED_IDS_MAX + 1];
        assert_eq!(decode_query(encode_query(LeaseQuery::KeepAlive, &too_many)), None);
    }

    #[test]
    fn batches_respect_limit_without_splitting_queries() {
        let mut waiting = PendingQueries::default();
        for count in [10_000, 6_384, 1] {
            waiting.ids.extend(vec![LeaseId(count as i64); count]);
            waiting.queries.push((count, oneshot::channel().0));
        }
        let (ids, queries) = waiting.take_batch();
        assert_eq!((ids.len(), queries.len()), (FORWARDED_IDS_MAX, 2));
        let (ids, queries) = waiting.take_batch();
        assert_eq!((ids, queries.len()), (vec![LeaseId(1)], 1));
        assert_eq!(waiting.take_batch().1.len(), 0);
    }
}
