//! Passes a member's response to the caller, as fast as the caller reads it.
//!
//! INVARIANT: a response always ends with a status, also if the member is lost.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use gateway::wire::{self, Encoding, Reader, RpcError};
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::StreamBody;
use hyper::body::{Body as _, Frame};

use crate::body::{self, Body};
use crate::grpc::upstream::{ResponseBody, UpstreamResponse, connection_lost_error};

/// Converts a message, and returns it with its prefix.
pub(super) type RewriteFn = Box<dyn Fn(Bytes) -> Result<Bytes, RpcError> + Send>;

pub(super) struct RelayBody {
    first: Option<Frame<Bytes>>,
    /// `None` after the end.
    rest: Option<ResponseBody>,
    /// Without it, the chunks are passed as they come.
    reader: Option<Reader>,
    rewrite: Option<RewriteFn>,
}

impl RelayBody {
    pub(super) fn pass_through(reply: UpstreamResponse) -> Response<Body> {
        Self::build_response(reply, None, None)
    }

    /// Messages are collected only if they are rewritten, or can exceed `bytes_max`.
    pub(super) fn limit_and_rewrite(
        reply: UpstreamResponse,
        bytes_max: usize,
        rewrite: Option<RewriteFn>,
    ) -> Response<Body> {
        let reads = rewrite.is_some() || bytes_max < i32::MAX as usize;
        Self::build_response(reply, reads.then(|| Reader::new(bytes_max, Encoding::Identity)), rewrite)
    }

    fn build_response(
        UpstreamResponse { mut response, first }: UpstreamResponse,
        reader: Option<Reader>,
        rewrite: Option<RewriteFn>,
    ) -> Response<Body> {
        response.headers_mut().remove(http::header::CONTENT_LENGTH);
        if response.headers().contains_key(wire::STATUS) {
            return response.map(|_| Body::default());
        }
        response.map(|rest| body::into_boxed_body(Self { first, rest: Some(rest), reader, rewrite }))
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, RpcError>> {
        loop {
            let Some(rest) = &mut self.rest else { return Poll::Ready(Ok(None)) };
            if let Some(message) = self.reader.as_mut().map(Reader::next).transpose()?.flatten() {
                let framed = if let Some(rewrite) = &self.rewrite {
                    rewrite(message)?
                } else {
                    add_frame_prefix(&message)
                };
                return Poll::Ready(Ok(Some(Frame::data(framed))));
            }
            let frame = match self.first.take() {
                Some(first) => first,
                None => match ready!(Pin::new(rest).poll_frame(cx)) {
                    Some(frame) => {
                        frame.map_err(|error| connection_lost_error(&stdx::error_chain(&error)))?
                    }
                    None => return Poll::Ready(Err(connection_lost_error("the response has ended"))),
                },
            };
            match (frame.into_data(), &mut self.reader) {
                (Ok(chunk), Some(reader)) => reader.push(chunk),
                (Ok(chunk), None) => return Poll::Ready(Ok(Some(Frame::data(chunk)))),
                (Err(trailers), _) => {
                    self.rest = None;
                    return Poll::Ready(Ok(Some(trailers)));
                }
            }
        }
    }
}

impl hyper::body::Body for RelayBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = ready!(self.poll_next(cx)).unwrap_or_else(|error| {
            self.rest = None;
            Some(Frame::trailers(wire::status_headers(&error)))
        });
        Poll::Ready(frame.map(Ok))
    }
}

/// A message with its prefix.
pub(super) fn encode_frame(message: &impl prost::Message) -> Bytes {
    let mut framed = BytesMut::new();
    wire::put_message(&mut framed, message, false);
    framed.freeze()
}

/// An encoded message with its prefix.
pub(super) fn add_frame_prefix(message: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(wire::PREFIX_BYTES + message.len());
    wire::put_prefix(&mut framed, message.len());
    framed.extend_from_slice(message);
    framed.freeze()
}

/// A successful response of the proxy itself.
pub(super) fn unary_response(message: &impl prost::Message) -> Response<Body> {
    let trailers = HeaderMap::from_iter([(wire::STATUS, HeaderValue::from(0))]);
    let frames = [Frame::data(encode_frame(message)), Frame::trailers(trailers)];
    body::grpc_response(body::into_boxed_body(StreamBody::new(tokio_stream::iter(
        frames.map(Ok::<_, Infallible>),
    ))))
}
