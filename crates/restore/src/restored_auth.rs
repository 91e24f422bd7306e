//! The users in restored data that an operator must know of, because they take the place of those of the cluster.

use apply::StateMachine;
use types::v2auth::{GUEST, Rights};
use types::{ROOT, Secret, V2_ANONYMOUS_ROLE};

/// Which APIs have their authentication enabled. The users of v3 also protect v2, but not the other way round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuthState {
    /// Neither.
    #[default]
    Off,
    /// Only v2.
    OnlyV2,
    /// v3, and therefore both.
    On,
}

impl AuthState {
    pub(crate) fn of(machine: &StateMachine) -> Self {
        match (machine.auth().is_enabled(), machine.v2_auth().is_enabled()) {
            (true, _) => Self::On,
            (false, true) => Self::OnlyV2,
            (false, false) => Self::Off,
        }
    }

    /// A line for the report of a restore, unless both APIs are protected.
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Self::Off => Some(
                "Authentication is off in this backup. Without --initial-root-password-file, the restored cluster will serve v3 clients \
                 without a password, and v2 clients too.",
            ),
            Self::OnlyV2 => Some(
                "Authentication of v3 is off in this backup. Without --initial-root-password-file, the restored cluster will serve v3 \
                 clients without a password.",
            ),
            Self::On => None,
        }
    }
}

/// What the restored data says about root, and about clients without a password.
#[derive(Debug)]
pub struct RestoredAuth {
    /// The hash of root's password, if v3 has authentication. It is empty if root has no password.
    pub root_hash: Option<Secret>,
    /// The rights of v2's guest. They are empty unless v2 has its own authentication, because the role has no effect otherwise.
    pub guest_rights: Rights,
    /// Whether v2 has no authentication of its own, and [`V2_ANONYMOUS_ROLE`] has permissions.
    pub has_anonymous_permissions: bool,
}

impl RestoredAuth {
    pub(crate) fn of(machine: &StateMachine) -> Self {
        let (v2, v3) = (machine.v2_auth(), machine.auth());
        let root_hash = v3.is_enabled().then(|| {
            let hash = v3.password_hash(ROOT).ok().and_then(|(hash, _)| hash);
            Secret::new(hash.as_deref().unwrap_or_default())
        });
        let guest = v2.role(GUEST).filter(|_| v2.is_enabled());
        Self {
            root_hash,
            guest_rights: guest.map_or_default(|guest| guest.rights),
            has_anonymous_permissions: !v2.is_enabled()
                && v3.permissions(V2_ANONYMOUS_ROLE).is_ok_and(|permissions| !permissions.is_empty()),
        }
    }
}
