//! Asks a peer for the `/version` of its peer port.

use serde_json::Value;
use transport::Transport;
use types::MemberId;

/// The maximum length of an answer.
const ANSWER_BYTES_MAX: usize = 4096;

pub(crate) async fn query_peer_version(transport: &Transport, peer: MemberId) -> Option<Value> {
    let answer = transport.get(peer, "/version").await.ok()?.read_to_end(ANSWER_BYTES_MAX).await.ok()?;
    serde_json::from_slice(&answer).ok()
}
