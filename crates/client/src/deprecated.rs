//! Names of earlier releases.

use std::time::Duration;

use proto::etcdserverpb::{LeaseKeepAliveResponse, WatchCreateRequest};

use crate::{
    Client, ClientError, Endpoint, HttpRequest, HttpResponse, ResponseStream, StreamingCall, Watch,
    WatchProgress,
};

#[deprecated(note = "use `StreamingCall`")]
pub use crate::StreamingCall as Question;
#[deprecated(note = "use `ResponseStream`")]
pub type Answers<Q> = crate::ResponseStream<Q>;
#[deprecated(note = "use `EndpointFailure`")]
pub type Failure = crate::EndpointFailure;
#[deprecated(note = "use `ClientError`")]
pub use crate::ClientError as Fault;
#[deprecated(note = "use `KeepAliveEvent`")]
pub use crate::KeepAliveEvent as Beat;
#[deprecated(note = "use `keep_alive_once`")]
pub async fn keep_once(
    client: &Client,
    lease: i64,
    timeout: Option<Duration>,
) -> Result<LeaseKeepAliveResponse, ClientError> {
    crate::keep_alive_once(client, lease, timeout).await
}
#[deprecated(note = "use `HttpResponse`")]
pub type Page = crate::HttpResponse;
#[deprecated(note = "use `HttpRequest`")]
pub type PageRequest = crate::HttpRequest;

#[doc(hidden)]
impl Client {
    #[deprecated(note = "use `call_streaming`")]
    pub async fn ask<Q: StreamingCall>(
        &self,
        request: Q,
        timeout: Option<Duration>,
    ) -> Result<ResponseStream<Q>, ClientError> {
        self.call_streaming(request, timeout).await
    }

    #[deprecated(note = "use `for_endpoint`")]
    #[must_use]
    pub fn only(&self, endpoint: &Endpoint) -> Self {
        self.for_endpoint(endpoint)
    }

    #[deprecated(note = "use `http_get`")]
    pub async fn page(
        &self,
        path: &str,
        authorization: Option<&str>,
        timeout: Option<Duration>,
    ) -> Result<HttpResponse, ClientError> {
        self.http_get(path, authorization, timeout).await
    }

    #[deprecated(note = "use `http_request`")]
    pub async fn exchange(
        &self,
        request: &HttpRequest,
        timeout: Option<Duration>,
    ) -> Result<HttpResponse, ClientError> {
        self.http_request(request, timeout).await
    }
}

#[doc(hidden)]
impl Watch {
    #[deprecated(note = "use `open_ignoring_progress`")]
    pub fn open_behind_events(client: &Client, create: WatchCreateRequest) -> Self {
        Self::open_ignoring_progress(client, create)
    }
}

#[doc(hidden)]
impl WatchProgress {
    #[deprecated(note = "use `request`")]
    pub fn ask(&self) {
        self.request();
    }
}
