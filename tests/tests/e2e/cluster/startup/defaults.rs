//! Settings that spell out etcd's documented defaults count as unset.

use std::fs;
use std::process::Command;

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary};
use anyhow::ensure;

use super::config;

const DEFAULT_LIST: &str = "--initial-cluster=default=http://localhost:2380";
/// A network whose default route leads nowhere.
const NETWORK: &str = "ip link set lo up && ip address add 10.0.1.10/24 dev lo && ip route add default dev lo src 10.0.1.10 && exec \"$@\"";

/// Runs `kvorum config` in an empty directory, except for `file.yml` with a list of two members. Returns all its output.
fn run_config(mut command: Command, words: &str) -> anyhow::Result<String> {
    let dir = tempfile::tempdir()?;
    fs::write(
        dir.path().join("file.yml"),
        "initial-cluster: store=http://localhost:2380,other=http://other:2380",
    )?;
    let output = command.arg("config").args(words.split(' ')).current_dir(dir.path()).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

fn kvorum() -> anyhow::Result<Command> {
    Ok(Command::new(ServerBinary::kvorum()?.path))
}

#[test]
fn named_member_bootstraps_with_the_default_initial_cluster() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig { size: 1, ..config()? })?;
    let member = cluster.member_mut(0);
    member.setup.flags.push(DEFAULT_LIST.to_owned());
    member.start()?;
    let members = member.client()?.members()?;
    ensure!(members.iter().map(|member| &member.name).eq(["m1"]), "{members:?}");
    cluster.mark_passed()
}

#[test]
fn defaults_of_etcd_pass_the_check_without_a_warning() -> anyhow::Result<()> {
    for flags in [
        DEFAULT_LIST,
        &format!("{DEFAULT_LIST} --discovery-srv=example.com"),
        &format!("{DEFAULT_LIST} --discovery-token=token --discovery-endpoints=127.0.0.1:1"),
        "--snapshot-count=100000 --compaction-batch-limit=1000 --compaction-sleep-interval=10ms --logger=capnslog",
        "--experimental-backend-bbolt-freelist-type=array --backend-batch-interval= --v2-deprecation=write-only",
        "--log-output=default --log-outputs=stdout --max-concurrent-streams=4294967295",
    ] {
        let text = run_config(kvorum()?, &format!("check --name=store {flags}"))?;
        ensure!(text.contains("store is valid") && !text.contains("warning"), "{flags}: {text}");
    }
    Ok(())
}

#[test]
fn old_name_counts_beside_the_default_of_the_new_one() -> anyhow::Result<()> {
    let text = run_config(kvorum()?, "show --log-output=member.log --log-outputs=default")?;
    ensure!(
        text.lines().any(|line| line.starts_with("log-outputs") && line.contains("member.log")),
        "{text}"
    );
    Ok(())
}

#[test]
fn default_initial_cluster_never_replaces_a_real_list_by_none() -> anyhow::Result<()> {
    let mut command = kvorum()?;
    command.env("ETCD_INITIAL_CLUSTER", "default=http://localhost:2380");
    let text = run_config(command, "show --name=store --config-file=file.yml")?;
    ensure!(text.contains("other=http://other:2380"), "{text}");
    let text = run_config(kvorum()?, &format!("check --name=store --config-file=file.yml {DEFAULT_LIST}"))?;
    ensure!(text.contains("couldn't find local name"), "{text}");
    let text = run_config(kvorum()?, &format!("show --name=store --proxy=on {DEFAULT_LIST}"))?;
    ensure!(text.contains("default=http://localhost:2380"), "a proxy has lost its members: {text}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs root"]
fn default_peer_url_is_kept_or_its_replacement_is_named_needs_root() -> anyhow::Result<()> {
    for (list, expected) in [
        ("store=http://localhost:2380", "store is valid"),
        ("store=http://10.0.1.10:2380,other=http://10.0.1.11:2380", "store is valid"),
        (
            "store=http://localhost:2380,other=http://10.0.1.11:2380",
            "replaced by the address of the default route",
        ),
    ] {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", NETWORK, "sh"]).arg(ServerBinary::kvorum()?.path);
        let urls =
            "--listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://localhost:2380";
        let text = run_config(command, &format!("check --name=store {urls} --initial-cluster={list}"))?;
        ensure!(text.contains(expected), "{list}: {text}");
    }
    Ok(())
}
