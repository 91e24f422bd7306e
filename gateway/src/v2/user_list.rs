//! The list of all users. It repeats each role for each of its users, so it is encoded while it is sent.

use std::collections::{HashMap, HashSet};

use api::V2Auth;
use bytes::Bytes;
use types::v2auth::{Role, User};

use crate::body::Body;
use crate::body::transfer::{CHUNK_BYTES, ChunkSource};
use crate::context::GatewayState;
use crate::v2::auth_json::write_user_with_roles;

struct UserList {
    users: Vec<User>,
    roles: HashMap<String, Role>,
    next: usize,
}

/// `None` if there is no user.
pub(super) fn body(shared: &GatewayState, auth: &dyn V2Auth) -> Option<Body> {
    let users = auth.users();
    let names: HashSet<&String> = users.iter().flat_map(|user| user.roles.iter().flatten()).collect();
    let roles = names.into_iter().filter_map(|name| Some((name.clone(), auth.role(name)?))).collect();
    let mut list = UserList { users, roles, next: 0 };
    let length = list.by_ref().map(|chunk| chunk.len()).sum();
    (length > 0).then(|| Body::from_chunk_source(shared, UserList { next: 0, ..list }, Some(length)))
}

impl Iterator for UserList {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut text = String::new();
        while let Some(user) = self.users.get(self.next).filter(|_| text.len() < CHUNK_BYTES) {
            text.push_str(if self.next == 0 { "{\"users\":[" } else { "," });
            // Roles that do not exist are left out.
            let roles: Vec<&Role> =
                user.roles.iter().flatten().filter_map(|name| self.roles.get(name)).collect();
            write_user_with_roles(&mut text, &user.name, &roles);
            self.next += 1;
            if self.next == self.users.len() {
                text.push_str("]}\n");
            }
        }
        (!text.is_empty()).then(|| text.into())
    }
}

impl ChunkSource for UserList {
    fn memory_bytes(&self) -> usize {
        size_of_val(self.users.as_slice()) + self.roles.len() * size_of::<Role>()
    }

    fn is_empty(&self) -> bool {
        self.next == self.users.len()
    }
}
