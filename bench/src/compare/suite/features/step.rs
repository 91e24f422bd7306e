//! The steps of a line, and their syntax. `bench/README.md` says what each does.
//!
//! Texts keep their variables, which are expanded each time that the step runs.

use anyhow::{Context as _, Error, Result, bail};
use prost_reflect::MethodDescriptor;
use serde::Deserialize;

use super::v3;

/// Steps, which a line end or `; ` separates.
#[derive(Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Script(pub(super) Vec<Step>);

pub(super) enum Step {
    /// A request, with the name of a variable and the JSON pointer to its value in the answer.
    Request {
        request: Request,
        capture: Option<(String, String)>,
    },
    Refused(Request),
    Open(Request),
    Send(String),
    Receive(String),
    Repeat {
        count: String,
        steps: Vec<Self>,
    },
    Parallel {
        count: String,
        clients: String,
        request: Request,
    },
    /// A step of one flavour, whose answers are not compared.
    Only {
        is_kvorum: bool,
        step: Box<Self>,
    },
    Fill {
        kind: FillKind,
        prefix: String,
        count: String,
    },
    Pages {
        start: PageStart,
        request: String,
    },
    Program {
        tool: Tool,
        arguments: String,
    },
    Set {
        name: String,
        value: String,
    },
    Header {
        name: String,
        value: String,
    },
    Sleep(String),
    Settle,
    Reconnect,
    Stop,
    Start,
    Restore(String),
    Remove(String),
}

pub(super) enum Request {
    V3 { method: MethodDescriptor, json: String },
    Http { method: String, target: String, form: String },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FillKind {
    Ascending,
    Shuffled,
    /// In ascending order, with `txn` of the command-line client.
    Ctl,
}

/// Where the next page of a list starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PageStart {
    /// At the last key with a zero byte appended.
    AfterLastKey,
    /// At the last key, which the client has requested only for this purpose.
    AtNextKey,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tool {
    /// `kvorumctl` or `etcdctl`.
    Ctl,
    /// The same with `ETCDCTL_API=2`.
    CtlV2,
    /// `kvorumctl` or `etcdutl`, without a server.
    Utl,
}

impl TryFrom<String> for Script {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let mut steps = Vec::new();
        for line in lines {
            steps.extend(Step::parse_line(line)?);
        }
        Ok(Self(steps))
    }
}

impl Step {
    /// `repeat` applies to the rest of the line.
    fn parse_line(line: &str) -> Result<Vec<Self>> {
        if let Some(rest) = line.strip_prefix("repeat ") {
            let (count, steps) = split_word(rest);
            return Ok(vec![Self::Repeat { count: count.to_owned(), steps: Self::parse_line(steps)? }]);
        }
        let Some((first, rest)) = line.split_once("; ") else { return Ok(vec![Self::parse(line)?]) };
        let mut steps = vec![Self::parse(first)?];
        steps.extend(Self::parse_line(rest)?);
        Ok(steps)
    }

    fn parse(text: &str) -> Result<Self> {
        let (verb, rest) = split_word(text);
        let (first, others) = split_word(rest);
        let fill = |kind| Self::Fill { kind, prefix: first.to_owned(), count: others.to_owned() };
        let pages = |start| Self::Pages { start, request: rest.to_owned() };
        let program = |tool| Self::Program { tool, arguments: rest.to_owned() };
        Ok(match verb {
            "refused" => Self::Refused(Request::parse(rest)?),
            "open" => Self::Open(Request::parse(rest)?),
            "send" => Self::Send(rest.to_owned()),
            "receive" => Self::Receive(rest.to_owned()),
            "parallel" => {
                let (clients, request) = split_word(others);
                Self::Parallel {
                    count: first.to_owned(),
                    clients: clients.to_owned(),
                    request: Request::parse(request)?,
                }
            }
            "kvorum:" | "etcd:" => {
                Self::Only { is_kvorum: verb == "kvorum:", step: Box::new(Self::parse(rest)?) }
            }
            "fill" => fill(FillKind::Ascending),
            "fill-shuffled" => fill(FillKind::Shuffled),
            "fill-with-ctl" => fill(FillKind::Ctl),
            "pages-after-last-key" => pages(PageStart::AfterLastKey),
            "pages-at-next-key" => pages(PageStart::AtNextKey),
            "ctl" => program(Tool::Ctl),
            "ctl2" => program(Tool::CtlV2),
            "utl" => program(Tool::Utl),
            "set" => Self::Set { name: first.to_owned(), value: others.to_owned() },
            "header" => Self::Header { name: first.to_owned(), value: others.to_owned() },
            "sleep" => Self::Sleep(rest.to_owned()),
            "settle" => Self::Settle,
            "reconnect" => Self::Reconnect,
            "stop" => Self::Stop,
            "start" => Self::Start,
            "restore" => Self::Restore(rest.to_owned()),
            "remove" => Self::Remove(rest.to_owned()),
            _ => {
                let Some((request, capture)) = text.rsplit_once(" -> ") else {
                    return Ok(Self::Request { request: Request::parse(text)?, capture: None });
                };
                let (name, pointer) = capture.split_once('=').context("`->` needs NAME=POINTER")?;
                Self::Request {
                    request: Request::parse(request)?,
                    capture: Some((name.to_owned(), pointer.to_owned())),
                }
            }
        })
    }
}

impl Request {
    fn parse(text: &str) -> Result<Self> {
        let (verb, rest) = split_word(text);
        if matches!(verb, "GET" | "PUT" | "POST" | "DELETE") {
            let (target, form) = split_word(rest);
            return Ok(Self::Http {
                method: verb.to_owned(),
                target: target.to_owned(),
                form: form.to_owned(),
            });
        }
        let Some(method) = v3::find_method(verb) else {
            bail!("`{verb}` is no step, no method of HTTP, and no method of v3 such as KV/Put");
        };
        Ok(Self::V3 { method, json: if rest.is_empty() { "{}" } else { rest }.to_owned() })
    }
}

fn split_word(text: &str) -> (&str, &str) {
    text.split_once(' ').map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}
