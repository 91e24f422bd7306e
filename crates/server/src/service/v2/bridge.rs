//! Requests of v2 clients for the tree that the bridge makes of v3 keys.

use std::sync::Arc;

use api::{ApiError, V2Reply, V2Writer};
use command::{Command, Effect, V2BridgeWriteResult};
use types::v2::{Get, Page, Timestamp, Write};
use v2bridge::{get_file, get_page};

use crate::member::Member;
use crate::memory::read_cost::ReadCost;
use crate::service::admission_control::try_reserve_response_memory;
use crate::service::error::{map_command_error, unexpected_outcome};
use crate::service::lease::random_lease_id;
use crate::service::v2::{V2ReadResult, v2_response_bytes};
use crate::state::replicated::ReplicatedState;
use crate::watch::v2_bridge::V2Bridge;

impl Member {
    /// Executes a v2 read on v3 keys.
    pub(crate) async fn bridged_get(&self, get: Get, page: Page) -> Result<V2ReadResult, ApiError> {
        let now = self.wall_time();
        let v2_bridge = Arc::clone(&self.node.v2_bridge);
        let layout = v2_bridge.key_layout().ok_or_else(unexpected_outcome)?;
        let file = backend::without_disk_reads(|| {
            let replicated = self.node.state.load();
            get_file(layout, &replicated.mvcc, &replicated.leases, &get.path, now)
        });
        let file = file.unwrap_or(Ok(None)).map_err(|error| self.handle_read_error(error))?;
        if let Some(event) = file.filter(|event| try_reserve_response_memory(event.node.memory_bytes())) {
            return Ok(Ok((event, false)));
        }
        // A directory has any size, and a file that is not cached needs the disk.
        let cost = ReadCost { is_uncertain: true, ..ReadCost::default() };
        let read = |state: &ReplicatedState,
                    (v2_bridge, get, page, now): &(Arc<V2Bridge>, Get, Page, Timestamp),
                    bytes_max| {
            let layout = v2_bridge.key_layout().expect("the layout does not change");
            get_page(layout, &state.mvcc, &state.leases, get, page, *now, bytes_max)
        };
        let found =
            self.read_with_admission(&(v2_bridge, get, page, now), cost, read, v2_response_bytes).await?;
        found.map_err(|error| self.handle_read_error(error))
    }

    /// Executes a v2 write on v3 keys; its expiry is absolute.
    pub(crate) async fn bridged_write(
        &self,
        writer: &V2Writer,
        write: Write,
        now: Timestamp,
    ) -> Result<V2Reply, ApiError> {
        let layout = self.node.v2_bridge.key_layout().ok_or_else(unexpected_outcome)?;
        let command =
            Command::BridgedV2 { prefix: layout.prefix().clone(), write, now, lease: random_lease_id() };
        let outcome = self.write_v2(writer, command).await?;
        let Effect::Bridged(V2BridgeWriteResult { result, .. }) = map_command_error(outcome.result)? else {
            return Err(unexpected_outcome());
        };
        Ok(self.build_v2_reply(result))
    }
}
