//! What a restore does to v2 clients that worked before it: their numbers can overflow, and they can be locked out.

use apply::StateMachine;
use stdx::shell_quote;
use types::V2_ANONYMOUS_ROLE;
use types::v2auth::GUEST;

use crate::{AuthState, BumpOptions, RestoreReport};

/// The example of a prefix whose clients send no password, without its first slash.
const FLANNEL_PATH: &str = "coreos.com/network";

/// What restored data has for v2's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct V2Content {
    has_keys: bool,
    has_own_auth: bool,
    /// What the role of the clients without a password opens.
    open_keys: OpenKeys,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenKeys {
    Nothing,
    Listed,
    Everything,
}

impl V2Content {
    pub(crate) fn of(machine: &StateMachine) -> Self {
        let has_own_auth = machine.v2_auth().is_enabled();
        let open_keys = if has_own_auth {
            let guest = machine.v2_auth().role(GUEST).unwrap_or_default().rights;
            let has_all = [&guest.read, &guest.write]
                .into_iter()
                .all(|patterns| patterns.iter().flatten().any(|pattern| pattern == "*" || pattern == "/*"));
            if has_all {
                OpenKeys::Everything
            } else if guest.is_empty() {
                OpenKeys::Nothing
            } else {
                OpenKeys::Listed
            }
        } else if machine.auth().permissions(V2_ANONYMOUS_ROLE).unwrap_or_default().is_empty() {
            OpenKeys::Nothing
        } else {
            OpenKeys::Listed
        };
        Self { has_keys: machine.v2().key_count() > 0, has_own_auth, open_keys }
    }

    fn lockout_note(self, has_v3_auth: bool, bridge_prefix: Option<&str>) -> Option<String> {
        // v2's own roles name paths, also with a bridge.
        let (cause, role, bridge_prefix) = match (self.has_own_auth, has_v3_auth) {
            (true, _) => ("v2 has its own authentication", GUEST, None),
            (false, true) => ("The authentication of v3 protects v2 too", V2_ANONYMOUS_ROLE, bridge_prefix),
            (false, false) => return None,
        };
        let effect = match self.open_keys {
            OpenKeys::Nothing => "will be locked out".to_owned(),
            OpenKeys::Listed => format!("can use only the keys that the role {role} opens"),
            OpenKeys::Everything => return None,
        };
        let flag = shell_quote(format!("--prefix={}{FLANNEL_PATH}", bridge_prefix.unwrap_or("/")));
        Some(format!(
            "{cause}, so v2 clients without a password {effect}. To open a prefix to them, such as Flannel's, run this when the \
             cluster serves: kvorumctl --user root user setup --anonymous {flag}"
        ))
    }
}

impl RestoreReport {
    /// The lines for an operator who has v2 clients. `bridge_prefix` is the member's `--v2-bridge-prefix`, which no backup
    /// records. `enables_auth` is whether the member has `--initial-root-password-file`.
    pub fn v2_notes(
        &self,
        bump: BumpOptions,
        bridge_prefix: Option<&str>,
        enables_auth: bool,
    ) -> Vec<String> {
        if !self.v2.has_keys && bridge_prefix.is_none() {
            return Vec::new();
        }
        let overflow = bump.uses_clock().then(|| {
            "The jump gives the index of v2 and the Raft term 13 digits, which breaks v2 clients that keep them in 32 bits, such as \
             some for Java and .NET. If you have those, restore every member with --no-clock --bump-revision=100000000."
                .to_owned()
        });
        let lockout = self.v2.lockout_note(self.auth == AuthState::On || enables_auth, bridge_prefix);
        overflow.into_iter().chain(lockout).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lockout_note_names_the_role_and_the_prefix_that_count() {
        const BRIDGE: Option<&str> = Some("/v2/");
        for (has_own_auth, has_v3_auth, open_keys, bridge, expected) in [
            (false, false, OpenKeys::Nothing, BRIDGE, None),
            (true, true, OpenKeys::Everything, None, None),
            (false, true, OpenKeys::Nothing, None, Some(("locked out", "=/coreos.com/network"))),
            (false, true, OpenKeys::Listed, BRIDGE, Some(("role v2-anonymous", "=/v2/coreos.com/network"))),
            (true, false, OpenKeys::Nothing, None, Some(("locked out", "=/coreos.com/network"))),
            (true, true, OpenKeys::Listed, BRIDGE, Some(("role guest", "=/coreos.com/network"))),
        ] {
            let content = V2Content { has_keys: true, has_own_auth, open_keys };
            let note = content.lockout_note(has_v3_auth, bridge);
            assert_eq!(note.is_some(), expected.is_some(), "{content:?}");
            if let Some((note, (effect, end))) = note.zip(expected) {
                assert!(note.contains(effect) && note.ends_with(end), "{note}");
            }
        }
    }
}
