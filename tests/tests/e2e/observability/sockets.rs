//! Clients connect through Unix sockets, as with etcd's `--listen-client-urls=unix://…`.

use std::path::Path;
use std::process::Command;

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, EtcdRelease, ServerBinary};
use anyhow::{Context, ensure};

/// Runs this version of etcdctl with an endpoint.
fn run_etcdctl(release: EtcdRelease, dir: &Path, endpoint: &str, words: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(release.program("etcdctl")?)
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", endpoint, "--command-timeout=20s", "--dial-timeout=20s"])
        .args(words)
        .current_dir(dir)
        .output()
        .context("run etcdctl")?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{words:?}: {printed}{}", String::from_utf8_lossy(&output.stderr));
    Ok(printed)
}

#[test]
#[ignore = "make test-interop: needs curl and etcd"]
fn clients_connect_through_unix_sockets() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let dir = cluster.member(0).dir().to_owned();
    let url = cluster.member(0).setup.client_url();
    let other = dir.join("other.socket");
    cluster
        .member_mut(0)
        .setup
        .flags
        .push(format!("--listen-client-urls={url},unix://localhost:1234,unix://{}", other.display()));
    cluster.start_all()?;
    // As in etcd, the part after `unix://` is a file in the member's working directory.
    let socket = dir.join("localhost:1234");
    ensure!(socket.exists() && other.exists(), "there is no file");
    for release in EtcdRelease::ALL {
        // Each of these becomes another `:authority`, and only the last one is valid.
        for endpoint in
            [format!("{url}/"), format!("unix://{}", other.display()), "unix://localhost:1234".to_owned()]
        {
            run_etcdctl(release, &dir, &endpoint, &["put", "greeting", &endpoint])?;
            let value = run_etcdctl(release, &dir, &endpoint, &["get", "greeting", "--print-value-only"])?;
            ensure!(value.trim() == endpoint, "{value}");
            run_etcdctl(release, &dir, &endpoint, &["endpoint", "status"])?;
        }
    }
    let curl = Command::new("curl")
        .args(["--silent", "--unix-socket"])
        .arg(&other)
        .args(["-X", "PUT", "http://any/v2/keys/message", "-d", "value=hello"])
        .output()
        .context("run curl")?;
    let output = String::from_utf8_lossy(&curl.stdout);
    ensure!(output.contains(r#""action":"set""#), "{output}");
    // A socket file that is left after a crash is replaced, and none is left after a clean stop.
    cluster.member_mut(0).kill()?;
    ensure!(socket.exists(), "the socket does not exist after kill -9");
    cluster.restart(0)?;
    run_etcdctl(EtcdRelease::V3_4, &dir, "unix://localhost:1234", &["get", "greeting"])?;
    cluster.member_mut(0).terminate()?;
    ensure!(!socket.exists() && !other.exists(), "a file is left behind");
    // A file that is not a socket is not replaced.
    std::fs::write(&socket, "mine")?;
    cluster.spawn_member(0)?;
    let status = cluster.member_mut(0).wait_exit()?;
    ensure!(!status.success() && std::fs::read(&socket)? == b"mine", "{status}");
    cluster.member(0).wait_log_text(&["cannot listen on unix://localhost:1234"])?;
    cluster.mark_passed()
}
