//! Applies a member's rules for browsers to the requests at a port of a proxy.

use std::sync::Arc;

use cors::{BrowserError, ConnectionKind, CorsConfig};
use http::{Request, Response, Version};
use stdx::BoxFuture;

use crate::body::{self, Body};
use crate::request_body::RequestBody;

/// Finds out whether the cluster has users.
pub(crate) type UsersQuery = Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// The rules of one port.
#[derive(Clone, Default)]
pub(crate) struct BrowserPolicy {
    pub(crate) cors: Arc<CorsConfig>,
    /// `None` at a port whose HTTP routes users do not protect.
    pub(crate) has_users: Option<UsersQuery>,
}

impl std::fmt::Debug for BrowserPolicy {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("BrowserPolicy").field("cors", &self.cors).finish_non_exhaustive()
    }
}

impl BrowserPolicy {
    /// Refuses a request, or answers it with `handler`.
    pub(crate) fn answer(
        &self,
        mut request: Request<RequestBody>,
        connection: ConnectionKind,
        handler: impl FnOnce(Request<RequestBody>) -> BoxFuture<'static, Response<Body>> + Send + 'static,
    ) -> BoxFuture<'static, Response<Body>> {
        // The gRPC proxy also takes calls over HTTP/1, which a rebound page can send.
        let (checked, headers) = if request.version() == Version::HTTP_2 && body::is_grpc(request.headers()) {
            (self.cors.check_origin(&request, connection), None)
        } else {
            (self.cors.check(&request, connection), self.cors.response_headers(&request))
        };
        self.cors.strip_listed_origin(request.headers_mut());
        if checked.is_ok() && headers.is_none() {
            return handler(request);
        }
        let has_users = self.has_users.clone();
        Box::pin(async move {
            if let Err(error) = checked {
                let is_admitted = match (&error, has_users) {
                    (BrowserError::UntrustedHost(_), Some(has_users)) => has_users().await,
                    _ => false,
                };
                if !is_admitted {
                    return body::browser_error_response(request.headers(), &error);
                }
                // A member would take it for the absence of credentials.
                gateway::wire::take_anonymous_mark(request.headers_mut());
                cors::exclude_v2_guest(&mut request);
            }
            let mut response = handler(request).await;
            if let Some(headers) = headers {
                headers.add_to(response.headers_mut());
            }
            response
        })
    }
}
