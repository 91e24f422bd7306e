//! Features that kvorumctl has in addition to etcdctl: contexts, export and import, `keys stat`, `doctor`, `top`, the
//! manual. Also how its long-running commands behave when they are interrupted or fail.

mod checklist;
mod cluster;
mod contexts;
mod diagnostics;
mod differences;
mod endpoints;
mod export_import;
mod full_disk;
mod help;
mod history;
mod import_bridge;
mod import_rules;
mod inspection;
mod interruptions;
mod locks;
mod slips;
mod srv;
mod streams;
mod transfer_limits;
mod user_setup;
mod v2_keys;

use std::ffi::OsStr;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::etcdctl::kvorumctl_path as kvorumctl;
use ::tests::{Client, Cluster, ServerBinary};
use anyhow::Context;

/// Timeout for anything on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

/// An endpoint without a server.
pub(crate) const DEAD_URL: &str = "http://127.0.0.1:1";

/// A single member for one test.
pub(crate) struct TestMember(Cluster);

impl TestMember {
    pub(crate) fn start() -> anyhow::Result<Self> {
        Ok(Self(Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?))
    }

    pub(crate) fn url(&self) -> String {
        self.0.member(0).setup.client_url()
    }

    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        self.0.member(0).client()
    }

    /// The member, for tests that pause it.
    pub(crate) fn member(&self) -> &Member {
        self.0.member(0)
    }

    /// Runs kvorumctl with this member.
    pub(crate) fn run_kvorumctl<W: AsRef<OsStr>>(&self, words: &[W]) -> anyhow::Result<Output> {
        run_with_env(words, &[("ETCDCTL_ENDPOINTS", &self.url())])
    }

    /// Ends a successful test.
    pub(crate) fn mark_passed(self) -> anyhow::Result<()> {
        self.0.mark_passed()
    }
}

/// Runs kvorumctl with only these environment variables.
pub(crate) fn run_with_env<W: AsRef<OsStr>>(
    words: &[W],
    variables: &[(&str, &str)],
) -> anyhow::Result<Output> {
    let mut command = Command::new(kvorumctl()?);
    command.env_clear().args(words).envs(variables.iter().copied()).stdin(Stdio::null());
    command.output().context("run kvorumctl")
}

pub(crate) fn stdout_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
