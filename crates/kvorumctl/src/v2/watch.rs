//! `watch` and `exec-watch`: sends one request per change, each starting after the previous one.

use clap::Args;
use client::Method;
use std::ffi::OsString;
use std::pin::pin;
use tokio::task::JoinSet;

use super::error::{refuse_extra_args, usage_error};
use super::keys::check_reply;
use super::output::str_field;
use super::session::{RequestBody, V2Reply, V2Session, key_path};
use crate::commands::support::child::run_child_process;
use crate::commands::support::signal::StopSignal;
use crate::error::{CliError, CliResult, exit};
use crate::output::{eprint_line, print_line};

/// The maximum number of commands that run at the same time. Further changes wait.
const RUNNING_MAX: usize = 256;

#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    #[arg(value_name = "KEY")]
    args: Vec<String>,
    /// Keep watching until interrupted.
    #[arg(short, long)]
    forever: bool,
    /// Start after this index.
    #[arg(long, default_value_t = 0, value_name = "INDEX")]
    after_index: u64,
    /// Watch everything below it, too.
    #[arg(short, long)]
    recursive: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The command has ETCD_WATCH_ACTION, ETCD_WATCH_KEY, ETCD_WATCH_VALUE and ETCD_WATCH_MODIFIED_INDEX in its environment."
)]
pub(super) struct ExecWatchArgs {
    /// Start after this index.
    #[arg(long, default_value_t = 0, value_name = "INDEX")]
    after_index: u64,
    /// Watch everything below it, too.
    #[arg(short, long)]
    recursive: bool,
    #[arg(value_name = "KEY -- COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

/// The state of a watch.
struct Watcher<'a> {
    session: &'a V2Session,
    key: &'a str,
    recursive: bool,
    /// The next index to wait for; 0 means the next change from now on.
    next: u64,
}

impl<'a> Watcher<'a> {
    fn new(session: &'a V2Session, key: &'a str, recursive: bool, after: u64) -> Self {
        Self { session, key, recursive, next: if after > 0 { after + 1 } else { 0 } }
    }

    /// The next change of a file.
    async fn next(&mut self) -> Result<V2Reply, CliError> {
        loop {
            let mut query = vec![("wait", "true".to_owned()), ("recursive", self.recursive.to_string())];
            if self.next > 0 {
                query.push(("waitIndex", self.next.to_string()));
            }
            let reply = self
                .session
                .send_with_timeout(Method::GET, &key_path(self.key, &query), RequestBody::Empty, None)
                .await?;
            // A member that shuts down sends the header without a body.
            if reply.status == 200 && reply.body.is_null() {
                continue;
            }
            let reply = check_reply(reply)?;
            self.next = reply.node().modified_index.max(self.next) + 1;
            if !reply.node().is_dir {
                return Ok(reply);
            }
        }
    }
}

impl WatchArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        refuse_extra_args(&self.args, 1)?;
        let key = self.args.first().ok_or_else(|| usage_error("key required"))?;
        let mut watcher = Watcher::new(session, key, self.recursive, self.after_index);
        let mut stop = StopSignal::listen()?;
        loop {
            let reply = tokio::select! {
                reply = watcher.next() => reply?,
                () = stop.recv() => return Ok(()),
            };
            if self.recursive {
                print_line(&format!("[{}] {}", str_field(&reply.body, "action"), reply.node().key))?;
            }
            session.format.print_reply(&reply)?;
            if !self.forever {
                return Ok(());
            }
        }
    }
}

impl ExecWatchArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        let mut words = self.args.into_iter();
        let key = words.next();
        let command: Vec<String> = words.skip_while(|word| word == "--").collect();
        let Some(key) = key.filter(|_| !command.is_empty()) else {
            return Err(usage_error("key and command to exec required"));
        };
        let mut watcher = Watcher::new(session, &key, self.recursive, self.after_index);
        let mut stop = StopSignal::listen()?;
        // As in etcdctl, a change does not wait until the command for the last one has ended.
        let mut running = JoinSet::new();
        loop {
            let mut next = pin!(watcher.next());
            let reply = loop {
                tokio::select! {
                    reply = &mut next, if running.len() < RUNNING_MAX => break reply?,
                    Some(ended) = running.join_next() => {
                        if let Ok(Err(failure)) = ended {
                            return Err(failure);
                        }
                    }
                    () = stop.recv() => return Ok(()),
                }
            };
            let node = reply.node();
            let variables = [
                ("ETCD_WATCH_ACTION", str_field(&reply.body, "action").to_owned()),
                ("ETCD_WATCH_KEY", node.key.clone()),
                ("ETCD_WATCH_VALUE", node.value.clone().unwrap_or_default()),
                ("ETCD_WATCH_MODIFIED_INDEX", node.modified_index.to_string()),
            ];
            running.spawn(run_event_command(command.clone(), variables));
        }
    }
}

/// Runs the command for a change. Fails if it cannot be started.
async fn run_event_command(command: Vec<String>, variables: [(&'static str, String); 4]) -> CliResult {
    let words: Vec<OsString> = command.iter().map(OsString::from).collect();
    match run_child_process(&words, &variables).await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            eprint_line(&format!("{}: {status}", command.join(" ")));
            Ok(())
        }
        Err(reason) => {
            let sentence = format!("{}: {reason}", command.join(" "));
            Err(CliError { status: exit::ERROR, text: None, details: vec![sentence] })
        }
    }
}
