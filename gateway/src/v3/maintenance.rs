//! Range streams and snapshots.

use api::Snapshot;
use bytes::Bytes;
use proto::etcdserverpb as pb;

use crate::body::transfer::ResponseTransfer;
use crate::status::RpcError;
use crate::stream::StreamCall;
use crate::v3::{convert, unary};

/// The field number of the data in a response.
const BLOB: u32 = 3;

/// Sends a range in parts, all of the same revision.
pub(crate) async fn range_stream(mut call: StreamCall) -> Result<(), RpcError> {
    call.admit().await?;
    let request: pb::RangeRequest = call.single_request().await?;
    let consistency = unary::read_consistency(request.serializable);
    let mut parts = call
        .shared
        .member
        .range_stream(&call.caller, convert::range_from_proto(request)?, consistency)
        .await?;
    let transfer = ResponseTransfer::for_current_request(&call.shared);
    while let Some(part) = parts.next().await? {
        let range = convert::range_reply_to_proto(convert::header_to_proto(part.header), part.body);
        call.responses
            .send_chunked(&transfer, pb::RangeStreamResponse { range_response: Some(range) })
            .await?;
    }
    Ok(())
}

/// Sends a snapshot of all data of this member.
pub(crate) async fn snapshot(mut call: StreamCall) -> Result<(), RpcError> {
    let options = call.metadata.snapshot_options();
    call.admit().await?;
    let _request: pb::SnapshotRequest = call.single_request().await?;
    let Snapshot { mut is_confirmed, mut chunks } =
        call.shared.member.snapshot(&call.caller, options).await?;
    while let Some(chunk) = chunks.next().await? {
        let answer = pb::SnapshotResponse {
            // etcd sends no header here, so one in the first response can tell the client that the snapshot is confirmed.
            header: std::mem::take(&mut is_confirmed).then(|| convert::header_to_proto(chunk.header)),
            remaining_bytes: chunk.body.remaining,
            blob: Bytes::new(),
            version: types::SNAPSHOT_STORAGE_VERSION.to_owned(),
        };
        call.responses
            .write_with_large_field(answer, BLOB, chunk.body.bytes, |answer, blob| answer.blob = blob)?;
        call.responses.flush().await;
    }
    Ok(())
}
