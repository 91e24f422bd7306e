//! The kinds of writes. Each first does all checks, then changes the tree, then creates the event.

use std::sync::Arc;

use bytes::Bytes;
use types::v2::{Action, Condition, Event, Expiry, Path, Timestamp, V2Error, Write, code};

use crate::keyspace::{Keyspace, LookupError};
use crate::node::{Content, Node};
use crate::response::{removal_event_nodes, response_node};
use crate::row::RowWriter;

/// A node to create: the common parameters of `set` and `create`.
struct NewNode<'a> {
    path: &'a Path,
    value: &'a Bytes,
    dir: bool,
    expiry: Expiry,
}

impl Keyspace {
    /// Applies a write and adds its events to the history. A refused write changes nothing.
    pub(crate) fn apply(
        &mut self,
        write: &Write,
        now: Timestamp,
        rows: &mut RowWriter<'_, '_>,
    ) -> Result<Vec<Arc<Event>>, V2Error> {
        let events = self.execute_write(write, now, rows)?;
        self.record_events(&events);
        Ok(events)
    }

    /// Advances the index by `indexes` without changing any node.
    pub(crate) fn skip_indexes(&mut self, indexes: u64) {
        let pass = |_| {
            let index = self.advance_index();
            let node = types::v2::Node {
                key: "/".to_owned(),
                dir: true,
                modified_index: index,
                created_index: index,
                ..types::v2::Node::default()
            };
            Arc::new(Event { action: Action::Set, node, prev_node: None, index, refresh: true })
        };
        let events: Vec<Arc<Event>> = (0..indexes).map(pass).collect();
        self.record_events(&events);
    }

    fn execute_write(
        &mut self,
        write: &Write,
        now: Timestamp,
        rows: &mut RowWriter<'_, '_>,
    ) -> Result<Vec<Arc<Event>>, V2Error> {
        let event = match write {
            Write::Set { path, value, dir, expiry, refresh } => {
                self.set(&NewNode { path, value, dir: *dir, expiry: *expiry }, *refresh, now, rows)?
            }
            Write::Create { path, value, dir, expiry, in_order } => {
                let name = in_order.then(|| format!("{:020}", self.next_index()));
                let path = &name.map_or_else(|| path.clone(), |name| path.child(&name));
                self.create(&NewNode { path, value, dir: *dir, expiry: *expiry }, now, rows)?
            }
            Write::Update { path, value, expiry, refresh } => {
                self.update(path, value, *expiry, *refresh, now, rows)?
            }
            Write::CompareAndSwap { path, condition, value, expiry, refresh } => {
                self.reject_root_path(path)?;
                self.check_condition(path, condition)?;
                self.update_existing_node(Action::CompareAndSwap, path, value, *expiry, *refresh, now, rows)
            }
            Write::Delete { path, dir, recursive } => {
                self.check_delete(path, *dir, *recursive)?;
                self.delete(Action::Delete, path, now, rows)
            }
            Write::CompareAndDelete { path, condition } => {
                self.check_condition(path, condition)?;
                self.delete(Action::CompareAndDelete, path, now, rows)
            }
            Write::Expire { now, nodes_max } => return Ok(self.expire_nodes(*now, *nodes_max, rows)),
        };
        Ok(vec![Arc::new(event)])
    }

    fn set(
        &mut self,
        new: &NewNode<'_>,
        refresh: bool,
        now: Timestamp,
        rows: &mut RowWriter<'_, '_>,
    ) -> Result<Event, V2Error> {
        self.reject_root_path(new.path)?;
        let kept;
        let (prev_node, value) = match self.find(new.path) {
            Ok(node) => {
                let Content::File(value) = &node.content else {
                    return Err(self.v2_error(code::NOT_A_FILE, new.path.as_str()));
                };
                kept = value.clone();
                (Some(response_node(new.path, node, now)), if refresh { &kept } else { new.value })
            }
            Err(LookupError::Absent(_)) if !refresh => (None, new.value),
            Err(error) => return Err(self.lookup_error(error)),
        };
        let event = self.create_node(Action::Set, &NewNode { value, ..*new }, now, rows)?;
        Ok(Event { prev_node, refresh, ..event })
    }

    fn create(
        &mut self,
        new: &NewNode<'_>,
        now: Timestamp,
        rows: &mut RowWriter<'_, '_>,
    ) -> Result<Event, V2Error> {
        self.reject_root_path(new.path)?;
        match self.find(new.path) {
            Ok(_) => Err(self.v2_error(code::KEY_EXISTS, new.path.as_str())),
            Err(LookupError::Absent(_)) => self.create_node(Action::Create, new, now, rows),
            Err(error) => Err(self.lookup_error(error)),
        }
    }

    fn update(
        &mut self,
        path: &Path,
        value: &Bytes,
        expiry: Expiry,
        refresh: bool,
        now: Timestamp,
        rows: &mut RowWriter<'_, '_>,
    ) -> Result<Event, V2Error> {
        self.reject_root_path(path)?;
        if self.require_node(path)?.is_directory() && !value.is_empty() {
            return Err(self.v2_error(code::NOT_A_FILE, path.as_str()));
        }
        Ok(self.update_existing_node(Action::Update, path, value, expiry, refresh, now, rows))
    }

    fn expire_nodes(
        &mut self,
        now: Timestamp,
        nodes_max: u64,
        rows: &mut RowWriter<'_, '_>,
    ) -> Vec<Arc<Event>> {
        let mut events = Vec::new();
        while (events.len() as u64) < nodes_max
            && let Some((path, node)) = self.remove_expired(now, rows)
        {
            events.push(Arc::new(self.removal_event(Action::Expire, path, node, now)));
        }
        events
    }

    /// Creates a node at a path that is free or holds a file. No parent may be a file.
    fn create_node(
        &mut self,
        action: Action,
        new: &NewNode<'_>,
        now: Timestamp,
        rows: &mut RowWriter<'_, '_>,
    ) -> Result<Event, V2Error> {
        self.check_depth(new.path)?;
        let content = if new.dir { Content::empty_directory() } else { Content::file(new.value) };
        let node = Node::new(self.next_index(), new.expiry.never_if_before_2000(), content);
        let response = response_node(new.path, &node, now);
        self.insert(new.path, node, rows);
        let index = self.advance_index();
        Ok(Event { action, node: response, prev_node: None, index, refresh: false })
    }

    /// Changes the expiration of an existing node, and its value unless `refresh` is set.
    #[expect(clippy::too_many_arguments, reason = "these are the fields of the two writes that call it")]
    fn update_existing_node(
        &mut self,
        action: Action,
        path: &Path,
        value: &Bytes,
        expiry: Expiry,
        refresh: bool,
        now: Timestamp,
        rows: &mut RowWriter<'_, '_>,
    ) -> Event {
        let index = self.next_index();
        let (mut before, mut after) = Default::default();
        self.modify_node(path, rows, |node| {
            before = response_node(path, node, now);
            if let Content::File(old) = &mut node.content {
                node.modified_index = index;
                if !refresh {
                    *old = Bytes::copy_from_slice(value);
                }
            }
            node.expiration = expiry.time();
            after = response_node(path, node, now);
        });
        // As in etcd, a directory keeps its modified index, but the event shows the new one.
        after.modified_index = index;
        self.advance_index();
        Event { action, node: after, prev_node: Some(before), index, refresh }
    }

    /// Removes an existing node with its subtree.
    fn delete(&mut self, action: Action, path: &Path, now: Timestamp, rows: &mut RowWriter<'_, '_>) -> Event {
        let node = self.remove(path, rows);
        self.removal_event(action, path.clone(), node, now)
    }

    /// The event for a node that was just removed.
    fn removal_event(&mut self, action: Action, path: Path, node: Node, now: Timestamp) -> Event {
        let index = self.advance_index();
        let (node, before) = removal_event_nodes(path, node, index, now);
        Event { action, node, prev_node: Some(before), index, refresh: false }
    }

    fn reject_root_path(&self, path: &Path) -> Result<(), V2Error> {
        if path.is_root() { Err(self.v2_error(code::ROOT_IS_READ_ONLY, "/")) } else { Ok(()) }
    }

    fn check_delete(&self, path: &Path, dir: bool, recursive: bool) -> Result<(), V2Error> {
        self.reject_root_path(path)?;
        let node = self.require_node(path)?;
        if node.is_directory() && !dir && !recursive {
            return Err(self.v2_error(code::NOT_A_FILE, path.as_str()));
        }
        if node.has_children() && !recursive {
            return Err(self.v2_error(code::DIRECTORY_NOT_EMPTY, path.as_str()));
        }
        Ok(())
    }

    /// Checks that `path` is a file for which `condition` holds.
    fn check_condition(&self, path: &Path, condition: &Condition) -> Result<(), V2Error> {
        let node = self.require_node(path)?;
        let Content::File(value) = &node.content else {
            // etcd stores client keys under an internal prefix and strips it from the cause, which leaves nothing of
            // the root.
            let cause = if path.is_root() { "" } else { path.as_str() };
            return Err(self.v2_error(code::NOT_A_FILE, cause));
        };
        let mut causes = Vec::new();
        if let Some(expected) = condition.prev_value.as_ref().filter(|expected| *expected != value) {
            let (expected, value) = (String::from_utf8_lossy(expected), String::from_utf8_lossy(value));
            causes.push(format!("[{expected} != {value}]"));
        }
        if let Some(expected) = condition.prev_index.filter(|expected| *expected != node.modified_index) {
            causes.push(format!("[{expected} != {}]", node.modified_index));
        }
        if causes.is_empty() { Ok(()) } else { Err(self.v2_error(code::COMPARE_FAILED, causes.join(" "))) }
    }
}
