//! Runs the complete generator with a server that responds, returns errors, or closes the connection.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

const OK_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
const ERROR_RESPONSE: &str = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 9\r\n\r\nno leader";

/// Responds to the requests of each connection with `responses`, then closes it.
fn start_fake_server<A>(responses: impl Fn() -> A + Send + 'static) -> String
where
    A: Iterator<Item = &'static str> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let authority = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let responses = responses();
            std::thread::spawn(move || write_responses(&socket, responses));
        }
    });
    authority
}

fn write_responses(mut socket: &TcpStream, responses: impl Iterator<Item = &'static str>) -> Option<()> {
    let mut input = BufReader::new(socket);
    for response in responses {
        let (mut body, mut line) = (0, String::new());
        while line != "\r\n" {
            line.clear();
            if input.read_line(&mut line).ok()? == 0 {
                return None;
            }
            if let Some(length) = line.strip_prefix("Content-Length: ") {
                body = length.trim().parse().ok()?;
            }
        }
        input.read_exact(&mut vec![0; body]).ok()?;
        socket.write_all(response.as_bytes()).ok()?;
    }
    Some(())
}

fn load_plan(authority: String, until: EndCondition, rate: Option<f64>) -> LoadPlan {
    let endpoints = vec![authority];
    let workload = WorkloadSpec {
        kind: LoadKind::V2Put,
        keys: 100,
        key_bytes: 8,
        value_bytes: 16,
        compressible: false,
        clients: 4,
        seed: 1,
        endpoints,
    };
    LoadPlan { workload, connections: 8, rate, until, show_progress: false, server_pids: Vec::new() }
}

fn run_blocking(plan: &LoadPlan) -> LoadReport {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(run(plan)).expect("the server is there")
}

#[test]
fn call_limit_is_met_exactly() {
    let authority = start_fake_server(|| std::iter::repeat(OK_RESPONSE));
    let report = run_blocking(&load_plan(authority, EndCondition::Calls(1000), None));
    assert_eq!((report.operations, report.calls, report.failures), (1000, 1000, 0));
    assert!(report.latency_us.p50 > 0.0 && report.latency_us.max >= report.latency_us.p99);
}

#[test]
fn connections_are_spread_over_servers() {
    let counts: [Arc<AtomicU64>; 2] = [(); 2].map(|()| Arc::default());
    let endpoints = counts.each_ref().map(|count| {
        let count = Arc::clone(count);
        start_fake_server(move || {
            let count = Arc::clone(&count);
            std::iter::repeat_with(move || {
                count.fetch_add(1, Ordering::Relaxed);
                OK_RESPONSE
            })
        })
    });
    let mut plan = load_plan(String::new(), EndCondition::Calls(1000), None);
    plan.workload.endpoints = endpoints.to_vec();
    let report = run_blocking(&plan);
    assert_eq!((report.operations, report.failures), (1000, 0));
    let counts = counts.map(|count| count.load(Ordering::Relaxed));
    assert!(counts.iter().all(|&count| count > 0), "{counts:?}");
}

#[test]
fn refused_calls_are_counted_with_their_reason() {
    let authority = start_fake_server(|| [OK_RESPONSE, ERROR_RESPONSE].into_iter().cycle());
    let report = run_blocking(&load_plan(authority, EndCondition::Calls(1000), None));
    assert_eq!(report.operations + report.failures, 1000);
    assert_eq!(report.failure_texts.keys().collect::<Vec<_>>(), ["HTTP 503: no leader"]);
}

#[test]
fn closed_connections_end_the_run_with_failures() {
    let authority = start_fake_server(|| std::iter::repeat_n(OK_RESPONSE, 10));
    let report = run_blocking(&load_plan(authority, EndCondition::Calls(1000), None));
    assert_eq!((report.operations, report.failures), (40, 4));
}

#[test]
fn open_loop_keeps_rate_and_counts_every_due_call() {
    let authority = start_fake_server(|| std::iter::repeat(OK_RESPONSE));
    let until = EndCondition::Elapsed { warm_up: Duration::ZERO, measured: Duration::from_millis(200) };
    let report = run_blocking(&load_plan(authority, until, Some(2000.0)));
    assert_eq!(report.failures, 0);
    let expect = report.seconds * 2000.0;
    assert!((report.operations as f64 - expect).abs() <= 8.0, "{} of {expect}", report.operations);
}
