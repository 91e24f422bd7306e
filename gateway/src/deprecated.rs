//! Names of earlier releases.

use http::HeaderValue;
use telemetry::Tracer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use crate::codec::grpc_frame::Encoding;
use crate::context::Connection;
use crate::limits::Limits;
use crate::server::Gateway;

#[doc(hidden)]
impl Encoding {
    #[deprecated(note = "use `from_header`")]
    pub fn of(name: Option<&HeaderValue>) -> Self {
        Self::from_header(name)
    }
}

#[doc(hidden)]
impl Gateway {
    #[deprecated(note = "use `with_tracer`")]
    #[must_use]
    pub fn traced(self, tracer: Option<Tracer>) -> Self {
        self.with_tracer(tracer)
    }

    #[deprecated(note = "use `with_plaintext`")]
    #[must_use]
    pub fn also_plain(self) -> Self {
        self.with_plaintext()
    }

    #[deprecated(note = "use `with_readiness_gate`")]
    #[must_use]
    pub fn held_until(self, is_ready: watch::Receiver<bool>) -> Self {
        self.with_readiness_gate(is_ready)
    }

    #[deprecated(note = "use `serve_stream`")]
    pub async fn converse<S>(&self, stream: S, connection: Connection)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        self.serve_stream(stream, connection).await;
    }
}

pub(crate) mod wire {
    use crate::codec::{grpc_frame, grpc_status};
    use crate::status::RpcError;

    #[deprecated(note = "use `put_message`")]
    pub fn put(out: &mut bytes::BytesMut, message: &impl prost::Message, gzip: bool) {
        grpc_frame::put_message(out, message, gzip);
    }
    #[deprecated(note = "use `status_headers`")]
    pub fn status(error: &RpcError) -> http::HeaderMap {
        grpc_status::status_headers(error)
    }
    #[deprecated(note = "use `AuthorityFixer`")]
    pub type Lenient<S> = crate::conn::authority::AuthorityFixer<S>;
}

#[doc(hidden)]
impl Limits {
    #[deprecated(note = "use `metrics_connections_max`")]
    pub fn monitors_max(&self) -> usize {
        self.metrics_connections_max()
    }
}
