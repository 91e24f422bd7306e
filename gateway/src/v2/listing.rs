//! The body of a listing. A large one is encoded while it is sent, and lets go of each node that it has written.
//!
//! INVARIANT: its length is known, and a listing that is too large is refused, before the first byte is sent.

use std::sync::Arc;

use admission::QueueKind;
use api::ApiError;
use bytes::Bytes;
use types::v2::{Event, Node};

use crate::body::Body;
use crate::body::offload::offload_if_large;
use crate::body::transfer::{CHUNK_BYTES, ChunkSource};
use crate::context::GatewayState;
use crate::v2::response::{escaped_length, write_node, write_node_end, write_node_start};

/// Larger listings are encoded or measured on another thread.
const LARGE_BYTES_MIN: usize = 256 * 1024;
/// Smaller listings are encoded at once, which saves measuring them.
const CHUNKED_BYTES_MIN: usize = QueueKind::MEDIUM_RESPONSE_BYTES_MAX;
const START: &str = r#"{"action":"get","node":"#;

/// What the answer for a page says besides its nodes.
#[derive(Clone, Copy)]
pub(crate) struct PageEnd {
    /// `None` for a whole listing with hidden nodes, so that a saved answer cannot be taken for a last page, or the reverse.
    pub(super) has_more: Option<bool>,
    /// etcd ignores the parameter `hidden`, so the answer confirms it.
    pub(super) includes_hidden: bool,
}

/// Encodes the answer to a read.
pub(super) async fn listing_body(
    shared: &GatewayState,
    event: Arc<Event>,
    page_end: Option<PageEnd>,
) -> Result<Body, ApiError> {
    let node = Arc::unwrap_or_clone(event).node;
    let bytes = node.memory_bytes();
    let end = match page_end.map(|end| (end.has_more, end.includes_hidden)) {
        None | Some((None, false)) => "}\n",
        Some((None, true)) => ",\"includesHidden\":true}\n",
        Some((Some(true), false)) => ",\"more\":true}\n",
        Some((Some(false), false)) => ",\"more\":false}\n",
        Some((Some(true), true)) => ",\"more\":true,\"includesHidden\":true}\n",
        Some((Some(false), true)) => ",\"more\":false,\"includesHidden\":true}\n",
    };
    let body = if bytes < CHUNKED_BYTES_MIN {
        let encode = move || {
            let mut out = String::with_capacity(bytes);
            out.push_str(START);
            write_node(&mut out, &node);
            out + end
        };
        Body::from_bytes(
            offload_if_large(bytes, LARGE_BYTES_MIN, encode).await.map_err(|_| ApiError::Stopped)?,
        )
    } else {
        let measure = move || (START.len() + json_length(&node, &mut String::new()) + end.len(), node);
        let (length, node) =
            offload_if_large(bytes, LARGE_BYTES_MIN, measure).await.map_err(|_| ApiError::Stopped)?;
        let chunks = ListingChunks { root: Some(node), open: Vec::new(), end, bytes };
        Body::from_chunk_source(shared, chunks, Some(length))
    };
    if body.len() > shared.limits.leaving_bytes_max && !shared.member.allows_large_v2_listings() {
        return Err(ApiError::Unsent);
    }
    body.abort_when_keys_need_memory(shared);
    Ok(body)
}

/// Tells the client of a read that is too large how to ask for pages.
pub(super) fn explain_refusal(shared: &GatewayState, error: ApiError) -> ApiError {
    if error != ApiError::Unsent {
        return error;
    }
    shared.metrics.limits.response_bytes.increment(1);
    ApiError::no_memory(
        "for this listing; read it in pages with the parameters limit=1000 and after=KEY, where KEY is the last key of the previous page; \
         if there is no memory for a page, lower the limit or leave out recursive; a whole listing needs a higher memory limit or --response-memory",
    )
}

/// The length of what [`write_node`] writes.
fn json_length(node: &Node, scratch: &mut String) -> usize {
    scratch.clear();
    write_node_start(scratch, node, node.value.as_ref().map(|_| &[][..]));
    write_node_end(scratch, node, !node.nodes.is_empty());
    let commas = node.nodes.len().saturating_sub(1);
    let own = scratch.len() + commas + node.value.as_deref().map_or(0, escaped_length);
    own + node.nodes.iter().map(|child| json_length(child, scratch)).sum::<usize>()
}

struct ListingChunks {
    /// The listed node, until its start is written.
    root: Option<Node>,
    /// The directories whose end is not written yet, outermost first.
    open: Vec<OpenDirectory>,
    end: &'static str,
    /// The memory of what is left.
    bytes: usize,
}

struct OpenDirectory {
    node: Node,
    unwritten: std::vec::IntoIter<Node>,
    /// The number of all children. Their vector is freed as a whole.
    count: usize,
}

impl ListingChunks {
    /// Writes a node up to its first child.
    fn begin_node(&mut self, out: &mut String, mut node: Node) {
        write_node_start(out, &node, node.value.as_deref());
        self.bytes -= node.key.len() + node.value.as_ref().map_or(0, Bytes::len);
        let children = std::mem::take(&mut node.nodes);
        if children.is_empty() {
            write_node_end(out, &node, false);
        } else {
            self.open.push(OpenDirectory { node, count: children.len(), unwritten: children.into_iter() });
        }
    }
}

impl Iterator for ListingChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.is_empty() {
            return None;
        }
        let mut out = String::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
        if let Some(root) = self.root.take() {
            out.push_str(START);
            self.begin_node(&mut out, root);
        }
        while out.len() < CHUNK_BYTES
            && let Some(directory) = self.open.last_mut()
        {
            let is_first = directory.unwritten.len() == directory.count;
            if let Some(child) = directory.unwritten.next() {
                out.push_str(if is_first { "" } else { "," });
                self.begin_node(&mut out, child);
            } else {
                write_node_end(&mut out, &directory.node, true);
                self.bytes -= directory.count * size_of::<Node>();
                self.open.pop();
            }
        }
        if self.is_empty() {
            out.push_str(self.end);
        }
        Some(out.into())
    }
}

impl ChunkSource for ListingChunks {
    fn memory_bytes(&self) -> usize {
        self.bytes
    }

    fn unshared_bytes(&self) -> usize {
        let unwritten = self.open.iter().flat_map(|directory| directory.unwritten.as_slice());
        self.bytes - self.root.iter().chain(unwritten).map(shared_value_bytes).sum::<usize>()
    }

    fn is_empty(&self) -> bool {
        self.root.is_none() && self.open.is_empty()
    }
}

/// The values that the keyspace still has, or another response, which its queue limits.
fn shared_value_bytes(node: &Node) -> usize {
    let own = node.value.as_ref().filter(|value| !value.is_unique()).map_or(0, Bytes::len);
    own + node.nodes.iter().map(shared_value_bytes).sum::<usize>()
}
