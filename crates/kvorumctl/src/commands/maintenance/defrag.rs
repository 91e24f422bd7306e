//! `defrag`: returns free space to the disk, one member at a time.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Instant;

use clap::Args;
use client::Endpoint;
use proto::etcdserverpb::DefragmentRequest;
use restore::{Progress, defragment};
use stdx::error_chain;

use crate::commands::status::endpoint::select_endpoints;
use crate::commands::support::blocking::{run_with_progress_bar, warn_of_root_files};
use crate::commands::support::signal::run_until_signal;
use crate::commands::support::slips;
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::{eprint_line, etcdctl_compat, print_line};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "Members are defragmented one after the other. Kvorum serves requests meanwhile; etcd does not.\n\nExamples:\n  kvorumctl defrag\n  \
                  kvorumctl defrag --cluster --command-timeout=60s"
)]
pub(crate) struct DefragArgs {
    #[arg(hide = true)]
    args: Vec<String>,
    /// Defragment all members of the cluster, not only --endpoints.
    #[arg(long)]
    cluster: bool,
    /// Defragment the data directory of a stopped member instead.
    #[arg(long, value_name = "DIR", conflicts_with = "cluster")]
    data_dir: Option<PathBuf>,
}

/// The progress.
#[derive(Debug, Default)]
struct DefragProgress {
    done: Vec<String>,
    /// The member that is being defragmented.
    current: Option<String>,
    pending: Vec<String>,
}

impl DefragArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        slips::refuse_extra_args(&self.args, 0)?;
        if let Some(dir) = self.data_dir {
            return run_offline(dir).await;
        }
        let all = select_endpoints(session, self.cluster).await?;
        let state = Mutex::new(DefragProgress {
            pending: all.iter().map(ToString::to_string).collect(),
            ..DefragProgress::default()
        });
        let on_signal = || state.lock().expect("not poisoned").interrupted_message();
        run_until_signal(defrag(session, &all, &state), on_signal).await
    }
}

/// Defragments the database of a stopped member.
pub(crate) async fn run_offline(dir: PathBuf) -> CliResult {
    let (progress, name) = (Progress::default(), dir.display().to_string());
    let shared = progress.clone();
    restore::create_files_as_owner_of(&dir.join("member")).unwrap_or_else(warn_of_root_files);
    let done = run_with_progress_bar(0, progress, move || defragment(&dir, &shared)).await?;
    let done = done.map_err(|error| {
        CliError::general(format!("Failed to defragment etcd data[{name}] ({})", error_chain(&error)))
    })?;
    if done.is_stopped {
        let text = format!("stopped: {name} is intact, but only partly defragmented");
        return Err(CliError::new(exit::INTERRUPTED, text));
    }
    let [before, after] = [done.before_bytes, done.after_bytes].map(go::format_size);
    eprint_line(&format!("defragmented {name}: {before} before, {after} now"));
    Ok(())
}

async fn defrag(session: &Session, all: &[Endpoint], state: &Mutex<DefragProgress>) -> CliResult {
    let locked = || state.lock().expect("not poisoned");
    let mut failures = 0;
    for endpoint in all {
        locked().start_next_member();
        let client = session.client.for_endpoint(endpoint);
        let started = Instant::now();
        let reply = client.call(DefragmentRequest {}, session.timeout()).await;
        let (took, stop) = if etcdctl_compat::is_active() {
            (format!(". took {}", stdx::format_duration(started.elapsed())), ".")
        } else {
            (String::new(), "")
        };
        match reply {
            Ok(_) => {
                locked().done.push(endpoint.to_string());
                print_line(&format!("Finished defragmenting etcd member[{endpoint}]{took}"))?;
            }
            Err(error) => {
                eprint_line(&format!("Failed to defragment etcd member[{endpoint}]{took}{stop} ({error})"));
                failures += 1;
            }
        }
        locked().current = None;
    }
    if failures == 0 { Ok(()) } else { Err(CliError::silent(exit::ERROR)) }
}

impl DefragProgress {
    /// Moves on to the next member.
    fn start_next_member(&mut self) {
        self.current = (!self.pending.is_empty()).then(|| self.pending.remove(0));
    }

    fn interrupted_message(&self) -> String {
        let list = |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        let current = self
            .current
            .as_ref()
            .map_or_default(|name| format!("; {name} was started and may still be running"));
        format!(
            "defrag stopped: finished: {}{current}; not started: {}",
            list(&self.done),
            list(&self.pending)
        )
    }
}
