//! Whether a member's answer to a progress request proves that all earlier events were sent. Before etcd 3.4.25 and 3.5.8, that
//! answer can overtake them. Periodic progress notifications never do.

use std::time::Duration;

use proto::etcdserverpb::StatusRequest;
use tokio::task::JoinSet;
use tonic::Code;

use crate::Client;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Whether the member with this id is known to answer progress requests only after the earlier events.
    pub async fn orders_progress_after_events(&self, member: u64) -> bool {
        let clients = self.endpoints().map(|endpoint| self.for_endpoint(endpoint));
        let mut calls: JoinSet<_> = clients
            .map(|client| async move { client.call(StatusRequest {}, Some(STATUS_TIMEOUT)).await })
            .collect();
        // etcd 3.6 tells its status only to root. The old versions tell everybody.
        let mut is_denied = false;
        while let Some(Ok(status)) = calls.join_next().await {
            match status {
                Ok(status) if status.header.is_some_and(|header| header.member_id == member) => {
                    return is_corrected(&status.version);
                }
                status => {
                    is_denied |= status.is_err_and(|error| error.code() == Some(Code::PermissionDenied));
                }
            }
        }
        is_denied
    }
}

fn is_corrected(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-', '+']).map_while(|number| number.parse().ok()).collect();
    let [major, minor, patch, ..] = numbers[..] else { return false };
    matches!((major, minor, patch), (3, 4, 25..) | (3, 5, 8..) | (3, 6.., _) | (4.., _, _))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Bytes;
    use http_body_util::{BodyExt as _, Empty};
    use hyper::body::Incoming;
    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::net::TcpListener;
    use tonic::Status;

    use super::*;
    use crate::{Config, Endpoint};

    /// Stands in for etcd 3.6, because Kvorum and the older versions tell their status to every user.
    async fn refuse_calls(listener: TcpListener, code: Code) {
        while let Ok((socket, _)) = listener.accept().await {
            let refuse = service_fn(move |request: http::Request<Incoming>| async move {
                drop(request.into_body().collect().await);
                Ok::<_, Infallible>(Status::new(code, "refused").into_http::<Empty<Bytes>>())
            });
            tokio::spawn(
                http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), refuse),
            );
        }
    }

    #[tokio::test]
    async fn member_without_a_status_is_trusted_only_if_it_denies_permission() {
        for (code, is_trusted) in [(Code::PermissionDenied, true), (Code::Unimplemented, false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let address = listener.local_addr().expect("bound").to_string();
            tokio::spawn(refuse_calls(listener, code));
            let endpoints = vec![Endpoint::parse(&address).expect("an address")];
            let client = Client::new(Config { endpoints, ..Config::default() });
            assert_eq!(client.orders_progress_after_events(1).await, is_trusted, "{code:?}");
        }
    }

    #[test]
    fn old_and_unknown_versions_are_not_trusted() {
        assert!(["3.4.25", "3.5.8", "3.5.30", "3.6.0-rc.1", "3.7.1"].into_iter().all(is_corrected));
        assert!(!["3.3.27", "3.4.24", "3.5.7", "3.5", "", "unknown"].into_iter().any(is_corrected));
    }
}
