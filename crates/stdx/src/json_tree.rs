//! Cuts a tree in JSON into its nodes, so that a parser with a limit for the depth can read a tree of any depth.
//!
//! Only strings and brackets are recognized here. Each byte of the input is passed on, and the parser checks it.
//!
//! INVARIANT: nothing is recursive, and the result is flat, so no depth can overflow the stack.

/// A node without its descendants.
#[derive(Clone, Copy, Debug)]
pub struct JsonNode<'a> {
    /// The number of levels below the root.
    pub depth: usize,
    /// If the children of its parent are the fields of an object, the name of its field, as a JSON string.
    pub name: &'a [u8],
    /// Its object, with `{}` in place of each child.
    pub json: &'a [u8],
}

/// A document whose tree was taken out.
#[derive(Debug)]
pub struct FlatJsonTree<T> {
    /// Each node comes directly before its descendants.
    pub nodes: Vec<T>,
    /// The document with `{}` in place of the root. If the document is truncated, so is this. Then `nodes` is incomplete.
    pub rest: Vec<u8>,
}

/// An object or array whose end was not read yet.
#[derive(Clone, Copy)]
enum Open<'a> {
    Document,
    /// With its place among the nodes, and its start in the buffer.
    Node {
        place: usize,
        start: usize,
        depth: usize,
        name: &'a [u8],
    },
    /// With their depth.
    Children(usize),
    Other,
}

/// Calls `parse` for each node of the tree in the field `root` of an object. A node has its children in the field `children`,
/// which is an array or an object.
pub fn flatten_json_tree<T, E>(
    text: &[u8],
    root: &str,
    children: &str,
    mut parse: impl FnMut(JsonNode<'_>) -> Result<T, E>,
) -> Result<FlatJsonTree<T>, E> {
    let (root, children) = (format!("\"{root}\""), format!("\"{children}\""));
    let (mut open, mut nodes, mut buffer) = (Vec::new(), Vec::new(), Vec::new());
    // Before a bracket in an object, the last string is the name of its field.
    let (mut unread, mut name): (&[u8], &[u8]) = (text, &[]);
    while let Some(&first) = unread.first() {
        let token;
        (token, unread) = unread.split_at(token_length(unread));
        buffer.extend_from_slice(token);
        match first {
            b'"' => name = token,
            b'{' | b'[' => {
                let node = |depth| Open::Node { place: nodes.len(), start: buffer.len() - 1, depth, name };
                let opened = match open.last().copied() {
                    None => Open::Document,
                    Some(Open::Document) if first == b'{' && name == root.as_bytes() && nodes.is_empty() => {
                        node(0)
                    }
                    Some(Open::Children(depth)) if first == b'{' => node(depth),
                    Some(Open::Node { depth, .. }) if name == children.as_bytes() => {
                        Open::Children(depth + 1)
                    }
                    Some(_) => Open::Other,
                };
                if matches!(opened, Open::Node { .. }) {
                    nodes.push(None);
                }
                open.push(opened);
            }
            b'}' | b']' => {
                if let Some(Open::Node { place, start, depth, name }) = open.pop() {
                    nodes[place] = Some(parse(JsonNode { depth, name, json: &buffer[start..] })?);
                    buffer.truncate(start);
                    buffer.extend_from_slice(b"{}");
                }
            }
            _ => {}
        }
    }
    // The outer nodes of a truncated document could be too deep for the parser to reach the end.
    if let Some(Open::Node { start, .. }) = open.iter().rfind(|open| matches!(open, Open::Node { .. })) {
        buffer.drain(..*start);
    }
    Ok(FlatJsonTree { nodes: nodes.into_iter().flatten().collect(), rest: buffer })
}

/// The length of the string, the bracket, or the text between those, with which `text` begins.
fn token_length(text: &[u8]) -> usize {
    if text.first() != Some(&b'"') {
        let next = text.iter().position(|byte| matches!(byte, b'"' | b'{' | b'}' | b'[' | b']'));
        return next.unwrap_or(text.len()).max(1);
    }
    let mut at = 1;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flatten(text: &str) -> FlatJsonTree<(usize, String, String)> {
        let string = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let parse = |node: JsonNode<'_>| Ok::<_, ()>((node.depth, string(node.name), string(node.json)));
        flatten_json_tree(text.as_bytes(), "root", "sub", parse).expect("no node is refused")
    }

    #[test]
    fn nodes_come_in_order_without_their_children() {
        let tree = flatten(
            r#"{"other":{"root":{}},"root":{"sub":{"a":{"sub":[{"v":"\"}\\"},7]},"b":{}},"z":[{}]}}"#,
        );
        let nodes: Vec<_> = tree.nodes.iter().map(|(depth, _, json)| (*depth, json.as_str())).collect();
        let root = r#"{"sub":{"a":{},"b":{}},"z":[{}]}"#;
        assert_eq!(nodes, [(0, root), (1, r#"{"sub":[{},7]}"#), (2, r#"{"v":"\"}\\"}"#), (1, "{}")]);
        assert_eq!([&tree.nodes[1].1, &tree.nodes[3].1], ["\"a\"", "\"b\""]);
        assert_eq!(tree.rest, br#"{"other":{"root":{}},"root":{}}"#);
    }

    #[test]
    fn any_depth_is_read_and_a_truncated_document_stays_truncated() {
        let start = format!(r#"{{"root":{}"#, r#"{"sub":["#.repeat(100_000));
        let tree = flatten(&format!("{start}{}}}", "]}".repeat(100_000)));
        assert!(tree.nodes.iter().map(|(depth, ..)| *depth).eq(0..100_000));
        assert_eq!(flatten(&start).rest, br#"{"sub":["#);
    }
}
