//! The call that returns the id of the cluster's history.

use std::sync::Arc;

use api::{Caller, Member};
use proto::kvorumpb as pb;

use crate::status::RpcError;
use crate::v3::convert;

pub(crate) async fn history(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::HistoryRequest,
) -> Result<pb::HistoryResponse, RpcError> {
    let reply = member.history_id(caller).await?;
    Ok(pb::HistoryResponse {
        header: Some(convert::header_to_proto(reply.header)),
        id: reply.body.map(|id| id.to_string()).unwrap_or_default(),
    })
}
