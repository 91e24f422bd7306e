//! Reads the v2 tree and converts it into keys.
//!
//! A path is read with one request, and so at one index. Only if the source has no memory for that is it read in pages.

use std::time::Duration;

use bytes::Bytes;
use client::HttpResponse;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::commands::support::v2_auth::basic_authorization;
use crate::error::{CliError, exit};
use crate::session::Session;

/// Characters that are not escaped in a URL.
const PATH_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// The replacement for invalid UTF-8, which v2's JSON cannot represent.
const REPLACEMENT_CHAR: char = '\u{fffd}';
/// How an answer writes that replacement. The character itself is not escaped.
const REPLACEMENT_ESCAPE: &str = "\\ufffd";
/// The default timeout of a listing, which may have hundreds of megabytes.
const LISTING_TIMEOUT: Duration = Duration::from_mins(1);
const PAGE_NODES_MAX: usize = 4096;
/// A refused page is asked for again with this fraction of its nodes.
const PAGE_DIVISOR: usize = 8;
const STATUS_NO_MEMORY: u16 = 507;

/// The nodes that were read.
#[derive(Debug)]
pub(crate) struct V2Tree {
    /// The index when the first path was read; the others were read right after it.
    pub(crate) index: u64,
    pub(crate) nodes: Vec<V2Node>,
    /// Whether every listing had the hidden nodes. etcd and older members leave them out.
    pub(crate) includes_hidden: bool,
}

/// A node with its descendants.
#[derive(Debug)]
pub(crate) struct V2Node {
    pub(crate) path: String,
    /// `None` for a directory.
    pub(crate) value: Option<String>,
    /// The remaining TTL in seconds, if any.
    ttl: Option<i64>,
    /// The end of the TTL, in nanoseconds since 1970-01-01 UTC.
    pub(crate) expiration: Option<i64>,
    pub(crate) modified_index: u64,
    /// Whether the answer has replaced bytes of its path or value.
    is_mangled: bool,
    pub(crate) nodes: Vec<V2Node>,
}

/// A key to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct V3Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The remaining TTL in seconds when it was read: the shortest one of the node and the directories above it.
    pub(crate) ttl: Option<i64>,
}

/// Reads the nodes at some paths with their descendants, using linearizable reads.
pub(crate) async fn read_tree(
    session: &Session,
    paths: &[String],
    user: Option<&str>,
) -> Result<V2Tree, CliError> {
    let mut tree = V2Tree { index: 0, nodes: Vec::new(), includes_hidden: true };
    for path in paths {
        let mut page = get_v2_path(session, path, "recursive=true", user).await?;
        let is_paged = page.status == STATUS_NO_MEMORY;
        if is_paged {
            page = get_v2_path(session, path, "limit=1", user).await?;
        }
        let Listing { index, mut node, includes_hidden, .. } = parse_listing(path, page)?;
        tree.includes_hidden &= includes_hidden;
        tree.index = if tree.index == 0 { index } else { tree.index };
        if is_paged {
            node.nodes = read_in_pages(session, path, user, &mut tree.includes_hidden).await?;
        }
        if node.path == "/" || node.path.is_empty() {
            tree.nodes.extend(node.nodes);
        } else {
            tree.nodes.push(node);
        }
    }
    Ok(tree)
}

/// The current index of the source.
pub(crate) async fn current_v2_index(
    session: &Session,
    paths: &[String],
    user: Option<&str>,
) -> Result<u64, CliError> {
    let path = paths.first().map_or("/", String::as_str);
    Ok(parse_listing(path, get_v2_path(session, path, "limit=1", user).await?)?.index)
}

/// The children of a directory with their descendants. Clears `has_all` if a page leaves out hidden nodes.
async fn read_in_pages(
    session: &Session,
    path: &str,
    user: Option<&str>,
    has_all: &mut bool,
) -> Result<Vec<V2Node>, CliError> {
    let (mut nodes, mut limit) = (Vec::<V2Node>::new(), PAGE_NODES_MAX);
    loop {
        // If even one child is too large, it is read without its descendants, and then in pages itself.
        let recursive = limit > 0;
        let after =
            nodes.last().map(|last| format!("&after={}", utf8_percent_encode(&last.path, PATH_ESCAPES)));
        let query = format!("recursive={recursive}&limit={}{}", limit.max(1), after.unwrap_or_default());
        let page = get_v2_path(session, path, &query, user).await?;
        if page.status == STATUS_NO_MEMORY && recursive {
            limit /= PAGE_DIVISOR;
            continue;
        }
        let Listing { mut node, more, includes_hidden, .. } = parse_listing(path, page)?;
        *has_all &= includes_hidden;
        if more.is_none() {
            // An older member has answered, with all children.
            nodes.clear();
        }
        for child in node.nodes.iter_mut().filter(|child| !recursive && child.value.is_none()) {
            child.nodes = Box::pin(read_in_pages(session, &child.path, user, has_all)).await?;
        }
        nodes.append(&mut node.nodes);
        if more != Some(true) {
            return Ok(nodes);
        }
        limit = (2 * limit).clamp(1, PAGE_NODES_MAX);
    }
}

/// The URL of a node, without the endpoint.
pub(crate) fn key_url(path: &str) -> String {
    format!("/v2/keys/{}", utf8_percent_encode(path.trim_start_matches('/'), PATH_ESCAPES))
}

async fn get_v2_path(
    session: &Session,
    path: &str,
    query: &str,
    user: Option<&str>,
) -> Result<HttpResponse, CliError> {
    let target = format!("{}?sorted=true&quorum=true&hidden=true&{query}", key_url(path));
    let timeout =
        if session.globals.command_timeout.is_some() { session.timeout() } else { Some(LISTING_TIMEOUT) };
    Ok(session.client.http_get(&target, user.map(basic_authorization).as_deref(), timeout).await?)
}

/// One answer of the source.
struct Listing {
    index: u64,
    node: V2Node,
    /// Whether more children remain; `None` if the answer is not a page.
    more: Option<bool>,
    includes_hidden: bool,
}

fn parse_listing(path: &str, page: HttpResponse) -> Result<Listing, CliError> {
    let path = path.trim_start_matches('/');
    let index = page.headers.get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse().ok());
    let body: Option<Value> = serde_json::from_slice(&page.body).ok();
    let has_replacements =
        std::str::from_utf8(&page.body).is_ok_and(|text| text.contains(REPLACEMENT_ESCAPE));
    // It is as large as the nodes that are built next.
    drop(page.body);
    match (page.status, index, body) {
        (200, Some(index), Some(body)) => {
            let node = body
                .get("node")
                .and_then(|node| parse_node(node, has_replacements))
                .ok_or_else(|| not_a_node_error(path))?;
            let includes_hidden = node.value.is_some() || body["includesHidden"] == true;
            Ok(Listing { index, node, more: body["more"].as_bool(), includes_hidden })
        }
        (status, _, Some(body)) if body["errorCode"].is_number() => {
            let json = |field: &str| body[field].as_str().unwrap_or_default().to_owned();
            Err(CliError::general(format!("/{path}: {} ({status}): {}", json("message"), json("cause"))))
        }
        (404, ..) => Err(CliError {
            status: exit::ERROR,
            text: Some("the source does not serve v2".to_owned()),
            details: vec!["hint: start etcd with --enable-v2".to_owned()],
        }),
        (status, ..) => Err(CliError::general(format!("/{path}: the source answers {status}"))),
    }
}

fn not_a_node_error(path: &str) -> CliError {
    CliError::general(format!("/{path}: the source did not answer with a v2 node"))
}

/// Recursive, as deep as the response.
fn parse_node(json: &Value, has_replacements: bool) -> Option<V2Node> {
    let nodes = json["nodes"].as_array().map_or_default(Vec::as_slice);
    let value = json["value"].as_str().map(str::to_owned);
    let is_mangled = |field: &str| json[field].as_str().is_some_and(|text| text.contains(REPLACEMENT_CHAR));
    Some(V2Node {
        is_mangled: has_replacements && (is_mangled("key") || is_mangled("value")),
        path: json["key"].as_str().unwrap_or_default().to_owned(),
        value: if json["dir"].as_bool().unwrap_or(false) { None } else { Some(value?) },
        // v2 omits a TTL of 0, so use the presence of the expiration.
        ttl: json.get("expiration").map(|_| json["ttl"].as_i64().unwrap_or(0)),
        expiration: json["expiration"].as_str().map(|time| restore::parse_time(time).unwrap_or_default()),
        modified_index: json["modifiedIndex"].as_u64().unwrap_or_default(),
        nodes: nodes.iter().map(|node| parse_node(node, has_replacements)).collect::<Option<_>>()?,
    })
}

/// Converts a tree into keys, in order.
pub(crate) fn to_v3_entries(tree: &V2Tree, prefix: &[u8]) -> Vec<V3Entry> {
    let mut entries = Vec::new();
    for node in &tree.nodes {
        collect_v3_entries(node, prefix, None, &mut entries);
    }
    entries.sort_by(|left, right| left.key.cmp(&right.key));
    entries.dedup_by(|left, right| left.key == right.key);
    entries
}

fn collect_v3_entries(node: &V2Node, prefix: &[u8], inherited: Option<i64>, entries: &mut Vec<V3Entry>) {
    let ttl = match (node.ttl, inherited) {
        (Some(own), Some(inherited)) => Some(own.min(inherited)),
        (own, inherited) => own.or(inherited),
    };
    if ttl.is_some_and(|ttl| ttl <= 0) {
        return;
    }
    let key = |end: &[u8]| [prefix, node.path.trim_start_matches('/').as_bytes(), end].concat().into();
    if let Some(value) = &node.value {
        entries.push(V3Entry { key: key(b""), value: value.clone().into(), ttl });
        return;
    }
    if node.nodes.is_empty() || node.ttl.is_some() {
        entries.push(V3Entry { key: key(b"/"), value: Bytes::new(), ttl });
    }
    for child in &node.nodes {
        collect_v3_entries(child, prefix, ttl, entries);
    }
}

impl V2Tree {
    /// The number of files, of directories, and of nodes with a TTL.
    pub(crate) fn count_nodes(&self) -> (usize, usize, usize) {
        let mut count = (0, 0, 0);
        self.for_each_node(&mut |node| {
            count.0 += usize::from(node.value.is_some());
            count.1 += usize::from(node.value.is_none());
            count.2 += usize::from(node.ttl.is_some());
        });
        count
    }

    /// The paths of nodes whose names or values are not valid UTF-8.
    pub(crate) fn non_utf8_paths(&self) -> Vec<String> {
        let mut damaged = Vec::new();
        self.for_each_node(&mut |node| {
            if node.is_mangled {
                damaged.push(node.path.clone());
            }
        });
        damaged
    }

    fn for_each_node(&self, visit: &mut dyn FnMut(&V2Node)) {
        fn visit_subtree(node: &V2Node, visit: &mut dyn FnMut(&V2Node)) {
            visit(node);
            node.nodes.iter().for_each(|node| visit_subtree(node, visit));
        }
        self.nodes.iter().for_each(|node| visit_subtree(node, visit));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
        let tree = V2Tree {
            index: 7,
            nodes: parse_node(&root, false).expect("a tree").nodes,
            includes_hidden: true,
        };
        let entries = to_v3_entries(&tree, b"/p/");
        let json: Vec<_> = entries
            .iter()
            .map(|entry| (String::from_utf8_lossy(&entry.key).into_owned(), entry.ttl))
            .collect();
        let expect =
            [("/p/a/", Some(9)), ("/p/a/b", Some(9)), ("/p/a/c", Some(5)), ("/p/e/", None), ("/p/f", None)];
        assert_eq!(json, expect.map(|(key, ttl)| (key.to_owned(), ttl)));
        assert_eq!(tree.count_nodes(), (4, 2, 3));
        assert!(tree.non_utf8_paths().is_empty());
    }
}
