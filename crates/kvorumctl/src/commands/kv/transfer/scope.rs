//! Which keys of a source an import takes, which names they get, and where `--delete` may delete.
//!
//! INVARIANT: nothing is deleted outside the prefix that the user has given, or where the source is not known to be complete.

use bytes::Bytes;

use super::content::{Coverage, DumpKind, SourceKey, V2Coverage};
use super::v2_tree::directory_of;
use super::{Api, SelectionArgs, bridged_prefix, narrower_prefix, outermost_prefixes, v2_prefix};
use crate::error::{CliError, exit};
use crate::go;

/// The selected prefixes of a source, each with the prefix that takes its place in the cluster.
#[derive(Debug)]
pub(super) struct Scope {
    v3: Vec<(Bytes, Bytes)>,
    /// `None` if v2 is not selected, or its nodes are taken from v3.
    pub(super) v2: Option<(String, String)>,
    /// The prefix of the v2 bridge.
    bridge: Option<Bytes>,
    has_prefix_flag: bool,
    has_empty_dest: bool,
}

/// Where the keys that the source lacks are deleted, by their names in the cluster.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    pub(super) v3_prefixes: Vec<Bytes>,
    /// The selected prefixes of which a dump covers at most a part.
    pub(super) uncovered: Vec<Bytes>,
    /// The prefix of the bridge, if the v3 keys of the source do not decide about its keys.
    pub(super) spared: Option<Bytes>,
    pub(super) v2: Option<V2Coverage>,
}

/// Selects v3 keys, which it must get in their order, and gives them their new names.
pub(super) struct KeySelector<'a> {
    scope: &'a Scope,
    /// The markers of the bridged directories with a TTL that are above the last key, outermost first.
    expiring: Vec<SourceKey>,
}

impl KeySelector<'_> {
    /// A key in a bridged directory with a TTL gets the lease of that directory, unless its own ends earlier.
    pub(super) fn select(&mut self, mut key: SourceKey) -> Option<SourceKey> {
        let scope = self.scope;
        if scope.v2.is_some() && scope.is_bridged(&key.pair.key) {
            return None;
        }
        self.expiring.retain(|marker| key.pair.key.starts_with(&marker.pair.key));
        let has_own_lease = key.pair.lease != 0;
        if let Some(marker) = self.expiring.last()
            && (!has_own_lease || marker.expiration < key.expiration)
        {
            (key.pair.lease, key.expiration) = (marker.pair.lease, marker.expiration);
        }
        if has_own_lease && scope.is_directory_marker(&key.pair.key) {
            self.expiring.push(key.clone());
        }
        let (rest, dest) =
            scope.v3.iter().find_map(|(from, to)| Some((key.pair.key.strip_prefix(&from[..])?, to)))?;
        key.pair.key = [&dest[..], rest].concat().into();
        Some(key)
    }
}

impl Scope {
    /// With a bridge, v2's nodes are taken from v3, unless `prefers_tree` is set.
    pub(super) fn new(args: &SelectionArgs, dest: &str, bridge: Option<&[u8]>, prefers_tree: bool) -> Self {
        let uses_tree = prefers_tree || bridge.is_none();
        let (prefix, bytes) = (args.prefix(), |text: &str| Bytes::copy_from_slice(text.as_bytes()));
        let own = args.includes(Api::V3).then(|| (bytes(prefix), bytes(dest)));
        let bridged = bridge
            .filter(|_| args.includes(Api::V2) && !uses_tree)
            .map(|bridge| (bridged_prefix(bridge, prefix), bridged_prefix(bridge, dest)));
        let bridged = bridged.filter(|(from, _)| own.as_ref().is_none_or(|(own, _)| !from.starts_with(own)));
        Self {
            v3: own.into_iter().chain(bridged).collect(),
            v2: (args.includes(Api::V2) && uses_tree).then(|| (v2_prefix(prefix), v2_prefix(dest))),
            bridge: bridge.map(Bytes::copy_from_slice),
            has_prefix_flag: args.prefix.is_some(),
            has_empty_dest: dest.is_empty(),
        }
    }

    pub(super) fn selector(&self) -> KeySelector<'_> {
        KeySelector { scope: self, expiring: Vec::new() }
    }

    /// The selected v3 keys with their new names.
    pub(super) fn select_keys(
        &self,
        keys: impl Iterator<Item = Result<SourceKey, CliError>>,
    ) -> impl Iterator<Item = Result<SourceKey, CliError>> {
        let mut selector = self.selector();
        keys.filter_map(move |key| key.map(|key| selector.select(key)).transpose())
    }

    /// The prefixes of the selected v3 keys in the cluster.
    pub(super) fn dest_prefixes(&self) -> Vec<Bytes> {
        outermost_prefixes(self.v3.iter().map(|(_, to)| to.clone()).collect())
    }

    /// Whether v2 shows this v3 key.
    pub(super) fn is_bridged(&self, key: &[u8]) -> bool {
        self.bridge.as_ref().is_some_and(|bridge| key.starts_with(bridge))
    }

    pub(super) fn is_directory_marker(&self, key: &[u8]) -> bool {
        self.is_bridged(key) && key.ends_with(b"/") && self.bridge.as_deref() != Some(key)
    }

    /// The prefixes of the selected keys of the bridge in the cluster.
    pub(super) fn bridged_dest_prefixes(&self) -> Vec<Bytes> {
        let both = self.v3.iter().filter_map(|(_, to)| narrower_prefix(to, self.bridge.as_ref()?));
        outermost_prefixes(both.cloned().collect())
    }

    /// `has_bridged_keys` tells whether any selected key of the source belongs to the bridge.
    pub(super) fn deletions(
        &self,
        coverage: &Coverage,
        has_bridged_keys: bool,
    ) -> Result<Deletions, CliError> {
        let refuse =
            |text: String| CliError::new(exit::INVALID_INPUT, format!("{text}; nothing was imported"));
        if let Some(gap) = coverage.gap {
            return Err(refuse(format!("--delete does not work with this dump, because {gap}")));
        }
        let is_single_key = coverage.dump == Some(DumpKind::SingleV3Key);
        let is_inferred = is_single_key || coverage.dump == Some(DumpKind::V3Keys);
        if is_inferred && !self.has_prefix_flag {
            return Err(refuse(
                "a dump does not tell which keys it was asked for, so --delete needs --prefix".to_owned(),
            ));
        }
        let (mut deletions, mut deletes_all_others) = (Deletions::default(), false);
        // A dump of v3 and a snapshot of etcd know nothing about v2, unless they show bridged keys.
        let lacks_v2 = is_inferred || coverage.is_bridge_unknown && coverage.v2.is_none();
        let spares_bridge = self.v2.is_some() || lacks_v2 && !has_bridged_keys;
        deletions.spared = self.bridge.clone().filter(|_| spares_bridge);
        let (complete, mut has_overlap) =
            (if is_single_key { &[] } else { &coverage.v3_prefixes[..] }, false);
        for (from, to) in self.v3.iter().filter(|(_, to)| !(spares_bridge && self.is_bridged(to))) {
            if is_inferred && !complete.iter().any(|covered| from.starts_with(covered)) {
                deletions.uncovered.push(to.clone());
            }
            has_overlap |=
                coverage.v3_prefixes.iter().any(|covered| narrower_prefix(covered, from).is_some());
            for both in complete.iter().filter_map(|covered| narrower_prefix(covered, from)) {
                deletes_all_others |= self.has_empty_dest
                    && both == from
                    && !from.is_empty()
                    && Some(from) != self.bridge.as_ref();
                deletions.v3_prefixes.push([&to[..], &both[from.len()..]].concat().into());
            }
        }
        deletions.v3_prefixes = outermost_prefixes(deletions.v3_prefixes);
        deletions.uncovered = outermost_prefixes(deletions.uncovered);
        if let (Some((from, to)), Some(covered)) = (&self.v2, &coverage.v2)
            && let Some(both) = narrower_prefix(from, &covered.prefix)
        {
            deletes_all_others |= self.has_empty_dest && both == from && from != "/";
            let rename = |name: &str| Some([to.as_str(), name.strip_prefix(from.as_str())?].concat());
            let is_unlisted = covered.unlisted.iter().any(|directory| both.starts_with(directory));
            deletions.v2 = rename(both).filter(|_| !is_unlisted).map(|prefix| V2Coverage {
                prefix,
                includes_hidden: covered.includes_hidden,
                unlisted: covered.unlisted.iter().filter_map(|name| rename(name)).collect(),
            });
            // A source without hidden nodes knows nothing about a prefix inside one.
            let is_inside_hidden = both[directory_of(&covered.prefix).len() - 1..].contains("/_");
            deletions.v2.take_if(|_| is_inside_hidden && !covered.includes_hidden);
        }
        if deletes_all_others {
            return Err(refuse(
                "--delete with an empty --dest-prefix would delete all other keys of the cluster".to_owned(),
            ));
        }
        if !has_overlap && deletions.v2.is_none() {
            let v3 = coverage.v3_prefixes.iter().map(|prefix| format!("{} in v3", go::quote(prefix)));
            let v2 =
                coverage.v2.iter().map(|covered| format!("{} in v2", go::quote(covered.prefix.as_bytes())));
            return Err(refuse(format!(
                "--delete would delete all selected keys, because the source lists only those with the prefix {}; \
                 --dest-prefix imports keys under another prefix",
                v3.chain(v2).collect::<Vec<_>>().join(" and ")
            )));
        }
        Ok(deletions)
    }
}
