//! What root does with the cluster: its setup, compactions, the maintenance itself, and reading what is stored.
//!
//! Every command logs in anew, so it also works with a server that loses tokens.

use std::collections::VecDeque;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{iter, thread};

use ::tests::cluster::ClusterConfig;
use ::tests::metrics::metric_sum;
use ::tests::{Cluster, ServerBinary, etcdctl, until};
use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::application::Api;
use super::{LEASE_TTL_SECONDS, MEMBERS, TIMEOUT};

/// The history that each compaction keeps.
const RETENTION: Duration = Duration::from_secs(10);

/// The errors for a command that comes too soon after a start or a stop.
const TOO_EARLY: [&str; 3] = ["unhealthy cluster", "not capable", "no leader"];

pub(super) struct Operator {
    pub(super) cluster: Cluster,
    /// The members' client URLs with TLS.
    pub(super) urls: Vec<String>,
    pub(super) compactions: usize,
    /// Revisions that are not compacted yet, each with a time at which it had been reached.
    revisions: VecDeque<(Instant, u64)>,
}

impl Operator {
    /// Starts the members, and creates the user `app` in both APIs.
    pub(super) fn start(program: &ServerBinary) -> anyhow::Result<Self> {
        let config = ClusterConfig::new(program, MEMBERS).with_tls().with_flags(&["--bcrypt-cost=4"]);
        let mut cluster = Cluster::new_unstarted(&config)?;
        let mut urls = Vec::new();
        for number in 0..MEMBERS {
            let tls = cluster.member_mut(number).setup.tls.as_mut().context("TLS is on")?;
            // etcd stops its client ports one after the other, so a second one would make it fail more requests.
            tls.is_required = true;
            urls.push(tls.client_url());
        }
        cluster.start_all()?;
        let operator = Self { cluster, urls, compactions: 0, revisions: VecDeque::new() };
        operator.create_users()?;
        Ok(operator)
    }

    fn create_users(&self) -> anyhow::Result<()> {
        for command in [
            "user add root:secret",
            "user grant-role root root",
            "role add app",
            "role grant-permission app readwrite /app/ --prefix",
            "user add app:word",
            "user grant-role app app",
            "auth enable",
        ] {
            self.etcdctl(0, &command.split(' ').collect::<Vec<_>>())?;
        }
        let access = |path: &str| json!({"kv": {"read": [path], "write": [path]}});
        for (path, body) in [
            ("users/root", json!({"user": "root", "password": "secret"})),
            ("roles/app", json!({"role": "app", "permissions": access("/app/*")})),
            ("users/app", json!({"user": "app", "password": "word", "roles": ["app"]})),
            ("enable", json!({})),
            ("roles/guest", json!({"role": "guest", "revoke": access("/*")})),
        ] {
            self.call_v2("PUT", &format!("auth/{path}"), &body.to_string())?;
        }
        Ok(())
    }

    pub(super) fn leader(&self) -> anyhow::Result<usize> {
        let leads = |number: &usize| {
            metric_sum(self.cluster.member(*number).address(), "etcd_server_is_leader", "")
                .is_ok_and(|value| value > 0.0)
        };
        until(TIMEOUT, || (0..MEMBERS).find(leads)).context("there is no leader")
    }

    pub(super) fn restart(&mut self, number: usize) -> anyhow::Result<()> {
        self.stop(number)?;
        self.cluster.restart(number)
    }

    /// Replaces a member by an empty one with the same name and URLs.
    pub(super) fn replace(&mut self, number: usize) -> anyhow::Result<()> {
        let (id, other) = (self.member_id(number)?, (number + 1) % MEMBERS);
        self.stop(number)?;
        self.etcdctl(other, &["member", "remove", &id])?;
        let member = self.cluster.member(number);
        member.wipe()?;
        self.etcdctl(other, &["member", "add", &member.setup.name, "--peer-urls", &member.setup.peer_url()])?;
        // The new member may ask either peer for the members, so the third one must have applied the change too.
        self.etcdctl((number + 2) % MEMBERS, &["get", "any"])?;
        self.cluster.member_mut(number).setup.state = "existing";
        self.cluster.restart(number)
    }

    pub(super) fn move_leader(&self) -> anyhow::Result<()> {
        let leader = self.leader()?;
        self.etcdctl(leader, &["move-leader", &self.member_id((leader + 1) % MEMBERS)?]).map(drop)
    }

    /// Compacts first, so that as many watches as possible are behind the history.
    fn stop(&mut self, number: usize) -> anyhow::Result<()> {
        self.compact(number)?;
        self.cluster.member_mut(number).terminate().map(drop)
    }

    /// Notes the current revision, and compacts at the newest noted one that is older than the retention.
    pub(super) fn compact(&mut self, at: usize) -> anyhow::Result<()> {
        let reply: Value =
            serde_json::from_str(&self.etcdctl(at, &["put", "tick", "1", "--write-out=json"])?)?;
        self.revisions
            .push_back((Instant::now(), reply["header"]["revision"].as_u64().context("a revision")?));
        let old = self.revisions.partition_point(|(time, _)| time.elapsed() >= RETENTION);
        let newest = self.revisions.drain(..old).next_back();
        if let Some((_, revision)) = newest {
            self.etcdctl(at, &["compaction", &revision.to_string()])?;
            self.compactions += 1;
        }
        Ok(())
    }

    /// Waits until every lease that is no longer renewed has expired. Each new leader has extended those.
    pub(super) fn wait_lease_expiry(&self) -> anyhow::Result<()> {
        let reply = self.etcdctl(0, &["lease", "grant", &(LEASE_TTL_SECONDS + 2).to_string()])?;
        let id = reply.split(' ').nth(1).context("the id of the lease")?;
        self.etcdctl(0, &["put", "unrenewed", "1", "--lease", id])?;
        // Reason to sleep: each poll starts a process, and the lease cannot expire sooner.
        thread::sleep(Duration::from_secs(LEASE_TTL_SECONDS));
        until(TIMEOUT, || self.etcdctl(0, &["get", "unrenewed"]).ok().filter(String::is_empty))
            .map(drop)
            .context("a lease does not expire")
    }

    /// Writes to a new key in `dir`, as the applications do.
    pub(super) fn write(&self, api: Api, dir: &str, value: &str) -> anyhow::Result<()> {
        match api {
            Api::V2 => self.call_v2("POST", &format!("keys{dir}?value={value}"), "").map(drop),
            Api::V3 => self.etcdctl(0, &["put", &format!("{dir}/{value}"), value]).map(drop),
        }
    }

    /// One value for each write that was executed at or below `key`, in the order of execution.
    pub(super) fn executed_writes(&self, api: Api, key: &str) -> anyhow::Result<Vec<String>> {
        let mut values = Vec::new();
        match api {
            Api::V2 => {
                let reply = self.call_v2("GET", &format!("keys{key}?quorum=true&sorted=true"), "")?;
                let reply: Value = serde_json::from_str(&reply)?;
                let nodes = reply["node"]["nodes"].as_array().into_iter().flatten().chain([&reply["node"]]);
                values.extend(nodes.filter_map(|node| node["value"].as_str()).map(str::to_owned));
            }
            Api::V3 => {
                let words =
                    ["get", "--prefix", key, "--sort-by=CREATE", "--order=ASCEND", "--write-out=json"];
                let reply: Value = serde_json::from_str(&self.etcdctl(0, &words)?)?;
                for pair in reply["kvs"].as_array().into_iter().flatten() {
                    let value = STANDARD.decode(pair["value"].as_str().unwrap_or_default())?;
                    let version = pair["version"].as_u64().context("a version")?;
                    values.extend(iter::repeat_n(String::from_utf8(value)?, version as usize));
                }
            }
        }
        Ok(values)
    }

    fn member_id(&self, number: usize) -> anyhow::Result<String> {
        let status = self.etcdctl(number, &["endpoint", "status"])?;
        status.split(", ").nth(1).map(str::to_owned).with_context(|| format!("there is no id in {status}"))
    }

    fn etcdctl(&self, at: usize, words: &[&str]) -> anyhow::Result<String> {
        let ca = format!("--cacert={}", self.cluster.dir().join("certs/ca.pem").display());
        let arguments = [&[ca.as_str(), "--user=root:secret"], words].concat();
        let accepted = until(TIMEOUT, || match etcdctl::run(&self.urls[at], &arguments) {
            Err(error) if TOO_EARLY.iter().any(|text| error.to_string().contains(text)) => None,
            result => Some(result),
        });
        accepted.with_context(|| format!("{words:?} is still refused with one of {TOO_EARLY:?}"))?
    }

    /// A missing key is no error.
    fn call_v2(&self, method: &str, path: &str, body: &str) -> anyhow::Result<String> {
        let output = Command::new("curl")
            .args(["--disable", "--no-progress-meter", "--fail-with-body", "--noproxy", "*", "--cacert"])
            .arg(self.cluster.dir().join("certs/ca.pem"))
            .args(["--max-time", &TIMEOUT.as_secs().to_string(), "--user", "root:secret"])
            .args(["--request", method, "--json", body, &format!("{}/v2/{path}", self.urls[0])])
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(
            output.status.success() || text.contains(r#""errorCode":100"#),
            "{method} {path}: {output:?}"
        );
        Ok(text)
    }
}
