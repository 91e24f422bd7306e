//! A real kube-apiserver runs while three etcd members with TLS are rehearsed, and then swapped as the guide says. It
//! also gets many large lists from one member at the same time, and works through the gRPC proxy while the leader is
//! switched off. The console shows its objects. `.ci/kubernetes` installs it.

mod chart;
mod kubelet;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Proxy, ProxyKind};
use ::tests::etcdctl::kvorumctl;
use ::tests::metrics::metric_sum;
use ::tests::node::cache_dir;
use ::tests::rehearsal::{self, RehearsalServer};
use ::tests::{
    Cluster, EtcdRelease, ServerBinary, StandaloneServer, browser, free_port, json, repository_root, until,
};
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

const TIMEOUT: Duration = Duration::from_mins(3);
pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A process that is killed when the test ends.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

fn stdout_of(command: &mut Command) -> anyhow::Result<String> {
    let Output { status, stdout, stderr } = command.output()?;
    ensure!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
    Ok(String::from_utf8(stdout)?)
}

fn ensure_refused(result: anyhow::Result<String>, expected: &str) -> anyhow::Result<()> {
    let error = result.err().with_context(|| format!("no refusal with {expected:?}"))?.to_string();
    // The error starts with the command, which may have the same words.
    ensure!(error.rsplit("Error").next().is_some_and(|why| why.contains(expected)), "{expected:?}: {error}");
    Ok(())
}

/// The flags of a member that kubeadm writes into its static pod. `ports` has those for clients, peers and metrics.
fn kubeadm_flags(number: usize, ports: &[[u16; 3]]) -> Vec<String> {
    let [client, peer, metrics] = ports[number];
    let all =
        ports.iter().enumerate().map(|(number, [_, peer, _])| format!("m{number}=https://127.0.0.1:{peer}"));
    let flags = format!(
        "--advertise-client-urls=https://127.0.0.1:{client} --cert-file=pki/server.pem --client-cert-auth=true \
         --data-dir=m{number} --experimental-initial-corrupt-check=true \
         --experimental-watch-progress-notify-interval=5s --initial-advertise-peer-urls=https://127.0.0.1:{peer} \
         --initial-cluster={} --key-file=pki/server-key.pem --listen-client-urls=https://127.0.0.1:{client} \
         --listen-metrics-urls=http://127.0.0.1:{metrics} --listen-peer-urls=https://127.0.0.1:{peer} --name=m{number} \
         --peer-cert-file=pki/peer.pem --peer-client-cert-auth=true --peer-key-file=pki/peer-key.pem \
         --peer-trusted-ca-file=pki/ca.pem --snapshot-count=10000 --trusted-ca-file=pki/ca.pem",
        all.collect::<Vec<_>>().join(",")
    );
    flags.split(' ').map(str::to_owned).collect()
}

/// Starts all members, and waits until they are healthy.
fn start_members(program: &ServerBinary, dir: &Path, ports: &[[u16; 3]]) -> anyhow::Result<Vec<KillOnDrop>> {
    let start = |number| {
        let log = File::options().create(true).append(true).open(dir.join(format!("m{number}.log")))?;
        let mut command = Command::new(&program.path);
        Ok(KillOnDrop(
            command.args(kubeadm_flags(number, ports)).env_clear().current_dir(dir).stderr(log).spawn()?,
        ))
    };
    let members = (0..ports.len()).map(start).collect::<anyhow::Result<_>>()?;
    for [_, _, metrics] in ports {
        let mut probe = Command::new("curl");
        probe.args(["-fs", "-m", "10", "--noproxy", "*", &format!("http://127.0.0.1:{metrics}/health")]);
        until(TIMEOUT, || probe.output().ok().filter(|output| output.status.success()))
            .context("a member is unhealthy")?;
    }
    Ok(members)
}

fn start_api_server(dir: &Path, ports: &[[u16; 3]], port: u16) -> anyhow::Result<KillOnDrop> {
    let servers: Vec<String> =
        ports.iter().map(|[client, ..]| format!("https://127.0.0.1:{client}")).collect();
    let tls =
        ["--etcd-cafile=pki/ca.pem", "--etcd-certfile=pki/client.pem", "--etcd-keyfile=pki/client-key.pem"];
    start_api_server_with_flags(dir, &servers.join(","), &tls, port)
}

pub(crate) fn start_api_server_with_flags(
    dir: &Path,
    servers: &str,
    flags: &[&str],
    port: u16,
) -> anyhow::Result<KillOnDrop> {
    ensure!(
        Command::new(repository_root().join(".ci/kubernetes")).status()?.success(),
        "kube-apiserver is not installed"
    );
    fs::write(dir.join("tokens.csv"), "secret,admin,1,system:masters\n")?;
    let key =
        Command::new("openssl").args(["genrsa", "-out", "key.pem", "2048"]).current_dir(dir).status()?;
    ensure!(key.success(), "openssl fails");
    let child = Command::new(cache_dir()?.join("kubernetes/bin/kube-apiserver"))
        .args([format!("--etcd-servers={servers}"), format!("--secure-port={port}")])
        .args(flags)
        .args([
            "--bind-address=127.0.0.1",
            "--advertise-address=192.0.2.1",
            "--endpoint-reconciler-type=none",
        ])
        .args(["--cert-dir=certs", "--token-auth-file=tokens.csv", "--service-cluster-ip-range=10.0.0.0/24"])
        .args(["--service-account-key-file=key.pem", "--service-account-signing-key-file=key.pem"])
        .arg("--service-account-issuer=https://localhost")
        .current_dir(dir)
        .stderr(File::create(dir.join("kube-apiserver.log"))?)
        .spawn()?;
    Ok(KillOnDrop(child))
}

pub(crate) fn curl(port: u16, path: &str) -> Command {
    let mut command = Command::new("curl");
    command.args(["-fsNk", "--noproxy", "*", "-H", "Authorization: Bearer secret"]).stdin(Stdio::null());
    command.args(["-H", "Content-Type: application/json", &format!("https://127.0.0.1:{port}{path}")]);
    command
}

/// Repeats a request until it succeeds, and returns the response.
pub(crate) fn get_with_retry(port: u16, path: &str) -> anyhow::Result<String> {
    let ask = || curl(port, path).args(["-m", "10"]).output().ok().filter(|output| output.status.success());
    Ok(String::from_utf8(until(TIMEOUT, ask).with_context(|| format!("{path} fails"))?.stdout)?)
}

/// Creates a config map. An attempt that has timed out may have done so.
pub(crate) fn create_config_map(port: u16, name: &str) -> anyhow::Result<()> {
    let body = format!(r#"{{"metadata": {{"name": "{name}"}}}}"#);
    let succeeds =
        |command: &mut Command| command.args(["-m", "10"]).output().is_ok_and(|done| done.status.success());
    let exists = || {
        succeeds(curl(port, CONFIG_MAPS).args(["-d", &body]))
            || succeeds(&mut curl(port, &format!("{CONFIG_MAPS}/{name}")))
    };
    until(TIMEOUT, || exists().then_some(())).with_context(|| format!("{name} cannot be created"))
}

pub(crate) fn wait_for_watch_event(events: &Path, name: &str) -> anyhow::Result<()> {
    let seen = || fs::read_to_string(events).ok().filter(|events| events.contains(&format!("\"{name}\"")));
    until(TIMEOUT, seen).map(drop).with_context(|| format!("the watch misses {name}"))
}

/// Creates a directory with certificates. It is kept if the test fails.
fn create_dir_with_certs() -> anyhow::Result<PathBuf> {
    let dir = tempfile::Builder::new().prefix("kvorum-kubernetes-").tempdir()?.keep();
    eprintln!("data and logs are in {}", dir.display());
    kvorumctl(&["tls", "init", "--hosts", "127.0.0.1", "--dir", &dir.join("pki").display().to_string()])?;
    Ok(dir)
}

#[test]
#[ignore = "make test-full PART=kubernetes: needs kube-apiserver"]
fn console_shows_objects_hides_secrets_and_names_encryption() -> anyhow::Result<()> {
    let (dir, port) = (tempfile::tempdir()?, free_port()?);
    let member = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let encryption = serde_json::json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{
            "resources": ["configmaps"],
            "providers": [{"aescbc": {"keys": [{"name": "first", "secret": json::base64(&"k".repeat(32))}]}}],
        }],
    });
    fs::write(dir.path().join("encryption.json"), encryption.to_string())?;
    let flags = ["--encryption-provider-config=encryption.json"];
    let _api_server = start_api_server_with_flags(dir.path(), &member.url(), &flags, port)?;
    get_with_retry(port, "/readyz")?;
    create_config_map(port, "encrypted")?;
    let labels = serde_json::json!({"tier": "web"});
    let deployment = serde_json::json!({
        "metadata": {
            "name": "shop",
            "labels": labels,
            "finalizers": ["example.com/keep"],
            "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "owner", "uid": "1"}],
        },
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [{"name": "front", "image": "shop-frontend:1"}]},
            },
        },
    });
    let secret = serde_json::json!({
        "metadata": {"name": "login", "annotations": {"copy": "hush-annotation"}},
        "stringData": {"word": "hush-data"},
    });
    for (path, object) in [
        ("/apis/apps/v1/namespaces/default/deployments", deployment),
        ("/api/v1/namespaces/default/secrets", secret),
    ] {
        let created = curl(port, path).args(["-d", &object.to_string()]).output()?;
        ensure!(created.status.success(), "{path}: {created:?}");
    }
    browser::run_script("kubernetes.js", &serde_json::json!([{ "url": member.url() }]), dir.path())
}

/// Events are not in the API server's cache, so each list of them is one range of about 20 MB.
#[test]
#[ignore = "make test-full PART=kubernetes: needs kube-apiserver"]
fn thirty_concurrent_lists_of_fifteen_thousand_events_all_succeed() -> anyhow::Result<()> {
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    const EVENT_COUNT: usize = 15_000;
    const LISTS: usize = 30;
    let dir = &create_dir_with_certs()?;
    let (ports, port) = ([[free_port()?, free_port()?, free_port()?]], free_port()?);
    let members = start_members(&ServerBinary::kvorum()?, dir, &ports)?;
    let api_server = start_api_server(dir, &ports, port)?;
    get_with_retry(port, "/readyz")?;
    get_with_retry(port, "/api/v1/namespaces/default")?;
    let event = serde_json::json!({
        "metadata": {"generateName": "event-"},
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": "pod"},
        "reason": "Counted",
        "message": "m".repeat(1000),
    });
    // curl makes one request for each number in the brackets.
    let mut create = curl(port, &format!("{EVENTS}?fieldManager=test-[1-{EVENT_COUNT}]"));
    create.args(["--parallel", "--parallel-max", "16", "--no-progress-meter", "-d", &event.to_string()]);
    ensure!(create.stdout(Stdio::null()).status()?.success(), "the events cannot be created");

    let list = |output: &Path| {
        let mut command = curl(port, EVENTS);
        command.args(["-m", "180", "-H", "Accept: application/vnd.kubernetes.protobuf", "-o"]).arg(output);
        command.args(["-w", "%{http_code} %{size_download} %{exitcode}"]).stdout(Stdio::piped()).spawn()
    };
    let outcome = |list: Child| anyhow::Ok(String::from_utf8(list.wait_with_output()?.stdout)?);
    let alone = outcome(list(&dir.join("list"))?)?;
    let count = String::from_utf8_lossy(&fs::read(dir.join("list"))?).matches("Counted").count();
    ensure!(count == EVENT_COUNT, "a single list has {count} events: {alone}");
    let sent =
        || metric_sum(([127, 0, 0, 1], ports[0][2]).into(), "etcd_network_client_grpc_sent_bytes_total", "");
    let sent_before = sent()?;
    let lists = (0..LISTS).map(|_| list(Path::new("/dev/null"))).collect::<Result<Vec<_>, _>>()?;
    let mut failed = lists.into_iter().map(outcome).collect::<anyhow::Result<Vec<_>>>()?;
    failed.retain(|outcome| *outcome != alone);
    ensure!(failed.is_empty(), "{} lists differ from {alone:?} in status or size: {failed:?}", failed.len());
    ensure!(sent()? - sent_before > (LISTS * EVENT_COUNT * 1000) as f64, "the lists came from a cache");
    drop((api_server, members));
    Ok(fs::remove_dir_all(dir)?)
}

#[test]
#[ignore = "make test-full PART=kubernetes: needs kube-apiserver"]
fn api_server_and_watches_survive_migration_from_etcd() -> anyhow::Result<()> {
    let dir = &create_dir_with_certs()?;
    let ports =
        (0..3).map(|_| Ok([free_port()?, free_port()?, free_port()?])).collect::<anyhow::Result<Vec<_>>>()?;
    let mut members = start_members(&ServerBinary::etcd_release(EtcdRelease::V3_5)?, dir, &ports)?;
    let (port, events) = (free_port()?, dir.join("events"));
    let mut api_server = start_api_server(dir, &ports, port)?;
    get_with_retry(port, "/readyz")?;
    create_config_map(port, "before")?;
    let stored = get_with_retry(port, &format!("{CONFIG_MAPS}/before"))?;
    let watch =
        KillOnDrop(curl(port, &format!("{CONFIG_MAPS}?watch=true")).stdout(File::create(&events)?).spawn()?);
    wait_for_watch_event(&events, "before")?;

    for member in &members {
        let mut command = rehearsal::rehearsal_command_for_etcd(Some(member.0.id()), &dir.join("scratch"))?;
        let report = rehearsal::run_and_check_report(
            &mut command,
            0,
            &["on m0, m1, m2", "like etcd's HashKV", "Verdict: READY"],
        )?;
        let trial = RehearsalServer::start(&report, &[])?;
        ensure!(trial.run_read_command("")?.contains("/registry/configmaps/default/before"));
        trial.stop_and_delete()?;
    }
    create_config_map(port, "rehearsed")?;

    members.iter().try_for_each(|member| kill_process(Pid::from_child(&member.0), Signal::TERM))?;
    for member in &mut members {
        until(TIMEOUT, || member.0.try_wait().ok().flatten()).context("etcd does not stop")?;
    }
    let members = start_members(&ServerBinary::kvorum()?, dir, &ports)?;
    (0..3).try_for_each(|number| fs::remove_dir_all(dir.join(format!("m{number}/etcd-backup"))))?;

    create_config_map(port, "after")?;
    wait_for_watch_event(&events, "after")?;
    ensure!(get_with_retry(port, &format!("{CONFIG_MAPS}/before"))? == stored, "an object has changed");
    let list = get_with_retry(port, CONFIG_MAPS)?;
    ensure!(
        ["before", "rehearsed", "after"].iter().all(|name| list.contains(&format!("\"{name}\""))),
        "{list}"
    );
    get_with_retry(port, "/readyz")?;
    ensure!(api_server.0.try_wait()?.is_none(), "kube-apiserver has exited");
    drop((watch, api_server, members));
    Ok(fs::remove_dir_all(dir)?)
}

/// Each member is the leader once, so that the proxy also loses the one that has its watches.
#[test]
#[ignore = "make test-full PART=kubernetes: needs kube-apiserver"]
fn api_server_behind_grpc_proxy_survives_leader_loss() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links())?;
    let proxy = Proxy::start_with_cluster(&mut cluster, ProxyKind::Grpc)?;
    let (port, events) = (free_port()?, cluster.dir().join("events"));
    let mut api_server =
        start_api_server_with_flags(cluster.dir(), &format!("http://{}", proxy.address), &[], port)?;
    get_with_retry(port, "/readyz")?;
    create_config_map(port, "before")?;
    let watch =
        KillOnDrop(curl(port, &format!("{CONFIG_MAPS}?watch=true")).stdout(File::create(&events)?).spawn()?);
    wait_for_watch_event(&events, "before")?;

    for number in 0..3 {
        let id = cluster.member(number).client()?.member_id()?;
        let is_leader = || {
            let leader = cluster.leader()?;
            (leader == number || cluster.member(leader).client().ok()?.move_leader(id).is_ok()).then_some(())
        };
        until(TIMEOUT, is_leader).context("the leadership does not move")?;
        cluster.links().drop_packets(number)?;
        cluster.member(number).pause()?;
        cluster.wait_leader_among(&cluster.other_members(number))?;
        let name = format!("without-{number}");
        create_config_map(port, &name)?;
        wait_for_watch_event(&events, &name)?;
        // No request is repeated here. A list from the cache needs a progress notification from the proxy.
        for count in 0..10 {
            let name = format!("{name}-{count}");
            let body = format!(r#"{{"metadata": {{"name": "{name}"}}}}"#);
            ensure!(
                curl(port, CONFIG_MAPS).args(["-m", "30", "-d", &body]).output()?.status.success(),
                "{name} fails"
            );
            let list = curl(port, CONFIG_MAPS).args(["-m", "30"]).output()?;
            ensure!(String::from_utf8_lossy(&list.stdout).contains(&name), "a list misses {name}: {list:?}");
            wait_for_watch_event(&events, &name)?;
        }
        get_with_retry(port, "/readyz")?;
        cluster.member_mut(number).kill()?;
        cluster.links().heal();
        cluster.restart(number)?;
    }
    let seen = fs::read_to_string(&events)?;
    ensure!(seen.lines().count() == 1 + 3 * 11, "events are missing or repeated: {seen}");
    ensure!(api_server.0.try_wait()?.is_none(), "kube-apiserver has exited");
    drop((watch, api_server, proxy));
    cluster.mark_passed()
}
