//! Server-streaming calls: one request, and a stream of responses.

use std::marker::PhantomData;
use std::time::Duration;

use proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use proto::v3electionpb::{LeaderRequest, LeaderResponse};
use tonic::codec::Streaming;

use crate::client::Client;
use crate::error::{AttemptError, ClientError};

/// A request with a stream of responses.
pub trait StreamingCall: prost::Message + Clone + 'static {
    /// The type of the responses.
    type Response: prost::Message + Default + 'static;
    /// The path of the gRPC method.
    const PATH: &'static str;
}

impl StreamingCall for SnapshotRequest {
    type Response = SnapshotResponse;
    const PATH: &'static str = "/etcdserverpb.Maintenance/Snapshot";
}

impl StreamingCall for LeaderRequest {
    type Response = LeaderResponse;
    const PATH: &'static str = "/v3electionpb.Election/Observe";
}

/// A stream of responses from one member.
#[derive(Debug)]
pub struct ResponseStream<Q: StreamingCall> {
    stream: Streaming<Q::Response>,
    endpoints: String,
    call: PhantomData<Q>,
}

impl Client {
    /// Opens a stream of responses. `timeout` limits the time until the stream is open.
    pub async fn call_streaming<Q: StreamingCall>(
        &self,
        request: Q,
        timeout: Option<Duration>,
    ) -> Result<ResponseStream<Q>, ClientError> {
        let once = || tokio_stream::once(request.clone());
        let stream = self.open_stream(Q::PATH, false, once, timeout).await?;
        let endpoints = self.endpoints().map(ToString::to_string).collect::<Vec<_>>().join(",");
        Ok(ResponseStream { stream, endpoints, call: PhantomData })
    }
}

impl<Q: StreamingCall> ResponseStream<Q> {
    /// The next response, or `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<Result<Q::Response, ClientError>> {
        match self.stream.message().await {
            Ok(Some(answer)) => Some(Ok(answer)),
            Ok(None) => None,
            Err(status) => Some(Err(match AttemptError::from(status) {
                AttemptError::Refused(status) | AttemptError::Credentials(status) => {
                    ClientError::Refused(status)
                }
                AttemptError::NotSent(failure) | AttemptError::Broken(failure) => {
                    ClientError::Cut { failure: failure.at(self.endpoints.clone()) }
                }
            })),
        }
    }
}
