//! While only v2 has users, the clients of v3 have the rights of v2's guest on the keys that the bridge shows.
//!
//! Most of them cannot send a v2 password, so all other keys stay open to them. A root of v2 has all rights. The check happens before
//! the log, as all checks of v2 do, because the bridge is a setting of this member.

use std::sync::Arc;

use api::Caller;
use auth::{Permissions, Ranges, Rights};
use bytes::Bytes;
use parking_lot::Mutex;
use types::v2auth::{Access, GUEST};
use types::{Key, KeyRange, RangeEnd};
use v2bridge::Layout;

use crate::node::Node;

/// The rights that were computed last, with the revision of v2's users and roles.
#[derive(Default)]
pub(crate) struct GuestRightsCache(Mutex<Option<(u64, Arc<Rights>)>>);

impl Node {
    /// The bridge, if its keys are guarded.
    pub(crate) fn guarded_bridge(&self) -> Option<&Layout> {
        self.v2_bridge.key_layout().filter(|_| self.requires_v2_root())
    }

    /// The permissions of a v3 client while the bridged keys are guarded.
    pub(crate) fn bridge_permissions(&self, caller: &Caller) -> Option<Permissions> {
        let (layout, replicated) = (self.guarded_bridge()?, self.state.load());
        let users = &replicated.v2_auth;
        if caller.peer_name.as_ref().is_some_and(|name| users.permits_authenticated(name, &Access::Root)) {
            return Some(Permissions::All);
        }
        let (revision, mut cached) = (users.revision(), self.guest_rights.0.lock());
        if cached.is_none() {
            tracing::warn!(
                prefix = %layout.prefix().escape_ascii(),
                "only v2 has users, so v3 clients have the rights of v2's role guest on the bridged keys"
            );
        }
        cached.take_if(|(known, _)| *known != revision);
        let (_, rights) = cached.get_or_insert_with(|| {
            let guest = users.role(GUEST).unwrap_or_default().rights;
            let [read, write] =
                [guest.read, guest.write].map(|patterns| open_keys(layout, &patterns.unwrap_or_default()));
            (revision, Arc::new(Rights { read, write, ..Rights::default() }))
        });
        Some(Permissions::Some(Arc::clone(rights)))
    }
}

/// All keys outside of the bridge, and those in it that one of v2's `patterns` matches.
fn open_keys(layout: &Layout, patterns: &[String]) -> Ranges {
    let bridged = KeyRange::with_prefix(layout.prefix().clone());
    let before = KeyRange { start: Bytes::new(), end: RangeEnd::Before(bridged.start) };
    let after = match bridged.end {
        RangeEnd::Before(start) => Some(KeyRange { start, end: RangeEnd::Unbounded }),
        RangeEnd::Single | RangeEnd::Unbounded => None,
    };
    let matched =
        patterns.iter().filter(|pattern| pattern.starts_with('/') || *pattern == "*").filter_map(|pattern| {
            match pattern.strip_suffix('*') {
                Some(start) => Some(KeyRange::with_prefix(layout.key_of_text(start))),
                None => Key::new(layout.key_of_text(pattern)).map(KeyRange::single),
            }
        });
    Ranges::new(matched.chain([before]).chain(after).collect::<Vec<_>>().iter())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_open_their_bridged_keys_and_other_keys_stay_open() {
        let open = |prefix: &'static str, patterns: &[&str]| {
            let patterns: Vec<_> = patterns.iter().map(ToString::to_string).collect();
            let keys = open_keys(&Layout::new(prefix.into()), &patterns);
            ["/a", "/v2", "/v2/", "/v2/a", "/v2/ab", "/v2/d/x", "/v20"]
                .map(|key| u8::from(keys.contains(key.as_bytes())))
        };
        assert_eq!(open("/v2/", &[]), [1, 1, 0, 0, 0, 0, 1]);
        assert_eq!(open("/v2/", &["/a", "/d/*", "ab*"]), [1, 1, 0, 1, 0, 1, 1]);
        assert_eq!(open("/v2/", &["/a*"]), [1, 1, 0, 1, 1, 0, 1]);
        assert_eq!([open("/v2/", &["*"]), open("/v2/", &["/*"])], [[1; 7]; 2]);
        assert_eq!(open("", &[]), [0; 7]);
    }
}
