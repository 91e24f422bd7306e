//! The v2 bridge (`--v2-bridge-prefix`): serves v2 requests from v3 keys.
//!
//! The prefix is a setting of this member, but every command contains it, so that applying never depends on a
//! setting: the proposing member decides. A member warns if others use a different prefix.

use std::sync::{Arc, Once};

use command::{Effect, Outcome, V2BridgeWriteResult};
use mvcc::{Changes, ReadError};
use stdx::Clock;
use types::v2::{Action, Event, Get, Timestamp};
use v2bridge::{EventBuilder, Layout};

use crate::state::replicated::ReplicatedState;

/// The configuration of the v2 bridge on this member.
pub(crate) struct V2Bridge {
    key_layout: Option<Layout>,
    clock: Arc<dyn Clock>,
    warned: Once,
}

impl V2Bridge {
    /// With a prefix, v2 shows the v3 keys below it; without one, it shows its own keyspace.
    pub(crate) fn new(prefix: Option<&str>, clock: Arc<dyn Clock>) -> Self {
        let key_layout = prefix.map(|prefix| Layout::new(prefix.as_bytes().to_vec().into()));
        Self { key_layout, clock, warned: Once::new() }
    }

    /// How v2 nodes are mapped to v3 keys, if the bridge is enabled.
    pub(crate) fn key_layout(&self) -> Option<&Layout> {
        self.key_layout.as_ref()
    }

    /// Logs that the bridge is enabled. Warns if v2's own keyspace, which the bridge hides, contains data.
    pub(crate) fn log_startup_notice(&self, replicated: &ReplicatedState) {
        let Some(layout) = &self.key_layout else { return };
        let prefix = layout.prefix().escape_ascii().to_string();
        let root = Get { path: types::v2::Path::clean("/"), recursive: false, sorted: false };
        let is_empty =
            replicated.v2.get(&root, self.wall_time()).is_ok_and(|event| event.node.nodes.is_empty());
        if is_empty {
            tracing::info!(prefix, "v2 shows the v3 keys below a prefix");
        } else {
            tracing::warn!(
                prefix,
                "v2 shows the v3 keys below a prefix; the existing data in v2's own keyspace is kept, but hidden: \
                 copy it with 'kvorumctl migrate' from a member without --v2-bridge-prefix"
            );
        }
    }

    /// Passes the v2 events of changes that were just published to `notify`, if `wanted` is true for them.
    pub(crate) fn emit_events(
        &self,
        replicated: &ReplicatedState,
        changes: &Changes,
        wanted: &dyn Fn(&Event) -> bool,
        notify: &mut dyn FnMut(&[Arc<Event>]),
    ) -> Result<(), ReadError> {
        let Some(builder) = self.event_builder(replicated) else { return Ok(()) };
        builder.events(changes, wanted, notify)
    }

    pub(crate) fn event_builder<'a>(&'a self, replicated: &'a ReplicatedState) -> Option<EventBuilder<'a>> {
        let layout = self.key_layout.as_ref()?;
        Some(EventBuilder {
            layout,
            mvcc: &replicated.mvcc,
            leases: &replicated.leases,
            now: self.wall_time(),
        })
    }

    /// Warns once if another member uses a different prefix.
    pub(crate) fn warn_on_prefix_mismatch(&self, outcome: &Outcome) {
        let here = self.key_layout.as_ref().map(Layout::prefix);
        let there = match &outcome.result {
            Ok(Effect::Bridged(V2BridgeWriteResult { prefix, .. })) => Some(prefix),
            Ok(Effect::V2(Ok(events))) if events.iter().any(|event| event.action != Action::Expire) => None,
            _ => return,
        };
        if here != there {
            let name = |prefix: Option<&bytes::Bytes>| {
                prefix.map_or("none".to_owned(), |prefix| prefix.escape_ascii().to_string())
            };
            self.warned.call_once(|| {
                tracing::warn!(
                    here = name(here), there = name(there),
                    "members have different values of --v2-bridge-prefix, so v2 clients see different keys on each; \
                     use the same value on all members"
                );
            });
        }
    }

    fn wall_time(&self) -> Timestamp {
        Timestamp(self.clock.wall_ns())
    }
}
