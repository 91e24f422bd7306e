//! The users in restored data that an operator must know of, because they take the place of those of the cluster.

use apply::StateMachine;
use types::v2auth::{GUEST, Rights};
use types::{ROOT, Secret};

/// What the restored data says about the APIs that have authentication.
#[derive(Debug)]
#[non_exhaustive]
pub struct RestoredAuth {
    /// The name of each such API, with the hash of its root's password. That is empty if root has no password.
    pub root_hashes: Vec<(&'static str, Secret)>,
    /// The rights of v2's guest. They are empty while v2 has no authentication, because the role has no effect then.
    pub guest_rights: Rights,
}

impl RestoredAuth {
    pub(crate) fn of(machine: &StateMachine) -> Self {
        let (v2, v3) = (machine.v2_auth(), machine.auth());
        let hashes = [
            ("v2", v2.is_enabled(), v2.password_hash(ROOT)),
            ("v3", v3.is_enabled(), v3.password_hash(ROOT).ok().and_then(|(hash, _)| hash)),
        ];
        let root_hashes = hashes
            .into_iter()
            .filter(|(_, is_enabled, _)| *is_enabled)
            .map(|(api, _, hash)| (api, Secret::new(hash.as_deref().unwrap_or_default())))
            .collect();
        let guest = v2.role(GUEST).filter(|_| v2.is_enabled());
        Self { root_hashes, guest_rights: guest.map(|guest| guest.rights).unwrap_or_default() }
    }
}
