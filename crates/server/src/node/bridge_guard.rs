//! While only v2 has users, they guard the keys that the bridge shows against the clients of v3: see
//! [`apply::V2Users::bridge_permissions`]. The bridge is a setting of this member, so a write carries its prefix into the log.

use std::sync::Once;

use api::Caller;
use apply::{GuestRights, V2Users};
use auth::Permissions;
use types::v2_access::Principal;
use v2bridge::Layout;

use crate::node::Node;
use crate::state::replicated::ReplicatedState;

/// The rights of v2's guest for the checks of this member.
#[derive(Default)]
pub(crate) struct GuestRightsCache {
    pub(super) rights: GuestRights,
    warning: Once,
}

impl Node {
    /// The users that count in v2 in this state.
    pub(crate) fn v2_users<'a>(&'a self, state: &'a ReplicatedState) -> V2Users<'a> {
        V2Users::new(&state.auth, &state.v2_auth, self.v2_bridge.key_layout())
    }

    /// The bridge, if its keys are guarded whenever only v2 has users. This member may not know of that yet.
    pub(crate) fn guardable_bridge(&self) -> Option<&Layout> {
        self.v2_bridge.key_layout().filter(|_| self.config.auth.require_v2_root)
    }

    /// The bridge, if its keys are guarded.
    pub(crate) fn guarded_bridge(&self) -> Option<&Layout> {
        self.v2_bridge.key_layout().filter(|_| self.requires_v2_root())
    }

    /// The permissions of a v3 client while the bridged keys are guarded.
    pub(crate) fn bridge_permissions(&self, caller: &Caller) -> Option<Permissions> {
        self.guarded_bridge()?;
        self.log_bridge_guard();
        let (state, guest) = (self.state.load(), &self.guest_rights.rights);
        Some(self.v2_users(&state).bridge_permissions(&certified_principal(caller), guest))
    }

    /// Warns once, at the first request of a v3 client that the guard concerns.
    pub(crate) fn log_bridge_guard(&self) {
        if let Some(layout) = self.guarded_bridge() {
            self.guest_rights.warning.call_once(|| {
                tracing::warn!(
                    prefix = %layout.prefix().escape_ascii(),
                    "only v2 has users, so v3 clients have the rights of v2's role guest on the bridged keys"
                );
            });
        }
    }
}

/// Who a v3 client is in v2, by its certificate.
pub(crate) fn certified_principal(caller: &Caller) -> Principal {
    caller.peer_name.as_ref().map_or(Principal::Guest, |name| Principal::Certificate(name.to_string()))
}
