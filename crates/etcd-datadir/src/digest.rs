//! A summary of imported data, by which the members of an etcd cluster compare their directories.
//!
//! INVARIANT: healthy members have equal digests at the same entry. So it leaves out what etcd lets differ: the progress
//! of compactions, remaining TTLs, password hashes (each member of 3.4 draws its own salt, and keeps it after an upgrade),
//! the auth revision (restarts before 3.4.8 raise it), the order of permissions, alarms, and v2 indexes and events.

use apply::{ApplyError, StateMachine};
use auth::Auth;
use serde::{Deserialize, Serialize};
use stdx::Sha256;
use types::Permission;

use crate::DirImportError;
use crate::v2_tree::to_utf8_like_go;
use crate::v2_users::V2AuthTree;

/// Each member raises the TTL of a lease to 1.5 times its own election timeout, which is at most 50 s. Shorter TTLs than
/// this, in seconds, count as equal.
const LEASE_TTL_FLOOR: i64 = 75;

/// The state at one entry of etcd's log: keys with their history, leases, users, roles, and the v2 tree with its users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    revision: u64,
    compacted: u64,
    keys: CountAndHash,
    leases: CountAndHash,
    auth: CountAndHash,
    v2: CountAndHash,
    v2_auth: CountAndHash,
}

/// The number of items of one kind, and their hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CountAndHash {
    count: u64,
    hash: u32,
}

#[derive(Default)]
struct Hasher {
    count: u64,
    state: Sha256,
}

impl StateDigest {
    pub(crate) fn compute(
        machine: &StateMachine,
        auth: &Auth,
        users: &V2AuthTree,
    ) -> Result<Self, DirImportError> {
        let (mvcc, store) = (machine.mvcc(), machine.store());
        // This includes the lease of each key.
        let hash = mvcc::hash_visible_versions(&store.snapshot())
            .map_err(|error| ApplyError::Mvcc { index: machine.position().index, source: error.into() })?;
        let mut leases = Hasher::default();
        for (id, terms) in machine.leases().list() {
            leases.add_item(&[&id.0.to_be_bytes(), &terms.ttl.max(LEASE_TTL_FLOOR).to_be_bytes()]);
        }
        let mut v2 = Hasher::default();
        v2store::for_each_node(store, &mut |path, expiration, value| {
            let expiration = expiration.map_or(0, |at| at.0).to_be_bytes();
            let text = to_utf8_like_go(value.unwrap_or_default());
            v2.add_item(&[path.as_bytes(), &expiration, &[u8::from(value.is_some())], text.as_bytes()]);
        })?;
        let mut v2_auth = Hasher::default();
        for (path, value) in users.nodes() {
            v2_auth.add_fields(&[path.as_bytes(), value.as_bytes()]);
            v2_auth.count += u64::from(path.starts_with("/users/") || path.starts_with("/roles/"));
        }
        Ok(Self {
            revision: mvcc.revision().0,
            compacted: mvcc.compacted_revision().0,
            keys: CountAndHash { count: mvcc.key_count(), hash },
            leases: leases.finish(),
            auth: hash_auth(auth),
            v2: v2.finish(),
            v2_auth: v2_auth.finish(),
        })
    }

    /// A text for each part that differs, with this digest's side first. Empty if the digests are equal.
    pub fn differences(&self, other: &Self) -> Vec<String> {
        let mut texts = Vec::new();
        let keys = |of: &Self| format!("{} at revision {}", of.keys.count, of.revision);
        if keys(self) != keys(other) {
            texts.push(format!("keys: {} against {}", keys(self), keys(other)));
        } else if self.compacted != other.compacted {
            texts.push(format!("keys: compacted at revision {} against {}", self.compacted, other.compacted));
        } else if self.keys != other.keys {
            texts.push(format!("keys: {} on both, with different content or history", keys(self)));
        }
        for (name, ours, theirs) in [
            ("leases", self.leases, other.leases),
            ("users and roles", self.auth, other.auth),
            ("v2", self.v2, other.v2),
            ("v2 users and roles", self.v2_auth, other.v2_auth),
        ] {
            if ours.count != theirs.count {
                texts.push(format!("{name}: {} against {}", ours.count, theirs.count));
            } else if ours != theirs {
                texts.push(format!("{name}: {} on both, with different content", ours.count));
            }
        }
        texts
    }
}

fn hash_auth(auth: &Auth) -> CountAndHash {
    let mut hasher = Hasher::default();
    hasher.add_fields(&[&[u8::from(auth.is_enabled())]]);
    for user in auth.user_records() {
        let has_password = user.hash.is_some_and(|hash| !hash.is_empty());
        hasher.add_item(&[b"user", user.name.as_bytes(), &[u8::from(has_password)]]);
        hasher.add_fields(&user.roles.iter().map(String::as_bytes).collect::<Vec<_>>());
    }
    for mut role in auth.role_records() {
        hasher.add_item(&[b"role", role.name.as_bytes()]);
        role.permissions.retain(has_keys);
        role.permissions.sort_by_key(|one| (one.key.clone(), one.range_end.clone(), one.access as u8));
        for Permission { access, key, range_end } in role.permissions {
            hasher.add_fields(&[&key, &range_end, &[access as u8]]);
        }
    }
    hasher.finish()
}

/// Only releases before 3.4.25 and 3.5.8 accept other permissions.
fn has_keys(Permission { key, range_end, .. }: &Permission) -> bool {
    !key.is_empty() && (matches!(range_end[..], [] | [0]) || key < range_end)
}

impl Hasher {
    fn add_item(&mut self, fields: &[&[u8]]) {
        self.count += 1;
        self.add_fields(fields);
    }

    /// Adds to the last item.
    fn add_fields(&mut self, fields: &[&[u8]]) {
        self.state.update(&(fields.len() as u64).to_be_bytes());
        for field in fields {
            self.state.update(&(field.len() as u64).to_be_bytes());
            self.state.update(field);
        }
    }

    fn finish(self) -> CountAndHash {
        let [a, b, c, d, ..] = self.state.finalize();
        CountAndHash { count: self.count, hash: u32::from_be_bytes([a, b, c, d]) }
    }
}
