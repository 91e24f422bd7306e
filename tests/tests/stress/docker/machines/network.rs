//! The machines of `tests/docker/machines`. Machine N has the addresses 10.0.0.N and `fd00::N`, and the name `machineN`.
//!
//! INVARIANT: dropping [`Network`] ends all their processes and deletes their disks, also if the test fails.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;
use tests::etcdctl::kvorumctl_path;
use tests::{ServerBinary, repository_root};

use crate::docker::engine::{print_uncaptured, run_command};

/// The machine that has the CA, and runs the clients.
pub(super) const WORKSTATION: u8 = 9;
/// The members on later machines are described by their IPv6 addresses.
const LAST_IPV4_MACHINE: u8 = 5;
const SCRIPT_PROLOGUE: &str = "exec 2>&1; [[ ! -d kvorum ]] || cd kvorum";

/// The host in the URLs of a member on this machine.
pub(super) fn url_host(machine: u8) -> String {
    if machine > LAST_IPV4_MACHINE { format!("[fd00::{machine}]") } else { format!("10.0.0.{machine}") }
}

pub(super) struct Network {
    dir: TempDir,
}

impl Network {
    /// Starts these machines empty, and the workstation with only the image.
    pub(super) fn start(machines: &[u8]) -> anyhow::Result<Self> {
        let network = Self { dir: tempfile::Builder::new().prefix("kvorum-machines-").tempdir()? };
        for machine in machines.iter().chain(&[WORKSTATION]) {
            network.control("start", *machine, &[])?;
        }
        let (server, client) = (ServerBinary::kvorum()?.path, kvorumctl_path()?);
        network.control("image", WORKSTATION, &[&server.to_string_lossy(), &client.to_string_lossy()])?;
        Ok(network)
    }

    /// Gives the workstation a checkout with today's files for Compose.
    pub(super) fn check_out_current(&self) -> anyhow::Result<()> {
        self.copy_from_repository(r#"cp -r compose.yaml docker "$0""#)
    }

    /// Gives it those of a release, and returns the path of that release's `page`.
    pub(super) fn check_out_release(&self, commit: &str, page: &str) -> anyhow::Result<String> {
        self.copy_from_repository(&format!(
            r#"git archive {commit} compose.yaml docker docs/{page} | tar -xC "$0""#
        ))?;
        Ok(format!("{}/docs/{page}", self.checkout().display()))
    }

    fn copy_from_repository(&self, script: &str) -> anyhow::Result<()> {
        std::fs::create_dir_all(self.checkout())?;
        let mut bash = Command::new("bash");
        bash.args(["-c", script]).arg(self.checkout()).current_dir(repository_root());
        run_command(&mut bash).map(drop)
    }

    /// Runs an action of the script.
    pub(super) fn control(&self, action: &str, machine: u8, arguments: &[&str]) -> anyhow::Result<String> {
        run_command(self.script().args([action, &machine.to_string()]).args(arguments))
    }

    /// Runs a script in the machine's home, or in its folder `kvorum` if it has one. Returns all that it has printed.
    pub(super) fn shell(&self, machine: u8, script: &str) -> anyhow::Result<String> {
        self.control("run", machine, &[&format!("{SCRIPT_PROLOGUE}\n{script}")])
    }

    /// The same, and prints the script and its output.
    pub(super) fn show(&self, machine: u8, script: &str) -> anyhow::Result<String> {
        eprintln!("machine{machine}$ {script}");
        self.shell(machine, script).inspect(|printed| eprint!("{printed}"))
    }

    /// Starts a script like [`Self::shell`], and does not wait for it.
    pub(super) fn spawn(&self, machine: u8, script: &str, output: File) -> std::io::Result<Child> {
        let arguments = ["run", &machine.to_string(), &format!("{SCRIPT_PROLOGUE}\n{script}")];
        self.script().args(arguments).stdin(Stdio::null()).stdout(output).spawn()
    }

    /// All that run, except the workstation.
    pub(super) fn running_machines(&self) -> impl Iterator<Item = u8> {
        (1..WORKSTATION).filter(|machine| self.dir.path().join(format!("{machine}/pid")).exists())
    }

    pub(super) fn checkout(&self) -> PathBuf {
        self.dir.path().join(format!("{WORKSTATION}/home/kvorum"))
    }

    fn script(&self) -> Command {
        let mut script = Command::new(repository_root().join("tests/docker/machines"));
        script.arg(self.dir.path());
        script
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Err(error) = run_command(self.script().arg("remove")) {
            print_uncaptured(&format!("docker: the machines were not removed: {error}"));
        }
    }
}
