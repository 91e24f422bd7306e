//! Generates v2 requests: a random walk over a model of the tree, and then deletes until it is empty.

use std::collections::BTreeMap;

use super::draft::Draft;
use super::request::{Expectation, Request};

const ROOT: &str = "/soak";
/// A key that stays, and is refreshed.
const KEPT: &str = "/soak/kept";
const VALUE: &str = "value=$value";
/// A TTL that does not end during a run.
const LONG_TTL: &str = "ttl=864000";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Node {
    File,
    Directory,
}

struct Walk<'a> {
    draft: &'a mut Draft,
    /// What this round has created below [`ROOT`]. All files have the same value.
    nodes: BTreeMap<String, Node>,
}

pub(super) fn setup() -> Request {
    Request::v2_key("PUT", KEPT, &[VALUE, LONG_TTL])
}

/// A wait for all events.
pub(super) fn stream() -> Request {
    Request::v2_key("GET", ROOT, &["wait=true", "recursive=true", "stream=true"])
}

pub(super) fn generate(draft: &mut Draft, has_waits: bool) {
    let mut walk = Walk { draft, nodes: BTreeMap::new() };
    walk.create();
    for _ in 0..2 + walk.draft.below(6) {
        match walk.draft.below(if has_waits { 18 } else { 16 }) {
            0..=6 => walk.create(),
            7..=9 => walk.update(),
            10 | 11 => walk.read(),
            12 | 13 => walk.delete(),
            14 => walk.fail(),
            15 => walk.expire(),
            _ => walk.wait(),
        }
    }
    // Some clients remove each directory that they have made, from the inside out. Random deletes rarely do that.
    if walk.draft.one_in(2) {
        while let Some((path, _)) = walk.nodes.iter().rfind(|(_, node)| **node == Node::Directory) {
            walk.delete_node(&path.clone());
        }
    }
    while !walk.nodes.is_empty() {
        walk.delete();
    }
}

impl Walk<'_> {
    fn send(&mut self, method: &'static str, path: &str, options: &[&str]) {
        self.draft.push(Request::v2_key(method, path, options));
    }

    fn pick(&mut self, kind: Node) -> String {
        let paths = self.nodes.iter().filter(|(_, node)| **node == kind).map(|(path, _)| path);
        self.draft
            .pick_if_any(paths)
            .unwrap_or_else(|| if kind == Node::File { KEPT } else { ROOT }.to_owned())
    }

    fn child_of(&mut self, parent: &str) -> String {
        let stem = if self.draft.one_in(8) { "_hidden" } else { "n" };
        format!("{parent}/{}", self.draft.name(stem))
    }

    fn create(&mut self) {
        let mut parent = if self.draft.one_in(6) { ROOT.to_owned() } else { self.pick(Node::Directory) };
        for _ in 0..self.draft.below(3) {
            parent = self.child_of(&parent);
            self.nodes.insert(parent.clone(), Node::Directory);
        }
        let (node, content) =
            if self.draft.one_in(5) { (Node::Directory, "dir=true") } else { (Node::File, VALUE) };
        let ttl = self.draft.maybe(LONG_TTL);
        let path = if self.draft.one_in(4) {
            let variable = self.draft.unique("queued");
            self.draft.push(Request::v2_key("POST", &parent, &[content, ttl]).capturing("key", &variable));
            format!("{parent}/${variable}")
        } else {
            let path = self.child_of(&parent);
            let option = self.draft.pick(&["", "", "prevExist=false", "noValueOnSuccess=true"]);
            self.send("PUT", &path, &[content, ttl, option]);
            path
        };
        self.nodes.insert(path, node);
    }

    /// A condition that the file meets, or none.
    fn condition(&mut self, file: &str) -> &'static str {
        let condition = self.draft.pick(&["", "", "prevValue=$value", "prevIndex=$index"]);
        if condition.starts_with("prevIndex") {
            self.draft.push(Request::v2_key("GET", file, &[]).capturing("modifiedIndex", "index"));
        }
        condition
    }

    fn update(&mut self) {
        let directory = self.pick(Node::Directory);
        if directory != ROOT && self.draft.one_in(4) {
            let ttl = self.draft.pick(&[LONG_TTL, "ttl="]);
            return self.send("PUT", &directory, &["dir=true", "prevExist=true", ttl]);
        }
        let file = if self.draft.one_in(4) { KEPT.to_owned() } else { self.pick(Node::File) };
        let content = self.draft.pick(&[VALUE, "refresh=true"]);
        let ttl = if content == VALUE && file != KEPT { self.draft.maybe(LONG_TTL) } else { LONG_TTL };
        let options = [content, ttl, self.condition(&file), self.draft.maybe("prevExist=true")];
        self.send("PUT", &file, &options);
    }

    fn read(&mut self) {
        let kind = self.draft.pick(&[Node::File, Node::Directory, Node::Directory]);
        let path = self.pick(kind);
        let options = ["recursive=true", "sorted=true", "quorum=true"].map(|option| self.draft.maybe(option));
        self.send("GET", &path, &options);
    }

    fn delete(&mut self) {
        if let Some(path) = self.draft.pick_if_any(self.nodes.keys()) {
            self.delete_node(&path);
        }
    }

    fn delete_node(&mut self, path: &str) {
        let (count, prefix) = (self.nodes.len(), format!("{path}/"));
        self.nodes.retain(|other, _| !other.starts_with(&prefix));
        let had_children = self.nodes.len() < count;
        let option = match self.nodes.remove(path) {
            Some(Node::File) => self.condition(path),
            _ if had_children => "recursive=true",
            _ => self.draft.pick(&["dir=true", "recursive=true"]),
        };
        self.send("DELETE", path, &[option]);
    }

    fn fail(&mut self) {
        let file = self.pick(Node::File);
        let request = match self.draft.below(5) {
            0 => Request::v2_key("PUT", &file, &[VALUE, "prevExist=false"]),
            1 => Request::v2_key("PUT", &file, &[VALUE, "prevValue=other"]),
            2 => Request::v2_key("PUT", &self.child_of(&file), &[VALUE]),
            3 => Request::v2_key("DELETE", &file, &["prevValue=other"]),
            _ => Request::v2_key(self.draft.pick(&["GET", "DELETE"]), &self.child_of(ROOT), &[]),
        };
        self.draft.push(request.expecting(Expectation::ClientError));
    }

    /// Leaves a file or a directory to its TTL. It is outside [`ROOT`], so that listings do not depend on the speed.
    fn expire(&mut self) {
        let path = format!("{ROOT}-{}-$round", self.draft.unique("expiring"));
        if self.draft.one_in(2) {
            self.send("PUT", &path, &[VALUE, "ttl=1"]);
        } else {
            self.send("PUT", &format!("{path}/file"), &[VALUE]);
            self.send("PUT", &path, &["dir=true", "prevExist=true", "ttl=1"]);
        }
    }

    /// A wait that is abandoned, or one that the history answers.
    fn wait(&mut self) {
        let recursive = self.draft.maybe("recursive=true");
        let wait = if self.draft.one_in(2) {
            Request::v2_key("GET", &self.child_of(ROOT), &["wait=true", recursive])
                .expecting(Expectation::Lines(0))
        } else {
            let file = self.pick(Node::File);
            self.draft
                .push(Request::v2_key("PUT", &file, &[VALUE, LONG_TTL]).capturing("modifiedIndex", "index"));
            // Expiries can push the event out of the history.
            Request::v2_key("GET", &file, &["wait=true", "waitIndex=$index", recursive])
                .expecting(Expectation::SuccessOrClientError)
        };
        self.draft.push(wait);
    }
}
