//! Runs the scripts in `clients`, each of which is an application of the user `app`.
//!
//! A script gets its key prefix, its endpoints, the CA's file and a TTL. Below the prefix, it holds `lease` and `lock`,
//! watches `quiet/` and `busy/`, and writes the numbers from 0 to new keys in `busy/`. It repeats no failed request, and
//! replaces no lost lease, lock or watch. A line on its standard input ends its writes. It prints these lines:
//!
//! | line | meaning |
//! |---|---|
//! | `written VALUE` | A write was acknowledged. |
//! | `login-lost` | A member has refused its token. Go's library hides that, and v2 has no tokens. |
//! | `failed ERROR` | A request has failed for another reason. |
//! | `quiet VALUE`, `busy VALUE` | A watch has delivered an event. |
//! | `quiet-ended ERROR`, `busy-ended ERROR` | A watch has ended for good. |
//! | `note TEXT` | A remark for the reader. |
//! | `stopped` | The last write has returned. |

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ::tests::node::cache_dir;
use ::tests::{repository_root, until};
use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process_group};

use super::{LEASE_TTL_SECONDS, TIMEOUT};

#[derive(Clone, Copy, Debug)]
pub(super) enum Api {
    V2,
    V3,
}

pub(super) struct Application {
    pub(super) name: String,
    pub(super) api: Api,
    /// It has once made no progress in time.
    pub(super) has_hung: Cell<bool>,
    process: Child,
    output: PathBuf,
}

impl Application {
    /// Starts `client`, and waits for its first write. `route` says where `endpoints` lead, and `dir` is the cluster's.
    pub(super) fn start(
        client: &str,
        api: Api,
        route: &str,
        endpoints: &str,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let scripts = repository_root().join("tests/tests/stress/maintenance/clients");
        let mut command;
        if client == "npm-etcd3" {
            command = Command::new("node");
            command.arg(scripts.join("application.mjs"));
            command.env("NODE_PATH", cache_dir()?.join("npm-clients/node_modules"));
        } else {
            command = Command::new(cache_dir()?.join("python-clients/bin/python"));
            command.arg(scripts.join("application.py")).arg(client);
        }
        let name = format!("{client}-{route}");
        let output = dir.join(format!("{name}.out"));
        let process = command
            .args([&format!("/app/{name}"), endpoints])
            .arg(dir.join("certs/ca.pem"))
            .arg(LEASE_TTL_SECONDS.to_string())
            .stdin(Stdio::piped())
            .stdout(File::create(&output)?)
            .stderr(File::create(output.with_extension("log"))?)
            .process_group(0)
            .spawn()
            .with_context(|| format!("start {name}; `make test-full PART=maintenance` installs it"))?;
        let application = Self { name, api, has_hung: Cell::new(false), process, output };
        application.wait_more_than(0, "written")?;
        Ok(application)
    }

    pub(super) fn key(&self, name: &str) -> String {
        format!("/app/{}/{name}", self.name)
    }

    /// The rest of each line that begins with the word `kind`.
    pub(super) fn reported(&self, kind: &str) -> Vec<String> {
        let text = fs::read_to_string(&self.output).expect("the file was created at the start");
        text.lines()
            .filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' '))
            .map(str::to_owned)
            .collect()
    }

    /// An application that hangs fails the test only at its end, so that the counts of the others are complete.
    pub(super) fn wait_unless_hung(&self, count: usize, kind: &str) {
        if !self.has_hung.get()
            && let Err(error) = self.wait_more_than(count, kind)
        {
            eprintln!("{error}");
            self.has_hung.set(true);
        }
    }

    fn wait_more_than(&self, count: usize, kind: &str) -> anyhow::Result<()> {
        until(TIMEOUT, || (self.reported(kind).len() > count).then_some(())).with_context(|| {
            let log = fs::read_to_string(self.output.with_extension("log")).unwrap_or_default();
            format!("{} does not report `{kind}`: {:?}\n{log}", self.name, self.reported("failed").last())
        })
    }

    pub(super) fn stop_writing(&self) -> anyhow::Result<()> {
        self.process.stdin.as_ref().context("a pipe")?.write_all(b"stop\n")?;
        self.wait_unless_hung(0, "stopped");
        Ok(())
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        drop((kill_process_group(Pid::from_child(&self.process), Signal::KILL), self.process.wait()));
    }
}
