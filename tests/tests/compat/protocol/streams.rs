//! Streams that stay open between the requests of a scenario, over gRPC and HTTP.
//!
//! The response to a step contains what was received for it, and at the end of the stream also headers, trailers and
//! status.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ::tests::comparable_response::ComparableResponse;
use ::tests::{client, grpc, http1, text};
use anyhow::{Context, bail, ensure};
use prost_reflect::MethodDescriptor;

use crate::protocol::exchange::TIMEOUT;
use crate::protocol::scenario::{RequestStep, StreamAction};

/// The status of steps whose messages are received, but not compared.
const UNREAD: &str = "unread";

/// How long to wait to be sure that nothing arrives.
const SILENCE_WAIT: Duration = Duration::from_millis(250);

/// The open streams of one server, by name.
#[derive(Default)]
pub(crate) struct OpenStreams(BTreeMap<String, OpenStream>);

enum OpenStream {
    Grpc { method: MethodDescriptor, call: grpc::Stream },
    Http { lines: http1::LineStream },
}

impl OpenStreams {
    /// Performs the action of a step.
    pub(crate) fn run_action(
        &mut self,
        address: SocketAddr,
        name: &str,
        act: &StreamAction,
        step: &RequestStep,
    ) -> anyhow::Result<ComparableResponse> {
        let messages = text::expand_repeat_macros(step.body.as_deref().unwrap_or_default())?;
        let messages = text::base64_encode_byte_literals(&messages)?;
        let mut answer = ComparableResponse::default();
        match act {
            StreamAction::Open { target } => {
                let stream = OpenStream::open(address, target, step, &messages)?;
                ensure!(self.0.insert(name.to_owned(), stream).is_none(), "{name} is open");
                answer.add_part("status", "open");
            }
            StreamAction::Send => {
                self.get(name)?.send(&messages)?;
                answer.add_part("status", "open");
            }
            StreamAction::Receive { messages } => {
                let stream = self.get(name)?;
                let mut received = Vec::new();
                for _ in 0..*messages {
                    let next = match stream.receive() {
                        Err(error)
                            if error.downcast_ref().map(io::Error::kind)
                                == Some(io::ErrorKind::UnexpectedEof) =>
                        {
                            answer.add_part("ended", "broken");
                            break;
                        }
                        next => next.with_context(|| format!("after {received:?}"))?,
                    };
                    let Some(message) = next else {
                        answer.add_part("ended", "early");
                        break;
                    };
                    received.push(message);
                }
                answer.add_part("status", &step.status);
                if step.status != UNREAD {
                    answer.add_part("body", &received.join("\n"));
                }
            }
            StreamAction::End => {
                let mut stream = self.0.remove(name).with_context(|| format!("{name} is not open"))?;
                let mut received = Vec::new();
                if let OpenStream::Grpc { call, .. } = &mut stream {
                    call.half_close();
                }
                while let Some(message) = stream.receive().with_context(|| format!("after {received:?}"))? {
                    received.push(message);
                }
                stream.add_status_to_response(&mut answer);
                answer.add_part("body", &received.join("\n"));
            }
            StreamAction::Head => {
                let OpenStream::Http { lines } = self.get(name)? else { bail!("only for HTTP streams") };
                lines.read_head().context("no headers received")?;
                self.get(name)?.add_status_to_response(&mut answer);
            }
            StreamAction::Silent => {
                let OpenStream::Http { lines } = self.get(name)? else { bail!("only for HTTP streams") };
                let line = lines.receive_with_timeout(SILENCE_WAIT)?;
                answer.add_part("status", if line.is_some() { "told" } else { "silent" });
                if let Some(line) = line {
                    answer.add_part("body", &line);
                }
            }
            StreamAction::Cancel => {
                self.0.remove(name).with_context(|| format!("{name} is not open"))?;
                answer.add_part("status", "open");
            }
        }
        Ok(answer)
    }

    fn get(&mut self, name: &str) -> anyhow::Result<&mut OpenStream> {
        self.0.get_mut(name).with_context(|| format!("{name} is not open"))
    }
}

impl OpenStream {
    fn open(address: SocketAddr, target: &str, step: &RequestStep, messages: &str) -> anyhow::Result<Self> {
        if let Some(name) = target.strip_prefix("grpc ") {
            let method = grpc::method_by_name(name).with_context(|| format!("there is no method {name}"))?;
            let path = grpc::method_path(&method);
            let call = client::runtime().block_on(grpc::Stream::open(address, &path, &step.headers))?;
            let mut stream = Self::Grpc { method, call };
            stream.send(messages)?;
            if let Self::Grpc { method, call } = &mut stream
                && !method.is_client_streaming()
            {
                // The request has a single message, so clients end it right away.
                call.half_close();
            }
            return Ok(stream);
        }
        let (verb, path) = target.split_once(' ').context("a method and a path")?;
        let request = http1::encode_request(verb, path, &step.headers, Some(messages.as_bytes()));
        Ok(Self::Http {
            lines: http1::LineStream::open(address, &request, TIMEOUT).context("open a stream")?,
        })
    }

    fn send(&mut self, messages: &str) -> anyhow::Result<()> {
        let Self::Grpc { method, call } = self else { bail!("an HTTP request has a complete body") };
        for message in messages.lines().filter(|line| !line.is_empty()) {
            let bytes = grpc::encode(method.input(), message)?;
            client::runtime().block_on(call.send(&bytes))?;
        }
        Ok(())
    }

    fn receive(&mut self) -> anyhow::Result<Option<String>> {
        match self {
            Self::Grpc { method, call } => {
                let received = client::runtime().block_on(async {
                    let next = tokio::time::timeout(TIMEOUT, call.receive()).await;
                    next.with_context(|| format!("no message within {TIMEOUT:?}"))?
                })?;
                received.map(|message| grpc::decode(method.output(), &message)).transpose()
            }
            Self::Http { lines } => lines.receive().context("read a line"),
        }
    }

    fn add_status_to_response(&self, answer: &mut ComparableResponse) {
        match self {
            Self::Grpc { call, .. } => {
                answer.add_part("status", &call.reply.http_status.to_string());
                for (name, value) in call.reply.headers.iter().chain(&call.reply.trailers) {
                    let kind = if name.starts_with("grpc-") { "trailer" } else { "header" };
                    answer.add_part(&format!("{kind} {name}"), value);
                }
            }
            Self::Http { lines } => {
                let Some(reply) = &lines.reply else { return };
                answer.add_part("status", &reply.status.to_string());
                for (name, value) in &reply.headers {
                    answer.add_part(&format!("header {}", name.to_ascii_lowercase()), value);
                }
            }
        }
    }
}
