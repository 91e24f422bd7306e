//! One system during the lines of a group: it runs steps, and collects their answers.

use std::cell::Cell;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message as _;
use proto::etcdserverpb::TxnRequest;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::answer::Answer;
use super::catalog::{Case, Interface};
use super::connections::{Call, Connections, Response, Route, Stream};
use super::processes::Processes;
use super::step::{FillKind, PageStart, Request, Script, Step, Tool};
use super::v3;
use super::variables::{Variables, padded};
use crate::compare::suite::client::put_op;
use crate::compare::systems::ServerProgram;

const STEP_TIMEOUT: Duration = Duration::from_mins(3);
/// The limits of a transaction in a fill, which are within the defaults of the servers.
const TXN_PUTS_MAX: usize = 128;
const TXN_VALUE_BYTES_MAX: usize = 1_000_000;

pub(super) struct Session {
    connections: Connections,
    streams: Vec<Stream>,
    /// The number of streams that a setup has opened. The others end with their operation.
    lasting_streams: usize,
    variables: Variables,
    /// The variables and headers after the setup of the group, with which each line begins.
    group_variables: Variables,
    group_headers: Vec<(String, String)>,
    answers: Vec<Answer>,
    pub(super) processes: Processes,
}

impl Session {
    /// Starts the servers of `case` with their data in `dir`, and runs the setup of its group.
    pub(super) async fn start(
        system: &ServerProgram,
        case: &Case<'_>,
        dir: &Path,
        mut variables: Variables,
    ) -> Result<Self> {
        let processes = Processes::start(system, case, dir, &mut variables).await?;
        let mut session = Self {
            connections: Connections::new(processes.route(false).await?),
            streams: Vec::new(),
            lasting_streams: 0,
            variables,
            group_variables: Variables::default(),
            group_headers: Vec::new(),
            answers: Vec::new(),
            processes,
        };
        session.run(&case.group.setup).await?;
        session.processes.settle().await?;
        session.group_variables = session.variables.clone();
        session.group_headers = session.connections.route.headers.clone();
        Ok(session)
    }

    /// Forgets the connections and variables of the last line, and runs the setup of this one.
    pub(super) async fn begin_line(&mut self, case: &Case<'_>) -> Result<()> {
        self.streams.clear();
        let route = Route {
            is_json: case.interface == Some(Interface::Json),
            headers: self.group_headers.clone(),
            ..self.processes.route(case.line.follower).await?
        };
        self.connections = Connections::new(route);
        self.group_variables.operation = self.variables.operation + 1;
        self.variables = self.group_variables.clone();
        self.run(&case.line.setup).await?;
        self.lasting_streams = self.streams.len();
        Ok(())
    }

    /// Advances `$i`, and forgets the answers so far.
    pub(super) fn begin_operation(&mut self) {
        self.variables.operation += 1;
        self.answers.clear();
    }

    /// Closes the streams that the operation has opened.
    pub(super) fn end_operation(&mut self) {
        self.streams.truncate(self.lasting_streams);
    }

    pub(super) fn take_answers(&mut self) -> Vec<Answer> {
        std::mem::take(&mut self.answers)
    }

    pub(super) async fn run(&mut self, script: &Script) -> Result<()> {
        for step in &script.0 {
            timeout(STEP_TIMEOUT, Box::pin(self.run_step(step, 0)))
                .await
                .context("a step does not end")??;
        }
        Ok(())
    }

    async fn run_step(&mut self, step: &Step, repetition: u64) -> Result<()> {
        let expand = |text: &str| self.variables.expand_with(text, repetition, String::push_str);
        match step {
            Step::Request { request, capture } => {
                let response = self.call(request, repetition).await?.successful()?;
                if let Some((name, pointer)) = capture {
                    let body = response.body.decode()?;
                    let value = body.pointer(pointer).with_context(|| format!("{body} has no {pointer}"))?;
                    self.variables.set(name, value.as_str().map_or_else(|| value.to_string(), str::to_owned));
                }
                self.answers.extend(response.into_answers());
            }
            Step::Refused(request) => {
                let response = self.call(request, repetition).await?;
                ensure!(!response.is_success, "a request that must be refused has succeeded");
                self.answers.extend(response.into_answers());
            }
            Step::Open(request) => {
                let mut stream = self.connections.open(self.expand_request(request, repetition)?).await?;
                if matches!(request, Request::V3 { .. }) {
                    self.answers.push(Answer::Decoded(self.connections.receive(&mut stream).await?));
                }
                self.streams.push(stream);
            }
            Step::Send(json) => {
                self.streams
                    .last()
                    .context("no stream is open")?
                    .send(serde_json::from_str(&expand(json)?)?)
                    .await?;
            }
            Step::Receive(count) => self.receive(self.variables.number(count)?).await?,
            Step::Repeat { count, steps } => {
                for repetition in 0..self.variables.number(count)? {
                    for step in steps {
                        Box::pin(self.run_step(step, repetition)).await?;
                    }
                }
            }
            Step::Parallel { count, clients, request } => {
                self.call_in_parallel(
                    request,
                    self.variables.number(count)?,
                    self.variables.number(clients)?,
                )
                .await?;
            }
            Step::Only { is_kvorum, step } => {
                if *is_kvorum == self.processes.system.is_kvorum() {
                    let compared = self.answers.len();
                    Box::pin(self.run_step(step, repetition)).await?;
                    self.answers.truncate(compared);
                }
            }
            Step::Fill { kind, prefix, count } => {
                let prefix = expand(prefix)?;
                self.fill(*kind, &prefix, self.variables.number(count)?, repetition).await?;
            }
            Step::Pages { start, request } => {
                let request = serde_json::from_str(&expand(request)?)?;
                self.list_in_pages(*start, request).await?;
            }
            Step::Program { tool, arguments } => {
                let (arguments, authority) = (expand(arguments)?, &self.connections.route.authority);
                self.answers
                    .push(Answer::Text(self.processes.run_tool(*tool, authority, &arguments, "").await?));
            }
            Step::Set { name, value } => {
                let value = expand(value)?;
                self.variables.set(name, value);
            }
            Step::Header { name, value } => {
                let headers = &mut self.connections.route.headers;
                headers.retain(|(other, _)| other != name);
                headers.push((name.clone(), expand(value)?));
            }
            Step::Sleep(milliseconds) => {
                sleep(Duration::from_millis(self.variables.number(milliseconds)?)).await;
            }
            Step::Settle => self.processes.settle().await?,
            Step::Reconnect => self.reconnect(),
            Step::Stop => {
                self.reconnect();
                self.processes.stop_members().await?;
            }
            Step::Start => self.processes.start_members().await?,
            Step::Restore(file) => {
                self.reconnect();
                self.processes.restore(&self.processes.path(file)?).await?;
            }
            Step::Remove(name) => match self.processes.path(name)? {
                path if path.is_dir() => std::fs::remove_dir_all(path)?,
                path if path.exists() => std::fs::remove_file(path)?,
                _ => {}
            },
        }
        Ok(())
    }

    fn reconnect(&mut self) {
        self.connections = Connections::new(self.connections.route.clone());
    }

    fn expand_request(&self, request: &Request, repetition: u64) -> Result<Call> {
        let expand = |text: &str| self.variables.expand_with(text, repetition, String::push_str);
        Ok(match request {
            Request::V3 { method, json } => {
                let message =
                    serde_json::from_str(&expand(json)?).with_context(|| format!("{json} is not JSON"))?;
                Call::V3 { method: method.clone(), message: v3::encode(method.input(), message)? }
            }
            Request::Http { method, target, form } => {
                let escape = |form: &mut String, value: &str| {
                    form.extend(utf8_percent_encode(value, NON_ALPHANUMERIC));
                };
                let form = self.variables.expand_with(form, repetition, escape)?;
                Call::Http { method: method.clone(), target: expand(target)?, form }
            }
        })
    }

    async fn call(&self, request: &Request, repetition: u64) -> Result<Response> {
        self.connections.call(self.expand_request(request, repetition)?).await
    }

    /// The answers depend on the order of arrival, so only their success is checked.
    async fn call_in_parallel(&self, request: &Request, count: u64, clients: u64) -> Result<()> {
        let next = Cell::new(0);
        let client = async |_| {
            while next.get() < count {
                self.call(request, next.replace(next.get() + 1)).await?.successful()?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..clients).map(&client)).await.map(drop)
    }

    /// Reads `count` events or other messages from each stream. How events are divided among messages is undefined.
    async fn receive(&mut self, count: u64) -> Result<()> {
        for stream in &mut self.streams {
            let end = self.answers.len() + count as usize;
            while self.answers.len() < end {
                let mut message = self.connections.receive(stream).await?;
                match message.get_mut("events").map(Value::take) {
                    Some(Value::Array(events)) => {
                        self.answers.extend(events.into_iter().map(Answer::Decoded));
                    }
                    _ => self.answers.push(Answer::Decoded(message)),
                }
            }
        }
        Ok(())
    }

    /// Puts `count` keys in large transactions, with the lease `$lease` if that is set.
    async fn fill(&mut self, kind: FillKind, prefix: &str, count: u64, repetition: u64) -> Result<()> {
        let mut numbers: Vec<u64> = (0..count).collect();
        if kind == FillKind::Shuffled {
            let mut rng = self.variables.rng(repetition);
            numbers.sort_by_cached_key(|_| rng.next_below(u64::MAX));
        }
        let lease = self.variables.get("lease").map_or(Ok(0), str::parse)?;
        let method = v3::find_method("KV/Txn").context("v3 has transactions")?;
        let puts_max = (TXN_VALUE_BYTES_MAX / self.variables.value(0).len().max(1)).clamp(1, TXN_PUTS_MAX);
        for batch in numbers.chunks(puts_max) {
            let puts = batch
                .iter()
                .map(|&number| (format!("{prefix}{}", padded(number)), self.variables.value(number)));
            if kind == FillKind::Ctl {
                // Each of the comparisons, the requests and the requests after a failure ends with an empty line.
                let mut input = "\n".to_owned();
                for (key, value) in puts {
                    writeln!(input, "put {key} {value}")?;
                }
                self.processes
                    .run_tool(Tool::Ctl, &self.connections.route.authority, "txn", &(input + "\n\n"))
                    .await?;
            } else {
                let success =
                    puts.map(|(key, value)| put_op(key.into(), value.to_owned().into(), lease)).collect();
                let message = TxnRequest { success, ..TxnRequest::default() }.encode_to_vec().into();
                let response = self.connections.call(Call::V3 { method: method.clone(), message }).await?;
                self.answers.push(response.successful()?.body);
            }
        }
        Ok(())
    }

    async fn list_in_pages(&mut self, start: PageStart, mut request: Value) -> Result<()> {
        let method = v3::find_method("KV/Range").context("v3 has ranges")?;
        loop {
            let call =
                Call::V3 { method: method.clone(), message: v3::encode(method.input(), request.clone())? };
            let body = self.connections.call(call).await?.successful()?.body;
            let page = body.decode()?;
            self.answers.push(body);
            if page["more"] != true {
                return Ok(());
            }
            let last = page["kvs"].as_array().and_then(|pairs| pairs.last()?["key"].as_str());
            let last = last.context("an empty page announces more keys")?;
            request["key"] =
                if start == PageStart::AtNextKey { last.into() } else { format!("{last}\0").into() };
        }
    }
}
