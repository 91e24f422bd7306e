//! Sends requests on one connection, checks their status, and keeps the variables that connect them.
//!
//! It parses no JSON: without optimization, that would take longer than the member needs for the request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tests::http1::{Connection, LineStream, encode_request};
use tests::json::base64;

use super::request::{Expectation, Piece, Request};

pub(super) const TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct Client {
    address: SocketAddr,
    connection: Connection,
    pub(super) variables: BTreeMap<String, String>,
}

impl Client {
    pub(super) fn new(address: SocketAddr, value_bytes: usize) -> Self {
        let variables = BTreeMap::from([("value".to_owned(), "v".repeat(value_bytes))]);
        Self { address, connection: Connection::new(address, TIMEOUT), variables }
    }

    pub(super) fn send_all(&mut self, requests: &[Request]) -> anyhow::Result<()> {
        requests.iter().try_for_each(|request| self.send(request).map(drop))
    }

    /// Returns the body, or the last line that was read of a stream.
    pub(super) fn send(&mut self, request: &Request) -> anyhow::Result<String> {
        let result = match request.expectation {
            Expectation::Lines(count) => self.read_lines(request, count),
            _ => self.call(request),
        };
        result.with_context(|| {
            format!("{} {} {}", request.method, self.expand(&request.target), self.expand(&request.body))
        })
    }

    /// Opens a stream on a connection of its own.
    pub(super) fn open(&self, request: &Request) -> anyhow::Result<LineStream> {
        let mut stream = LineStream::open(self.address, &self.encode(request), TIMEOUT)?;
        stream.read_head()?;
        ensure!(
            stream.reply.as_ref().is_some_and(|reply| reply.status == 200),
            "refused: {:?}",
            stream.receive()
        );
        Ok(stream)
    }

    fn read_lines(&self, request: &Request, count: usize) -> anyhow::Result<String> {
        let (mut stream, mut line) = (self.open(request)?, String::new());
        for _ in 0..count {
            line = stream.receive()?.context("the stream has ended")?;
            ensure!(line.starts_with(r#"{"result""#) && !line.contains(r#""canceled""#), "refused: {line}");
        }
        // A member keeps a half-closed connection for a second, so its memory would depend on the client's speed.
        stream.reset()?;
        Ok(line)
    }

    fn call(&mut self, request: &Request) -> anyhow::Result<String> {
        let reply = self.connection.send_request(&self.encode(request))?;
        let body = String::from_utf8(reply.body)?;
        let is_expected = match reply.status {
            200..300 => request.expectation != Expectation::ClientError,
            400..500 => request.expectation != Expectation::Success,
            _ => false,
        };
        ensure!(is_expected, "unexpected status {}: {body}", reply.status);
        for (field, variable) in &request.captures {
            let value = first_value(&body, field).with_context(|| format!("no {field} in {body}"))?;
            // Of an in-order key, only the name is not known before.
            let value = if request.is_v2 { value.rsplit('/').next().unwrap_or(value) } else { value };
            self.variables.insert(variable.clone(), value.to_owned());
        }
        Ok(body)
    }

    fn encode(&self, request: &Request) -> Vec<u8> {
        let authorization = self.variables.get(request.authorization_variable());
        let header = authorization.map(|value| ("Authorization".to_owned(), value.clone()));
        let body = self.expand(&request.body);
        let body = (!body.is_empty()).then_some(body.as_bytes());
        encode_request(request.method, &self.expand(&request.target), header.as_slice(), body)
    }

    fn expand(&self, pieces: &[Piece]) -> String {
        let mut expanded = String::new();
        for piece in pieces {
            match piece {
                Piece::Text(text) => expanded.push_str(text),
                Piece::Variable(name) => expanded.push_str(&self.variables[name]),
                Piece::Base64(inside) => expanded.push_str(&base64(&self.expand(inside))),
            }
        }
        expanded
    }
}

fn first_value<'a>(json: &'a str, field: &str) -> Option<&'a str> {
    let (_, rest) = json.split_once(&format!("\"{field}\":"))?;
    rest.trim_start_matches('"').split(['"', ',', '}']).next()
}
