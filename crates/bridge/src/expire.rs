//! The expiration of leases with v2 semantics: an expired node has an `expire` event, and a directory is removed with
//! its contents.
//!
//! This applies only to leases granted by v2 writes. For all others only the keys are removed, as in v3.

use std::collections::BTreeSet;

use bytes::Bytes;
use lease::Leases;
use mvcc::{KeyEdit, WriteError};
use types::v2::{Action, Timestamp};
use types::{Index, Key, KeyRange, LeaseId};

use crate::RevokedLease;
use crate::change::{
    UnpublishedKeySource, WriteContext, empty_dir_marker, marker_for_emptied_parent, plan_removal,
};
use crate::event_hint::EventHint;
use crate::layout::Layout;
use crate::tree::{Directory, KeySource, Node, V2TreeView};

/// Ends a lease and removes its keys, which creates at most one revision. If `born` is set, the lease must have been
/// granted at that index. Returns all leases that ended, or none if the lease does not exist.
pub fn expire(
    context: &mut WriteContext<'_, '_, '_, '_>,
    id: LeaseId,
    born: Option<Index>,
) -> Result<Vec<RevokedLease>, WriteError> {
    let Some(info) = context.leases.get(id) else { return Ok(Vec::new()) };
    let Ok((born, keys)) = context.leases.apply_revoke(id, born, context.batch) else {
        return Ok(Vec::new());
    };
    let source = UnpublishedKeySource(&*context.writer);
    let mut removed = ExpiryPlan { seen: BTreeSet::new(), edits: Vec::new(), leases: Vec::new() };
    for key in &keys {
        let is_of_v2 = info.deadline.is_some();
        removed.add_expired_key(context.layout, context.leases, &source, key, is_of_v2)?;
    }
    let mut ended = context.apply_edits(removed.edits, &removed.leases);
    ended.insert(0, (id, born));
    Ok(ended)
}

struct ExpiryPlan {
    seen: BTreeSet<Bytes>,
    edits: Vec<KeyEdit>,
    leases: Vec<LeaseId>,
}

impl ExpiryPlan {
    /// Adds everything that is removed with a key of the lease.
    fn add_expired_key<S: KeySource<Error = WriteError>>(
        &mut self,
        layout: &Layout,
        leases: &Leases,
        source: &S,
        key: &Bytes,
        is_of_v2: bool,
    ) -> Result<(), WriteError> {
        let Some(place) = layout.parse_key(key).filter(|_| is_of_v2) else {
            self.push_edit(KeyEdit {
                key: key.clone(),
                content: None,
                note: EventHint::Plain.to_change_tag(),
            });
            return Ok(());
        };
        let tree = V2TreeView::new(layout, source, leases, Timestamp::default());
        let name = Key::new(key.clone()).map(KeyRange::single);
        let file =
            name.map(|name| source.read_range(&name, 1, false)).transpose()?.and_then(|mut kvs| kvs.pop());
        let node = match file {
            Some(file) if !place.marker => Node::File(file),
            _ => Node::Directory(Directory::default()),
        };
        let removal = plan_removal(&tree, Action::Expire, &place.path, &node)?;
        self.leases.extend(removal.leases);
        removal.edits.into_iter().for_each(|edit| self.push_edit(edit));
        if let Some(marker) = marker_for_emptied_parent(&tree, &place.path)? {
            self.push_edit(empty_dir_marker(marker));
        }
        Ok(())
    }

    // If a v3 client attached the lease to further keys, a key can be reached twice.
    fn push_edit(&mut self, edit: KeyEdit) {
        if self.seen.insert(edit.key.clone()) {
            self.edits.push(edit);
        }
    }
}
