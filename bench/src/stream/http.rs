//! An HTTP/1.1 connection with one request at a time.

use anyhow::{Result, anyhow, bail};
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::wire::http1::Http1;
use crate::wire::{UnaryCodec as _, WireError};

const READ_BYTES: usize = 16 << 10;
/// How much of a response body is kept.
const BODY_BYTES_MAX: usize = 4096;

/// A connection; see the module documentation.
pub(crate) struct HttpConnection {
    socket: TcpStream,
    host: String,
    codec: Http1,
    input: BytesMut,
    request: Vec<u8>,
}

/// A response.
pub(crate) struct HttpResponse<'a> {
    /// `None` if the request succeeded, otherwise the error.
    pub(crate) failure: Option<String>,
    /// The beginning of the body.
    pub(crate) body: &'a [u8],
    /// The size of the whole body.
    pub(crate) body_bytes: usize,
}

impl HttpConnection {
    /// Connects to `authority`, a `host:port`.
    pub(crate) async fn connect(authority: &str) -> Result<Self> {
        let socket = TcpStream::connect(authority).await?;
        socket.set_nodelay(true)?;
        let codec = Http1::new(BODY_BYTES_MAX);
        let (input, request) = (BytesMut::new(), Vec::new());
        Ok(Self { socket, host: authority.to_owned(), codec, input, request })
    }

    /// Sends a request, and waits for the whole response.
    pub(crate) async fn send(
        &mut self,
        method: &str,
        target: &str,
        form: Option<&str>,
    ) -> Result<HttpResponse<'_>> {
        use std::io::Write as _;
        self.request.clear();
        write!(self.request, "{method} {target} HTTP/1.1\r\nHost: {}\r\n", self.host)?;
        if let Some(form) = form {
            let kind = "Content-Type: application/x-www-form-urlencoded";
            write!(self.request, "{kind}\r\nContent-Length: {}\r\n\r\n{form}", form.len())?;
        } else {
            self.request.extend_from_slice(b"\r\n");
        }
        let broken = |WireError(text)| anyhow!(text);
        self.codec.start(0, &self.request).map_err(broken)?;
        while self.codec.output().has_remaining() {
            self.socket.write_buf(self.codec.output()).await?;
        }
        let mut finished = Vec::new();
        loop {
            self.input.reserve(READ_BYTES);
            if self.socket.read_buf(&mut self.input).await? == 0 {
                bail!("closed by the server");
            }
            self.codec.receive(&mut self.input, &mut finished).map_err(broken)?;
            if let Some(call) = finished.pop() {
                return Ok(HttpResponse {
                    failure: call.failure,
                    body: self.codec.body(0),
                    body_bytes: call.body_bytes,
                });
            }
        }
    }

    /// Sends a request; returns an error if it failed.
    pub(crate) async fn send_checked(
        &mut self,
        method: &str,
        target: &str,
        form: Option<&str>,
    ) -> Result<&[u8]> {
        let answer = self.send(method, target, form).await?;
        match answer.failure {
            None => Ok(answer.body),
            Some(text) => bail!(text),
        }
    }
}
