//! The calls about the history: its id, and the versions of one key.

use std::sync::Arc;

use api::{Caller, Member};
use proto::mvccpb::event::EventType;
use proto::{kvorumpb as pb, mvccpb};
use types::{Event, EventKind, KeyVersions, Revision};

use crate::status::RpcError;
use crate::v3::convert;
use crate::v3::unary::require_voter;

pub(crate) async fn history(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::HistoryRequest,
) -> Result<pb::HistoryResponse, RpcError> {
    let reply = member.history_id(caller).await?;
    Ok(pb::HistoryResponse {
        header: Some(convert::header_to_proto(reply.header)),
        id: reply.body.map_or_default(|id| id.to_string()),
    })
}

pub(crate) async fn key_versions(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::KeyVersionsRequest,
) -> Result<pb::KeyVersionsResponse, RpcError> {
    require_voter(member)?;
    let key = convert::key_from_proto(request.key)?;
    let reply = member.key_versions(caller, key, Revision::from_wire(request.start_revision)).await?;
    let KeyVersions { events, compacted, next, .. } = reply.body;
    let event_to_proto = |event: Event| mvccpb::Event {
        r#type: match event.kind {
            EventKind::Put => EventType::Put.into(),
            EventKind::Delete => EventType::Delete.into(),
        },
        kv: Some(convert::key_value_to_proto(event.kv)),
        prev_kv: None,
    };
    Ok(pb::KeyVersionsResponse {
        header: Some(convert::header_to_proto(reply.header)),
        events: events.into_iter().map(event_to_proto).collect(),
        compact_revision: compacted.to_wire(),
        next_revision: next.map_or(0, Revision::to_wire),
    })
}
