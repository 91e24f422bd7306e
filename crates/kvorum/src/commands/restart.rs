//! A restart in place: the process executes itself again, in order to load a snapshot, to recover or to rejoin.
//!
//! Nobody has asked for that start, so it must continue the same member. Arguments and variables stay as they are. What may have
//! changed is passed on in an anonymous file, as standard input, because it can be large and can contain passwords.
//!
//! INVARIANT: the new program has the settings and the rights of the old one, and does not act on one-time flags again.

use std::convert::Infallible;
use std::error::Error;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use flags::Flag;
use flags::settings::{Origin, Settings};
use lifecycle::decision::StartKind;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{geteuid, getgid, getuid};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};
use tokio::sync::watch;

use crate::config::Config;

/// The variable that marks a restart in place. It has the process id, so that a copy of the environment has no effect.
const MARKER: &str = "KVORUM_RESTARTED_PID";

/// To be called before any thread exists, so that all inherit it. `Command::exec` stops ignoring SIGPIPE while the other threads
/// still run, and a write to a closed connection in that moment would end the process.
pub(super) fn block_sigpipe() {
    // This fails only if the signal is blocked already.
    let _ = vmm_sys_util::signal::block_signal(signal_hook::consts::SIGPIPE);
}

/// What a process keeps for its restart in place.
pub(super) struct RestartState {
    kind: StartKind,
    /// The text of `--config-file` at the first start.
    file_text: Option<String>,
    /// The `--log-level` that SIGHUP has put into effect since then.
    pub(super) log_level: watch::Sender<Option<String>>,
}

impl RestartState {
    /// Completes `settings` with the configuration file, or with what the previous program has passed on.
    pub(super) fn load(
        settings: &mut Settings,
        environment: &[(String, String)],
    ) -> Result<Self, Box<dyn Error>> {
        let (kind, (file_text, log_level)) =
            if environment.contains(&(MARKER.to_owned(), std::process::id().to_string())) {
                (StartKind::Continued, serde_json::from_reader(io::stdin().lock())?)
            } else {
                (StartKind::Requested, (settings.file_text()?, None))
            };
        let state = Self { kind, file_text, log_level: watch::Sender::new(log_level) };
        settings.apply_file_text(state.file_text.as_deref())?;
        if let Some((flag, level)) = Flag::named("log-level").zip(state.log_level.borrow().clone()) {
            if level != "debug" {
                settings.unset("debug");
            }
            settings.set(flag, level, Origin::Flag);
        }
        Ok(state)
    }

    /// After a restart in place, takes the effect from the flags that begin a new cluster, whatever their source.
    pub(super) fn ignore_one_time_flags(&self, Config { server, startup, .. }: &mut Config) {
        server.cluster.force_new_cluster = self.kind.forces(server.cluster.force_new_cluster);
        (startup.kind, startup.force_new_cluster) = (self.kind, server.cluster.force_new_cluster);
    }

    /// Replaces this process by a new start of the same program.
    pub(super) fn exec(&self) -> io::Result<Infallible> {
        telemetry::flush_log();
        let state = File::from(memfd_create("kvorum-restart", MemfdFlags::CLOEXEC)?);
        state.write_all_at(&serde_json::to_vec(&(&self.file_text, &*self.log_level.borrow()))?, 0)?;
        // Root may be acting as the owner of the data. The kernel would then start the program without root's capabilities.
        if getuid().is_root() && !geteuid().is_root() {
            set_thread_res_uid(None, getuid(), None)?;
            set_thread_res_gid(None, getgid(), None)?;
        }
        // A package upgrade may have replaced the file. The link still leads to it, but would give the process another name.
        let program = std::env::current_exe()
            .ok()
            .filter(|path| path.exists())
            .unwrap_or_else(|| "/proc/self/exe".into());
        let (mut command, mut words) = (Command::new(program), std::env::args_os());
        command.arg0(words.next().unwrap_or_default()).args(words);
        Err(command.env(MARKER, std::process::id().to_string()).stdin(state).exec())
    }
}
