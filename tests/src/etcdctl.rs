//! Runs Debian's etcdctl, and kvorumctl, like an operator.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, bail};

use crate::programs::built_program;

/// The client of tests that need one only as a tool: `TEST_ETCDCTL` if set, otherwise kvorumctl under the name etcdctl.
pub fn command() -> Command {
    let program = env::var_os("TEST_ETCDCTL").map_or_else(kvorumctl_path, |path| Ok(path.into()));
    let mut command = Command::new(program.expect("kvorumctl is built before the tests run"));
    // Without these variables, it does not find the user's saved contexts.
    command.arg0("etcdctl").env_remove("HOME").env_remove("XDG_CONFIG_HOME");
    command
}

/// Runs [`command`] with the v3 API; returns its output, or an error if it fails.
pub fn run(endpoints: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = command()
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", endpoints, "--command-timeout=10s", "--dial-timeout=5s"])
        .args(arguments)
        .output()
        .context("run etcdctl")?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    bail!("etcdctl {} fails with {}: {stdout}{errors}", arguments.join(" "), output.status)
}

/// The path of kvorumctl: `KVORUMCTL_BINARY` if set, otherwise the one that cargo built for the tests.
pub fn kvorumctl_path() -> anyhow::Result<PathBuf> {
    if let Some(path) = env::var_os("KVORUMCTL_BINARY") {
        return Ok(PathBuf::from(path));
    }
    built_program("kvorumctl")
}

/// Creates a user `root` with the password `secret`, and a user `ana` with the password `word`, who may read keys
/// that start with `key-`. Then enables authentication. `ctl` runs an etcdctl command.
pub fn create_users(ctl: impl Fn(&[&str]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let commands = [
        &["user", "add", "root:secret"][..],
        &["user", "add", "ana:word"],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "key-", "--prefix"],
        &["user", "grant-role", "ana", "reader"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ];
    commands.into_iter().try_for_each(ctl)
}

/// kvorumctl without the caller's environment, and with unwrapped lines: where a line is wrapped depends on the ports and
/// the measured times in it.
pub fn kvorumctl_command() -> anyhow::Result<Command> {
    let mut command = Command::new(kvorumctl_path()?);
    command.env_clear().env("COLUMNS", "10000");
    Ok(command)
}

/// Runs [`kvorumctl_command`]; returns its output, or an error if it fails.
pub fn kvorumctl(arguments: &[&str]) -> anyhow::Result<String> {
    let output =
        kvorumctl_command()?.args(arguments).output().context("run kvorumctl; `make test` builds it")?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    bail!("kvorumctl {} fails with {}: {stdout}{errors}", arguments.join(" "), output.status)
}
