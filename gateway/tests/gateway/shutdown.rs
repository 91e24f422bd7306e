//! Requests that are on their way when the gateway shuts down.

use std::io::Write as _;
use std::time::Duration;

use gateway::Limits;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, yield_now};

use crate::TestGateway;

const PUT: &[u8] = b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}";

/// While the result exists, the paused clock moves only when the test advances it.
fn hold_clock() -> impl Sized {
    let (held, released) = std::sync::mpsc::sync_channel::<()>(1);
    tokio::task::spawn_blocking(move || released.recv());
    held
}

/// Returns when the listener is closed.
async fn begin_shutdown(gateway: TestGateway) -> JoinHandle<()> {
    let address = gateway.address;
    let closing = tokio::spawn(gateway.stop());
    while TcpStream::connect(address).await.is_ok() {
        yield_now().await;
    }
    closing
}

async fn read_last_response(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("not reset");
    assert!(response.starts_with("HTTP/1.1 200 OK") && response.contains("Connection: close"), "{response}");
    response
}

async fn used_connection(gateway: &TestGateway) -> TcpStream {
    let (mut stream, mut response) = (gateway.connect().await, Vec::new());
    stream.write_all(PUT).await.expect("sent");
    while !response.trim_ascii_end().ends_with(b"}") {
        assert_ne!(stream.read_buf(&mut response).await.expect("open"), 0);
    }
    stream
}

#[tokio::test(start_paused = true)]
async fn new_recent_and_partly_sent_requests_are_answered() {
    let clock = hold_clock();
    let gateway = TestGateway::start(Limits::default()).await;
    let (mut partial, mut idle) = (used_connection(&gateway).await, used_connection(&gateway).await);
    partial.write_all(&PUT[..10]).await.expect("sent");
    idle.write_all(b"\r\n").await.expect("sent");
    tokio::time::advance(Duration::from_secs(1)).await;
    let (recent, new) = (used_connection(&gateway).await, gateway.connect().await);
    let closing = begin_shutdown(gateway).await;
    assert_eq!(idle.read(&mut [0]).await.expect("closed"), 0);
    for (mut stream, after_ms, rest) in [(recent, 50, PUT), (new, 400, PUT), (partial, 2000, &PUT[10..])] {
        tokio::time::advance(Duration::from_millis(after_ms)).await;
        stream.write_all(rest).await.expect("sent");
        read_last_response(stream).await;
    }
    drop(clock);
    closing.await.expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn connections_in_the_queue_of_the_kernel_are_served() {
    let _clock = hold_clock();
    let gateway = TestGateway::start(Limits::default()).await;
    // The gateway has the same thread, so it accepts none of them before its shutdown.
    let queued = [(); 20].map(|()| {
        let mut stream = std::net::TcpStream::connect(gateway.address).expect("connected");
        stream.write_all(PUT).and_then(|()| stream.set_nonblocking(true)).expect("sent");
        TcpStream::from_std(stream).expect("registered")
    });
    gateway.stop().await;
    for stream in queued {
        read_last_response(stream).await;
    }
}

#[tokio::test(start_paused = true)]
async fn received_lease_renewal_is_answered() {
    let clock = hold_clock();
    let gateway = TestGateway::start(Limits::default()).await;
    let (mut stream, fake) = (gateway.connect().await, gateway.fake.clone());
    // This lease waits for a permit.
    let renewal = b"POST /v3/lease/keepalive HTTP/1.1\r\nContent-Length: 10\r\n\r\n{\"ID\":600}";
    stream.write_all(renewal).await.expect("sent");
    while fake.calls.lock().is_empty() {
        yield_now().await;
    }
    let closing = begin_shutdown(gateway).await;
    tokio::time::advance(Duration::from_millis(400)).await;
    fake.gate.add_permits(1);
    let response = read_last_response(stream).await;
    assert!(response.contains(r#""TTL":"10""#) && !response.contains("error"), "{response}");
    drop(clock);
    closing.await.expect("no panic");
}
