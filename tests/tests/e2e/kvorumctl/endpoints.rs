//! How kvorumctl moves on when an endpoint restarts, loses its leader, or is a learner.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::etcdctl::{create_users, kvorumctl};
use ::tests::{Cluster, ServerBinary, operator_actions, until};
use anyhow::{Context, ensure};

use crate::kvorumctl::TIMEOUT;
use crate::kvorumctl::interruptions::spawn_ctl;
use crate::support::KillOnDrop;

/// Lines that a test has not read yet. Further ones wait in the pipe.
const LINES_MAX: usize = 16;

/// A running `kvorumctl watch`, which ends with the test.
struct WatchProcess {
    _child: KillOnDrop,
    lines: Receiver<String>,
}

impl WatchProcess {
    fn start(words: &[&str]) -> anyhow::Result<Self> {
        let mut child = spawn_ctl(&[words, &["watch", "seen/", "--prefix", "--rev=1"]].concat())?;
        let out = BufReader::new(child.stdout.take().context("it was piped")?);
        let (sender, lines) = sync_channel(LINES_MAX);
        thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Self { _child: KillOnDrop(child), lines })
    }

    /// Waits until it shows this key.
    fn wait_for_key(&self, key: &str) -> anyhow::Result<()> {
        while self.lines.recv_timeout(TIMEOUT).with_context(|| format!("it does not show {key}"))? != key {}
        Ok(())
    }
}

fn endpoints_flag(cluster: &Cluster, members: &[usize]) -> String {
    let urls: Vec<String> = members.iter().map(|number| cluster.member(*number).setup.client_url()).collect();
    format!("--endpoints={}", urls.join(","))
}

#[test]
fn watch_with_password_resumes_after_restart() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let secret = dir.path().join("secret");
    fs::write(&secret, "0123456789abcdef0123456789abcdef")?;
    // Its expiry is rounded down to a second, so a shorter token could expire before its first use.
    let token = format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=4s", secret.display());
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[&token]))?;
    let endpoints = endpoints_flag(&cluster, &[0]);
    create_users(|words| kvorumctl(&[&[endpoints.as_str()], words].concat()).map(drop))?;
    let root = [endpoints.as_str(), "--user=root:secret"];
    let put = |key| kvorumctl(&[&root, &["--command-timeout=20s", "put", key, "1"][..]].concat());
    put("seen/a")?;
    let watch = WatchProcess::start(&root)?;
    watch.wait_for_key("seen/a")?;
    cluster.member_mut(0).kill()?;
    // Reason to sleep: the token must expire.
    thread::sleep(Duration::from_secs(5));
    cluster.restart(0)?;
    put("seen/b")?;
    watch.wait_for_key("seen/b")?;
    cluster.mark_passed()
}

#[test]
fn watch_leaves_a_member_without_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links())?;
    cluster.wait_leader()?;
    cluster.member(0).client()?.put("seen/a", "1")?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    let watch = WatchProcess::start(&[&endpoints_flag(&cluster, &[0, 1, 2])])?;
    watch.wait_for_key("seen/a")?;
    cluster.links().partition(&[0], &[1, 2], LinkState::Cut);
    cluster.wait_leader_among(&[1, 2])?;
    cluster.member(1).client()?.put("seen/b", "1")?;
    watch.wait_for_key("seen/b")?;
    cluster.links().heal();
    cluster.mark_passed()
}

#[test]
fn learner_endpoint_is_skipped() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let learner = operator_actions::register_member(&mut cluster, &[0], &["--learner"])?;
    cluster.spawn_member(learner)?;
    let answers = || cluster.member(learner).client().ok()?.status().ok();
    until(TIMEOUT, answers).context("the learner does not answer")?;
    let both = endpoints_flag(&cluster, &[learner, 0]);
    kvorumctl(&[&both, "put", "k", "1"])?;
    for _ in 0..2 {
        let output = kvorumctl(&[&both, "get", "k", "--print-value-only"])?;
        ensure!(output == "1\n", "{output}");
    }
    let refused = kvorumctl(&[&endpoints_flag(&cluster, &[learner]), "get", "k"]);
    let refused = refused.err().context("a learner answered")?.to_string();
    ensure!(refused.contains("rpc not supported for learner"), "{refused}");
    cluster.mark_passed()
}
