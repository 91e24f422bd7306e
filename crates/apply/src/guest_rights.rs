//! The v3 keys that are open to v2's guest: those that its patterns match in the bridge, and all outside of it.

use std::sync::Arc;

use auth::{Permissions, Ranges, Rights};
use bytes::Bytes;
use parking_lot::Mutex;
use types::v2auth::GUEST;
use types::{Key, KeyRange, RangeEnd};
use v2auth::V2Auth;
use v2bridge::Layout;

/// Keeps the rights that were computed last, with the revision of v2's users and the bridge that they are for.
#[derive(Default)]
pub struct GuestRights(Mutex<Option<(u64, Layout, Arc<Rights>)>>);

impl GuestRights {
    pub(crate) fn permissions(&self, users: &V2Auth, layout: &Layout) -> Permissions {
        let (revision, mut cached) = (users.revision(), self.0.lock());
        cached.take_if(|(known, bridge, _)| *known != revision || bridge != layout);
        let (.., rights) = cached.get_or_insert_with(|| {
            let guest = users.role(GUEST).unwrap_or_default().rights;
            let [read, write] =
                [guest.read, guest.write].map(|patterns| open_keys(layout, &patterns.unwrap_or_default()));
            // A prefix from the log would keep its whole entry in memory.
            let layout = Layout::new(Bytes::copy_from_slice(layout.prefix()));
            (revision, layout, Arc::new(Rights { read, write, ..Rights::default() }))
        });
        Permissions::Some(Arc::clone(rights))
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
