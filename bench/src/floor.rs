//! The floor: a hyper server that answers every gRPC call with one fixed response, which shows what HTTP/2 itself costs.
//!
//! It is this program in a process of its own, with one thread, so that no CPU time goes into waking others.
//! The response is one that a real server gave to the same workload, so it
//! has the same size, and passes the same checks.

use std::convert::Infallible;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tonic::codegen::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};

use crate::call::UnaryClient;
use crate::child::ChildProcess;
use crate::load::{self, LoadPlan};
use crate::output;
use crate::wire::grpc;
use crate::workload::Workload;

/// The hidden command that runs [`serve`].
pub(crate) const COMMAND: &str = "floor";

/// Runs `plan` on the floor instead of its server, which gives the response. Returns the CPU time per call in µs.
pub(crate) async fn measure_cpu_us(mut plan: LoadPlan) -> Result<f64> {
    let method = plan.workload.kind.grpc_method().context("the floor serves only gRPC")?;
    let server = plan.workload.endpoints.first().context("no server is given")?;
    let mut request = Vec::new();
    Workload::new(plan.workload.clone()).encode_next_request(0, &mut request);
    let response = UnaryClient::connect_for_method(server, method).await?.call(&request).await?;

    let mut command = Command::new(std::env::current_exe()?);
    let mut floor = ChildProcess::spawn(command.arg(COMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()))?;
    floor.0.stdin.take().context("no pipe to the floor")?.write_all(&response)?;
    let mut lines = BufReader::new(floor.0.stdout.take().context("no pipe from the floor")?).lines();
    plan.workload.endpoints = vec![lines.next().context("the floor did not start")??];
    plan.server_pids = vec![floor.0.id()];
    let report = load::run(&plan).await?;
    ensure!(report.failures == 0, "calls to the floor failed: {:?}", report.failure_texts);
    report.server_cpu_us.context("no CPU time")
}

/// Reads the response message from standard input, prints an address on loopback, and serves there until it is killed.
pub(crate) async fn serve() -> Result<ExitCode> {
    let mut message = Vec::new();
    std::io::stdin().read_to_end(&mut message)?;
    let body = Bytes::from([&grpc::message_prefix(message.len().try_into()?)[..], &message].concat());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    output::print_line(&listener.local_addr()?.to_string());
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        let body = body.clone();
        let service =
            TowerToHyperService::new(tower::service_fn(move |request| answer(request, body.clone())));
        tokio::spawn(async move {
            // The load generator reports a broken connection.
            let _ = Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), service).await;
        });
    }
}

async fn answer<B: Body>(
    request: Request<B>,
    body: Bytes,
) -> Result<Response<impl Body<Data = Bytes, Error = Infallible> + use<B>>, B::Error> {
    request.into_body().collect().await?;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let mut response = Response::new(Full::new(body).with_trailers(std::future::ready(Some(Ok(trailers)))));
    response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    Ok(response)
}
