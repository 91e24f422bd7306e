//! The data files in the folders of `tests/scenarios/protocol/`: requests in the order in which they are sent. A scenario
//! has the name of its file, without the folder.
//!
//! Lines that start with `#` are comments. A line that starts with `>>>` starts a request:
//!
//! ```text
//! >>> POST /v3/kv/put => 200            HTTP, followed by header lines and the body
//! >>> grpc KV/Put => 0                  gRPC, followed by metadata lines and the message as JSON
//! >>> grpc-bytes /a.B/C => 12           gRPC with any path, followed by the message's bytes with escapes
//! >>> bytes of this or that => 400      HTTP; the following lines are sent unmodified, except for escapes
//! >>> until GET /v2/keys/x => 404       repeated until the response has this status
//! >>> 20 times PUT /v2/keys/x => 200    sent 20 times; the last response counts
//! >>> open w grpc Watch/Watch => open   opens the stream `w`, followed by messages, one per line
//! >>> open w POST /v3/watch => open     the same over HTTP, with a complete body
//! >>> send w => open                    sends more messages
//! >>> receive w 2 => open               waits for two messages; with `unread` they are not compared
//! >>> head w => 200                     HTTP: waits for status and headers
//! >>> silent w => silent                HTTP: nothing may arrive for a moment; the status is `told` if something does
//! >>> end w => 0                        ends the request, then reads the remaining messages and the status
//! >>> cancel w => open                  the client disconnects
//! ```
//!
//! The number at the end is etcd's status. It is checked, so that a scenario cannot silently become wrong. `412/400`
//! means 412 with etcd 3.4, and 400 with 3.5.
//!
//! `b"foo"` in a JSON body is the base64 of foo, `${repeat:x:9}` is nine x, and ids and ports are `${member}`,
//! `${member-hex}`, `${peer}`, `${added}`, `${added-hex}`, `${token}`, `${token-NAME}` (see
//! [`crate::protocol::exchange::Placeholders`]).

use std::fs;
use std::path::{Path, PathBuf};

use ::tests::EtcdRelease;
use anyhow::{Context, bail};

/// How a request is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// HTTP with this method and target.
    Http { method: String, target: String },
    /// gRPC with the short name of a method.
    Grpc { method: String },
    /// gRPC with any path and any bytes.
    GrpcBytes { path: String },
    /// HTTP with any bytes.
    Bytes,
    /// An action on a stream that stays open between requests.
    Stream { name: String, act: StreamAction },
}

impl RequestStep {
    /// The status that this version of etcd returns.
    pub(crate) fn expected_status(&self, release: EtcdRelease) -> &str {
        let (older, newer) = self.status.split_once('/').unwrap_or((&self.status, &self.status));
        match release {
            EtcdRelease::V3_4 => older,
            EtcdRelease::V3_5 => newer,
        }
    }
}

/// An action on a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StreamAction {
    /// Opens the stream. The target is the short name of a gRPC method, or an HTTP method and path.
    Open { target: String },
    /// Sends messages.
    Send,
    /// Receives this number of messages.
    Receive { messages: usize },
    /// Ends the request, and receives until the stream ends.
    End,
    /// Waits for status and headers.
    Head,
    /// Checks that nothing arrives for a moment.
    Silent,
    /// Closes the connection.
    Cancel,
}

/// A request of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestStep {
    /// Its line number in the file.
    pub(crate) line: usize,
    /// Its first line, which identifies it in reports and in the list of allowed differences.
    pub(crate) title: String,
    /// How it is sent.
    pub(crate) send: RequestKind,
    /// Whether it is repeated until the response has the expected status.
    pub(crate) until: bool,
    /// How many times it is sent.
    pub(crate) times: u32,
    /// The HTTP or gRPC status that etcd returns.
    pub(crate) status: String,
    /// Header or metadata lines.
    pub(crate) headers: Vec<(String, String)>,
    /// The body or messages, if any.
    pub(crate) body: Option<String>,
}

/// A data file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scenario {
    /// The file name without extension.
    pub(crate) name: String,
    /// Its requests.
    pub(crate) steps: Vec<RequestStep>,
}

/// Reads the scenarios of all folders, sorted by the names of their files.
pub(crate) fn load_scenarios() -> anyhow::Result<Vec<Scenario>> {
    let list = |dir: &Path| fs::read_dir(dir).with_context(|| format!("list {}", dir.display()));
    let mut files: Vec<PathBuf> = Vec::new();
    for folder in list(&::tests::repository_root().join("tests/scenarios/protocol"))? {
        for file in list(&folder?.path())? {
            files.push(file?.path());
        }
    }
    files.retain(|file| file.extension().is_some_and(|ending| ending == "txt"));
    files.sort_by(|left, right| left.file_name().cmp(&right.file_name()));
    files.iter().map(|file| read_scenario(file)).collect()
}

fn read_scenario(file: &Path) -> anyhow::Result<Scenario> {
    let name = file.file_stem().context("a file name")?.to_string_lossy().into_owned();
    let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    parse(&name, &text)
}

pub(crate) fn parse(name: &str, text: &str) -> anyhow::Result<Scenario> {
    let mut steps: Vec<RequestStep> = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        if let Some(first) = text.strip_prefix(">>> ") {
            steps.push(parse_first_line(line, first).with_context(|| format!("{name}.txt:{line}"))?);
        } else if !text.starts_with('#')
            && let Some(step) = steps.last_mut()
        {
            parse_next_line(step, text);
        }
    }
    for step in &mut steps {
        step.body = step.body.take().map(|body| body.trim_end().to_owned()).filter(|body| !body.is_empty());
    }
    Ok(Scenario { name: name.to_owned(), steps })
}

fn parse_first_line(line: usize, text: &str) -> anyhow::Result<RequestStep> {
    let (title, status) = text.rsplit_once(" => ").context("no ` => STATUS` at the end")?;
    let (until, title) = title.strip_prefix("until ").map_or((false, title), |title| (true, title));
    let (times, title) = match title.split_once(" times ") {
        Some((times, title)) => (times.parse().context("a number")?, title),
        None => (1, title),
    };
    let send = match title.split_once(' ') {
        Some(("bytes", _)) => RequestKind::Bytes,
        Some(("grpc", method)) => RequestKind::Grpc { method: method.to_owned() },
        Some(("open", rest)) => {
            let (name, target) = rest.split_once(' ').context("a stream has a name and a target")?;
            stream_request(name, StreamAction::Open { target: target.to_owned() })
        }
        Some(("send", name)) => stream_request(name, StreamAction::Send),
        Some(("receive", rest)) => {
            let (name, messages) = rest.split_once(' ').context("a stream and a number of messages")?;
            stream_request(name, StreamAction::Receive { messages: messages.parse().context("a number")? })
        }
        Some(("end", name)) => stream_request(name, StreamAction::End),
        Some(("head", name)) => stream_request(name, StreamAction::Head),
        Some(("silent", name)) => stream_request(name, StreamAction::Silent),
        Some(("cancel", name)) => stream_request(name, StreamAction::Cancel),
        Some(("grpc-bytes", path)) => RequestKind::GrpcBytes { path: path.to_owned() },
        Some((method, target)) if method.chars().all(|char| char.is_ascii_uppercase()) => {
            RequestKind::Http { method: method.to_owned(), target: target.to_owned() }
        }
        _ => bail!("`{title}` is not a request"),
    };
    let status = status.trim().to_owned();
    Ok(RequestStep {
        line,
        title: title.to_owned(),
        send,
        until,
        times,
        status,
        headers: Vec::new(),
        body: None,
    })
}

fn stream_request(name: &str, act: StreamAction) -> RequestKind {
    RequestKind::Stream { name: name.to_owned(), act }
}

fn parse_next_line(step: &mut RequestStep, text: &str) {
    if step.body.is_none() && step.send != RequestKind::Bytes {
        if let Some((name, value)) = parse_header(text) {
            step.headers.push((name.to_owned(), value.to_owned()));
            return;
        }
        if text.is_empty() {
            return;
        }
    }
    let body = step.body.get_or_insert_default();
    if !body.is_empty() {
        body.push('\n');
    }
    body.push_str(text);
}

fn parse_header(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once(": ")?;
    let is_name = name.chars().all(|char| char.is_ascii_alphanumeric() || char == '-');
    (is_name && !name.is_empty()).then_some((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parser_reads_requests_headers_and_bodies() {
        let text = "# remark\n>>> POST /a?b => 200\nX-A: b\n{\"x\": 1,\n \"y\": 2}\n\n# remark\n>>> until GET /c => 404\n>>> grpc KV/Put => 3\n";
        let scenario = parse("s", text).expect("well-formed");
        let [post, get, put] = scenario.steps.as_slice() else { panic!("three requests") };
        assert_eq!(post.body.as_deref(), Some("{\"x\": 1,\n \"y\": 2}"));
        assert_eq!((post.headers.len(), post.title.as_str(), post.line), (1, "POST /a?b", 2));
        assert!(get.until && get.status == "404" && get.body.is_none());
        assert_eq!(put.send, RequestKind::Grpc { method: "KV/Put".to_owned() });
        let open = parse("s", ">>> open w grpc Watch/Watch => open").expect("well-formed");
        let target = StreamAction::Open { target: "grpc Watch/Watch".to_owned() };
        assert_eq!(open.steps[0].send, RequestKind::Stream { name: "w".to_owned(), act: target });
        assert!(parse("s", ">>> POST /a").is_err() && parse("s", ">>> nonsense => 1").is_err());
    }
}
