//! An operator's shell on one machine. Its `systemctl` and `docker compose` are functions that pass their arguments to the
//! test, which owns the members' processes.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use ::tests::ServerBinary;
use ::tests::etcdctl::kvorumctl_path;
use anyhow::{Context as _, ensure};

use crate::support::KillOnDrop;

/// The variable with a member's name holds its client URL, and `NAME_data` its data directory. Files in the test's directories
/// already have the right owner. `kvorum restore` gets the settings that it would read from the unit.
const STAND_INS: &str = r#"
exec 3>&1 4<&0
request() { echo "$*" >&3; read -r <&4; }
systemctl() { request systemctl "$@"; }
journalctl() { cat log; }
chown() { test -d "${@: -1}"; }
kvorum() (
  [[ $1 == restore ]] || exec kvorum "$@"
  set -a; . ./kvorum.conf
  KVORUM_DEFAULT_DATA_DIR=data exec kvorum "$@" --yes
)
docker() {
  if [[ $2 != exec ]]; then request docker "${KVORUM_AUTO_REJOIN:-unset}" "$@"; return; fi
  if [[ $3 == -T ]]; then shift; fi
  local data=$3_data
  ETCDCTL_ENDPOINTS=${!3} KVORUM_DEFAULT_DATA_DIR=${!data} "${@:4}"
}
export ETCDCTL_COMMAND_TIMEOUT=1m ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_KEEPALIVE_TIMEOUT=1m
"#;

/// A bash process, which keeps its variables between commands.
pub(super) struct Shell {
    input: ChildStdin,
    requests: BufReader<ChildStdout>,
    output: PathBuf,
    _process: KillOnDrop,
}

impl Shell {
    /// Starts it in `dir`, with the built programs in its `PATH`.
    pub(super) fn start(dir: &Path, variables: &[(String, String)]) -> anyhow::Result<Self> {
        let programs = [ServerBinary::kvorum()?.path, kvorumctl_path()?].map(|path| path.with_file_name(""));
        let path = format!("{}:{}:{}", programs[0].display(), programs[1].display(), std::env::var("PATH")?);
        let mut bash = Command::new("bash");
        bash.env_clear().env("PATH", path).env("HOME", dir).envs(variables.iter().cloned());
        let mut process =
            KillOnDrop(bash.current_dir(dir).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let mut input = process.0.stdin.take().context("its input")?;
        let requests = BufReader::new(process.0.stdout.take().context("its output")?);
        input.write_all(STAND_INS.as_bytes())?;
        Ok(Self { input, requests, output: dir.join("output"), _process: process })
    }

    /// Runs a command, and gives `serve` the words of each request. Returns whether it has succeeded, and what it has printed.
    pub(super) fn run(
        &mut self,
        command: &str,
        mut serve: impl FnMut(&[&str]) -> anyhow::Result<()>,
    ) -> anyhow::Result<(bool, String)> {
        writeln!(self.input, "{{ {command}\n}} > output 2>&1 < /dev/null; echo exit $?")?;
        loop {
            let mut line = String::new();
            ensure!(self.requests.read_line(&mut line)? > 0, "bash has ended at `{command}`");
            let words: Vec<&str> = line.split_whitespace().collect();
            if let ["exit", status] = words[..] {
                return Ok((status == "0", fs::read_to_string(&self.output)?));
            }
            serve(&words).with_context(|| format!("`{command}`"))?;
            writeln!(self.input)?;
        }
    }
}
