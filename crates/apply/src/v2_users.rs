//! Decides what a caller may do in v2. A member asks when a request arrives, and again when it applies a write.
//!
//! v2's own users count if its authentication is enabled, and otherwise those of v3. For v3's users, a path is the v3 key of the
//! same name, or the bridged key. Every caller whose credentials are not wrong then has the role [`V2_ANONYMOUS_ROLE`], because a
//! client cannot leave out its certificate. The roles of v2 play no part, so a role `guest` that is left over opens nothing.
//!
//! INVARIANT: the decision about a write is part of applying it, so changing a rule needs a new level.

use std::sync::Arc;

use auth::{Auth, Permissions, Ranges, Rights};
use bytes::Bytes;
use types::v2::Path;
use types::v2_access::{Grant, KeyRequest, NodeKinds, Principal, Reach};
use types::v2auth::Access;
use types::{KeyRange, V2_ANONYMOUS_ROLE};
use v2auth::V2Auth;
use v2bridge::Layout;

use crate::GuestRights;

/// Without the bridge, the path `/a/b` counts as the key `/a/b`.
pub static SAME_NAMES: Layout = Layout::new(Bytes::from_static(b"/"));

/// See [`Principal::Password`].
pub fn hash_checksum(hash: &str) -> u32 {
    crc32c::crc32c(hash.as_bytes())
}

/// The API whose users count in v2.
#[derive(Clone, Copy)]
enum Api {
    V2,
    V3,
}

/// What the permissions of v3 allow at one path of v2.
#[derive(Clone, Copy, Debug)]
pub struct PathRights {
    /// What may be read.
    pub read: NodeKinds,
    /// What may be written.
    pub write: NodeKinds,
}

/// The users that count in v2 at one moment.
pub struct V2Users<'a> {
    v3: &'a Auth,
    v2: &'a V2Auth,
    layout: &'a Layout,
    /// `None` while neither API has authentication.
    api: Option<Api>,
}

impl<'a> V2Users<'a> {
    /// `bridge` is `None` if v2 has a tree of its own.
    pub fn new(v3: &'a Auth, v2: &'a V2Auth, bridge: Option<&'a Layout>) -> Self {
        let api = if v2.is_enabled() { Some(Api::V2) } else { v3.is_enabled().then_some(Api::V3) };
        Self { v3, v2, layout: bridge.unwrap_or(&SAME_NAMES), api }
    }

    /// Whether everybody may do everything.
    pub fn is_open(&self) -> bool {
        self.api.is_none()
    }

    /// Whether `principal` may do `access`. For v3's users, the path of a key counts as a prefix, because its node is not known.
    pub fn permits(&self, principal: &Principal, access: &Access) -> bool {
        match self.api {
            None => true,
            Some(Api::V2) => self.permits_own_user(principal, access),
            Some(Api::V3) => match (self.v3_permissions(principal), access) {
                (Some(Permissions::All), _) => true,
                (Some(own), Access::Key { path, write, .. }) => {
                    self.covers(&own, &KeyRange::with_prefix(self.layout.key_of_text(path)), *write)
                }
                _ => false,
            },
        }
    }

    /// `None` if the request is not permitted, whatever is at its path.
    pub fn grant(&self, principal: &Principal, request: &KeyRequest) -> Option<Grant> {
        if !matches!(self.api, Some(Api::V3)) {
            return self.permits(principal, &request.access).then_some(Grant::ALL);
        }
        let rights = self.path_rights(&self.v3_permissions(principal)?, &request.path);
        let writes = matches!(request.access, Access::Key { write: true, .. });
        let read = if request.reads { rights.read } else { NodeKinds::BOTH };
        let write = if writes { rights.write } else { NodeKinds::BOTH };
        let kinds = NodeKinds { file: read.file && write.file, directory: read.directory && write.directory };
        let (is_permitted, kinds) = match request.reach {
            // Such a request fails by itself on the other kind of node.
            Reach::File => (kinds.file, NodeKinds::BOTH),
            Reach::Directory => (kinds.directory, NodeKinds::BOTH),
            Reach::Subtree => (kinds.directory, kinds),
            Reach::Node => (kinds.file || kinds.directory, kinds),
        };
        is_permitted.then_some(Grant { kinds, may_read_file: rights.read.file })
    }

    /// The permissions of a v3 client while only v2 has users. Most of these clients cannot send a v2 password, so they have the
    /// rights of v2's guest on the bridged keys, and all other keys stay open to them. A root of v2 has all rights.
    pub fn bridge_permissions(&self, principal: &Principal, guest: &GuestRights) -> Permissions {
        if self.permits_own_user(principal, &Access::Root) {
            Permissions::All
        } else {
            guest.permissions(self.v2, self.layout)
        }
    }

    fn permits_own_user(&self, principal: &Principal, access: &Access) -> bool {
        match principal {
            Principal::Unverified | Principal::Token(_) => false,
            Principal::Certificate(name) if self.v2.password_hash(name).is_some() => {
                self.v2.permits_authenticated(name, access)
            }
            Principal::Guest | Principal::Certificate(_) => self.v2.permits_guest(access),
            Principal::Password { name, hash_checksum: matched } => {
                self.v2.password_hash(name).is_some_and(|hash| {
                    hash_checksum(&hash) == *matched && self.v2.permits_user(name, &hash, access)
                })
            }
        }
    }

    /// The permissions of the v3 user that `principal` still is.
    pub fn v3_user_permissions(&self, principal: &Principal) -> Option<Permissions> {
        let rights = match principal {
            Principal::Unverified | Principal::Guest => None,
            Principal::Certificate(name) => self.v3.rights(name),
            // The hash is read last, so that the rights cannot be those of a new user with this name.
            Principal::Password { name, hash_checksum: matched } => self.v3.rights(name).filter(|_| {
                matches!(self.v3.password_hash(name), Ok((Some(hash), _)) if hash_checksum(&hash) == *matched)
            }),
            Principal::Token(login) => self.v3.rights(&login.user).filter(|_| self.v3.revision() <= login.revision),
        };
        rights.map(Permissions::from)
    }

    /// `None` if the credentials are wrong. As with v2's own users, a certificate that names no user counts as none.
    pub fn v3_permissions(&self, principal: &Principal) -> Option<Permissions> {
        let may_be_anonymous = matches!(principal, Principal::Guest | Principal::Certificate(_));
        self.v3_user_permissions(principal)
            .or_else(|| may_be_anonymous.then(|| Permissions::Some(Arc::default())))
    }

    /// Whether a caller's permissions of v3, or else the anonymous ones, cover a range.
    pub fn covers(&self, permissions: &Permissions, range: &KeyRange, write: bool) -> bool {
        let Permissions::Some(own) = permissions else { return true };
        let covers = |rights: &Rights| if write { &rights.write } else { &rights.read }.cover(range);
        covers(own) || covers(&self.v3.role_rights(V2_ANONYMOUS_ROLE))
    }

    /// What a caller with these permissions of v3 may do at a path.
    pub fn path_rights(&self, permissions: &Permissions, path: &Path) -> PathRights {
        let Permissions::Some(own) = permissions else {
            return PathRights { read: NodeKinds::BOTH, write: NodeKinds::BOTH };
        };
        let anonymous = self.v3.role_rights(V2_ANONYMOUS_ROLE);
        let (file, directory) = (self.layout.file_key(path), self.layout.directory_range(path));
        let kinds = |keys: [&Ranges; 2]| NodeKinds {
            file: !path.is_root() && keys.iter().any(|keys| keys.contains(&file)),
            directory: keys.iter().any(|keys| keys.cover(&directory)),
        };
        PathRights { read: kinds([&own.read, &anonymous.read]), write: kinds([&own.write, &anonymous.write]) }
    }
}
