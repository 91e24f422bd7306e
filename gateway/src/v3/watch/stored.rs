//! Sends the events of a revision that is too large to hold at once, as fast as the client reads them.
//!
//! INVARIANT: they are one response, unless the watch allows fragments.

use api::{ApiError, StoredEvents, WatchBody, WatchReply};
use prost::Message as _;
use proto::etcdserverpb::WatchResponse;

use super::json_line::{self, EventSource};
use super::{event_to_proto, response_head};
use crate::status::RpcError;
use crate::stream::ResponseWriter;

/// The largest gRPC message that clients can read.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

pub(super) async fn write(
    responses: &mut ResponseWriter,
    reply: &WatchReply,
    mut events: Box<dyn StoredEvents>,
) -> Result<(), RpcError> {
    // Earlier responses do not wait for the disk.
    responses.flush_events().await;
    let (head, events) = (response_head(reply), events.as_mut());
    match (&reply.body, responses.json_format()) {
        (WatchBody::Events { fragment: true, .. }, _) => write_fragments(responses, head, events).await,
        (_, Some(format)) => json_line::write(responses, format, head, EventSource::History(events)).await,
        (_, None) => write_message(responses, head, events).await,
    }
}

/// A response with only the next events.
async fn next_piece(events: &mut dyn StoredEvents) -> Result<Option<WatchResponse>, ApiError> {
    Ok(events.next().await?.map(|events| WatchResponse {
        events: events.iter().map(|shared| event_to_proto(&shared.event)).collect(),
        ..WatchResponse::default()
    }))
}

/// Like [`next_piece`], for one that is going to be sent. Its size is not known before it is read.
async fn admit_piece(
    responses: &mut ResponseWriter,
    events: &mut dyn StoredEvents,
) -> Result<Option<WatchResponse>, ApiError> {
    responses.admit_events(|| super::UNREAD_EVENTS_BYTES, true).await;
    next_piece(events).await
}

async fn write_fragments(
    responses: &mut ResponseWriter,
    head: WatchResponse,
    events: &mut dyn StoredEvents,
) -> Result<(), RpcError> {
    let mut next = admit_piece(responses, events).await?;
    while let Some(piece) = next {
        let _held = responses.request.as_ref().map(|request| request.account().hold(piece.encoded_len()));
        next = admit_piece(responses, events).await?;
        responses.write(&WatchResponse { events: piece.events, fragment: next.is_some(), ..head.clone() })?;
        responses.flush().await;
    }
    Ok(())
}

/// A message begins with its length, so the events are read twice. It is not compressed, which gRPC allows in any stream.
async fn write_message(
    responses: &mut ResponseWriter,
    head: WatchResponse,
    events: &mut dyn StoredEvents,
) -> Result<(), RpcError> {
    let mut bytes = 0;
    while let Some(piece) = next_piece(events).await? {
        bytes += piece.encoded_len();
    }
    if bytes == 0 {
        return Ok(());
    }
    if head.encoded_len() + bytes > MESSAGE_BYTES_MAX {
        return Err(ApiError::Unsent.into());
    }
    responses.begin_message(head.encoded_len() + bytes);
    head.encode_raw(responses.buffer());
    events.rewind();
    while let Some(piece) = admit_piece(responses, events).await? {
        piece.encode_raw(responses.buffer());
        drop(piece);
        responses.flush().await;
    }
    Ok(())
}
