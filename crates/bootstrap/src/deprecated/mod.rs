//! Names of earlier releases.

pub(crate) mod guards;

pub use guards::*;
use members::InitialCluster;
use types::ClusterId;

use crate::{BootstrapConfig, BootstrapError, BootstrapParams, DiscoveryError};

#[deprecated(note = "use `BootstrapParams`")]
pub type Plan = BootstrapParams;
#[deprecated(note = "use `InitialClusterSource`")]
pub use crate::InitialClusterSource as Source;
#[deprecated(note = "use `BootstrapConfig`")]
pub type Beginning = BootstrapConfig;
#[deprecated(note = "use `create_or_join`")]
pub async fn begin(params: &BootstrapParams) -> Result<BootstrapConfig, BootstrapError> {
    crate::create_or_join(params).await
}
#[deprecated(note = "use `create_or_join_with_proxy`")]
pub async fn begin_with_proxy(
    params: &BootstrapParams,
    proxy: Option<&str>,
) -> Result<BootstrapConfig, BootstrapError> {
    crate::create_or_join_with_proxy(params, proxy).await
}
#[deprecated(note = "use `config_from_flags`")]
pub fn guess(params: &BootstrapParams) -> BootstrapConfig {
    crate::config_from_flags(params)
}
#[deprecated(note = "use `parse_initial_cluster`")]
pub fn listed(params: &BootstrapParams, list: &str) -> Result<InitialCluster, BootstrapError> {
    crate::parse_initial_cluster(params, list)
}
#[deprecated(note = "use `ReachablePeer`")]
pub type Neighbour = ReachablePeer;
#[deprecated(note = "use `reachable_peers`")]
pub async fn neighbours(params: &BootstrapParams) -> Vec<ReachablePeer> {
    crate::reachable_peers(params).await
}
#[deprecated(note = "use `check_cluster_id`")]
pub fn check_neighbours(neighbours: &[ReachablePeer], own: ClusterId) -> Result<(), BootstrapError> {
    crate::check_cluster_id(neighbours, own)
}
#[deprecated(note = "use `discovered_members`")]
pub async fn registered(url: &str, proxy: Option<&str>) -> Result<String, DiscoveryError> {
    crate::discovered_members(url, proxy).await
}

#[deprecated(note = "use `validate_params`")]
pub fn check(params: &BootstrapParams) -> Result<(), BootstrapError> {
    crate::validate_params(params)
}
