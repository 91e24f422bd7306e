//! Asks a peer for the `/version` of its peer port.

use std::time::Duration;

use transport::Transport;
use types::{Index, MemberHealth, MemberId};

/// The maximum length of an answer.
const ANSWER_BYTES_MAX: usize = 4096;

/// A member that is still starting has no figures.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PeerVersion {
    pub(crate) kvorum: Option<String>,
    /// The level that its version and its `--max-level` allow.
    pub(crate) kvorum_level: Option<u32>,
    pub(crate) supported_level: Option<u32>,
    pub(crate) applied: Option<Index>,
    pub(crate) unfit_to_vote: Option<bool>,
    pub(crate) health: Option<MemberHealth>,
    pub(crate) memory_capacity: Option<usize>,
    pub(crate) resident_bytes: Option<usize>,
    /// Whether it has a usable `--initial-root-password-file`.
    pub(crate) enables_auth: Option<bool>,
}

/// `None` without an answer within `time_max` and the round trips.
pub(crate) async fn query_peer_version(
    transport: &Transport,
    peer: MemberId,
    time_max: Duration,
) -> Option<PeerVersion> {
    let request = async { transport.get(peer, "/version").await?.read_to_end(ANSWER_BYTES_MAX).await };
    let answer = tokio::time::timeout(transport.with_round_trips(time_max), request).await.ok()?.ok()?;
    serde_json::from_slice(&answer).ok()
}
