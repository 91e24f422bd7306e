//! The components that the applier keeps current, and that requests and background tasks read.

use std::sync::Arc;

use transport::Transport;

use crate::auth::authenticator::Authenticator;
use crate::lease::lessor::LeaderLeases;
use crate::memory::MemoryState;
use crate::raft::content_hash::ContentHashes;
use crate::space::disk_state::DiskState;
use crate::space::quota_state::QuotaState;
use crate::state::leader_clock::LeaderClock;
use crate::state::replicated::ReplicatedStateCell;
use crate::state::status::SharedStatus;
use crate::watch::v2::V2Watches;
use crate::watch::v2_bridge::V2Bridge;

/// The applier's context and the node both dereference to this. They are separate types, because the node owns the Raft driver,
/// which can only start when the applier exists.
#[derive(Clone)]
pub(crate) struct Components {
    pub(crate) state: Arc<ReplicatedStateCell>,
    pub(crate) shared: Arc<SharedStatus>,
    pub(crate) disk: Arc<DiskState>,
    pub(crate) quota: Arc<QuotaState>,
    pub(crate) memory: Arc<MemoryState>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) v2_watches: Arc<V2Watches>,
    pub(crate) v2_bridge: Arc<V2Bridge>,
    pub(crate) leader_clock: Arc<LeaderClock>,
    pub(crate) leader_leases: Arc<LeaderLeases>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) content_hashes: Arc<ContentHashes>,
}
