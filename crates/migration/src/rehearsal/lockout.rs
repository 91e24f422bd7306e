//! Which clients lose access if only one API has users, for the rehearsal of a swap and for `config check`.
//!
//! etcd and Kvorum before 0.10.0 leave the other API open. So its clients may work there without a password, and not here.
//!
//! INVARIANT: the scripts that restart members recognize the warning by its start, `clients can be locked out`.

use types::v2auth::Rights;
use types::{Access, KeyRange, Permission, V2_ANONYMOUS_ROLE};

/// A message names at most so many permissions.
const LISTED_MAX: usize = 20;

/// The flags of a member that decide what v2 shares with v3.
#[derive(Clone, Debug, Default)]
pub struct V2Settings {
    /// `--enable-v2`.
    pub is_served: bool,
    /// `--v2-bridge-prefix`.
    pub bridge_prefix: Option<String>,
    /// `--require-v2-root`.
    pub requires_root: bool,
}

/// What a cluster's data says about the access of clients without a password.
#[derive(Clone, Debug, Default)]
pub struct StoredAccess {
    /// Whether v3 has authentication.
    pub has_v3_auth: bool,
    /// Whether v2 has authentication of its own.
    pub has_v2_auth: bool,
    /// Whether v2 has keys outside of the bridge.
    pub has_v2_keys: bool,
    /// The permissions of [`V2_ANONYMOUS_ROLE`].
    pub anonymous_permissions: Vec<Permission>,
    /// The rights of v2's guest, if they are known.
    pub guest_rights: Option<Rights>,
}

/// Keys that the users of one API protect against the clients of the other.
#[derive(Clone, Debug)]
pub struct Restriction {
    description: String,
    /// How to keep keys open. `None` if all are open already.
    advice: Option<String>,
}

impl Restriction {
    /// `None` if both APIs have users or neither has, or if there are no such keys.
    pub fn find(settings: &V2Settings, access: &StoredAccess) -> Option<Self> {
        let bridge = settings.bridge_prefix.as_deref();
        match (access.has_v3_auth, access.has_v2_auth) {
            _ if !settings.is_served => None,
            (true, false) if access.has_v2_keys || bridge.is_some() => {
                Some(Self::of_v2(bridge, &access.anonymous_permissions))
            }
            (false, true) if settings.requires_root => {
                Some(Self::of_bridged_keys(bridge?, access.guest_rights.as_ref()))
            }
            _ => None,
        }
    }

    fn of_v2(bridge: Option<&str>, anonymous: &[Permission]) -> Self {
        let open = join_permissions(anonymous.iter().map(describe_permission).collect());
        let bridged = bridge.map_or_default(|prefix| format!(", where PREFIX begins with {prefix:?}"));
        let add_role = if anonymous.is_empty() {
            format!("`kvorumctl role add {V2_ANONYMOUS_ROLE}` and ")
        } else {
            String::new()
        };
        Self {
            description: format!(
                "only v3 has authentication, so v2 clients need a v3 user too. Without a password, they have only the permissions of \
                 the role {V2_ANONYMOUS_ROLE}: {open}"
            ),
            advice: Some(format!(
                "run {add_role}`kvorumctl role grant-permission {V2_ANONYMOUS_ROLE} readwrite PREFIX --prefix` as root{bridged}"
            )),
        }
    }

    fn of_bridged_keys(prefix: &str, guest: Option<&Rights>) -> Self {
        let lists = guest.map(|guest| [("read", &guest.read), ("write", &guest.write)]);
        let has_all = |patterns: &Option<Vec<String>>| {
            patterns.iter().flatten().any(|pattern| pattern == "*" || pattern == "/*")
        };
        let is_all_open = lists.is_some_and(|lists| lists.into_iter().all(|(_, patterns)| has_all(patterns)));
        let open = lists.map_or_else(String::new, |lists| {
            let rights = lists.into_iter().flat_map(|(access, patterns)| {
                patterns.iter().flatten().map(move |pattern| format!("{access} on {pattern:?}"))
            });
            format!(": {}", join_permissions(rights.collect()))
        });
        Self {
            description: format!(
                "only v2 has authentication, so it protects the bridged keys too. On the keys below {prefix:?}, v3 clients have only \
                 the rights of v2's role guest{open}"
            ),
            advice: (!is_all_open)
                .then(|| "grant its path to that role, which opens it to v2 clients too".to_owned()),
        }
    }

    /// What applies, for a cluster that has it already.
    pub fn description(&self) -> &str {
        &self.description
    }

    /// The warning for a cluster that does not have it yet. `None` if no key closes.
    pub fn warning(&self) -> Option<String> {
        let (description, advice) = (&self.description, self.advice.as_ref()?);
        Some(format!(
            "clients can be locked out by this version: {description}. To keep a prefix open, first {advice}; \
             see docs/operations/upgrade.md#if-clients-can-be-locked-out"
        ))
    }
}

fn describe_permission(Permission { access, key, range_end }: &Permission) -> String {
    let access = match access {
        Access::Read => "read",
        Access::Write => "write",
        Access::ReadWrite => "readwrite",
    };
    let (start, end) = (String::from_utf8_lossy(key), String::from_utf8_lossy(range_end));
    if range_end.is_empty() {
        format!("{access} on the key {start:?}")
    } else if KeyRange::with_prefix(key.clone()).wire_end() == &range_end[..] {
        format!("{access} on the prefix {start:?}")
    } else if end == "\0" {
        format!("{access} on all keys from {start:?}")
    } else {
        format!("{access} on the keys from {start:?} to before {end:?}")
    }
}

fn join_permissions(mut texts: Vec<String>) -> String {
    let unlisted = texts.len().saturating_sub(LISTED_MAX);
    texts.truncate(LISTED_MAX);
    texts.extend((unlisted > 0).then(|| format!("and {unlisted} more")));
    if texts.is_empty() { "none".to_owned() } else { texts.join(", ") }
}
