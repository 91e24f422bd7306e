//! What an operator does with etcdctl and a unit file, as described in docs/operations.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::cluster::{Cluster, Member};
use crate::http1;
use crate::wait::until;

/// How long to retry: changes are rejected until the other members have been connected for some time.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Adds a member: runs `member add` at one of `at`, then starts the member with the settings that etcdctl printed.
/// Returns its number.
pub fn add_member(cluster: &mut Cluster, at: &[usize]) -> anyhow::Result<usize> {
    let number = register_member(cluster, at, &[])?;
    cluster.restart(number)?;
    Ok(number)
}

/// Runs `member add`, and applies the settings that etcdctl printed. Does not start the member.
pub fn register_member(cluster: &mut Cluster, at: &[usize], more: &[&str]) -> anyhow::Result<usize> {
    let number = cluster.add_process("existing")?;
    let setup = cluster.member(number).setup.clone();
    let peer_urls = format!("--peer-urls={}", setup.peer_url());
    let mut arguments = vec!["member", "add", &setup.name, &peer_urls];
    arguments.extend(more);
    let output = etcdctl_with_retry(cluster, at, &arguments)?;
    cluster.member_mut(number).setup.initial_cluster = parse_initial_cluster(&output)?;
    Ok(number)
}

/// Replaces a dead member: removes it, deletes its data, and adds it again with the same name and URLs. Starts it
/// without waiting.
pub fn replace_member(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    let others = cluster.other_members(number);
    let name = cluster.member(number).setup.name.clone();
    let id = member_id(cluster, &others, &name)?;
    remove_member(cluster, &others, id)?;
    cluster.member(number).wipe()?;
    let peer_urls = format!("--peer-urls={}", cluster.member(number).setup.peer_url());
    let output = etcdctl_with_retry(cluster, &others, &["member", "add", &name, &peer_urls])?;
    let initial_cluster = parse_initial_cluster(&output)?;
    let setup = &mut cluster.member_mut(number).setup;
    (setup.initial_cluster, setup.state) = (initial_cluster, "existing");
    cluster.spawn_member(number)
}

/// Runs `snapshot save` at this member, and returns the file.
pub fn save_snapshot(cluster: &Cluster, number: usize) -> anyhow::Result<PathBuf> {
    let file = cluster.dir().join("snapshot.db");
    // For users, this command has no time limit. That of a single request would time the transfer.
    cluster.etcdctl(&[number], &["--command-timeout=2m", "snapshot", "save", &file.to_string_lossy()])?;
    Ok(file)
}

/// The flags with which a restore keeps the backup's revisions, history and leases.
pub const KEEP_HISTORY: [&str; 2] = ["--bump-revision=0", "--keep-leases"];

/// The flags with which `snapshot restore` creates the data directory of `member`.
pub fn restore_flags(member: &Member, token: &str) -> [String; 5] {
    [
        format!("--name={}", member.setup.name),
        format!("--initial-cluster={}", member.setup.initial_cluster),
        format!("--initial-cluster-token={token}"),
        format!("--initial-advertise-peer-urls={}", member.setup.peer_url()),
        format!("--data-dir={}", member.data_dir().display()),
    ]
}

/// Runs `snapshot restore` for this member, with default options.
pub fn restore_snapshot(cluster: &Cluster, number: usize, file: &Path, token: &str) -> anyhow::Result<()> {
    restore_member(cluster.member(number), &[&file.to_string_lossy()], token)
}

/// Runs `snapshot restore` for this member with [`KEEP_HISTORY`]. `source` are the arguments that choose the data.
pub fn restore_with_history(member: &Member, source: &[&str], token: &str) -> anyhow::Result<()> {
    restore_member(member, &[source, &KEEP_HISTORY].concat(), token)
}

fn restore_member(member: &Member, words: &[&str], token: &str) -> anyhow::Result<()> {
    let flags = restore_flags(member, token);
    let flags = flags.each_ref().map(String::as_str);
    crate::etcdctl::kvorumctl(&[&["snapshot", "restore"], words, &flags].concat()).map(drop)
}

/// The id of the member with this name, according to one of `at`.
pub fn member_id(cluster: &Cluster, at: &[usize], name: &str) -> anyhow::Result<u64> {
    let list = etcdctl_with_retry(cluster, at, &["member", "list"])?;
    let line = list.lines().find(|line| line.split(", ").nth(2) == Some(name));
    let line = line.with_context(|| format!("no {name} in the list:\n{list}"))?;
    let id = line.split(',').next().unwrap_or_default();
    ensure!(!id.is_empty(), "a member without an id: {line}");
    u64::from_str_radix(id, 16).with_context(|| format!("{id} is no id"))
}

/// Removes a member, through one of `at`.
pub fn remove_member(cluster: &Cluster, at: &[usize], id: u64) -> anyhow::Result<String> {
    etcdctl_with_retry(cluster, at, &["member", "remove", &format!("{id:x}")])
}

/// Raises an alarm, reads the metrics, and disarms it. The alarm's metric appears only after metrics were read while
/// it was active.
pub fn expose_alarm_metric(address: SocketAddr) -> anyhow::Result<()> {
    let send = |method, path, body: Option<&str>| {
        let request = http1::encode_request(method, path, &[], body.map(str::as_bytes));
        let reply = http1::send_on_new_connection(address, &request, TIMEOUT)?;
        ensure!(reply.status == 200, "{path}: {}", reply.body_text());
        Ok(())
    };
    let alarm = |action: &str| {
        let body = format!(r#"{{"action":"{action}","memberID":"1","alarm":"NOSPACE"}}"#);
        send("POST", "/v3/maintenance/alarm", Some(&body))
    };
    alarm("ACTIVATE")?;
    send("GET", "/metrics", None)?;
    alarm("DEACTIVATE")
}

/// Runs etcdctl, and repeats it while it fails for a temporary reason.
pub fn etcdctl_with_retry(cluster: &Cluster, at: &[usize], arguments: &[&str]) -> anyhow::Result<String> {
    const TRANSIENT: [&str; 6] = [
        "unhealthy cluster",
        "not enough started members",
        "in sync with leader",
        "too many learner",
        "request timed out",
        "no leader",
    ];
    let mut last = None;
    let output = until(TIMEOUT, || match cluster.etcdctl(at, arguments) {
        Err(error) if TRANSIENT.iter().any(|text| error.to_string().contains(text)) => {
            last = Some(error);
            None
        }
        other => Some(other),
    });
    output.or_else(|| last.map(Err)).context("etcdctl was never run")?
}

fn parse_initial_cluster(output: &str) -> anyhow::Result<String> {
    let line = output.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
    let line = line.with_context(|| format!("member add prints no ETCD_INITIAL_CLUSTER: {output}"))?;
    Ok(line.trim_matches('"').to_owned())
}

/// Waits until the first `count` processes are the voters of one cluster, as each of them sees it. Returns their ids.
pub fn wait_voters(cluster: &Cluster, count: usize) -> anyhow::Result<Vec<u64>> {
    let look = || {
        let clients =
            (0..count).map(|number| cluster.member(number).client().ok()).collect::<Option<Vec<_>>>()?;
        let is_up = (0..count).all(|number| cluster.member(number).is_healthy());
        let ids = is_up
            .then(|| clients.iter().map(|client| client.member_id().ok()).collect::<Option<Vec<_>>>())??;
        let agrees = |client: &crate::Client| {
            client.members().is_ok_and(|all| {
                all.len() == count && all.iter().all(|one| !one.is_learner && ids.contains(&one.id))
            })
        };
        clients.iter().all(agrees).then_some(ids)
    };
    crate::until(std::time::Duration::from_mins(3), look)
        .with_context(|| format!("there are not {count} voters"))
}
