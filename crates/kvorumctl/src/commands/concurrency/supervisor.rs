//! The process between `lock` and its command, which stops the command in time.
//!
//! `lock` cannot do that itself, because it can be killed or suspended. So it starts this program again, and sends it each
//! new deadline through a pipe. The command stays in the process group of `lock`, and so keeps the terminal. The supervisor
//! leaves that session, so that neither Ctrl-Z nor a signal to the group reaches it.
//!
//! INVARIANT: the supervisor exits with 0 only if the command did, before the deadline.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, setsid, wait};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::deadline::{self, Deadline, POLL_INTERVAL};
use super::lease_session::Loss;
use super::process_tree::{adopt_orphans, descendants, signal_all};
use crate::commands::support::child::spawn_error_text;
use crate::commands::support::signal::StopSignal;
use crate::error::{CliError, CliResult, exit};
use crate::invocation::block_on;
use crate::output::etcdctl_compat;

/// The name under which the program is a supervisor. Its arguments are the style of messages, the path of the pipe
/// and the command. They do not name `lock`'s program, or `pkill -f` would kill both.
pub(crate) const NAME: &str = "kvorum-lock-supervisor";

/// The style of kvorumctl's own messages. Any other word stands for etcdctl's.
pub(super) const OWN_STYLE: &str = "own";

/// The time between SIGTERM and SIGKILL if another client may have the lock already.
const GRACE_AFTER_DELETION: Duration = Duration::from_millis(500);

/// The time before SIGTERM for the children of a command that a signal has ended. They may have got it too, and be cleaning up.
const ORPHAN_GRACE: Duration = Duration::from_secs(5);

/// How long processes get to vanish after SIGKILL, before they are reported.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// A line in the pipe. The first one is a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Message {
    Renewed(Deadline),
    KeyDeleted,
    /// `lock` has received SIGINT or SIGTERM. It is not passed on: terminals, `timeout` and systemd send it to the command too,
    /// and a second one would abort its clean-up.
    Interrupted,
}

impl Message {
    pub(super) fn encode(self) -> String {
        match self {
            Self::Renewed(Deadline { stop_at, kill_at }) => {
                format!("{} {}\n", stop_at.as_millis(), kill_at.as_millis())
            }
            Self::KeyDeleted => "deleted\n".to_owned(),
            Self::Interrupted => "interrupted\n".to_owned(),
        }
    }

    fn decode(line: &str) -> Option<Self> {
        let time = |text: &str| text.parse().ok().map(Duration::from_millis);
        match (line, line.split_once(' ')) {
            ("deleted", _) => Some(Self::KeyDeleted),
            ("interrupted", _) => Some(Self::Interrupted),
            (_, times) => {
                Some(Self::Renewed(Deadline { stop_at: time(times?.0)?, kill_at: time(times?.1)? }))
            }
        }
    }
}

/// Runs the supervisor, with the arguments of the process.
pub(crate) fn run(arguments: &[OsString]) -> CliResult {
    let [_, style, pipe, program, arguments @ ..] = arguments else {
        return Err(CliError::bad_arguments("no command is given"));
    };
    etcdctl_compat::set_program_name(if style == OWN_STYLE { "kvorumctl" } else { "etcdctl" });
    block_on(async {
        // A service manager sends SIGTERM to all processes, and the command may take a while to end.
        let _ignored = StopSignal::listen()?;
        adopt_orphans().map_err(setup_error)?;
        let mut child_events = signal(SignalKind::child()).map_err(setup_error)?;
        let mut lines =
            BufReader::new(pipe::OpenOptions::new().open_receiver(pipe).map_err(setup_error)?).lines();
        let decode = |line: std::io::Result<Option<String>>| Message::decode(&line.ok()??);
        let mut deadline = match decode(lines.next_line().await) {
            Some(Message::Renewed(deadline)) if !deadline.time_left().is_zero() => deadline,
            _ => return Err(CliError::general("lock lost on init")),
        };
        let spawned = Command::new(program).args(arguments).spawn();
        let child = spawned.map_err(|error| CliError::general(spawn_error_text(program, &error)))?;
        let mut command = SupervisedCommand { pid: Pid::from_child(&child), status: None };
        // It fails only for the leader of a process group, which this is not.
        let _session = setsid();
        let (mut is_terminated, mut stop_orphans_at) = (false, None);
        let (reason, kill_at) = loop {
            tokio::select! {
                // A deadline that waits in the pipe counts before the clock is read.
                biased;
                line = lines.next_line() => match decode(line) {
                    Some(Message::Renewed(later)) => deadline = later,
                    Some(Message::Interrupted) => is_terminated = true,
                    Some(Message::KeyDeleted) => {
                        break (Loss::KeyDeleted.reason(), deadline::now() + GRACE_AFTER_DELETION);
                    }
                    None => {
                        let grace = deadline.kill_at.saturating_sub(deadline.stop_at);
                        break ("the program that renews the lease was killed", deadline::now() + grace);
                    }
                },
                _ = child_events.recv() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
            let has_children = command.reap();
            if deadline.time_left().is_zero() {
                break (Loss::NotRenewed.reason(), deadline.kill_at);
            }
            let Some(status) = command.status else { continue };
            // A command may leave a daemon behind on purpose. But a shell that a signal has ended leaves its work behind.
            // One that traps Ctrl-C exits with 130, perhaps before `lock` has reported the signal.
            if !has_children || !is_terminated && status.code().is_some_and(|code| code != 130) {
                return exit_like(status);
            }
            if deadline::now() >= *stop_orphans_at.get_or_insert(deadline::now() + ORPHAN_GRACE) {
                stop_orphans_at = Some(Duration::MAX);
                signal_all(&command.processes(), Signal::TERM);
            }
        };
        Err(stop_processes(|| command.processes(), kill_at.min(deadline.kill_at), reason).await)
    })
}

pub(super) fn setup_error(error: impl std::fmt::Display) -> CliError {
    CliError::general(format!("cannot supervise the command, which needs /proc: {error}"))
}

/// The first process of the command.
struct SupervisedCommand {
    pid: Pid,
    /// Set once it has ended.
    status: Option<ExitStatus>,
}

impl SupervisedCommand {
    /// Collects the children that have ended, also adopted ones. Returns whether any are left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.pid => {
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// All its processes that still run.
    fn processes(&mut self) -> Vec<Pid> {
        self.reap();
        let mut found = descendants(&[]);
        if self.status.is_none() && !found.contains(&self.pid) {
            found.insert(0, self.pid);
        }
        found
    }
}

/// Ends the processes that `find` lists: with SIGTERM, and from `kill_at` on with SIGKILL. Returns the error to exit with.
pub(super) async fn stop_processes(
    mut find: impl FnMut() -> Vec<Pid>,
    kill_at: Duration,
    reason: &str,
) -> CliError {
    let give_up_at = kill_at.max(deadline::now()) + KILL_TIMEOUT;
    let mut running = find();
    if deadline::now() < kill_at {
        signal_all(&running, Signal::TERM);
    }
    while !running.is_empty() {
        let now = deadline::now();
        if now >= give_up_at {
            let pids: Vec<String> = running.iter().map(|pid| pid.as_raw_pid().to_string()).collect();
            let pids = pids.join(" ");
            return CliError::general(format!(
                "the lock is lost, but these processes cannot be stopped: {pids} ({reason})"
            ));
        }
        if now >= kill_at {
            signal_all(&running, Signal::KILL);
        }
        sleep(kill_at.checked_sub(now).unwrap_or(POLL_INTERVAL / 10).min(POLL_INTERVAL)).await;
        running = find();
    }
    // A process can start another one and end while /proc is read.
    signal_all(&find(), Signal::KILL);
    CliError::general(format!("the lock is lost, so the command was stopped: {reason}"))
}

/// The exit code of the command becomes that of the program.
fn exit_like(status: ExitStatus) -> CliResult {
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => {
            Err(CliError::new(u8::try_from(code).unwrap_or(exit::ERROR), format!("exit status {code}")))
        }
        // As in etcdctl, if a signal has ended it.
        None => Err(CliError::new(u8::MAX, status.to_string())),
    }
}
