//! Requests of v2 clients for the tree that the bridge makes of v3 keys.

use std::sync::Arc;

use api::{Consistency, Fault, V2Reply};
use bridge::{get, get_file};
use command::{Bridged, Command, Effect};
use types::v2::{Get, Timestamp, Write};

use crate::member::Member;
use crate::metrics::operations;
use crate::service::admit::try_reserve;
use crate::service::error::{done, odd};
use crate::service::lease::some_id;
use crate::service::read_cost::ReadCost;
use crate::service::v2::result_bytes;
use crate::state::replicated::ReplicatedState;
use crate::watch::v2_bridge::Bridging;

impl Member {
    /// Executes a v2 read on v3 keys.
    pub(crate) async fn bridged_get(&self, get: Get, consistency: Consistency) -> Result<V2Reply, Fault> {
        self.linearize(consistency).await?;
        let now = self.now();
        let bridging = Arc::clone(&self.core.bridging);
        let layout = bridging.layout().ok_or_else(odd)?;
        let file = {
            let replicated = self.core.state.load();
            get_file(layout, &replicated.mvcc, &replicated.leases, &get.path, now)
        };
        let recursive = get.recursive;
        let file = file.map_err(|error| self.unreadable(error))?;
        let result = if let Some(event) = file.filter(|event| try_reserve(event.node.memory_bytes())) {
            Ok(event)
        } else {
            // A directory has any size.
            let cost = ReadCost { is_uncertain: true, ..ReadCost::default() };
            let read = |state: &ReplicatedState,
                        (bridging, get, now): &(Arc<Bridging>, Get, Timestamp),
                        bytes_max| {
                let layout = bridging.layout().expect("the layout does not change");
                self::get(layout, &state.mvcc, &state.leases, get, *now, bytes_max)
            };
            let found = self.read_admitted(&(bridging, get, now), cost, read, result_bytes).await?;
            found.map_err(|error| self.unreadable(error))?
        };
        self.core.shared.counts.read(result.is_ok());
        self.metrics.operations.v2_read(recursive, result.is_ok());
        Ok(self.v2_reply(result.map(Arc::new)))
    }

    /// Executes a v2 write on v3 keys; its expiry is absolute.
    pub(crate) async fn bridged_write(&self, write: Write, now: Timestamp) -> Result<V2Reply, Fault> {
        let layout = self.core.bridging.layout().ok_or_else(odd)?;
        let action = operations::action_of(&write);
        let command = Command::BridgedV2 { prefix: layout.prefix().clone(), write, now, lease: some_id() };
        let outcome = self.write(command).await?;
        let Effect::Bridged(Bridged { result, .. }) = done(outcome.result)? else { return Err(odd()) };
        if result.is_err() {
            self.metrics.operations.v2_refused(action);
            self.core.shared.counts.refused(action);
        }
        Ok(self.v2_reply(result))
    }
}
