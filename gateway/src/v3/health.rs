//! The standard gRPC health service. As in etcd, it only knows the server as a whole, which is healthy as long as it
//! responds. The health of the cluster is at `/health` and `/readyz`.

use std::sync::Arc;

use api::{Caller, Code, Member};
use proto::health as pb;
use proto::health::health_check_response::ServingStatus;

use crate::status::RpcError;
use crate::stream::StreamCall;
use crate::v3::unary::require_voter;

pub(crate) async fn check(
    member: &Arc<dyn Member>,
    _caller: &Caller,
    request: pb::HealthCheckRequest,
) -> Result<pb::HealthCheckResponse, RpcError> {
    require_voter(member)?;
    match serving_status(&request) {
        ServingStatus::ServiceUnknown => Err(RpcError::new(Code::NotFound, "unknown service")),
        status => Ok(pb::HealthCheckResponse { status: status.into() }),
    }
}

/// Sends the status, which never changes, and waits until the client disconnects.
pub(crate) async fn watch(mut call: StreamCall) -> Result<(), RpcError> {
    call.admit().await?;
    let request: pb::HealthCheckRequest = call.single_request().await?;
    call.responses.write(&pb::HealthCheckResponse { status: serving_status(&request).into() })?;
    call.responses.flush().await;
    std::future::pending().await
}

fn serving_status(request: &pb::HealthCheckRequest) -> ServingStatus {
    if request.service.is_empty() { ServingStatus::Serving } else { ServingStatus::ServiceUnknown }
}
