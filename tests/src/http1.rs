//! A minimal HTTP/1.1 client: it sends exactly the given bytes and returns the unmodified response.
//!
//! It never repairs, follows redirects, retries or decodes anything except the framing of the body.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Maximum size of a response body.
const BODY_BYTES_MAX: u64 = 64 << 20;

/// How the end of the body is determined.
enum Framing {
    Nothing,
    Length(u64),
    Chunked,
    UntilClosed,
}

/// An unmodified response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// The status line.
    pub status_line: String,
    /// Headers, with their original order and spelling.
    pub headers: Vec<(String, String)>,
    /// The body without its framing.
    pub body: Vec<u8>,
    /// Headers that follow a chunked body.
    pub trailers: Vec<(String, String)>,
}

impl Reply {
    /// The first header with this name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)
    }

    /// The body as text. Invalid UTF-8 is shown as the replacement character.
    pub fn body_text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// A request like curl's: with `Host`, a length, and for a body the content type of forms, unless `headers` contains
/// another.
pub fn encode_request(
    method: &str,
    target: &str,
    headers: &[(String, String)],
    body: Option<&[u8]>,
) -> Vec<u8> {
    let mut head = format!("{method} {target} HTTP/1.1\r\n");
    let mut add = |name: &str, value: &str| {
        for part in [name, ": ", value, "\r\n"] {
            head.push_str(part);
        }
    };
    if find_header(headers, "host").is_none() {
        add("Host", "127.0.0.1");
    }
    if let Some(body) = body {
        if find_header(headers, "content-type").is_none() {
            add("Content-Type", "application/x-www-form-urlencoded");
        }
        if find_header(headers, "content-length").is_none() {
            add("Content-Length", &body.len().to_string());
        }
    }
    for (name, value) in headers {
        add(name, value);
    }
    head.push_str("\r\n");
    let mut bytes = head.into_bytes();
    bytes.extend_from_slice(body.unwrap_or_default());
    bytes
}

/// Sends `bytes` on a new connection and reads one response.
pub fn send_on_new_connection(address: SocketAddr, bytes: &[u8], timeout: Duration) -> io::Result<Reply> {
    let mut stream = connect(address, timeout)?;
    // A server may respond and close before it has read an unwanted body, so a write error is not a failure yet.
    let written = stream.write_all(bytes);
    let mut reader = BufReader::new(stream);
    match read_reply(&mut reader, bytes.starts_with(b"HEAD ")) {
        Err(error) => Err(written.err().unwrap_or(error)),
        Ok(reply) => Ok(reply),
    }
}

/// A connection for several requests. It never repeats a request.
#[derive(Debug)]
pub struct Connection {
    address: SocketAddr,
    timeout: Duration,
    reader: Option<BufReader<TcpStream>>,
}

impl Connection {
    /// Connects on the first request, and again after the connection was closed.
    pub fn new(address: SocketAddr, timeout: Duration) -> Self {
        Self { address, timeout, reader: None }
    }

    /// Sends `bytes` and reads one response.
    pub fn send_request(&mut self, bytes: &[u8]) -> io::Result<Reply> {
        self.send_request_then(bytes, || ())
    }

    /// Whether the server has kept the connection open after the last response.
    pub fn is_open(&self) -> bool {
        self.reader.is_some()
    }

    /// Like [`Self::send_request`], and runs `action` as soon as the response has begun.
    pub fn send_request_then(&mut self, bytes: &[u8], action: impl FnOnce()) -> io::Result<Reply> {
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => BufReader::new(connect(self.address, self.timeout)?),
        };
        reader.get_mut().write_all(bytes)?;
        while let Err(error) = reader.fill_buf() {
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
        action();
        let reply = read_reply(&mut reader, bytes.starts_with(b"HEAD "))?;
        if !reply.header("connection").is_some_and(|value| value.eq_ignore_ascii_case("close")) {
            self.reader = Some(reader);
        }
        Ok(reply)
    }
}

fn connect(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A streaming response: the lines of a chunked body, as they arrive.
#[derive(Debug)]
pub struct LineStream {
    reader: BufReader<TcpStream>,
    pending: Vec<u8>,
    ended: bool,
    /// Status and headers, once they have arrived.
    pub reply: Option<Reply>,
}

impl LineStream {
    /// Sends `bytes` on a new connection without reading anything.
    pub fn open(address: SocketAddr, bytes: &[u8], timeout: Duration) -> io::Result<Self> {
        let mut stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        stream.write_all(bytes)?;
        Ok(Self { reader: BufReader::new(stream), pending: Vec::new(), ended: false, reply: None })
    }

    /// Waits for status and headers.
    pub fn read_head(&mut self) -> io::Result<()> {
        if self.reply.is_none() {
            let mut reply = Reply { status_line: read_line(&mut self.reader)?, ..Reply::default() };
            reply.status = parse_status(&reply.status_line)?;
            reply.headers = read_headers(&mut self.reader)?;
            if let Framing::Length(length) = body_framing(&reply, false)? {
                let reader: &mut BufReader<TcpStream> = &mut self.reader;
                reader.take(length).read_to_end(&mut self.pending)?;
                self.ended = true;
            }
            self.reply = Some(reply);
        }
        Ok(())
    }

    /// Reads the whole response at once, instead of its lines.
    pub fn into_reply(mut self) -> io::Result<Reply> {
        read_reply(&mut self.reader, false)
    }

    /// Ends the connection with a reset, which a server cannot take for a half-close.
    pub fn reset(self) -> io::Result<()> {
        socket2::SockRef::from(self.reader.get_ref()).set_linger(Some(Duration::ZERO))
    }

    /// Waits for the first byte of the response, and reads nothing.
    pub fn wait_first_byte(&self, time: Duration) -> io::Result<()> {
        let stream = self.reader.get_ref();
        let timeout = stream.read_timeout()?;
        stream.set_read_timeout(Some(time))?;
        let peeked = stream.peek(&mut [0]);
        stream.set_read_timeout(timeout).and(peeked).map(drop)
    }

    /// Receives a line within this time, not counting the head. `None` if nothing arrives, not even the end.
    pub fn receive_with_timeout(&mut self, time: Duration) -> io::Result<Option<String>> {
        let stream = self.reader.get_ref();
        let timeout = stream.read_timeout()?;
        stream.set_read_timeout(Some(time))?;
        let received = self.receive();
        self.reader.get_ref().set_read_timeout(timeout)?;
        match received {
            Ok(line) => Ok(Some(line.unwrap_or_else(|| "the end".to_owned()))),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Receives the next line; `None` after the last one. The end of the body also ends a line.
    pub fn receive(&mut self) -> io::Result<Option<String>> {
        self.read_head()?;
        loop {
            if let Some(at) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.pending.drain(..=at).collect();
                return Ok(Some(String::from_utf8_lossy(&line).trim_end().to_owned()));
            }
            if self.ended {
                let rest = String::from_utf8_lossy(&std::mem::take(&mut self.pending)).into_owned();
                return Ok((!rest.is_empty()).then_some(rest));
            }
            self.ended = !read_chunk(&mut self.reader, &mut self.pending)?;
        }
    }
}

/// Reads one chunk into `body`; `false` if it was the last one.
fn read_chunk(reader: &mut impl BufRead, body: &mut Vec<u8>) -> io::Result<bool> {
    let size = read_line(reader)?;
    let size = size.split(';').next().unwrap_or_default();
    let size = u64::from_str_radix(size, 16).map_err(|_| invalid_data_error("an invalid chunk size"))?;
    if size == 0 {
        return Ok(false);
    }
    if size > BODY_BYTES_MAX {
        return Err(invalid_data_error("a chunk that is too large"));
    }
    let read = reader.by_ref().take(size).read_to_end(body)?;
    if read as u64 != size || !read_line(reader)?.is_empty() {
        return Err(invalid_data_error("a chunk that ends early"));
    }
    Ok(true)
}

pub(crate) fn read_reply(reader: &mut impl BufRead, head_only: bool) -> io::Result<Reply> {
    let mut reply = Reply::default();
    loop {
        reply.status_line = read_line(reader)?;
        reply.status = parse_status(&reply.status_line)?;
        reply.headers = read_headers(reader)?;
        // An interim response ("100 Continue") precedes the real one.
        if reply.status >= 200 {
            break;
        }
    }
    match body_framing(&reply, head_only)? {
        Framing::Nothing => {}
        Framing::Length(length) => {
            let mut body = Vec::new();
            reader.take(length).read_to_end(&mut body)?;
            if body.len() as u64 != length {
                return Err(invalid_data_error("the body ends early"));
            }
            reply.body = body;
        }
        Framing::Chunked => (reply.body, reply.trailers) = read_chunks(reader)?,
        Framing::UntilClosed => {
            reader.take(BODY_BYTES_MAX).read_to_end(&mut reply.body)?;
        }
    }
    Ok(reply)
}

fn body_framing(reply: &Reply, head_only: bool) -> io::Result<Framing> {
    if head_only || reply.status == 204 || reply.status == 304 {
        return Ok(Framing::Nothing);
    }
    if reply.header("transfer-encoding").is_some_and(|value| value.eq_ignore_ascii_case("chunked")) {
        return Ok(Framing::Chunked);
    }
    match reply.header("content-length") {
        None => Ok(Framing::UntilClosed),
        Some(text) => match text.parse() {
            Ok(length) if length <= BODY_BYTES_MAX => Ok(Framing::Length(length)),
            _ => Err(invalid_data_error("an invalid content length")),
        },
    }
}

type Headers = Vec<(String, String)>;

fn read_chunks(reader: &mut impl BufRead) -> io::Result<(Vec<u8>, Headers)> {
    let mut body = Vec::new();
    while read_chunk(reader, &mut body)? {}
    Ok((body, read_headers(reader)?))
}

fn read_headers(reader: &mut impl BufRead) -> io::Result<Headers> {
    let mut fields = Vec::new();
    loop {
        let line = read_line(reader)?;
        if line.is_empty() {
            return Ok(fields);
        }
        let (name, value) =
            line.split_once(':').ok_or_else(|| invalid_data_error("a header without a colon"))?;
        fields.push((name.to_owned(), value.trim().to_owned()));
    }
}

fn read_line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut bytes = Vec::new();
    if reader.read_until(b'\n', &mut bytes)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

fn parse_status(line: &str) -> io::Result<u16> {
    let code = line.split(' ').nth(1).and_then(|code| code.parse().ok());
    code.ok_or_else(|| invalid_data_error("a first line without a status"))
}

fn find_header<'a>(fields: &'a [(String, String)], name: &str) -> Option<&'a str> {
    fields.iter().find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

fn invalid_data_error(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_reply_text(text: &str) -> io::Result<Reply> {
        read_reply(&mut text.as_bytes(), false)
    }

    #[test]
    fn body_is_read_with_every_framing() {
        let reply = parse_reply_text("HTTP/1.1 200 OK\r\nX-A: b\r\nContent-Length: 2\r\n\r\nhi")
            .expect("well-formed");
        assert_eq!((reply.status, reply.body_text().as_str(), reply.header("x-a")), (200, "hi", Some("b")));
        let reply = parse_reply_text(
            "HTTP/1.1 400 No\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n1\r\n!\r\n0\r\nT: u\r\n\r\n",
        );
        let reply = reply.expect("well-formed");
        assert_eq!((reply.body_text().as_str(), reply.trailers.len()), ("hi!", 1));
        let reply = parse_reply_text("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\nrest")
            .expect("well-formed");
        assert_eq!(reply.body_text(), "rest");
    }

    #[test]
    fn truncated_body_is_an_error() {
        assert!(parse_reply_text("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nhi").is_err());
        assert!(
            parse_reply_text("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nhi\r\n").is_err()
        );
        assert!(parse_reply_text("").is_err());
    }
}
