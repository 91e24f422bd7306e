//! A watch of a prefix with previous values, as JSON over HTTP/1.1. Each response is one line, in any number of chunks.

use anyhow::{Context as _, Result, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::compare::suite::client::prefix_range;
use crate::wire::http1::Http1Codec;
use crate::wire::{UnaryCodec as _, WireError};

const READ_BYTES: usize = 256 << 10;

pub(super) struct JsonWatch<S> {
    stream: S,
    codec: Http1Codec,
    input: BytesMut,
    /// Where the next line begins in the body.
    line_start: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> JsonWatch<S> {
    pub(super) async fn create(mut stream: S, prefix: &str) -> Result<Self> {
        let (key, end) = prefix_range(prefix);
        let create =
            json!({ "key": STANDARD.encode(key), "range_end": STANDARD.encode(end), "prev_kv": true });
        let body = json!({ "create_request": create }).to_string();
        let head =
            format!("POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all((head + &body).as_bytes()).await?;
        let mut watch =
            Self { stream, codec: Http1Codec::new(usize::MAX), input: BytesMut::new(), line_start: 0 };
        let response = watch.next_response().await?;
        ensure!(response["result"]["created"] == true, "the watch was not created: {response}");
        Ok(watch)
    }

    /// The number of events in the next response.
    pub(super) async fn next_event_count(&mut self) -> Result<usize> {
        let response = self.next_response().await?;
        let events = response["result"]["events"].as_array();
        events.map(Vec::len).with_context(|| format!("a response has no events: {response}"))
    }

    async fn next_response(&mut self) -> Result<Value> {
        let (mut searched, mut ended) = (self.line_start, Vec::new());
        loop {
            let body = self.codec.response_body(0);
            if let Some(at) = body[searched..].iter().position(|byte| *byte == b'\n') {
                let line = &body[self.line_start..searched + at];
                self.line_start = searched + at + 1;
                return Ok(serde_json::from_slice(line)?);
            }
            searched = body.len();
            self.input.reserve(READ_BYTES);
            ensure!(
                ended.is_empty() && self.stream.read_buf(&mut self.input).await? > 0,
                "the watch has ended"
            );
            self.codec.receive(&mut self.input, &mut ended).map_err(|WireError(text)| anyhow!(text))?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_are_read_across_chunks_and_a_cut_line_is_an_error() {
        let (client, mut server) = tokio::io::duplex(4096);
        server.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").await.expect("room");
        let chunks =
            ["{\"result\":{\"created\":true}}\n", "{\"result\":{\"events\":[{},", "{}]}}\n{\"result\":", ""];
        for chunk in chunks {
            server.write_all(format!("{:x}\r\n{chunk}\r\n", chunk.len()).as_bytes()).await.expect("room");
        }
        server.shutdown().await.expect("open");
        let mut watch = JsonWatch::create(client, "/a").await.expect("a watch");
        assert_eq!(watch.next_event_count().await.expect("a line"), 2);
        assert!(watch.next_event_count().await.is_err());
    }
}
