//! The expiration of leases with v2 semantics: an expired node has an `expire` event, and a directory is removed with
//! its contents.
//!
//! This applies only to leases granted by v2 writes. For all others only the keys are removed, as in v3.

use mvcc::{KeyEdit, WriteError};
use types::v2::{Action, Timestamp};
use types::{Index, LeaseId};

use crate::RevokedLease;
use crate::change::{
    Removal, UnpublishedKeySource, WriteContext, empty_dir_marker, marker_for_emptied_parent,
};
use crate::event_hint::EventHint;
use crate::tree::V2TreeView;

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
    let mut leases = Vec::new();
    for key in keys {
        let Some(place) = info.deadline.and_then(|_| context.layout.parse_key(&key)) else {
            context.writer.apply_edit(KeyEdit::delete(key))?;
            continue;
        };
        let removal = if place.marker {
            Removal::Directory(place.path.clone(), Action::Expire)
        } else {
            Removal::File(key, EventHint::Node(Action::Expire))
        };
        context.remove(removal, &mut leases)?;
        let source = UnpublishedKeySource(context.writer);
        let tree = V2TreeView::new(context.layout, &source, context.leases, Timestamp::default());
        // If a v3 client attached the lease to further keys, a directory can be reached twice.
        if let Some(marker) = marker_for_emptied_parent(&tree, &place.path)?
            && !context.writer.key_exists(&marker)
        {
            context.writer.apply_edit(empty_dir_marker(marker))?;
        }
    }
    let mut ended = context.end_request(&leases);
    ended.insert(0, (id, born));
    Ok(ended)
}
