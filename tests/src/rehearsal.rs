//! Runs `kvorum rehearse` beside a running etcd, as docs/operations/migration.md describes it.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};

use crate::node::ServerBinary;
use crate::wait::{TIMEOUT, until};

/// The command, with the command line and the working directory of the process `etcd`.
pub fn rehearsal_command_for_etcd(etcd: Option<u32>, scratch: &Path) -> anyhow::Result<Command> {
    let process = format!("/proc/{}", etcd.context("etcd does not run")?);
    let words = fs::read_to_string(format!("{process}/cmdline"))?;
    let mut command = bare_rehearsal_command(scratch)?;
    command.args(words.split_terminator('\0')).current_dir(format!("{process}/cwd"));
    Ok(command)
}

/// The command, with nothing but its scratch directory.
pub fn bare_rehearsal_command(scratch: &Path) -> anyhow::Result<Command> {
    fs::create_dir_all(scratch)?;
    let mut command = Command::new(ServerBinary::kvorum()?.path);
    command.env_clear().stdin(Stdio::null()).arg("rehearse").arg("--scratch-dir").arg(scratch);
    Ok(command)
}

/// Runs the command, and returns its report. It must end with `status`, and its lines must contain `expected`, in which
/// one space stands for several.
pub fn run_and_check_report(command: &mut Command, status: i32, expected: &[&str]) -> anyhow::Result<String> {
    let output = command.output()?;
    let (report, progress) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    ensure!(
        output.status.code() == Some(status),
        "{} instead of {status}:\n{report}{progress}",
        output.status
    );
    let text = report.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    for part in expected {
        ensure!(text.contains(part), "{part:?} is missing:\n{report}{progress}");
    }
    Ok(report)
}

/// The copy, started by the command in a report. It is killed when this is dropped.
#[derive(Debug)]
pub struct RehearsalServer {
    child: Child,
    report: String,
}

impl RehearsalServer {
    /// Starts the copy in a shell with these variables.
    pub fn start(report: &str, variables: &[(&str, &str)]) -> anyhow::Result<Self> {
        let mut shell = shell_command(&format!("exec {}", line_after_marker(report, "To try the copy")?));
        let child = shell.envs(variables.iter().copied()).stderr(Stdio::null()).spawn()?;
        Ok(Self { child, report: report.to_owned() })
    }

    /// The URL of the copy.
    pub fn url(&self) -> anyhow::Result<&str> {
        let mut words = self.report.split_whitespace();
        words.find_map(|word| word.strip_prefix("--listen-client-urls=")).context("no URL")
    }

    /// Repeats the report's command that reads from the copy, with `more` at its end, until it succeeds.
    pub fn run_read_command(&self, more: &str) -> anyhow::Result<String> {
        let line = format!("{} {more}", line_after_marker(&self.report, "To read from it")?);
        let output =
            until(TIMEOUT, || shell_command(&line).output().ok().filter(|output| output.status.success()));
        Ok(String::from_utf8(output.with_context(|| format!("`{line}` fails:\n{}", self.report))?.stdout)?)
    }

    /// Stops the copy, and deletes it by the report's command.
    pub fn stop_and_delete(self) -> anyhow::Result<()> {
        let line = line_after_marker(&self.report, "Delete it")?.to_owned();
        drop(self);
        ensure!(shell_command(&line).status()?.success(), "`{line}` fails");
        Ok(())
    }
}

impl Drop for RehearsalServer {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

fn line_after_marker<'a>(report: &'a str, text: &str) -> anyhow::Result<&'a str> {
    report
        .lines()
        .skip_while(|line| !line.contains(text))
        .nth(1)
        .with_context(|| format!("no {text:?} in\n{report}"))
}

fn shell_command(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir("/").stdin(Stdio::null());
    command
}
