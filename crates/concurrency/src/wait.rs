//! Waiting for the deletion of keys.

use std::sync::Arc;

use api::{Consistency, Fault, Header, Member, WatchBody, WatchId, WatchReply, WatchSpec};
use bytes::Bytes;
use types::{EventKind, KeyRange, KeyValue, RangeQuery, Revision, RevisionBounds, SortOrder, SortTarget};

use crate::session;

/// The IDs of the watches for the older key and for the caller's own key.
const OLDER: WatchId = WatchId(1);
const OWN: WatchId = WatchId(2);

/// Waits until no key under `name` is older than `own`, which was created at `created`, and returns it. `None` if it
/// was deleted first, because its lease ended or a client removed it. Sets `is_rewritten` if it is written meanwhile.
pub(crate) async fn for_turn(
    member: &Arc<dyn Member>,
    name: &[u8],
    own: &Bytes,
    created: Revision,
    is_rewritten: &mut bool,
) -> Result<Option<(Header, KeyValue)>, Fault> {
    let older = RangeQuery {
        order: SortOrder::Descend,
        target: SortTarget::Create,
        limit: 1,
        keys_only: true,
        create_bounds: RevisionBounds { min: None, max: Some(Revision(created.0.saturating_sub(1))) },
        ..RangeQuery::of(session::keys(name))
    };
    loop {
        let found = member.range(older.clone(), Consistency::Linearizable).await?;
        let current = member.range(RangeQuery::of(single(own)), Consistency::Linearizable).await?;
        let kv = current.body.kvs.into_iter().find(|kv| kv.create_revision == created);
        let Some(kv) = kv else { return Ok(None) };
        *is_rewritten |= kv.version > 1;
        let Some(last) = found.body.kvs.first() else { return Ok(Some((current.header, kv))) };
        until_deleted(member, &last.key, own, found.header.revision.next(), is_rewritten).await?;
    }
}

/// Waits until one of the two keys is deleted, or that is unknown because the events were compacted.
async fn until_deleted(
    member: &Arc<dyn Member>,
    older: &Bytes,
    own: &Bytes,
    start: Revision,
    is_rewritten: &mut bool,
) -> Result<(), Fault> {
    let mut stream = member.watch(false)?;
    stream.create(WatchSpec { without_puts: true, id: Some(OLDER), ..spec(single(older), start) });
    stream.create(WatchSpec { id: Some(OWN), ..spec(single(own), start) });
    loop {
        let reply = stream.next().await?;
        *is_rewritten |= has_event(&reply, EventKind::Put);
        if matches!(look(&reply)?, News::Forgotten) || has_event(&reply, EventKind::Delete) {
            return Ok(());
        }
    }
}

/// The meaning of a watch reply for a waiting call.
pub(crate) enum News {
    /// There are no events.
    Nothing,
    /// There are events.
    Events,
    /// The events were compacted.
    Forgotten,
}

/// Interprets a watch reply.
pub(crate) fn look(reply: &WatchReply) -> Result<News, Fault> {
    match &reply.body {
        WatchBody::Created | WatchBody::Progress => Ok(News::Nothing),
        WatchBody::Events { .. } => Ok(News::Events),
        WatchBody::Canceled { compacted: Some(_), .. } => Ok(News::Forgotten),
        WatchBody::Canceled { reason, .. } | WatchBody::Refused { reason } => {
            Err(Fault::Broken(reason.clone()))
        }
    }
}

fn has_event(reply: &WatchReply, kind: EventKind) -> bool {
    let WatchBody::Events { events, .. } = &reply.body else { return false };
    events.iter().any(|shared| shared.event.kind == kind)
}

/// A watch from a revision on, without options.
pub(crate) fn spec(range: KeyRange, start: Revision) -> WatchSpec {
    WatchSpec {
        range,
        start: Some(start),
        progress_notify: false,
        without_puts: false,
        without_deletes: false,
        prev_kv: false,
        fragment: false,
        id: None,
    }
}

/// The range of a single key, which must not be empty.
pub(crate) fn single(key: &Bytes) -> KeyRange {
    KeyRange { start: key.clone(), end: types::RangeEnd::Single }
}
