//! Waiting for the deletion of keys.

use std::sync::Arc;

use api::{ApiError, Caller, Consistency, Header, Member, WatchBody, WatchReply};
use bytes::Bytes;
use types::{
    EventKind, KeyRange, KeyValue, RangeQuery, Revision, RevisionBounds, SortOrder, SortTarget, WatchId,
    WatchSpec,
};

use crate::session;

/// The IDs of the watches for the older key and for the caller's own key.
const PREDECESSOR_WATCH: WatchId = WatchId(1);
const OWN_WATCH: WatchId = WatchId(2);

/// Waits until no key under `name` is older than `own`, which was created at `created`, and returns it. `None` if it
/// was deleted first, because its lease ended or a client removed it. Sets `is_rewritten` if it is written meanwhile.
pub(crate) async fn wait_until_oldest_key(
    member: &Arc<dyn Member>,
    caller: &Caller,
    name: &[u8],
    own: &Bytes,
    created: Revision,
    is_rewritten: &mut bool,
) -> Result<Option<(Header, KeyValue)>, ApiError> {
    let older = RangeQuery {
        order: SortOrder::Descend,
        target: SortTarget::Create,
        limit: 1,
        keys_only: true,
        create_bounds: RevisionBounds { min: None, max: Some(Revision(created.0.saturating_sub(1))) },
        ..RangeQuery::new(session::prefix_range(name))
    };
    loop {
        let found = member.range(caller, older.clone(), Consistency::Linearizable).await?;
        let current =
            member.range(caller, RangeQuery::new(single_key_range(own)), Consistency::Linearizable).await?;
        let kv = current.body.kvs.into_iter().find(|kv| kv.create_revision == created);
        let Some(kv) = kv else { return Ok(None) };
        *is_rewritten |= kv.version > 1;
        let Some(last) = found.body.kvs.first() else { return Ok(Some((current.header, kv))) };
        wait_until_deleted(member, caller, &last.key, own, found.header.revision.next(), is_rewritten)
            .await?;
    }
}

/// Waits until one of the two keys is deleted, or that is unknown because the events were compacted.
async fn wait_until_deleted(
    member: &Arc<dyn Member>,
    caller: &Caller,
    older: &Bytes,
    own: &Bytes,
    start: Revision,
    is_rewritten: &mut bool,
) -> Result<(), ApiError> {
    let mut stream = member.watch(caller, false)?;
    stream.create(WatchSpec {
        without_puts: true,
        id: Some(PREDECESSOR_WATCH),
        ..watch_spec(single_key_range(older), start)
    });
    stream.create(WatchSpec { id: Some(OWN_WATCH), ..watch_spec(single_key_range(own), start) });
    loop {
        let reply = stream.next().await?;
        *is_rewritten |= has_event(&reply, EventKind::Put);
        if matches!(classify_reply(&reply)?, WatchReplyKind::Compacted)
            || has_event(&reply, EventKind::Delete)
        {
            return Ok(());
        }
    }
}

/// The meaning of a watch reply for a waiting call.
pub(crate) enum WatchReplyKind {
    /// There are no events.
    NoEvents,
    /// There are events.
    Events,
    /// The events were compacted.
    Compacted,
}

/// Interprets a watch reply.
pub(crate) fn classify_reply(reply: &WatchReply) -> Result<WatchReplyKind, ApiError> {
    match &reply.body {
        WatchBody::Created | WatchBody::Progress => Ok(WatchReplyKind::NoEvents),
        WatchBody::Events { .. } => Ok(WatchReplyKind::Events),
        WatchBody::Canceled { compacted: Some(_), .. } => Ok(WatchReplyKind::Compacted),
        WatchBody::Canceled { reason, .. } | WatchBody::Refused { reason } => {
            Err(ApiError::Internal(reason.clone()))
        }
    }
}

fn has_event(reply: &WatchReply, kind: EventKind) -> bool {
    let WatchBody::Events { events, .. } = &reply.body else { return false };
    events.iter().any(|shared| shared.event.kind == kind)
}

/// A watch from a revision on, without options.
pub(crate) fn watch_spec(range: KeyRange, start: Revision) -> WatchSpec {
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
pub(crate) fn single_key_range(key: &Bytes) -> KeyRange {
    KeyRange { start: key.clone(), end: types::RangeEnd::Single }
}
