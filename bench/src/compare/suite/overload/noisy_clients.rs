//! The noisy clients: each repeats one large call, in a closed loop.
//!
//! They share the cores with the servers, so they only count the bytes of a response and check its status.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http_body_util::BodyExt as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Code, Status};

use super::errors::ErrorCount;
use super::scenarios::{EncodedRequest, NoisyRequestKind, OverloadScenario};
use crate::compare::suite::client::Client;

/// The deadline of a call, as kube-apiserver's default.
const CALL_TIMEOUT: Duration = Duration::from_mins(1);
/// Without a pause after an error, a server that refuses would get far more calls than one that serves.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Shorter than the 30 s after which Kvorum may end a stalled transfer.
const READ_PAUSE_MAX: Duration = Duration::from_secs(20);

/// The calls of all noisy clients.
#[derive(Default)]
pub(super) struct CallCounts {
    pub(super) served: u64,
    /// The size of the served requests and their responses.
    pub(super) bytes: usize,
    pub(super) errors: ErrorCount,
}

/// Connected noisy clients.
pub(super) struct NoisyClients {
    clients: Vec<(Client, EncodedRequest)>,
    call: NoisyRequestKind,
}

impl NoisyClients {
    /// Connects the clients of `load` to `authority`, unless they have a `shared` connection.
    pub(super) async fn connect(
        load: &OverloadScenario,
        authority: &str,
        shared: Option<&Client>,
    ) -> Result<Self> {
        let mut clients = Vec::new();
        for request in load.client_requests() {
            let client = match shared {
                Some(client) => client.clone(),
                None => Client::connect(authority, None).await?,
            };
            clients.push((client, request));
        }
        Ok(Self { clients, call: load.call })
    }

    /// Whether the server lacks the call. Only RangeStream is not in every etcd.
    pub(super) async fn is_rpc_unimplemented(&self) -> bool {
        let (NoisyRequestKind::RangeStream, Some((client, request))) = (self.call, self.clients.first())
        else {
            return false;
        };
        let error = call_and_read_response(client, request, None).await.err();
        error.is_some_and(|error| error.downcast_ref().map(Status::code) == Some(Code::Unimplemented))
    }

    /// Starts calls for the time `span`, and waits until all have ended.
    pub(super) async fn run(self, span: Duration) -> Result<CallCounts> {
        let end = Instant::now() + span;
        let counts = Rc::new(RefCell::new(CallCounts::default()));
        let mut tasks = JoinSet::new();
        for (client, request) in self.clients {
            let counts = Rc::clone(&counts);
            let paused_until = (self.call == NoisyRequestKind::PausedList).then_some(end);
            tasks
                .spawn_local(async move { repeat_call(&client, &request, end, paused_until, &counts).await });
        }
        while let Some(ended) = tasks.join_next().await {
            ended?;
        }
        Ok(counts.take())
    }
}

async fn repeat_call(
    client: &Client,
    request: &EncodedRequest,
    end: Instant,
    paused_until: Option<Instant>,
    counts: &RefCell<CallCounts>,
) {
    let mut served = 0;
    while Instant::now() < end && served < request.served_max {
        let read_at = paused_until.map(|until| until.min(Instant::now() + READ_PAUSE_MAX));
        match call_and_read_response(client, request, read_at).await {
            Ok(bytes) => {
                served += 1;
                let mut counts = counts.borrow_mut();
                counts.served += 1;
                counts.bytes += request.body.len() + bytes;
            }
            Err(error) => {
                counts.borrow_mut().errors.record(&error);
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Makes one call, and reads its response, but not before `read_at`. Returns the size of the response.
async fn call_and_read_response(
    client: &Client,
    request: &EncodedRequest,
    read_at: Option<Instant>,
) -> Result<usize> {
    let work = async {
        let (head, mut body) = client.call_encoded(request.path, request.body.clone()).await?.into_parts();
        // An error without a response has its status in the headers.
        let mut status = Status::from_header_map(&head.headers);
        if let (None, Some(read_at)) = (&status, read_at) {
            sleep_until(read_at).await;
        }
        let mut bytes = 0;
        while let Some(frame) = body.frame().await {
            let frame = frame?;
            bytes += frame.data_ref().map_or(0, bytes::Bytes::len);
            status = frame.trailers_ref().and_then(Status::from_header_map).or(status);
        }
        check_response(status, bytes, request.response_bytes_min)
    };
    timeout(CALL_TIMEOUT, work).await.context("no complete response in time")?
}

fn check_response(status: Option<Status>, bytes: usize, bytes_min: usize) -> Result<usize> {
    let status = status.context("a response has no gRPC status")?;
    if status.code() != Code::Ok {
        return Err(status.into());
    }
    ensure!(bytes >= bytes_min, "a response has {bytes} bytes instead of at least {bytes_min}");
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_ok_response_counts_as_success() {
        assert_eq!(check_response(Some(Status::ok("")), 100, 100).expect("served"), 100);
        assert!(check_response(Some(Status::ok("")), 99, 100).is_err());
        assert!(check_response(Some(Status::resource_exhausted("no memory")), 100, 100).is_err());
        assert!(check_response(None, 100, 100).is_err());
    }
}
