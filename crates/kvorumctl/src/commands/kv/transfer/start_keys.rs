//! The names of the keys that the cluster had when an import began. They tell which missing keys were deleted since.
//!
//! v2 has no history that could tell this later, and v3 loses its history in a compaction.

use std::collections::HashSet;

use bytes::Bytes;

use super::cluster::Cluster;
use super::text_file::{KEYS_MAX, key_digest};
use crate::commands::support::common::key_range;
use crate::commands::support::pages::RangePager;
use crate::session::Session;

/// A listing that fails is left out. The user may have rights only for the part of a prefix that the source has.
#[derive(Default)]
pub(super) struct StartKeys {
    /// The prefixes that were listed completely.
    v3_prefixes: Vec<Bytes>,
    v3: HashSet<[u8; 16]>,
    pub(super) v2: HashSet<String>,
}

impl StartKeys {
    pub(super) async fn list_v2(&mut self, cluster: &Cluster<'_>, prefix: &str) {
        if let Ok(Some(api)) = &cluster.v2
            && let Ok(Some(listing)) = api.list(prefix).await
        {
            self.v2 = listing.tree.nodes().keys().cloned().collect();
        }
    }

    pub(super) async fn list_v3(&mut self, session: &Session, prefix: Bytes, revision: i64) {
        let range = key_range(prefix.clone(), true, false);
        let mut pages = RangePager::new(&session.client, range, revision, session.timeout()).keys_only();
        while self.v3.len() < KEYS_MAX {
            match pages.next().await {
                Ok(Some(page)) => self.v3.extend(page.iter().map(|pair| key_digest(&pair.key))),
                Ok(None) => return self.v3_prefixes.push(prefix),
                Err(_) => return,
            }
        }
    }

    /// Whether this v3 key existed; `None` if that is not known.
    pub(super) fn had_key(&self, key: &[u8]) -> Option<bool> {
        let is_listed = self.v3_prefixes.iter().any(|prefix| key.starts_with(prefix));
        is_listed.then(|| self.v3.contains(&key_digest(key)))
    }
}
