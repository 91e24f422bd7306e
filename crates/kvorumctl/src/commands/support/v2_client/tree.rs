//! Lists a v2 tree with linearizable reads.
//!
//! A path is read with one request, and so at one index. Only if the source has no memory for that is it read in pages.

use std::time::Duration;

use client::{KeptConnection, Method};

use super::{RequestBody, STATUS_NO_MEMORY, V2Client, V2Node, V2Reply, encode_component, key_target};
use crate::commands::support::v2_auth::basic_authorization;
use crate::error::{CliError, CliResult};
use crate::session::Session;

/// The default timeout of a listing, which may have hundreds of megabytes.
const LISTING_TIMEOUT: Duration = Duration::from_mins(1);
const PAGE_NODES_MAX: usize = 4096;
/// A refused page is asked for again with this fraction of its nodes.
const PAGE_DIVISOR: usize = 8;

/// The nodes that were read.
#[derive(Debug)]
pub(crate) struct V2Tree {
    /// The index when the first path was read; the others were read right after it.
    pub(crate) index: u64,
    /// Without the root, and in no particular order.
    pub(crate) nodes: Vec<V2Node>,
    /// Whether every listing had the hidden nodes. etcd and older members leave them out.
    pub(crate) includes_hidden: bool,
}

/// Reads the trees of the session's cluster.
pub(crate) struct TreeReader<'a>(V2Client<'a>);

impl<'a> TreeReader<'a> {
    /// `user` is `NAME:PASSWORD`.
    pub(crate) fn new(session: &'a Session, user: Option<&str>) -> Self {
        let timeout =
            if session.globals.command_timeout.is_some() { session.timeout() } else { Some(LISTING_TIMEOUT) };
        Self(V2Client { client: &session.client, authorization: user.map(basic_authorization), timeout })
    }

    /// Reads the nodes at some paths with their descendants.
    pub(crate) async fn read(&self, paths: &[String]) -> Result<V2Tree, CliError> {
        let mut tree = V2Tree { index: 0, nodes: Vec::new(), includes_hidden: true };
        for path in paths {
            let mut reply = self.get(path, "recursive=true").await?;
            let is_paged = reply.status == STATUS_NO_MEMORY;
            if is_paged {
                reply = self.get(path, "limit=1").await?;
            }
            let index = check_listing(path, &reply)?;
            tree.index = if tree.index == 0 { index } else { tree.index };
            tree.includes_hidden &= includes_hidden(&reply);
            if is_paged {
                reply.nodes.truncate(1);
                self.read_in_pages(&mut reply.nodes, &mut tree.includes_hidden).await?;
            }
            tree.nodes.extend(reply.nodes.into_iter().filter(|node| !node.is_root()));
        }
        Ok(tree)
    }

    /// The current index, from a read of `path`.
    pub(crate) async fn current_index(&self, path: &str) -> Result<u64, CliError> {
        check_listing(path, &self.get(path, "limit=1").await?)
    }

    /// Appends the descendants of the only node. Clears `has_all` if a page leaves out hidden nodes.
    async fn read_in_pages(&self, nodes: &mut Vec<V2Node>, has_all: &mut bool) -> CliResult {
        // The places of the directories whose children are still missing.
        let mut unlisted = vec![0];
        while let Some(directory) = unlisted.pop() {
            let (path, first_child) = (nodes[directory].key.clone(), nodes.len());
            let (mut limit, mut after) = (PAGE_NODES_MAX, String::new());
            loop {
                // If even one child is too large, it is read without its descendants, and then in pages itself.
                let recursive = limit > 0;
                let page =
                    self.get(&path, &format!("recursive={recursive}&limit={}{after}", limit.max(1))).await?;
                if page.status == STATUS_NO_MEMORY && recursive {
                    limit /= PAGE_DIVISOR;
                    continue;
                }
                check_listing(&path, &page)?;
                *has_all &= includes_hidden(&page);
                let more = page.body["more"].as_bool();
                if more.is_none() {
                    // An older member has answered, with all children.
                    nodes.truncate(first_child);
                    unlisted.retain(|place| *place < first_child);
                }
                if let Some(last) = page.nodes.iter().rfind(|node| node.depth == 1) {
                    after = format!("&after={}", encode_component(&last.key));
                }
                for node in page.nodes.into_iter().skip(1) {
                    unlisted.extend((node.is_dir && !recursive).then_some(nodes.len()));
                    nodes.push(node);
                }
                if more != Some(true) {
                    break;
                }
                limit = (2 * limit).clamp(1, PAGE_NODES_MAX);
            }
            nodes[directory].has_children = nodes.len() > first_child;
        }
        Ok(())
    }

    async fn get(&self, path: &str, query: &str) -> Result<V2Reply, CliError> {
        let target = key_target(path, &format!("sorted=true&quorum=true&hidden=true&{query}"));
        Ok(self.0.send(&mut KeptConnection::default(), Method::GET, &target, RequestBody::Empty).await?)
    }
}

impl V2Tree {
    /// The paths of nodes whose names or values are not valid UTF-8.
    pub(crate) fn non_utf8_paths(&self) -> Vec<String> {
        self.nodes.iter().filter(|node| node.is_mangled).map(|node| node.key.clone()).collect()
    }
}

fn includes_hidden(listing: &V2Reply) -> bool {
    !listing.node().is_dir || listing.body["includesHidden"] == true
}

/// The index of a listing, or the error that the source has sent instead.
fn check_listing(path: &str, reply: &V2Reply) -> Result<u64, CliError> {
    let path = path.trim_start_matches('/');
    match reply.status {
        200 => {
            let is_tree =
                !reply.nodes.is_empty() && reply.nodes.iter().all(|node| node.is_dir || node.value.is_some());
            let index = reply.index.filter(|_| is_tree);
            index.ok_or_else(|| {
                CliError::general(format!("/{path}: the source did not answer with a v2 node"))
            })
        }
        status if reply.body["errorCode"].is_number() => {
            let json = |field: &str| reply.body[field].as_str().unwrap_or_default();
            Err(CliError::general(format!("/{path}: {} ({status}): {}", json("message"), json("cause"))))
        }
        404 => Err(CliError {
            details: vec!["hint: start etcd with --enable-v2".to_owned()],
            ..CliError::general("the source does not serve v2")
        }),
        status => Err(CliError::general(format!("/{path}: the source answers {status}"))),
    }
}
