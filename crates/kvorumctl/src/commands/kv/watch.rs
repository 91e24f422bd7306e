//! `watch`: prints changes of keys until interrupted, or runs a command for each event.

use std::ffi::OsString;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser};
use client::{Watch, WatchProgress};
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use tokio::time::interval;

use crate::commands::support::child::run_child_process;
use crate::commands::support::signal::run_until_signal;
use crate::commands::support::{common, slips};
use crate::error::{CliError, CliResult, exit};
use crate::flags::with_go_bool_flags;
use crate::go;
use crate::output::{Fields, Output, Printable, eprint_line, message_to_json, pluralize, print_line};
use crate::session::Session;

/// The interval for checking the connection, and the number of checks without one after which a message is printed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const WARN_AFTER_CHECKS: u32 = 5;

/// The id in the answer to the command `progress`.
const ALL_WATCHES: i64 = -1;

/// The maximum number of lines from stdin that are waiting.
const LINES_MAX: usize = 16;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "With -i each line of stdin is `watch [flags] KEY [RANGE_END] [-- COMMAND]` or `progress`.\n\
                  COMMAND runs once for each event, with ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY,\nETCD_WATCH_VALUE and ETCD_WATCH_REVISION in its environment.\n\n\
                  Examples:\n  kvorumctl watch users/ --prefix --rev=42\n  kvorumctl watch config -- ./reload.sh"
)]
#[allow(clippy::struct_excessive_bools, reason = "each is a separate flag")]
pub(crate) struct WatchArgs {
    /// Key, or a range of keys; RANGE_END itself is not in it.
    #[arg(value_name = "KEY [RANGE_END]")]
    args: Vec<OsString>,
    /// Command to run for each event, after `--`.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Read watches from stdin, one per line.
    #[arg(short, long)]
    interactive: bool,
    /// Watch all keys with this prefix.
    #[arg(long)]
    prefix: bool,
    /// Start at this revision; 0 means now.
    #[arg(long, default_value = "0", value_parser = go::parse_int, allow_negative_numbers = true, value_name = "REVISION")]
    rev: i64,
    /// Print the previous key and value, too.
    #[arg(long)]
    prev_kv: bool,
    /// Print the current revision from time to time while nothing changes.
    #[arg(long)]
    progress_notify: bool,
}

/// A line in interactive mode.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true)]
struct InteractiveWatchLine {
    #[command(flatten)]
    watch: WatchArgs,
}

impl WatchArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let counter = Arc::new(EventCounter::default());
        let on_signal = || counter.interrupted_message();
        if self.interactive {
            slips::refuse_extra_args(&self.args, 0)?;
            return run_until_signal(Box::pin(run_interactive(session, &counter)), on_signal).await;
        }
        let create = self.create_request(session).map_err(CliError::bad_arguments)?;
        let watch = Watch::open(&session.client, create);
        run_until_signal(Box::pin(print_events(session.output, watch, self, &counter)), on_signal).await
    }

    /// The watch request. If no key is given, variables are used.
    fn create_request(&self, session: &Session) -> Result<WatchCreateRequest, String> {
        let variable = |name: &str| session.env_var(name).map(OsString::from);
        let key = variable("WATCH_KEY").filter(|key| !key.is_empty());
        let (key, end) = match (self.args.as_slice(), key) {
            ([], Some(key)) => (key, variable("WATCH_RANGE_END").filter(|end| !end.is_empty())),
            ([key], None) => (key.clone(), None),
            ([key, end], None) => (key.clone(), Some(end.clone())),
            _ => return Err("bad number of arguments".to_owned()),
        };
        let key = common::arg_bytes(key);
        let (key, range_end) = match end {
            Some(_) if self.prefix => {
                return Err("`range_end` and `--prefix` are mutually exclusive".to_owned());
            }
            Some(end) => (key, common::arg_bytes(end)),
            None => common::key_range(key, self.prefix, false),
        };
        Ok(WatchCreateRequest {
            key,
            range_end,
            start_revision: self.rev,
            prev_kv: self.prev_kv,
            // They keep the revision at which a quiet watch is resumed ahead of compactions.
            progress_notify: true,
            ..Default::default()
        })
    }
}

/// The progress of the output.
#[derive(Debug, Default)]
struct EventCounter {
    events: AtomicU64,
    revision: AtomicI64,
}

impl EventCounter {
    fn record(&self, reply: &WatchResponse) {
        self.events.fetch_add(reply.events.len() as u64, Ordering::Relaxed);
        let last =
            reply.events.last().and_then(|event| event.kv.as_ref()).map_or(0, |pair| pair.mod_revision);
        self.revision.fetch_max(last, Ordering::Relaxed);
    }

    /// A message with the revision from which to continue.
    fn interrupted_message(&self) -> String {
        match (self.events.load(Ordering::Relaxed), self.revision.load(Ordering::Relaxed)) {
            (0, _) => "watch stopped: no events were received".to_owned(),
            (events, last) => {
                let events = pluralize(events, "event");
                format!(
                    "watch stopped after {events}, the last at revision {last}; continue with --rev={}",
                    last + 1
                )
            }
        }
    }
}

/// Prints the events of a watch until it ends.
async fn print_events(
    output: Output,
    mut watch: Watch,
    args: WatchArgs,
    counter: &EventCounter,
) -> CliResult {
    let WatchArgs { command, progress_notify, .. } = args;
    let mut ticks = interval(CHECK_INTERVAL);
    let mut failed_checks = 0;
    loop {
        let reply = tokio::select! {
            reply = watch.next() => reply,
            _ = ticks.tick() => {
                failed_checks = if watch.is_connected() { 0 } else { failed_checks + 1 };
                if failed_checks == WARN_AFTER_CHECKS {
                    eprint_line("no member answers; the watch continues when one does, without missing events (Ctrl-C to stop)");
                }
                continue;
            }
        };
        let Some(reply) = reply else { break };
        let reply = reply?;
        if reply.canceled {
            eprint_line(&format!("watch was canceled ({})", cancel_reason(&reply)));
        } else if reply.events.is_empty() {
            if !progress_notify && reply.watch_id != ALL_WATCHES {
                continue;
            }
            let revision = reply.header.map_or(0, |header| header.revision);
            print_line(&format!("progress notify: {revision}"))?;
        }
        output.show(&reply)?;
        counter.record(&reply);
        if command.is_empty() {
            continue;
        }
        for event in &reply.events {
            run_event_command(&command, event, &reply).await?;
        }
    }
    Err(CliError::new(exit::INTERRUPTED, "watch is canceled by the server"))
}

pub(super) fn cancel_reason(reply: &WatchResponse) -> &str {
    match reply {
        reply if reply.compact_revision != 0 => "etcdserver: mvcc: required revision has been compacted",
        reply if !reply.cancel_reason.is_empty() => &reply.cancel_reason,
        _ => "etcdserver: mvcc: required revision is a future revision",
    }
}

/// Runs the command for an event.
async fn run_event_command(command: &[OsString], event: &Event, reply: &WatchResponse) -> CliResult {
    let pair = event.kv.clone().unwrap_or_default();
    let revision = reply.header.map_or(0, |header| header.revision);
    let variables = [
        ("ETCD_WATCH_REVISION", revision.to_string()),
        ("ETCD_WATCH_EVENT_TYPE", go::quote(event_type(event).as_bytes())),
        ("ETCD_WATCH_KEY", go::quote(&pair.key)),
        ("ETCD_WATCH_VALUE", go::quote(&pair.value)),
    ];
    let failed = match run_child_process(command, &variables).await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.code().map_or_else(|| status.to_string(), |code| format!("exit status {code}")),
        Err(reason) => reason,
    };
    let words: Vec<String> = command.iter().map(|word| go::quote(word.as_encoded_bytes())).collect();
    eprint_line(&format!("command [{}] error ({failed})", words.join(" ")));
    Err(CliError::silent(exit::ERROR))
}

pub(super) fn event_type(event: &Event) -> &'static str {
    if event.r#type() == EventType::Delete { "DELETE" } else { "PUT" }
}

/// The lines of stdin, read by a separate thread.
fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(LINES_MAX);
    thread::spawn(move || {
        let mut input = stdx::LineDecoder::default();
        while let Ok(Some(line)) = input.read_line(&mut io::stdin().lock()) {
            if sender.blocking_send(line.trim_end_matches('\n').to_owned()).is_err() {
                return;
            }
        }
    });
    lines
}

/// Interactive mode: reads commands and prints the events of all their watches.
async fn run_interactive(session: &Session, counter: &Arc<EventCounter>) -> CliResult {
    let mut lines = stdin_lines();
    let mut watches: Vec<WatchProgress> = Vec::new();
    let (ends, mut ended) = mpsc::channel(1);
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(done) = ended.recv() => return done,
        };
        let Some(line) = line else {
            return Err(CliError::new(exit::INVALID_INPUT, "error reading watch request line: EOF"));
        };
        let Some(words) = go::split_words(&line) else {
            return Err(CliError::new(exit::INVALID_INPUT, format!("invalid quotes: {line}")));
        };
        match words.first().map(|word| word.to_str().unwrap_or_default()) {
            None => eprint_line(&format!("Invalid command: {line} (watch and progress supported)")),
            Some("progress") => watches.iter().for_each(WatchProgress::request),
            Some("watch") if words.len() < 2 && session.env_var("WATCH_KEY").is_none() => {
                eprint_line(&format!("Invalid command {line} (command type or key is not provided)"));
            }
            Some("watch") => {
                let args = parse_interactive_line(words.get(1..).unwrap_or_default())?;
                match args.create_request(session) {
                    Ok(create) => {
                        let watch = Watch::open(&session.client, create);
                        watches.push(watch.progress());
                        let (output, ends, counter) = (session.output, ends.clone(), Arc::clone(counter));
                        tokio::spawn(async move {
                            drop(ends.send(print_events(output, watch, args, &counter).await).await);
                        });
                    }
                    Err(reason) => eprint_line(&format!("Invalid command {line} ({reason})")),
                }
            }
            Some(_) => eprint_line(&format!("Invalid command {line} (only support watch)")),
        }
    }
}

/// Parses the flags of a line.
fn parse_interactive_line(words: &[OsString]) -> Result<WatchArgs, CliError> {
    let mut command = with_go_bool_flags(InteractiveWatchLine::command().name("watch"));
    let line = command
        .try_get_matches_from_mut(words)
        .and_then(|matches| InteractiveWatchLine::from_arg_matches(&matches))
        .map_err(|error| crate::usage::usage_error(&command, &error).with_status(exit::BAD_ARGUMENTS))?;
    Ok(line.watch)
}

impl Printable for WatchResponse {
    fn simple(&self, output: Output) -> Vec<u8> {
        let mut text = Vec::new();
        for event in &self.events {
            text.extend(event_type(event).as_bytes());
            text.push(b'\n');
            for pair in [&event.prev_kv, &event.kv].into_iter().flatten() {
                text.extend(common::format_key_value(output, pair));
            }
        }
        text
    }

    fn json(&self, output: Output) -> Value {
        let header = self.header.unwrap_or_default();
        Value::Object(Map::from_iter([
            ("Header".to_owned(), message_to_json("etcdserverpb.ResponseHeader", &header)),
            ("Events".to_owned(), self.json_lines(output).into()),
            ("CompactRevision".to_owned(), self.compact_revision.into()),
            ("Canceled".to_owned(), self.canceled.into()),
            ("Created".to_owned(), self.created.into()),
        ]))
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        for event in &self.events {
            fields.push_value("Type", event_type(event));
            if let Some(pair) = &event.prev_kv {
                fields.push_key_value("Prev", pair);
            }
            if let Some(pair) = &event.kv {
                fields.push_key_value("", pair);
            }
        }
        fields
    }

    fn json_lines(&self, _output: Output) -> Vec<Value> {
        self.events.iter().map(|event| message_to_json("mvccpb.Event", event)).collect()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.events.iter().flat_map(prost::Message::encode_to_vec).collect())
    }
}
