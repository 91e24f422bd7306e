//! Two real Patroni nodes with PostgreSQL. A switchover is lost, so the recovered store names the replica as the leader.
//! `.ci/prepare patroni` installs both programs.

use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::files::copy_dir;
use ::tests::node::cache_dir;
use ::tests::v2::V2Client;
use ::tests::{Cluster, free_port, http1, until};
use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};

use super::{
    JUMP, LOST, SURVIVOR, TIMEOUT, addresses, cluster_config, cut_off_survivor, recover_survivor, wait,
};

const POSTGRES_BIN: &str = "/usr/lib/postgresql/15/bin";
/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;
pub(super) const LEADER_KEY: &str = "/service/shop/leader";
/// The lowest that Patroni allows.
const TTL_SECONDS: u64 = 20;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Backend {
    /// The section `etcd`.
    V2,
    /// The section `etcd3`, here with TLS and a user.
    V3,
}

/// A command that runs in `dir`, and not as root.
fn unprivileged(program: &str, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", dir).current_dir(dir).stdin(Stdio::null());
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

/// Patroni and its PostgreSQL, which are both ended when it is dropped.
pub(super) struct Node {
    pub(super) name: &'static str,
    dir: PathBuf,
    api_port: u16,
    postgres_port: u16,
    process: Mutex<Child>,
}

impl Node {
    /// `store` is the section of the configuration that names the members.
    pub(super) fn start(name: &'static str, dir: &Path, store: &(&str, Value)) -> anyhow::Result<Self> {
        let (api_port, postgres_port) = (free_port()?, free_port()?);
        let (api, postgres) = (format!("127.0.0.1:{api_port}"), format!("127.0.0.1:{postgres_port}"));
        let mut config = json!({
            "scope": "shop",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {
                "dcs": {"ttl": TTL_SECONDS, "loop_wait": 1, "retry_timeout": 9},
                "initdb": ["data-checksums", "no-sync", {"auth": "trust"}],
            },
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "bin_dir": POSTGRES_BIN,
                "data_dir": dir.join(name),
                "pgpass": dir.join(format!("{name}.pgpass")),
                "use_pg_rewind": true,
                "remove_data_directory_on_rewind_failure": true,
                "basebackup": {"checkpoint": "fast"},
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": "", "fsync": "off", "shared_buffers": "16MB"},
            },
            "watchdog": {"mode": "off"},
        });
        config[store.0] = store.1.clone();
        let (file, log) = (format!("{name}.yaml"), File::create(dir.join(format!("{name}.log")))?);
        fs::write(dir.join(&file), config.to_string())?;
        let mut command = unprivileged("/usr/bin/python3", dir);
        command.env("PYTHONPATH", dir.join("packages")).args(["-m", "patroni", &file]).process_group(0);
        let process = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        Ok(Self { name, dir: dir.to_owned(), api_port, postgres_port, process: Mutex::new(process) })
    }

    pub(super) fn sql(&self, statement: &str) -> Option<String> {
        let server = format!("host=127.0.0.1 port={} user=postgres connect_timeout=10", self.postgres_port);
        let mut psql = unprivileged(&format!("{POSTGRES_BIN}/psql"), &self.dir);
        let output = psql.args(["-XAtc", statement, &server]).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    fn call(&self, method: &str, path: &str, body: Option<&[u8]>) -> Option<u16> {
        let (address, request) =
            (([127, 0, 0, 1], self.api_port).into(), http1::encode_request(method, path, &[], body));
        Some(http1::send_on_new_connection(address, &request, TIMEOUT).ok()?.status)
    }

    pub(super) fn error_count(&self) -> usize {
        fs::read_to_string(self.dir.join(format!("{}.log", self.name)))
            .unwrap_or_default()
            .lines()
            // PostgreSQL writes to the same file, with its process id in brackets.
            .filter(|line| line.contains(" ERROR: ") && !line.contains("] ERROR: "))
            .count()
    }

    pub(super) fn check_running(&self) -> anyhow::Result<()> {
        ensure!(self.process.lock().try_wait()?.is_none(), "Patroni {} has exited", self.name);
        Ok(())
    }

    /// Whether Patroni and PostgreSQL both say that it is the primary, or both that it is a replica.
    fn has_role(&self, is_primary: bool) -> bool {
        let (path, in_recovery) = if is_primary { ("/primary", "f") } else { ("/replica", "t") };
        self.call("GET", path, None) == Some(200)
            && self.sql("select pg_is_in_recovery()").as_deref() == Some(in_recovery)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let process = self.process.get_mut();
        drop((kill_process_group(Pid::from_child(process), Signal::KILL), process.wait()));
        // It has a session of its own.
        let mut pg_ctl = unprivileged(&format!("{POSTGRES_BIN}/pg_ctl"), &self.dir);
        drop(pg_ctl.args(["stop", "--mode=immediate", "--pgdata", self.name]).output());
    }
}

/// When a node's PostgreSQL has started, if it is a primary. Only a restart makes a primary a replica.
pub(super) fn primary_start(node: &Node) -> Option<String> {
    node.sql("select pg_postmaster_start_time() where not pg_is_in_recovery()")
        .filter(|time| !time.is_empty())
}

/// Looks at both nodes until `is_done` is set.
fn check_never_two_primaries([a, b]: &[Node; 2], is_done: &AtomicBool) -> anyhow::Result<()> {
    while !is_done.load(Ordering::Relaxed) {
        if let Some(start) = primary_start(a) {
            // If the first is still the same primary afterwards, it was one all the time.
            ensure!(primary_start(b).is_none() || primary_start(a) != Some(start), "there are two primaries");
        }
        // Reason to sleep: the interval between two samples.
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    Ok(())
}

/// Runs `work`, and fails if both nodes would accept writes at some time meanwhile.
pub(super) fn with_one_primary_at_most(
    nodes: &[Node; 2],
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let observer = scope.spawn(|| check_never_two_primaries(nodes, &is_done));
        let outcome = work();
        is_done.store(true, Ordering::Relaxed);
        observer.join().ok().context("the observer has panicked")?.and(outcome)
    })
}

/// A directory with Patroni's packages, because only its owner may be able to read the cache. It is kept if the test fails.
pub(super) fn create_dir() -> anyhow::Result<PathBuf> {
    let packages = cache_dir()?.join("patroni");
    ensure!(packages.is_dir(), "there is no {}; run `make test-full`, which installs it", packages.display());
    let dir = tempfile::Builder::new().prefix("kvorum-patroni-").tempdir()?.keep();
    eprintln!("Patroni's data and logs are in {}", dir.display());
    copy_dir(&packages, &dir.join("packages"))?;
    if geteuid().is_root() {
        chown(&dir, Some(NOBODY), Some(NOBODY))?;
    }
    Ok(dir)
}

/// Runs kvorumctl at one member. Without authentication, the user is ignored.
pub(super) fn ctl(cluster: &Cluster, number: usize, arguments: &str) -> anyhow::Result<String> {
    let line =
        format!("--endpoints={} --user=root:secret {arguments}", cluster.member(number).setup.client_url());
    kvorumctl(&line.split(' ').collect::<Vec<_>>())
}

/// Adds what the backend needs to the settings of the members.
pub(super) fn store_config(backend: Backend) -> anyhow::Result<ClusterConfig> {
    cluster_config().map(|config| if backend == Backend::V3 { config.with_tls() } else { config })
}

/// Patroni replaces the hosts of its settings by those that the members advertise. Call it before their next start.
pub(super) fn advertise_tls(cluster: &mut Cluster, numbers: &[usize]) {
    for number in numbers {
        let setup = &mut cluster.member_mut(*number).setup;
        setup
            .flags
            .extend(setup.tls.as_ref().map(|tls| format!("--advertise-client-urls={}", tls.client_url())));
    }
}

/// Creates the users that the backend needs, and returns Patroni's section for the members.
pub(super) fn prepare_store(
    cluster: &Cluster,
    backend: Backend,
    dir: &Path,
) -> anyhow::Result<(&'static str, Value)> {
    if backend == Backend::V2 {
        return Ok(("etcd", json!({"hosts": addresses(cluster)})));
    }
    let mut hosts = Vec::new();
    for number in 0..cluster.len() {
        let tls = cluster.member(number).setup.tls.as_ref().context("a member has no TLS")?;
        fs::write(dir.join("ca.pem"), fs::read(tls.dir.join("ca.pem"))?)?;
        hosts.push(format!("127.0.0.1:{}", tls.client_port));
    }
    for command in [
        "user add root:secret",
        "user grant-role root root",
        "user add patroni:word",
        "role add patroni",
        "role grant-permission patroni readwrite /service/ --prefix",
        "user grant-role patroni patroni",
        "auth enable",
    ] {
        cluster.etcdctl(&[0], &command.split(' ').collect::<Vec<_>>())?;
    }
    let section = json!({
        "hosts": hosts, "protocol": "https", "cacert": dir.join("ca.pem"), "username": "patroni", "password": "word",
    });
    Ok(("etcd3", section))
}

/// The leader that a member names, if it has written that at or after the revision or index `since`.
pub(super) fn stored_leader(
    cluster: &Cluster,
    number: usize,
    backend: Backend,
    since: u64,
) -> Option<String> {
    if backend == Backend::V2 {
        let mut client = V2Client::new(&[cluster.member(number).address()], REQUEST_TIMEOUT);
        let response = client.request("GET", &format!("{LEADER_KEY}?quorum=true"), &[]).ok()?;
        return response
            .node("value")
            .as_str()
            .filter(|_| response.modified_index() >= since)
            .map(str::to_owned);
    }
    let reply: Value =
        serde_json::from_str(&ctl(cluster, number, &format!("get {LEADER_KEY} -w json")).ok()?).ok()?;
    let pair = &reply["kvs"][0];
    let name = BASE64_STANDARD.decode(pair["value"].as_str()?).ok()?;
    String::from_utf8(name).ok().filter(|_| pair["mod_revision"].as_u64() >= Some(since))
}

/// Waits until the node that `leader` names is the primary, and the other one a replica. Returns them in this order.
pub(super) fn wait_roles(
    nodes: &[Node; 2],
    leader: impl Fn() -> Option<String>,
) -> anyhow::Result<[&Node; 2]> {
    let roles = || {
        let name = leader()?;
        let first = nodes.iter().position(|node| node.name == name)?;
        let (primary, replica) = (&nodes[first], &nodes[1 - first]);
        (primary.has_role(true) && replica.has_role(false)).then_some([primary, replica])
    };
    until(TIMEOUT, roles).with_context(|| format!("the roles do not agree with the leader {:?}", leader()))
}

pub(super) fn wait_replicated([primary, replica]: [&Node; 2], table: &str) -> anyhow::Result<()> {
    wait(&format!("{} accepts a write", primary.name), || {
        primary.sql(&format!("create table if not exists {table} ()")).is_some()
    })?;
    wait(&format!("{} has that write", replica.name), || replica.sql(&format!("table {table}")).is_some())
}

/// Makes Patroni exchange the roles of its nodes.
pub(super) fn switch_primary(
    [old, new]: [&Node; 2],
    nodes: &[Node; 2],
    leader: impl Fn() -> Option<String>,
    table: &str,
) -> anyhow::Result<()> {
    let switchover = json!({"leader": old.name, "candidate": new.name}).to_string();
    wait("the switchover succeeds", || {
        // It fails while a node still uses a member that is cut off. That can also cause a failover, which serves as well.
        leader().as_deref() == Some(new.name) || {
            old.call("POST", "/switchover", Some(switchover.as_bytes()));
            false
        }
    })?;
    wait_replicated(wait_roles(nodes, leader)?, table)
}

/// Writes a key with a lease that is longer than Patroni's, and that nobody renews.
pub(super) fn put_expiring_key(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    let granted = ctl(cluster, number, &format!("lease grant {}", TTL_SECONDS + 1))?;
    let lease = granted.split(' ').nth(1).context("a lease has no id")?;
    ctl(cluster, number, &format!("put expiring - --lease={lease}")).map(drop)
}

/// Waits for the end of that key. By then, Patroni's keys have ended too, unless they were renewed.
pub(super) fn wait_key_expired(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    wait("a lease ends", || ctl(cluster, number, "get expiring").is_ok_and(|found| found.is_empty()))
}

fn check_one_primary_remains(backend: Backend) -> anyhow::Result<()> {
    let dir = &create_dir()?;
    let mut cluster = Cluster::new_unstarted(&store_config(backend)?)?;
    advertise_tls(&mut cluster, &[0, 1, 2]);
    cluster.start_all()?;
    let section = prepare_store(&cluster, backend, dir)?;
    let nodes = [Node::start("a", dir, &section)?, Node::start("b", dir, &section)?];
    let [old, new] = wait_roles(&nodes, || stored_leader(&cluster, SURVIVOR, backend, 0))?;
    wait_replicated([old, new], "before")?;
    put_expiring_key(&cluster, SURVIVOR)?;

    with_one_primary_at_most(&nodes, || {
        cut_off_survivor(&cluster)?;
        switch_primary([old, new], &nodes, || stored_leader(&cluster, LOST[0], backend, 0), "switched")?;
        cluster.kill_members(&LOST)?;
        // An operator waits for Patroni's TTL, by which this has happened.
        wait("the primary has demoted itself", || nodes.iter().all(|node| primary_start(node).is_none()))?;
        recover_survivor(&mut cluster)?;

        wait_key_expired(&cluster, SURVIVOR)?;
        let leader = || stored_leader(&cluster, SURVIVOR, backend, JUMP);
        let roles = wait_roles(&nodes, leader)?;
        wait_replicated(roles, "after")?;
        ensure!(wait_roles(&nodes, leader)?[0].name == roles[0].name, "the primary has changed again");
        eprintln!(
            "the primary was {}, then {}, and is {} after the recovery",
            old.name, new.name, roles[0].name
        );
        Ok(())
    })?;
    nodes.iter().try_for_each(Node::check_running)?;
    drop(nodes);
    fs::remove_dir_all(dir)?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=clients: needs Patroni"]
fn etcd3_backend_with_tls_and_user_has_one_primary_after_a_lost_switchover() -> anyhow::Result<()> {
    check_one_primary_remains(Backend::V3)
}

#[test]
#[ignore = "make test-full PART=clients: needs Patroni"]
fn v2_backend_has_one_primary_after_a_lost_switchover() -> anyhow::Result<()> {
    check_one_primary_remains(Backend::V2)
}

#[test]
#[ignore = "make test-full PART=clients: needs Patroni"]
fn v2_backend_keeps_its_primary_while_the_budget_is_full() -> anyhow::Result<()> {
    let dir = &create_dir()?;
    let cluster = Cluster::start(&cluster_config()?.with_flags(&["--quota-backend-bytes=4194304"]))?;
    let section = prepare_store(&cluster, Backend::V2, dir)?;
    let nodes = [Node::start("a", dir, &section)?, Node::start("b", dir, &section)?];
    let roles = wait_roles(&nodes, || stored_leader(&cluster, 0, Backend::V2, 0))?;
    wait_replicated(roles, "before")?;
    let start = primary_start(roles[0]).context("there is no primary")?;
    let is_refused = |address| {
        let value = (0..4000).map(|_| rand::random::<u64>().to_string()).collect::<Vec<_>>().concat();
        let request = http1::encode_request(
            "POST",
            "/v2/keys/queue",
            &[("Content-Type".to_owned(), "application/x-www-form-urlencoded".to_owned())],
            Some(format!("value={value}").as_bytes()),
        );
        http1::send_on_new_connection(address, &request, TIMEOUT)
            .is_ok_and(|reply| reply.body_text().contains("space exceeded"))
    };
    with_one_primary_at_most(&nodes, || {
        for _ in 0..3 {
            wait("the budget is full", || addresses(&cluster).into_iter().all(is_refused))?;
            put_expiring_key(&cluster, 0)?;
            wait_key_expired(&cluster, 0)?;
            ensure!(primary_start(roles[0]).as_ref() == Some(&start), "the primary was demoted");
        }
        Ok(())
    })?;
    drop(nodes);
    fs::remove_dir_all(dir)?;
    cluster.mark_passed()
}
