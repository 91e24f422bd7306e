//! Child processes: their environment, and their end.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};

/// Where a program that is instrumented for profile-guided optimization writes its profile.
const PROFILE_VARIABLE: &str = "LLVM_PROFILE_FILE";

/// A command without input that inherits only `LLVM_PROFILE_FILE`, so that the user's `ETCD_` variables have no effect.
pub(crate) fn isolated_command(program: &Path) -> Command {
    isolate(Command::new(program))
}

/// The same for a command that exists already.
pub(crate) fn isolate(mut command: Command) -> Command {
    command.env_clear().stdin(Stdio::null());
    command.envs(std::env::var_os(PROFILE_VARIABLE).map(|file| (PROFILE_VARIABLE, file)));
    command
}

/// A process that is killed when it is dropped.
pub(crate) struct ChildProcess(pub(crate) Child);

impl ChildProcess {
    /// Starts `command`.
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.spawn();
        Ok(Self(child.with_context(|| format!("cannot start {}", command.get_program().display()))?))
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // It may have exited already, and an error cannot be handled here.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
