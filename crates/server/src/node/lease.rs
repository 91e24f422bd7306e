//! Answers queries about leases as the leader.
//!
//! INVARIANT: an answer was true after the query arrived: the leadership was confirmed in between.
//! INVARIANT: no answer waits until entries are applied. If they concern a lease, its query has to be repeated.

use std::time::Duration;

use bytes::Bytes;
use command::{Checkpoint, Command};
use lease::LeaseRef;
use raft_node::ProposalKind;
use tokio::time::timeout;
use types::{LeaseId, MemberId};

use crate::lease::forward::{decode_query, encode_answers};
use crate::lease::lessor::LeaseQuery;
use crate::node::Node;
use crate::state::ticket::{ConfirmedLeader, WriteTicket};

/// Answers as the leader `me`, once `confirmation` is ready. `None` if this member is not the leader, or not ready yet.
pub(crate) async fn answer_as_leader<E>(
    node: &Node,
    me: MemberId,
    (query, ids): (LeaseQuery, &[LeaseId]),
    confirmation: impl Future<Output = Result<ConfirmedLeader, E>>,
) -> Result<Option<Vec<i64>>, E> {
    let _waiting = node.leader_leases.register_query(query, ids);
    let (term, leader) = confirmation.await?;
    if leader != me {
        return Ok(None);
    }
    let mut checkpointed = Vec::new();
    let answers = node.leader_leases.answer_query(query, term, ids, &node.state.load(), &mut checkpointed);
    if !checkpointed.is_empty() {
        // It is in the log at once or never. There, `lease::Backlog` keeps repeated renewals from proposing another one.
        node.propose_background(
            &reset_checkpoints_command(&checkpointed),
            ProposalKind::UrgentChore(term),
            WriteTicket::without_reply(),
        );
    }
    Ok(answers)
}

/// Returns the command that resets checkpoints.
fn reset_checkpoints_command(leases: &[LeaseRef]) -> Command {
    let reset = |lease: &LeaseRef| Checkpoint { id: lease.id, born: lease.born, remaining: 0 };
    Command::CheckpointLeases(leases.iter().map(reset).collect())
}

/// A leader that is not confirmed within this time does not answer.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers a query of another member. `None` if it is not valid, or if this member is not confirmed as the leader.
pub(crate) async fn answer_peer_query(node: &Node, me: MemberId, query: Bytes) -> Option<Bytes> {
    let (query, ids) = decode_query(query)?;
    let confirmation = async {
        timeout(node.transport.with_round_trips(READ_INDEX_TIMEOUT), node.confirm_leader())
            .await
            .ok()
            .and_then(Result::ok)
            .flatten()
            .ok_or(())
    };
    let answers = answer_as_leader(node, me, (query, &ids), confirmation).await.ok()??;
    Some(encode_answers(&answers))
}
