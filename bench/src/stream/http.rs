//! An HTTP/1.1 connection with one request at a time.

use anyhow::{Result, anyhow, bail};
use bytes::BytesMut;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::wire::http1::Http1Codec;
use crate::wire::{CallResult, UnaryCodec as _, WireError};

const READ_BYTES: usize = 16 << 10;
/// How much of a response body is kept.
const BODY_BYTES_MAX: usize = 4096;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

/// A connection; see the module documentation.
pub(crate) struct HttpConnection {
    socket: Box<dyn Socket>,
    host: String,
    codec: Http1Codec,
    input: BytesMut,
    /// The result of the current request, once its response has ended.
    finished: Vec<CallResult>,
}

impl HttpConnection {
    /// Connects to `authority`, a `host:port`.
    pub(crate) async fn connect(authority: &str) -> Result<Self> {
        Self::connect_keeping(authority, BODY_BYTES_MAX).await
    }

    /// The same, but it keeps `body_bytes_max` of each response.
    pub(crate) async fn connect_keeping(authority: &str, body_bytes_max: usize) -> Result<Self> {
        Self::connect_with_tls(authority, None, body_bytes_max).await
    }

    /// The same, with TLS if there is a connector.
    pub(crate) async fn connect_with_tls(
        authority: &str,
        tls: Option<&TlsConnector>,
        body_bytes_max: usize,
    ) -> Result<Self> {
        let socket = TcpStream::connect(authority).await?;
        socket.set_nodelay(true)?;
        let socket: Box<dyn Socket> = match tls {
            Some(tls) => Box::new(tls.connect(ServerName::from(socket.peer_addr()?.ip()), socket).await?),
            None => Box::new(socket),
        };
        Ok(Self {
            socket,
            host: authority.to_owned(),
            codec: Http1Codec::new(body_bytes_max),
            input: BytesMut::new(),
            finished: Vec::new(),
        })
    }

    /// The beginning of the last response's body.
    pub(crate) fn response_body(&self) -> &[u8] {
        self.codec.response_body(0)
    }

    /// Sends a request, and waits for the whole response.
    pub(crate) async fn send(&mut self, method: &str, target: &str) -> Result<CallResult> {
        let request = format!("{method} {target} HTTP/1.1\r\nHost: {}\r\n\r\n", self.host);
        self.round_trip(&request).await
    }

    /// Gets `target`, and accepts gzip, as Prometheus does. Returns whether the response was compressed.
    pub(crate) async fn get_accepting_gzip(&mut self, target: &str) -> Result<bool> {
        let request =
            format!("GET {target} HTTP/1.1\r\nHost: {}\r\nAccept-Encoding: gzip\r\n\r\n", self.host);
        if let Some(failure) = self.round_trip(&request).await?.failure {
            bail!("a GET failed: {failure}");
        }
        Ok(self.response_body().starts_with(&GZIP_MAGIC))
    }

    /// Like [`Self::send`], with a `form`, which is already encoded, as its body.
    pub(crate) async fn send_form(&mut self, method: &str, target: &str, form: &str) -> Result<CallResult> {
        let request = format!(
            "{method} {target} HTTP/1.1\r\nHost: {}\r\nContent-Type: application/x-www-form-urlencoded\r\n\
             Content-Length: {}\r\n\r\n{form}",
            self.host,
            form.len()
        );
        self.round_trip(&request).await
    }

    async fn round_trip(&mut self, request: &str) -> Result<CallResult> {
        self.start(request).await?;
        loop {
            self.receive().await?;
            if let Some(call) = self.finished.pop() {
                return Ok(call);
            }
        }
    }

    /// Sends a complete `request` without waiting for its response.
    pub(crate) async fn start(&mut self, request: &str) -> Result<()> {
        self.finished.clear();
        self.codec.start_request(0, request.as_bytes()).map_err(|WireError(text)| anyhow!(text))?;
        self.socket.write_all_buf(self.codec.output_buffer()).await?;
        Ok(self.socket.flush().await?)
    }

    /// Waits for more of the response.
    pub(crate) async fn receive(&mut self) -> Result<()> {
        self.input.reserve(READ_BYTES);
        if self.socket.read_buf(&mut self.input).await? == 0 {
            bail!("closed by the server");
        }
        self.codec.receive(&mut self.input, &mut self.finished).map_err(|WireError(text)| anyhow!(text))
    }

    /// The status of the response, once its head has arrived.
    pub(crate) fn status(&self) -> Option<u16> {
        self.codec.status()
    }

    /// Whether the response to [`Self::start`] has ended.
    pub(crate) fn is_finished(&self) -> bool {
        !self.finished.is_empty()
    }
}
