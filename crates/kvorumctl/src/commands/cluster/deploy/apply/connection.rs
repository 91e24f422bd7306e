//! A locked machine, on which the steps of `docker/cluster/machine` can run.

use std::path::Path;
use std::time::{Duration, Instant};

use stdx::shell_quote;

use super::relay::{self, Reply};
use super::report::last_line;
use crate::error::{CliError, CliResult};

/// The lock outlasts a killed run by the step that was under way, or by 30 seconds if the network was lost.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_mins(1);
/// The run before this one holds its locks for a moment after its end, which is not worth a message.
pub(super) const QUIET_LOCK_TIME: Duration = Duration::from_secs(3);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The work directory often shares its disk with the member, which needs room for its next log segments.
const FREE_KIB_MIN: u64 = 256 << 10;
/// The exit status of ssh without a connection, and of a step without the lock.
const DISCONNECTED: u8 = 255;

pub(super) enum LockError {
    /// Another run has the lock.
    Busy,
    Unreachable(String),
}

pub(super) struct Connection {
    /// The first argument of ssh, or a name for messages if the machine is this one.
    login: String,
    uses_sudo: bool,
    /// The process that holds the lock.
    lock: String,
    /// A private directory that is deleted after the run.
    pub(super) work: String,
    /// The folder whose scripts and settings the steps use.
    pub(super) folder: String,
    /// Where the folder is installed.
    pub(super) home: String,
    /// The digest of the described package, or an empty text.
    pub(super) package: String,
}

impl Connection {
    /// Locks a machine. `folder` and `home` are then its work directory and the login's home.
    pub(super) async fn open(
        login: &str,
        uses_sudo: bool,
        timeout: Duration,
    ) -> Result<Result<Self, LockError>, CliError> {
        let (begin, mut has_told) = (Instant::now(), false);
        let text = loop {
            let reply = relay::request(&["lock", login, &command_line(uses_sudo, &["bash"])])?;
            let is_busy = reply.output.lines().any(|line| line == "busy");
            match reply.into_result() {
                Ok(text) => break text,
                Err(text) if !is_busy => {
                    return Ok(Err(LockError::Unreachable(text)));
                }
                Err(_) if begin.elapsed() >= timeout => return Ok(Err(LockError::Busy)),
                Err(_) => {}
            }
            if begin.elapsed() >= QUIET_LOCK_TIME && !std::mem::replace(&mut has_told, true) {
                relay::say(&format!("Waiting for another run of apply or member on {login}."))?;
            }
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        };
        let [lock, work, home] = ["locked ", "work ", "home "]
            .map(|tag| text.lines().rev().find_map(|line| line.strip_prefix(tag)));
        let (Some(lock), Some(work), Some(home)) = (lock, work, home) else {
            return Ok(Err(LockError::Unreachable(text)));
        };
        Ok(Ok(Self {
            login: login.to_owned(),
            uses_sudo,
            lock: lock.to_owned(),
            work: work.to_owned(),
            folder: work.to_owned(),
            home: home.to_owned(),
            package: String::new(),
        }))
    }

    /// Runs a function of `docker/cluster/machine`. Only a lost connection is an error.
    pub(super) fn step(&self, words: &[&str], variables: &[String]) -> Result<Reply, CliError> {
        let script = format!("{}/lib/machine", self.folder);
        let start = ["bash", &script, &self.lock, &self.work, &self.home, &self.package];
        let input: Vec<&str> = variables.iter().map(String::as_str).collect();
        self.request("run", &[&start, words].concat(), &input)
    }

    pub(super) fn run(&self, words: &[&str]) -> Result<Reply, CliError> {
        self.request("run", words, &[])
    }

    /// Copies a file or a folder of the operator into `dir` below the work directory. Returns its path from there.
    pub(super) fn send(&self, path: &Path, dir: &str) -> Result<Result<String, String>, CliError> {
        let (parent, name) = match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) => (Path::new(".").join(parent), name.to_string_lossy()),
            _ => (path.to_owned(), ".".into()),
        };
        let target = format!("{}/{dir}", self.work);
        let unpack = ["sh", "-c", "mkdir -p \"$0\" && tar -xof - -C \"$0\"", &target];
        let reply = self.request("send", &unpack, &[&parent.to_string_lossy(), &name])?;
        Ok(reply.into_result().map(|_| format!("{dir}/{name}")))
    }

    /// Fails if a copy of this path would leave the machine less than [`FREE_KIB_MIN`]. If the path is missing, the copy says so.
    pub(super) fn require_space(&self, path: &str) -> CliResult {
        let number =
            |text: &str, column| text.lines().last()?.split_whitespace().nth(column)?.parse::<u64>().ok();
        let size = number(&relay::request(&["measure", path])?.output, 0);
        match size.zip(number(&self.run(&["df", "-Pk", &self.work])?.output, 3)) {
            Some((size, free)) if free < size + FREE_KIB_MIN => Err(CliError::io(format!(
                "a copy of {path} could fill the disk of {}, which has {} MiB free in {}. It needs {} MiB",
                self.login,
                free >> 10,
                self.work,
                (size + FREE_KIB_MIN).div_ceil(1 << 10)
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn send_image(&self, image: &str) -> Result<Reply, CliError> {
        self.request("save-image", &["docker", "load"], &[image])
    }

    fn request(&self, kind: &str, command: &[&str], more: &[&str]) -> Result<Reply, CliError> {
        let command = command_line(self.uses_sudo, command);
        let reply = relay::request(&[&[kind, &self.login, &command], more].concat())?;
        if reply.status == DISCONNECTED {
            let report = reply.report();
            return Err(CliError {
                details: (!report.is_empty()).then(|| last_line(&report)).into_iter().collect(),
                ..CliError::general(format!(
                    "the connection to {} has ended. A step that has begun there completes. Repeat the command to continue",
                    self.login
                ))
            });
        }
        Ok(reply)
    }
}

fn command_line(uses_sudo: bool, words: &[&str]) -> String {
    let sudo = ["sudo", "-n"].iter().filter(|_| uses_sudo);
    let quote = |word: &&str| if word.is_empty() { "''".to_owned() } else { shell_quote(word) };
    sudo.chain(words).map(quote).collect::<Vec<_>>().join(" ")
}
