//! Runs each script once with each combination of client and server that a test needs.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::sync::Mutex;
use std::{env, fs, thread};

use ::tests::{EtcdRelease, ServerBinary, etcdctl};
use anyhow::Context;

use crate::etcdctl::script::{self, Script};
use crate::etcdctl::session::{self, CommandResult, ScriptSession};

/// The client and server that run a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClientServerPair {
    /// etcdctl and etcd, both of this version.
    Etcd(EtcdRelease),
    /// etcdctl of this version and Kvorum.
    Kvorum(EtcdRelease),
    /// kvorumctl and Kvorum.
    Kvorumctl,
}

/// The results of all runs.
pub(crate) struct RunResults {
    pub(crate) scripts: Vec<Script>,
    runs: BTreeMap<(String, ClientServerPair), Result<Vec<CommandResult>, String>>,
}

impl RunResults {
    /// The results of a script, or why it failed.
    pub(crate) fn script_results(
        &self,
        script: &Script,
        combination: ClientServerPair,
    ) -> Result<&[CommandResult], &str> {
        match self.runs.get(&(script.name.clone(), combination)) {
            Some(Ok(done)) => Ok(done),
            Some(Err(error)) => Err(error),
            None => Err("this was not run"),
        }
    }
}

/// The versions of etcdctl that run a script. v2 is only tested with one.
pub(crate) fn etcdctl_releases(script: &Script) -> Vec<EtcdRelease> {
    EtcdRelease::ALL.into_iter().filter(|release| !script.is_v2() || *release == EtcdRelease::V3_4).collect()
}

/// Runs the wanted scripts, `workers` at a time.
pub(crate) fn run_scripts(is_wanted: impl Fn(&str) -> bool, workers: usize) -> anyhow::Result<RunResults> {
    let mut scripts = script::load_scripts(&::tests::repository_root().join("tests/scenarios/etcdctl"))?;
    scripts.retain(|script| is_wanted(&script.name));
    let mut waiting = VecDeque::new();
    for script in &scripts {
        waiting.push_back((script, ClientServerPair::Kvorumctl));
        for release in etcdctl_releases(script) {
            waiting.extend([
                (script, ClientServerPair::Etcd(release)),
                (script, ClientServerPair::Kvorum(release)),
            ]);
        }
    }
    let (waiting, runs) = (Mutex::new(waiting), Mutex::new(BTreeMap::new()));
    thread::scope(|scope| {
        let work = || {
            let next = || waiting.lock().expect("no worker panics while holding the lock").pop_front();
            while let Some((script, combination)) = next() {
                let results =
                    run_script(script, combination).map_err(|error| format!("{combination:?}: {error:#}"));
                let mut runs = runs.lock().expect("no worker panics while holding the lock");
                runs.insert((script.name.clone(), combination), results);
            }
        };
        for _ in 0..workers {
            scope.spawn(work);
        }
    });
    let runs = runs.into_inner().expect("no worker panics while holding the lock");
    Ok(RunResults { scripts, runs })
}

fn run_script(script: &Script, combination: ClientServerPair) -> anyhow::Result<Vec<CommandResult>> {
    let ours = || match env::var("CLUSTER_OF").as_deref() {
        Ok("etcd") => ServerBinary::etcd_release(EtcdRelease::V3_5),
        _ => ServerBinary::kvorum(),
    };
    let (server, tool, release, name) = match combination {
        ClientServerPair::Etcd(release) => {
            (ServerBinary::etcd_release(release)?, release.program("etcdctl")?, release, "etcd")
        }
        ClientServerPair::Kvorum(release) => (ours()?, release.program("etcdctl")?, release, "kvorum"),
        ClientServerPair::Kvorumctl => (ours()?, etcdctl::kvorumctl_path()?, EtcdRelease::V3_5, "kvorumctl"),
    };
    let done = ScriptSession::start(script, &server, tool, release.version())?.run_script(script)?;
    save_transcript(&format!("{}-{}.{name}.txt", script.name, release.version()), &done)?;
    Ok(done)
}

fn save_transcript(file: &str, side: &[CommandResult]) -> anyhow::Result<()> {
    let dir = session::transcript_dir();
    fs::create_dir_all(&dir).context("make the directory of transcripts")?;
    let mut text = String::new();
    for done in side {
        writeln!(text, "{}: {}", done.line, done.command)?;
        for (part, value) in done.answer.parts() {
            writeln!(text, "  {part}: {value:?}")?;
        }
    }
    fs::write(dir.join(file), text).with_context(|| format!("write {file}"))
}
