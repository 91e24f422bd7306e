//! A Kubernetes cluster of one node, made by `tests/kubernetes/node`. It ends with the test, also if the test is killed.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{env, fs};

use ::tests::etcdctl::kvorumctl_path;
use ::tests::{ServerBinary, repository_root};
use anyhow::Context as _;

use crate::kubernetes::stdout_of;

/// The node's address, which pods can reach.
pub(super) const ADDRESS: &str = "10.244.0.1";
/// The repository of the image with the programs under test.
pub(super) const IMAGE: &str = "kvorum";

pub(super) struct Node {
    dir: PathBuf,
    /// Stops the node when its input is closed. A node from `KVORUM_NODE` has none.
    guard: Option<Child>,
}

impl Node {
    /// Runs a test on a node. Its logs stay if the test fails.
    pub(super) fn with(test: impl FnOnce(&Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let parent = tempfile::Builder::new().prefix("kvorum-kubelet-").tempdir()?.keep();
        let node = match env::var_os("KVORUM_NODE") {
            Some(dir) => Self { dir: dir.into(), guard: None },
            None => Self::start(parent.join("node"))?,
        };
        eprintln!("the logs are in {}", node.dir.join("log").display());
        node.import_image(env!("CARGO_PKG_VERSION"), [ServerBinary::kvorum()?.path, kvorumctl_path()?])?;
        test(&node)?;
        node.stop()?;
        Ok(fs::remove_dir_all(parent)?)
    }

    /// Makes an image with this tag out of a server and its kvorumctl.
    pub(super) fn import_image(&self, tag: &str, programs: [PathBuf; 2]) -> anyhow::Result<()> {
        stdout_of(self.script("image").arg(format!("{IMAGE}:{tag}")).args(programs)).map(drop)
    }

    fn start(dir: PathBuf) -> anyhow::Result<Self> {
        stdout_of(Command::new(repository_root().join(".ci/kubernetes")).arg("node"))?;
        let mut node = Self { dir, guard: None };
        // In a group of its own, it survives the signal with which the test runner ends a test.
        node.guard = Some(node.script("guard").stdin(Stdio::piped()).process_group(0).spawn()?);
        stdout_of(&mut node.script("up")).context("the node does not start")?;
        Ok(node)
    }

    fn stop(mut self) -> anyhow::Result<()> {
        let Some(mut guard) = self.guard.take() else { return Ok(()) };
        // Waiting closes its input.
        anyhow::ensure!(guard.wait()?.success(), "the node does not stop");
        Ok(())
    }

    fn script(&self, verb: &str) -> Command {
        let mut command = Command::new(repository_root().join("tests/kubernetes/node"));
        command.arg(verb).arg(&self.dir).current_dir(repository_root());
        command
    }

    /// A command that runs its arguments on the node, in the root of the repository. Leading arguments can set variables.
    pub(super) fn command(&self) -> Command {
        self.script("run")
    }

    /// A directory that has the same path on the node.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The next test must not start its node before this one has ended.
        drop(self.guard.as_mut().map(Child::wait));
    }
}
