//! Converts a v2 tree into v3 keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::commands::support::v2_client::V2Node;

/// A key to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct V3Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The remaining TTL in seconds when it was read: the shortest one of the node and the directories above it.
    pub(crate) ttl: Option<i64>,
}

/// Converts nodes into keys, in order.
pub(crate) fn to_v3_entries(nodes: &[V2Node], prefix: &[u8]) -> Vec<V3Entry> {
    // v2 omits a TTL of 0, so use the presence of the expiration.
    let own_ttl = |node: &V2Node| node.expiration.is_some().then_some(node.ttl);
    let directories = nodes.iter().filter(|node| node.is_dir);
    let directory_ttls: BTreeMap<&str, i64> =
        directories.filter_map(|node| Some((node.key.as_str(), own_ttl(node)?))).collect();
    let mut entries = Vec::new();
    for node in nodes.iter().filter(|node| !node.has_children || node.expiration.is_some()) {
        let inherited =
            node.key.match_indices('/').filter_map(|(at, _)| directory_ttls.get(&node.key[..at]).copied());
        let ttl = inherited.chain(own_ttl(node)).min();
        if ttl.is_none_or(|ttl| ttl > 0) {
            let end = if node.is_dir { "/" } else { "" };
            let key = [prefix, node.key.trim_start_matches('/').as_bytes(), end.as_bytes()].concat().into();
            let value = node.value.clone().filter(|_| !node.is_dir).unwrap_or_default().into();
            entries.push(V3Entry { key, value, ttl });
        }
    }
    entries.sort_by(|left, right| left.key.cmp(&right.key));
    entries.dedup_by(|left, right| left.key == right.key);
    entries
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::support::v2_client::parse_body;

    #[test]
    fn v2_tree_converts_to_keys_with_inherited_ttls() {
        let root = json!({"dir": true, "nodes": [
            {"key": "/a", "dir": true, "expiration": "x", "ttl": 9, "nodes": [
                {"key": "/a/b", "value": "1"},
                {"key": "/a/c", "value": "2", "expiration": "x", "ttl": 5},
                {"key": "/a/d", "value": "gone", "expiration": "x"},
            ]},
            {"key": "/e", "dir": true},
            {"key": "/f", "value": ""},
        ]});
        let (_, nodes) = parse_body(json!({"node": root}).to_string().as_bytes()).expect("a tree");
        let entries = to_v3_entries(&nodes[1..], b"/p/");
        let json: Vec<_> = entries
            .iter()
            .map(|entry| (String::from_utf8_lossy(&entry.key).into_owned(), entry.ttl))
            .collect();
        let expect =
            [("/p/a/", Some(9)), ("/p/a/b", Some(9)), ("/p/a/c", Some(5)), ("/p/e/", None), ("/p/f", None)];
        assert_eq!(json, expect.map(|(key, ttl)| (key.to_owned(), ttl)));
    }
}
