//! The clients on the workstation: an application with the page's user, and a client that has none.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tests::until;

use super::network::{Network, WORKSTATION, url_host};
use super::operator::PASSWORD;
use crate::docker::TIMEOUT;

const CURL: &str =
    "curl --silent --show-error --globoff --connect-timeout 2 --max-time 5 --cacert prod/admin/ca.pem";
/// How curl reports that one of these times is over.
const CURL_TIMEOUT: &str = "curl: (28)";
/// The machines from 1 to this one may have a member.
const LAST_MACHINE: u8 = WORKSTATION - 1;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Of the lock and of the lease. Neither is ever acquired again.
const TTL_SECONDS: u32 = 120;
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

/// Holds a v2 lock and a v3 lease, writes a new key of each API in each round, and watches its v3 keys.
pub(super) struct Application<'a> {
    client: Client<'a>,
    /// The revision before the first write.
    start_revision: u64,
    attempts: usize,
    acknowledged_v2: Vec<String>,
    acknowledged_v3: Vec<String>,
    /// The errors of rounds in which a request has timed out, or in which two members have failed.
    disturbances: Vec<String>,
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
    /// The application knows the members on these machines. The first one must serve.
    pub(super) fn acquire(network: &'a Network, machines: &[u8]) -> anyhow::Result<Self> {
        let mut client = Client::new(network, machines);
        client.v2(&format!("lock -X PUT -d prevExist=false -d value=mine -d ttl={TTL_SECONDS}"))?;
        let granted = client.v3("lease/grant", &json!({"ID": LEASE_ID, "TTL": TTL_SECONDS}))?;
        Ok(Self {
            client,
            start_revision: parse_revision(&granted["header"]["revision"])?,
            attempts: 0,
            acknowledged_v2: Vec::new(),
            acknowledged_v3: Vec::new(),
            disturbances: Vec::new(),
        })
    }

    /// Runs the application beside `work`. After that, it must still have its lock and its lease, and its watch must have
    /// delivered each acknowledged write once.
    pub(super) fn run_during(
        &mut self,
        work: impl FnOnce(&Progress) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let progress = Progress::default();
        let mut watch = Watch {
            client: Client::new(self.client.network, &self.client.machines),
            revision: self.start_revision,
            keys: BTreeSet::new(),
        };
        let round = || {
            self.run_round(&progress);
            Ok(())
        };
        repeat_during(
            || watch.resume(),
            || repeat_during(round, || work(&progress).and_then(|()| progress.wait())),
        )?;
        let catch_up = || {
            if self.acknowledged_v3.iter().all(|key| watch.keys.contains(key)) {
                return Some(Ok(()));
            }
            watch.resume().err().map(Err)
        };
        until(TIMEOUT, catch_up).context("the watch has missed a write")?
    }

    /// With one member away at a time, the first or the second member that the application asks must have answered in time.
    pub(super) fn ensure_undisturbed(&self) -> anyhow::Result<()> {
        ensure!(
            self.disturbances.is_empty(),
            "the application has noticed:\n{}",
            self.disturbances.join("\n")
        );
        Ok(())
    }

    fn run_round(&mut self, progress: &Progress) {
        for is_second_member in [false, true] {
            let Err(error) = self.renew().and_then(|()| self.write()) else {
                progress.0.fetch_add(1, Ordering::Relaxed);
                return;
            };
            if is_second_member || error.to_string().contains(CURL_TIMEOUT) {
                eprintln!("the application is disturbed at machine {}", self.client.machine());
                self.disturbances.push(error.to_string());
            }
            self.client.use_next_machine();
        }
    }

    fn renew(&mut self) -> anyhow::Result<()> {
        self.client.v2(&format!("lock -X PUT -d prevValue=mine -d value=mine -d ttl={TTL_SECONDS}"))?;
        let reply = self.client.v3("lease/keepalive", &json!({"ID": LEASE_ID}))?;
        ensure!(reply["result"]["TTL"].as_str() == Some(&TTL_SECONDS.to_string()), "{reply}");
        Ok(())
    }

    fn write(&mut self) -> anyhow::Result<()> {
        self.attempts += 1;
        let key = format!("written/{}", self.attempts);
        self.client.v2(&format!("{key} -X PUT -d value=1"))?;
        let key = format!("/app/{key}");
        self.acknowledged_v2.push(key.clone());
        let key = BASE64_STANDARD.encode(key);
        self.client.v3("kv/put", &json!({"key": key}))?;
        self.acknowledged_v3.push(key);
        Ok(())
    }

    /// Flannel reads its configuration, takes a subnet with a TTL, lists all subnets, and waits for changes.
    pub(super) fn check_flannel_requests(&self) -> anyhow::Result<()> {
        self.client.v2("network/config -X PUT -d value=10.5.0.0/16")?;
        ensure!(self.client.v2("network/config?quorum=true")?["node"]["value"] == "10.5.0.0/16");
        let taken = self
            .client
            .v2("network/subnets/10.5.1.0-24 -X PUT -d prevExist=false -d ttl=86400 -d value=a")?;
        let listed = self.client.v2("network/subnets?recursive=true")?;
        ensure!(listed["node"]["nodes"][0]["key"] == taken["node"]["key"], "{listed}");
        let index = &taken["node"]["modifiedIndex"];
        let event =
            self.client.v2(&format!("network/subnets'?wait=true&recursive=true&waitIndex={index}'"))?;
        ensure!(event["action"] == "create", "{event}");
        Ok(())
    }

    /// The user has no rights beside its prefix.
    pub(super) fn check_limits_of_user(&mut self) -> anyhow::Result<()> {
        let v2 = self.client.send(&format!("v2/keys/apple -X PUT -d value=1 -u app:{PASSWORD}"));
        let v3 = self.client.v3("kv/put", &json!({"key": BASE64_STANDARD.encode("/apple")}));
        for (reply, refusal) in [(v2, r#""errorCode":110"#), (v3, "permission denied")] {
            ensure!(reply.as_ref().is_err_and(|error| error.to_string().contains(refusal)), "{reply:?}");
        }
        Ok(())
    }

    /// Each of these machines must have all acknowledged writes.
    pub(super) fn check_writes(&self, machines: &[u8]) -> anyhow::Result<()> {
        for machine in machines {
            let mut client = Client::new(self.client.network, &[*machine]);
            let v2 = client.v2("written?quorum=true")?["node"]["nodes"].take();
            let v3 = client.v3("kv/range", &prefix_range())?["kvs"].take();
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
}

/// All v3 keys of the application.
fn prefix_range() -> Value {
    json!({"key": BASE64_STANDARD.encode("/app/"), "range_end": BASE64_STANDARD.encode("/app0")})
}

fn parse_revision(revision: &Value) -> anyhow::Result<u64> {
    Ok(revision.as_str().context("a revision is missing")?.parse()?)
}

/// A v3 watch, which is resumed after the last event that it has delivered.
struct Watch<'a> {
    client: Client<'a>,
    revision: u64,
    keys: BTreeSet<String>,
}

impl Watch<'_> {
    /// Takes events from the next machine, until the connection breaks or curl's time is over.
    fn resume(&mut self) -> anyhow::Result<()> {
        self.client.use_next_machine();
        let mut request = prefix_range();
        request["start_revision"] = json!(self.revision + 1);
        // That member may be away.
        let Ok(request) = self.client.v3_request("watch", &json!({"create_request": request})) else {
            return Ok(());
        };
        let printed = self.client.curl(&format!("{request} --no-buffer 2> /dev/null || true"))?;
        for response in printed.lines().map_while(|line| serde_json::from_str::<Value>(line).ok()) {
            ensure!(response["result"]["compact_revision"].is_null(), "the watch has ended: {response}");
            for event in response["result"]["events"].as_array().into_iter().flatten() {
                let revision = parse_revision(&event["kv"]["mod_revision"])?;
                let is_new = self.keys.insert(event["kv"]["key"].as_str().context("no key")?.to_owned());
                ensure!(
                    is_new && revision > self.revision,
                    "after revision {}, the watch gets {event}",
                    self.revision
                );
                self.revision = revision;
            }
        }
        Ok(())
    }
}

/// Sends the requests of the page's user to the first of its machines.
struct Client<'a> {
    network: &'a Network,
    machines: Vec<u8>,
    token: Option<String>,
}

impl<'a> Client<'a> {
    fn new(network: &'a Network, machines: &[u8]) -> Self {
        Self { network, machines: machines.to_vec(), token: None }
    }

    fn machine(&self) -> u8 {
        self.machines[0]
    }

    fn use_next_machine(&mut self) {
        self.machines.rotate_left(1);
        self.token = None;
    }

    fn v2(&self, request: &str) -> anyhow::Result<Value> {
        self.send(&format!("v2/keys/app/{request} -u app:{PASSWORD}"))
    }

    fn v3(&mut self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let request = self.v3_request(path, body)?;
        self.send(&request)
    }

    /// Logs in if necessary, and returns the path with curl's options.
    fn v3_request(&mut self, path: &str, body: &Value) -> anyhow::Result<String> {
        if self.token.is_none() {
            let login = json!({"name": "app", "password": PASSWORD});
            self.token = self.send(&format!("v3/auth/authenticate -d '{login}'"))?["token"]
                .as_str()
                .map(str::to_owned);
        }
        let token = self.token.as_deref().context("the login gives no token")?;
        Ok(format!("v3/{path} -H 'Authorization: {token}' -d '{body}'"))
    }

    fn send(&self, request: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.curl(request)?)?)
    }

    fn curl(&self, request: &str) -> anyhow::Result<String> {
        let host = url_host(self.machine());
        self.network.shell(WORKSTATION, &format!("{CURL} --fail-with-body 'https://{host}:2379/'{request}"))
    }
}
