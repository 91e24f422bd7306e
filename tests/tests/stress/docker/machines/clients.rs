//! The clients on the workstation: an application with the page's user, and a client that has none.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tests::until;

use super::network::{Network, WORKSTATION};
use super::operator::PASSWORD;
use crate::docker::TIMEOUT;

const CURL: &str = "curl --silent --globoff --connect-timeout 1 --max-time 5 --cacert prod/admin/ca.pem";
/// The machines from 1 to this one may have a member.
const LAST_MACHINE: u8 = 7;
/// The members on later machines have certificates for their IPv6 addresses.
const LAST_IPV4_MACHINE: u8 = 4;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Of the lock and of the lease. Neither is ever acquired again.
const TTL_SECONDS: u32 = 60;
const LEASE_ID: u32 = 7;

/// Repeats `round` in another thread while `work` runs, and once more after it.
pub(super) fn repeat_during(
    mut round: impl FnMut() -> anyhow::Result<()> + Send,
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let (working, end) = sync_channel::<()>(0);
        let rounds = scope.spawn(move || {
            while end.recv_timeout(ROUND_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                round()?;
            }
            round()
        });
        let outcome = work();
        drop(working);
        rounds.join().ok().context("the client has panicked")?.and(outcome)
    })
}

/// Fails if any machine serves keys without a password, or answers on its peer port. Returns how many requests were
/// refused with status 400 or 401, which only an open client port does. The folder `probe` must have a client's certificate.
pub(super) fn probe_without_password(network: &Network) -> anyhow::Result<usize> {
    let hosts = format!("10.0.0.[1-{LAST_MACHINE}]");
    let requests = [
        format!("'{{http,https}}://{hosts}:{{2379,2382}}/v2/keys/'"),
        format!("'https://{hosts}:2379/v2/keys/anonymous' -X PUT -d value=1"),
        format!(r#"'https://{hosts}:2379/v3/kv/range' -d '{{"key":"YQ==","serializable":true}}'"#),
        format!(r#"'https://{hosts}:2379/v3/kv/put' -d '{{"key":"YQ=="}}'"#),
        format!("'{{http,https}}://{hosts}:2380/version'"),
        format!("'https://{hosts}:2380/version' --cert client.pem --key client-key.pem"),
        format!("'http://{hosts}:9090/-/ready'"),
    ];
    // It accepts any server, so that each refusal is the member's.
    let options = r"--silent --insecure --connect-timeout 1 --max-time 6 -w '%{stderr}%{http_code} %{url}\n'";
    let requests = requests.map(|request| format!("{options} {request}")).join(" --next ");
    let script = format!(
        "cd probe; test -s client-key.pem; curl --parallel --parallel-immediate --no-progress-meter {requests} > /dev/null || true"
    );
    let answers = network.shell(WORKSTATION, &script)?;
    ensure!(answers.contains(":2380/version"), "curl has sent nothing: {answers}");
    for answer in answers.lines() {
        let has_used_peer_port =
            answer.contains("https:") && answer.contains(":2380") && !answer.starts_with("000");
        ensure!(!answer.starts_with('2') && !has_used_peer_port, "a client without a password gets {answer}");
    }
    Ok(answers
        .lines()
        .filter(|answer| answer.starts_with("400 https") || answer.starts_with("401 https"))
        .count())
}

/// Holds a v2 lock and a v3 lease, and writes a new key of each API in each round. After a failure, it uses the next machine.
pub(super) struct Application<'a> {
    network: &'a Network,
    machine: u8,
    token: Option<String>,
    attempts: usize,
    acknowledged_v2: Vec<String>,
    acknowledged_v3: Vec<String>,
}

/// The number of rounds in which all requests have succeeded.
#[derive(Default)]
pub(super) struct Progress(AtomicUsize);

impl Progress {
    /// Waits for a round that has begun after this call.
    pub(super) fn wait(&self) -> anyhow::Result<()> {
        let before = self.0.load(Ordering::Relaxed);
        until(TIMEOUT, || (self.0.load(Ordering::Relaxed) > before + 1).then_some(()))
            .context("the application is not served, or has lost its lock or its lease")
    }
}

impl<'a> Application<'a> {
    pub(super) fn acquire(network: &'a Network) -> anyhow::Result<Self> {
        let mut this = Self {
            network,
            machine: 1,
            token: None,
            attempts: 0,
            acknowledged_v2: Vec::new(),
            acknowledged_v3: Vec::new(),
        };
        this.v2(&format!("lock -X PUT -d prevExist=false -d value=mine -d ttl={TTL_SECONDS}"))?;
        this.v3("lease/grant", &json!({"ID": LEASE_ID, "TTL": TTL_SECONDS}))?;
        Ok(this)
    }

    pub(super) fn run_round(&mut self, progress: &Progress) {
        if self.renew().and_then(|()| self.write()).is_ok() {
            progress.0.fetch_add(1, Ordering::Relaxed);
        } else {
            (self.machine, self.token) = (self.machine % LAST_IPV4_MACHINE + 1, None);
        }
    }

    fn renew(&mut self) -> anyhow::Result<()> {
        self.v2(&format!("lock -X PUT -d prevValue=mine -d value=mine -d ttl={TTL_SECONDS}"))?;
        let reply = self.v3("lease/keepalive", &json!({"ID": LEASE_ID}))?;
        ensure!(reply["result"]["TTL"].as_str() == Some(&TTL_SECONDS.to_string()), "{reply}");
        Ok(())
    }

    fn write(&mut self) -> anyhow::Result<()> {
        self.attempts += 1;
        let key = format!("written/{}", self.attempts);
        self.v2(&format!("{key} -X PUT -d value=1"))?;
        let key = format!("/app/{key}");
        self.acknowledged_v2.push(key.clone());
        let key = BASE64_STANDARD.encode(key);
        self.v3("kv/put", &json!({"key": key}))?;
        self.acknowledged_v3.push(key);
        Ok(())
    }

    /// Flannel reads its configuration, takes a subnet with a TTL, lists all subnets, and waits for changes.
    pub(super) fn check_flannel_requests(&self) -> anyhow::Result<()> {
        self.v2("network/config -X PUT -d value=10.5.0.0/16")?;
        ensure!(self.v2("network/config?quorum=true")?["node"]["value"] == "10.5.0.0/16");
        let taken =
            self.v2("network/subnets/10.5.1.0-24 -X PUT -d prevExist=false -d ttl=86400 -d value=a")?;
        let listed = self.v2("network/subnets?recursive=true")?;
        ensure!(listed["node"]["nodes"][0]["key"] == taken["node"]["key"], "{listed}");
        let index = &taken["node"]["modifiedIndex"];
        let event = self.v2(&format!("network/subnets'?wait=true&recursive=true&waitIndex={index}'"))?;
        ensure!(event["action"] == "create", "{event}");
        Ok(())
    }

    /// The user has no rights beside its prefix.
    pub(super) fn check_limits_of_user(&mut self) -> anyhow::Result<()> {
        let v2 = self.send(&format!("v2/keys/apple -X PUT -d value=1 -u app:{PASSWORD}"));
        let v3 = self.v3("kv/put", &json!({"key": BASE64_STANDARD.encode("/apple")}));
        for (reply, refusal) in [(v2, r#""errorCode":110"#), (v3, "permission denied")] {
            ensure!(reply.as_ref().is_err_and(|error| error.to_string().contains(refusal)), "{reply:?}");
        }
        Ok(())
    }

    /// Each of these machines must have all acknowledged writes.
    pub(super) fn check_writes(&mut self, machines: &[u8]) -> anyhow::Result<()> {
        for machine in machines {
            (self.machine, self.token) = (*machine, None);
            let v2 = self.v2("written?quorum=true")?["node"]["nodes"].take();
            let range =
                json!({"key": BASE64_STANDARD.encode("/app/"), "range_end": BASE64_STANDARD.encode("/app0")});
            let v3 = self.v3("kv/range", &range)?["kvs"].take();
            for (found, keys) in [(v2, &self.acknowledged_v2), (v3, &self.acknowledged_v3)] {
                let found = found.as_array().context("there are no keys")?;
                for key in keys {
                    ensure!(found.iter().any(|item| item["key"] == *key), "machine {machine} lacks {key}");
                }
            }
        }
        eprintln!(
            "machines {machines:?} have all {} writes",
            self.acknowledged_v2.len() + self.acknowledged_v3.len()
        );
        Ok(())
    }

    fn v2(&self, request: &str) -> anyhow::Result<Value> {
        self.send(&format!("v2/keys/app/{request} -u app:{PASSWORD}"))
    }

    fn v3(&mut self, path: &str, body: &Value) -> anyhow::Result<Value> {
        if self.token.is_none() {
            let login = json!({"name": "app", "password": PASSWORD});
            self.token = self.send(&format!("v3/auth/authenticate -d '{login}'"))?["token"]
                .as_str()
                .map(str::to_owned);
        }
        let token = self.token.as_deref().context("the login gives no token")?;
        self.send(&format!("v3/{path} -H 'Authorization: {token}' -d '{body}'"))
    }

    fn send(&self, request: &str) -> anyhow::Result<Value> {
        let machine = self.machine;
        let host = if machine > LAST_IPV4_MACHINE {
            format!("[fd00::{machine}]")
        } else {
            format!("10.0.0.{machine}")
        };
        let script = format!("{CURL} --fail-with-body 'https://{host}:2379/'{request}");
        Ok(serde_json::from_str(&self.network.shell(WORKSTATION, &script)?)?)
    }
}
