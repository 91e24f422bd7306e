//! A running etcdctl process: its input, its output while it runs, and how it exits.
//!
//! INVARIANT: every process started here is stopped here, by its process id, regardless of how the test ends.

use std::io::{Read, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ::tests::until;
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// Output that has not changed for this many checks is considered complete, and all output after `SETTLED_WITHIN`.
const SETTLED_POLLS: usize = 15;
const SETTLED_WITHIN: Duration = Duration::from_secs(5);

/// The path of etcdctl, and the API version that it uses.
#[derive(Clone, Debug)]
pub(crate) struct EtcdctlBinary {
    pub(crate) path: PathBuf,
    pub(crate) api: &'static str,
}

/// The output of a process and its exit status.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessOutput {
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
    /// The exit code, or the signal that stopped it.
    pub(crate) exit_status: String,
}

/// A running process.
pub(crate) struct EtcdctlProcess {
    child: Child,
    input: Option<ChildStdin>,
    stdout: PipeReader,
    stderr: PipeReader,
    /// The end of the output that was already waited for.
    consumed: usize,
}

/// Reads a stream to its end in a thread.
struct PipeReader {
    bytes: Arc<Mutex<Vec<u8>>>,
    thread: Option<JoinHandle<()>>,
}

impl EtcdctlProcess {
    /// Starts etcdctl with these arguments in this directory.
    pub(crate) fn start(program: &EtcdctlBinary, words: &[String], dir: &Path) -> anyhow::Result<Self> {
        // Streams are stopped with SIGINT, which is ignored in tests that run in the background unless it is reset.
        let mut child = Command::new("/usr/bin/env")
            .arg("--default-signal=INT")
            .arg(&program.path)
            .env_clear()
            .env("ETCDCTL_API", program.api)
            .env("PATH", "/usr/bin:/bin")
            .args(words)
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("start {}", program.path.display()))?;
        let stdout = PipeReader::start(child.stdout.take().context("it was piped")?);
        let stderr = PipeReader::start(child.stderr.take().context("it was piped")?);
        Ok(Self { input: child.stdin.take(), child, stdout, stderr, consumed: 0 })
    }

    /// Writes to its input. An error because the process has exited is ignored: its output contains the reason.
    pub(crate) fn write_stdin(&mut self, text: &str) -> anyhow::Result<()> {
        let input = self.input.as_mut().context("its input is closed")?;
        let _gone = input.write_all(text.as_bytes()).and_then(|()| input.flush());
        Ok(())
    }

    /// Waits until it has printed this text, after the part that was already waited for.
    pub(crate) fn wait_for_stdout(&mut self, text: &str, timeout: Duration) -> anyhow::Result<()> {
        let found = until(timeout, || {
            let printed = self.stdout.text();
            let at = printed.get(self.consumed..)?.find(text)?;
            Some(self.consumed + at + text.len())
        });
        self.consumed = found.with_context(|| {
            format!(
                "it did not print {text:?} within {timeout:?}, but:\n{}{}",
                self.stdout.text(),
                self.stderr.text()
            )
        })?;
        Ok(())
    }

    /// Sends SIGINT once the output is complete: an event can be printed in several writes.
    pub(crate) fn interrupt(&self) -> anyhow::Result<()> {
        let (mut length, mut polls) = (self.stdout.text().len(), 0);
        until(SETTLED_WITHIN, || {
            let now = self.stdout.text().len();
            polls = if now == length { polls + 1 } else { 0 };
            length = now;
            (polls >= SETTLED_POLLS).then_some(())
        });
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).context("a process id")?;
        kill_process(pid, Signal::INT).context("send a signal")
    }

    /// Closes its input and waits until it exits.
    pub(crate) fn close_stdin_and_wait(mut self, timeout: Duration) -> anyhow::Result<ProcessOutput> {
        drop(self.input.take());
        self.wait_for_exit(timeout)
    }

    /// Waits until it exits, with its input open.
    pub(crate) fn wait_for_exit(mut self, timeout: Duration) -> anyhow::Result<ProcessOutput> {
        let status = until(timeout, || self.child.try_wait().ok().flatten());
        if status.is_none() {
            self.child.kill().context("kill the process")?;
        }
        let (stdout, stderr) = (self.stdout.join_and_take_bytes(), self.stderr.join_and_take_bytes());
        let show = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let status = status.with_context(|| {
            format!("it did not exit within {timeout:?}: {}{}", show(&stdout), show(&stderr))
        })?;
        Ok(ProcessOutput { stdout, stderr, exit_status: status.to_string() })
    }
}

impl Drop for EtcdctlProcess {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let ended = self.child.kill().and_then(|()| self.child.wait());
            if let Err(error) = ended {
                eprintln!("an etcdctl process could not be killed: {error}");
            }
        }
    }
}

impl PipeReader {
    fn start(mut from: impl Read + Send + 'static) -> Self {
        let bytes = Arc::new(Mutex::new(Vec::new()));
        let thread = thread::spawn({
            let bytes = Arc::clone(&bytes);
            move || {
                let mut piece = [0; 4096];
                while let Ok(read @ 1..) = from.read(&mut piece) {
                    let read = piece.get(..read).unwrap_or_default();
                    bytes.lock().expect("no reader panics").extend_from_slice(read);
                }
            }
        });
        Self { bytes, thread: Some(thread) }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes.lock().expect("no reader panics")).into_owned()
    }

    fn join_and_take_bytes(&mut self) -> Vec<u8> {
        if let Some(thread) = self.thread.take() {
            thread.join().expect("no reader panics");
        }
        std::mem::take(&mut *self.bytes.lock().expect("no reader panics"))
    }
}

/// Runs etcdctl until it exits.
pub(crate) fn run_etcdctl(
    program: &EtcdctlBinary,
    words: &[String],
    dir: &Path,
    input: &str,
    timeout: Duration,
) -> anyhow::Result<ProcessOutput> {
    ensure!(!words.is_empty(), "a command without words");
    let mut process = EtcdctlProcess::start(program, words, dir)?;
    process.write_stdin(input)?;
    process.close_stdin_and_wait(timeout)
}
