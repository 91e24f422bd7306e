//! Tests of the gateway with a fake member, over real sockets: what clients send, what reaches the member, and the
//! responses.

mod descriptions;
mod floods;
mod golden;
mod grpc;
mod ignored_parts;
mod json_streams;
mod limits;
mod locks;
mod mistakes;
mod pings;
mod queues;
mod shutdown;
mod states;
mod streams;
mod websockets;

use std::net::SocketAddr;
use std::sync::Arc;

use cors::CorsConfig;
use fake_member::FakeMember;
use gateway::{Gateway, GatewayConfig, Limits};
use telemetry::Registry;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A running gateway with its fake member.
struct TestGateway {
    address: SocketAddr,
    fake: Arc<FakeMember>,
    registry: Registry,
    shutdown: oneshot::Sender<()>,
    serving: JoinHandle<()>,
}

impl TestGateway {
    #[allow(clippy::large_types_passed_by_value, reason = "every test creates its own limits")]
    async fn start(limits: Limits) -> Self {
        let (fake, registry) = (FakeMember::new(), Registry::new());
        let member: Arc<dyn api::Member> = fake.clone();
        // The default of etcd.
        let cors = CorsConfig::new(Vec::new(), vec!["*".to_owned()]);
        let gateway = Gateway::new(GatewayConfig { limits, cors, ..GatewayConfig::default() }, &registry);
        gateway.attach_member(member);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound listener");
        let (shutdown, asked) = oneshot::channel::<()>();
        let serving =
            tokio::spawn(async move { gateway.serve(listener, None, async { drop(asked.await) }).await });
        Self { address, fake, registry, shutdown, serving }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.expect("connected")
    }

    /// Sends bytes and reads until the gateway closes the connection.
    async fn send_raw(&self, bytes: &[u8]) -> String {
        let mut stream = self.connect().await;
        // The gateway may close the connection before it has read everything.
        drop(stream.write_all(bytes).await);
        let mut answer = Vec::new();
        drop(stream.read_to_end(&mut answer).await);
        String::from_utf8_lossy(&answer).into_owned()
    }

    async fn stop(self) {
        drop(self.shutdown);
        self.serving.await.expect("serving does not panic");
    }
}

#[tokio::test]
async fn token_reaches_member_with_and_without_bearer() {
    let gateway = TestGateway::start(Limits::default()).await;
    gateway.fake.auth_enabled.store(true, std::sync::atomic::Ordering::Relaxed);
    for header in ["Authorization: abc", "Authorization: Bearer abc", "Grpc-Metadata-Token: abc"] {
        let body = r#"{"key":"YQ=="}"#;
        let head = format!("POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{header}\r\n");
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        gateway.send_raw(request.as_bytes()).await;
        let seen = gateway.fake.take_calls();
        assert_eq!(seen.first().map(String::as_str), Some("called with abc"), "{header}: {seen:?}");
    }
    gateway.stop().await;
}
