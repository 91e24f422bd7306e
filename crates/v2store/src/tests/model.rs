//! A minimal model of the keyspace: one flat map from path to entry, searched completely for each request. It shares no
//! code with the implementation.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::v2::{Action, Condition, Event, Expiry, Get, Node, Timestamp, V2Error, Write};

#[derive(Clone, Debug)]
struct Entry {
    /// `None` is a directory.
    value: Option<Bytes>,
    expires: Option<Timestamp>,
    created: u64,
    modified: u64,
}

/// All nodes except the root, by path.
#[derive(Debug)]
pub(super) struct Model {
    entries: BTreeMap<String, Entry>,
    pub(super) index: u64,
}

type Outcome = Result<Vec<Event>, V2Error>;

impl Model {
    pub(super) fn new() -> Self {
        Self { entries: BTreeMap::new(), index: 3 }
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &String> {
        self.entries.keys()
    }

    pub(super) fn next_expiry(&self) -> Option<Timestamp> {
        self.entries.values().filter_map(|entry| entry.expires).min()
    }

    pub(super) fn get(&self, get: &Get, now: Timestamp) -> Result<Event, V2Error> {
        let path = get.path.as_str().trim_end_matches('/');
        let root = Entry { value: None, expires: None, created: 0, modified: 0 };
        let entry = if path.is_empty() { &root } else { self.find(path)? };
        let mut node = response_node(path, entry, now);
        node.nodes = self.list_children(path, get.recursive, now);
        Ok(Event { action: Action::Get, node, prev_node: None, index: self.index, refresh: false })
    }

    pub(super) fn apply(&mut self, write: &Write, now: Timestamp) -> Outcome {
        match write {
            Write::Set { path, value, dir, expiry, refresh } => {
                let path = self.reject_root_path(path.as_str())?;
                let before = match self.find(path) {
                    Err(refusal) if refusal.code != 100 || *refresh => return Err(refusal),
                    found => found.ok().cloned(),
                };
                if before.as_ref().is_some_and(|entry| entry.value.is_none()) {
                    return self.v2_error(102, path);
                }
                let old = before.as_ref().and_then(|entry| entry.value.clone());
                let value = if *refresh { old.unwrap_or_default() } else { value.clone() };
                let mut event = self.put(Action::Set, path, (!dir).then_some(value), *expiry, now);
                event.prev_node = before.map(|entry| response_node(path, &entry, now));
                event.refresh = *refresh;
                Ok(vec![event])
            }
            Write::Create { path, value, dir, expiry, in_order } => {
                let in_order = in_order
                    .then(|| format!("{}/{:020}", path.as_str().trim_end_matches('/'), self.index + 1));
                let path = self.reject_root_path(in_order.as_deref().unwrap_or(path.as_str()))?;
                match self.find(path) {
                    Ok(_) => self.v2_error(105, path),
                    Err(refusal) if refusal.code == 100 => {
                        let value = (!dir).then(|| value.clone());
                        Ok(vec![self.put(Action::Create, path, value, *expiry, now)])
                    }
                    Err(refusal) => Err(refusal),
                }
            }
            Write::Update { path, value, expiry, refresh } => {
                let path = self.reject_root_path(path.as_str())?;
                if self.find(path)?.value.is_none() && !value.is_empty() {
                    return self.v2_error(102, path);
                }
                Ok(vec![self.update_entry(Action::Update, path, value, *expiry, *refresh, now)])
            }
            Write::CompareAndSwap { path, condition, value, expiry, refresh } => {
                let path = self.reject_root_path(path.as_str())?;
                self.check_condition(path, condition)?;
                Ok(vec![self.update_entry(Action::CompareAndSwap, path, value, *expiry, *refresh, now)])
            }
            Write::CompareAndDelete { path, condition } => {
                let path = path.as_str().trim_end_matches('/');
                self.check_condition(path, condition)?;
                Ok(vec![self.remove(Action::CompareAndDelete, path, now)])
            }
            Write::Delete { path, dir, recursive } => {
                let path = self.reject_root_path(path.as_str())?;
                if self.find(path)?.value.is_none() && !dir && !recursive {
                    return self.v2_error(102, path);
                }
                if !recursive && self.entries.keys().any(|other| is_descendant(other, path)) {
                    return self.v2_error(108, path);
                }
                Ok(vec![self.remove(Action::Delete, path, now)])
            }
            Write::Expire { now, .. } => {
                let mut events = Vec::new();
                loop {
                    let due =
                        self.entries.iter().filter_map(|(path, entry)| Some((entry.expires?, path.clone())));
                    let Some((_, path)) = due.filter(|(expires, _)| expires <= now).min() else {
                        return Ok(events);
                    };
                    events.push(self.remove(Action::Expire, &path, *now));
                }
            }
        }
    }

    fn v2_error<T>(&self, code: u16, cause: &str) -> Result<T, V2Error> {
        Err(V2Error { code, cause: cause.to_owned(), index: self.index })
    }

    fn reject_root_path<'a>(&self, path: &'a str) -> Result<&'a str, V2Error> {
        if path == "/" { self.v2_error(107, "/") } else { Ok(path) }
    }

    fn find(&self, path: &str) -> Result<&Entry, V2Error> {
        let mut found: Option<(&str, &Entry)> = None;
        for (end, _) in path.char_indices().filter(|(at, c)| *at > 0 && *c == '/').chain([(path.len(), '/')])
        {
            let here = &path[..end];
            if let Some((above, _)) = found.filter(|(_, entry)| entry.value.is_some()) {
                return self.v2_error(104, above);
            }
            let Some(entry) = self.entries.get(here) else { return self.v2_error(100, here) };
            found = Some((here, entry));
        }
        Ok(found.expect("a path has at least one component").1)
    }

    fn check_condition(&self, path: &str, condition: &Condition) -> Result<(), V2Error> {
        if path.is_empty() {
            return self.v2_error(102, "");
        }
        let entry = self.find(path)?;
        let Some(value) = &entry.value else { return self.v2_error(102, path) };
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("text");
        let of_value = condition.prev_value.as_ref().filter(|want| *want != value);
        let of_index = condition.prev_index.filter(|want| *want != entry.modified);
        let of_value = of_value.map(|want| format!("[{} != {}]", text(want), text(value)));
        let of_index = of_index.map(|want| format!("[{want} != {}]", entry.modified));
        match (of_value, of_index) {
            (None, None) => Ok(()),
            (Some(one), None) | (None, Some(one)) => self.v2_error(101, &one),
            (Some(one), Some(other)) => self.v2_error(101, &format!("{one} {other}")),
        }
    }

    fn put(
        &mut self,
        action: Action,
        path: &str,
        value: Option<Bytes>,
        expiry: Expiry,
        now: Timestamp,
    ) -> Event {
        self.index += 1;
        let (created, modified) = (self.index, self.index);
        for (end, _) in path.char_indices().filter(|(at, c)| *at > 0 && *c == '/') {
            let directory = Entry { value: None, expires: None, created, modified };
            self.entries.entry(path[..end].to_owned()).or_insert(directory);
        }
        let expires = match expiry {
            Expiry::At(at) if at.0 >= 946_684_800_000_000_000 => Some(at),
            _ => None,
        };
        let entry = Entry { value, expires, created, modified };
        let node = response_node(path, &entry, now);
        self.entries.insert(path.to_owned(), entry);
        Event { action, node, prev_node: None, index: self.index, refresh: false }
    }

    fn update_entry(
        &mut self,
        action: Action,
        path: &str,
        value: &Bytes,
        expiry: Expiry,
        refresh: bool,
        now: Timestamp,
    ) -> Event {
        self.index += 1;
        let index = self.index;
        let entry = self.entries.get_mut(path).expect("the caller checked that it exists");
        let prev_node = Some(response_node(path, entry, now));
        if let Some(old) = entry.value.take() {
            entry.value = Some(if refresh { old } else { value.clone() });
            entry.modified = index;
        }
        entry.expires = match expiry {
            Expiry::At(at) => Some(at),
            Expiry::Never => None,
        };
        let mut node = response_node(path, entry, now);
        node.modified_index = index;
        Event { action, node, prev_node, index, refresh }
    }

    fn remove(&mut self, action: Action, path: &str, now: Timestamp) -> Event {
        self.index += 1;
        let entry = self.entries.remove(path).expect("the caller checked that it exists");
        self.entries.retain(|other, _| !is_descendant(other, path));
        let before = response_node(path, &entry, now);
        let node =
            Node { value: None, expiration: None, ttl: 0, modified_index: self.index, ..before.clone() };
        Event { action, node, prev_node: Some(before), index: self.index, refresh: false }
    }

    fn list_children(&self, path: &str, recursive: bool, now: Timestamp) -> Vec<Node> {
        let mut nodes = Vec::new();
        for (child, entry) in &self.entries {
            let Some(name) = child.strip_prefix(path).and_then(|rest| rest.strip_prefix('/')) else {
                continue;
            };
            if name.contains('/') || name.starts_with('_') {
                continue;
            }
            let mut node = response_node(child, entry, now);
            if recursive {
                node.nodes = self.list_children(child, true, now);
            }
            nodes.push(node);
        }
        // The order of paths differs from the order of names where one name is a prefix of another.
        nodes.sort_by(|one, other| one.key.cmp(&other.key));
        nodes
    }
}

fn is_descendant(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}

fn response_node(path: &str, entry: &Entry, now: Timestamp) -> Node {
    let seconds = entry.expires.map(|expires| (i128::from(expires.0) - i128::from(now.0)) as f64 / 1e9);
    Node {
        key: path.to_owned(),
        value: entry.value.clone(),
        dir: entry.value.is_none(),
        expiration: entry.expires,
        ttl: seconds.map_or(0, |seconds| seconds.ceil() as i64),
        nodes: Vec::new(),
        modified_index: entry.modified,
        created_index: entry.created,
    }
}
