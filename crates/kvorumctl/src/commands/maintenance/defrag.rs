//! `defrag`: returns free space to the disk, one member at a time.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Instant;

use clap::Args;
use client::Endpoint;
use proto::etcdserverpb::DefragmentRequest;
use restore::{Sight, defragment};
use stdx::chain;

use crate::commands::status::endpoint::endpoints;
use crate::commands::support::signal::unless_stopped;
use crate::commands::watched;
use crate::failure::{Done, Failure, exit};
use crate::go;
use crate::output::{etcd_tool, print_line, say};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "Members are defragmented one after the other. Kvorum serves requests meanwhile; etcd does not.\n\nExamples:\n  kvorumctl defrag\n  \
                  kvorumctl defrag --cluster --command-timeout=60s"
)]
pub(crate) struct Defrag {
    #[arg(hide = true)]
    args: Vec<String>,
    /// Defragment all members of the cluster, not only --endpoints.
    #[arg(long)]
    cluster: bool,
    /// Defragment the data folder of a stopped member instead.
    #[arg(long, value_name = "FOLDER", conflicts_with = "cluster")]
    data_dir: Option<PathBuf>,
}

/// The progress.
#[derive(Debug, Default)]
struct State {
    done: Vec<String>,
    /// The member that is being defragmented.
    asked: Option<String>,
    rest: Vec<String>,
}

impl Defrag {
    pub(crate) async fn run(self, session: &Session) -> Done {
        if let Some(folder) = self.data_dir {
            return offline(folder).await;
        }
        let all = endpoints(session, self.cluster).await?;
        let state =
            Mutex::new(State { rest: all.iter().map(ToString::to_string).collect(), ..State::default() });
        let told = || state.lock().expect("not poisoned").told();
        unless_stopped(defrag(session, &all, &state), told).await
    }
}

/// Defragments the database of a stopped member.
pub(crate) async fn offline(folder: PathBuf) -> Done {
    let (sight, name) = (Sight::default(), folder.display().to_string());
    let seen = sight.clone();
    let done = watched(0, sight, move || defragment(&folder, &seen)).await?;
    let done = done.map_err(|error| {
        Failure::error(format!("Failed to defragment etcd data[{name}] ({})", chain(&error)))
    })?;
    if done.is_stopped {
        let text = format!("stopped: {name} is intact, but only partly defragmented");
        return Err(Failure::new(exit::INTERRUPTED, text));
    }
    let [before, after] = [done.before_bytes, done.after_bytes].map(go::size);
    say(&format!("defragmented {name}: {before} before, {after} now"));
    Ok(())
}

async fn defrag(session: &Session, all: &[Endpoint], state: &Mutex<State>) -> Done {
    let held = || state.lock().expect("not poisoned");
    let mut failures = 0;
    for endpoint in all {
        held().asks();
        let client = session.client.only(endpoint);
        let began = Instant::now();
        let answer = client.call(DefragmentRequest {}, session.patience()).await;
        let (took, stop) = if etcd_tool::is_active() {
            (format!(". took {}", go::duration(began.elapsed())), ".")
        } else {
            (String::new(), "")
        };
        match answer {
            Ok(_) => {
                held().done.push(endpoint.to_string());
                print_line(&format!("Finished defragmenting etcd member[{endpoint}]{took}"))?;
            }
            Err(fault) => {
                say(&format!("Failed to defragment etcd member[{endpoint}]{took}{stop} ({fault})"));
                failures += 1;
            }
        }
        held().asked = None;
    }
    if failures == 0 { Ok(()) } else { Err(Failure::silent(exit::ERROR)) }
}

impl State {
    /// Moves on to the next member.
    fn asks(&mut self) {
        self.asked = (!self.rest.is_empty()).then(|| self.rest.remove(0));
    }

    fn told(&self) -> String {
        let list = |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        let asked = self
            .asked
            .as_ref()
            .map(|name| format!("; {name} was started and may still be running"))
            .unwrap_or_default();
        format!("defrag stopped: finished: {}{asked}; not started: {}", list(&self.done), list(&self.rest))
    }
}
