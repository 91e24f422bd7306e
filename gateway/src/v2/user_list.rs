//! Users with the permissions of their roles. The response repeats a role wherever it is granted, so it can be far larger than
//! all users and roles together. Each role is therefore encoded once, and the response is put together while it is sent.

use std::collections::{HashMap, VecDeque};

use api::V2Auth;
use bytes::{Buf as _, Bytes};
use types::v2auth::User;

use crate::body::Body;
use crate::body::transfer::{CHUNK_BYTES, ChunkSource};
use crate::context::GatewayState;
use crate::v2::auth_json::write_role;
use crate::v2::response::write_string;

/// What is left of a response.
#[derive(Default)]
struct UserList {
    segments: VecDeque<Bytes>,
    /// The text of the segments, with each role counted once.
    text_bytes: usize,
}

/// The JSON of each role after a comma; `None` for a role that does not exist.
type EncodedRoles<'a> = HashMap<&'a str, Option<Bytes>>;

/// The list of all users. Roles that do not exist are left out. `None` if there is no user.
pub(super) fn all_users(shared: &GatewayState, auth: &dyn V2Auth) -> Option<Body> {
    let users = auth.users();
    if users.is_empty() {
        return None;
    }
    let (mut list, mut roles) = (UserList::default(), EncodedRoles::new());
    for (at, user) in users.iter().enumerate() {
        list.push_user(if at == 0 { "{\"users\":[" } else { "," }, user, auth, &mut roles);
    }
    Some(list.into_body(shared, "]}\n"))
}

/// One user. Fails with the first of the roles that does not exist.
pub(super) fn one_user<'a>(
    shared: &GatewayState,
    auth: &dyn V2Auth,
    user: &'a User,
) -> Result<Body, &'a str> {
    let (mut list, mut roles) = (UserList::default(), EncodedRoles::new());
    list.push_user("", user, auth, &mut roles);
    match user.roles.iter().flatten().find(|name| matches!(roles.get(name.as_str()), Some(None))) {
        Some(missing) => Err(missing),
        None => Ok(list.into_body(shared, "\n")),
    }
}

impl UserList {
    fn push_user<'a>(
        &mut self,
        before: &str,
        user: &'a User,
        auth: &dyn V2Auth,
        roles: &mut EncodedRoles<'a>,
    ) {
        let mut head = format!("{before}{{\"user\":");
        write_string(&mut head, user.name.as_bytes());
        let head = self.count_text(head);
        self.segments.push_back(head);
        let mut has_role = false;
        for name in user.roles.iter().flatten() {
            let encoded = roles.entry(name).or_insert_with(|| {
                let mut text = ",".to_owned();
                write_role(&mut text, &auth.role(name)?);
                Some(self.count_text(text))
            });
            let Some(encoded) = encoded else { continue };
            if has_role {
                self.segments.push_back(encoded.clone());
            } else {
                self.segments.extend([",\"roles\":[".into(), encoded.slice(1..)]);
            }
            has_role = true;
        }
        self.segments.push_back(if has_role { "]}" } else { "}" }.into());
    }

    fn count_text(&mut self, text: String) -> Bytes {
        self.text_bytes += text.len();
        text.into_bytes().into_boxed_slice().into()
    }

    fn into_body(mut self, shared: &GatewayState, end: &'static str) -> Body {
        self.segments.push_back(end.into());
        self.segments.shrink_to_fit();
        let length = self.segments.iter().map(Bytes::len).sum();
        if length <= CHUNK_BYTES {
            return Body::from_bytes(self.next().unwrap_or_default());
        }
        Body::from_chunk_source(shared, self, Some(length))
    }
}

impl Iterator for UserList {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut chunk = Vec::new();
        while let Some(segment) = self.segments.front_mut().filter(|_| chunk.len() < CHUNK_BYTES) {
            let taken = segment.len().min(CHUNK_BYTES - chunk.len());
            chunk.extend_from_slice(&segment[..taken]);
            segment.advance(taken);
            if segment.is_empty() {
                self.segments.pop_front();
            }
        }
        (!chunk.is_empty()).then(|| chunk.into_boxed_slice().into())
    }
}

impl ChunkSource for UserList {
    fn memory_bytes(&self) -> usize {
        self.segments.capacity() * size_of::<Bytes>() + self.text_bytes
    }

    fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }
}
