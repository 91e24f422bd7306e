//! Changes while members are running: certificates, CAs, CRLs, and switching a cluster from HTTP to HTTPS.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};

use crate::tls::member::{
    TIMEOUT, client_tls_flags, peer_cert_flags, peer_flags, run_curl, run_etcdctl, spawn_cluster,
    start_three_members, wait_healthy,
};
use crate::tls::pki::{KeyType, Pki};
use crate::tls::valid_certificates::standard_pki;

#[test]
#[ignore = "make test-interop: needs cfssl, curl, etcd and OpenSSL"]
fn new_certificates_cas_and_crls_need_no_restart() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    pki.issue_certificate("ca", "leaver", "client", &[""], KeyType::Ecdsa)?;
    pki.issue_certificate("ca", "nobody", "client", &[""], KeyType::Ecdsa)?;
    pki.issue_certificate("other", "newcomer", "client", &[""], KeyType::Ecdsa)?;
    pki.revoke_certificate("nobody")?;
    let members = start_three_members(
        &ServerBinary::kvorum()?,
        &pki,
        &["--client-crl-file", &pki.path_arg("crl.der"), "--peer-crl-file", &pki.path_arg("crl.der")],
    )?;
    let pids: Vec<Option<u32>> = members.iter().map(|member| member.pid()).collect();
    let is_accepted = |name: &str| -> anyhow::Result<bool> {
        Ok(run_curl(&pki, Some(name), &[&format!("{}/version", members[0].https_url())])?.code == 0)
    };
    ensure!(
        is_accepted("client")?
            && is_accepted("leaver")?
            && !is_accepted("newcomer")?
            && !is_accepted("nobody")?
    );

    // Revoke a certificate.
    pki.revoke_certificate("leaver")?;
    ensure!(is_accepted("client")? && !is_accepted("leaver")?);

    // Add a second CA at all members. Clients of both CAs are accepted.
    let both = fs::read_to_string(pki.path("ca.pem"))? + &fs::read_to_string(pki.path("other.pem"))?;
    fs::write(pki.path("both.pem"), both)?;
    pki.replace_file("both.pem", "ca.pem")?;
    ensure!(is_accepted("client")? && is_accepted("newcomer")?);

    // Replace all certificates by ones of the second CA. Until the key is replaced too, they do not match.
    let hosts = ["127.0.0.1", "localhost"];
    pki.issue_certificate("other", "server2", "server", &hosts, KeyType::Rsa)?;
    pki.issue_certificate("other", "peer2", "peer", &hosts, KeyType::Ecdsa)?;
    pki.replace_file("server2.pem", "server.pem")?;
    ensure!(is_accepted("client")?, "the old certificate is not used until the new one is complete");
    members[0].wait_log_line(&["cannot load changed TLS files", "private key does not match public key"])?;
    pki.replace_file("server2-key.pem", "server-key.pem")?;
    pki.replace_file("peer2.pem", "peer.pem")?;
    pki.replace_file("peer2-key.pem", "peer-key.pem")?;
    let only_second =
        ["--cacert", &pki.path_arg("other.pem"), &format!("{}/version", members[0].https_url())];
    ensure!(run_curl(&pki, Some("client"), &only_second)?.code == 0, "the new certificate is not used");
    ensure!(pids == members.iter().map(|member| member.pid()).collect::<Vec<_>>());
    let urls: Vec<String> = members.iter().map(StandaloneServer::https_url).collect();
    let output = run_etcdctl(&pki, EtcdRelease::V3_4, &urls.join(","), &["put", "after", "all"])?;
    ensure!(output == "OK\n", "{output}");
    // New connections between members use the new certificates.
    let mut members = members;
    members[2].terminate()?;
    members[2].spawn()?;
    wait_healthy(&pki, &members[2])?;
    let output = run_etcdctl(
        &pki,
        EtcdRelease::V3_4,
        &members[2].https_url(),
        &["get", "after", "--print-value-only"],
    )?;
    ensure!(output == "all\n", "{output}");
    Ok(())
}

/// The procedure in etcd's documentation: change each member's peer URL with `member update`, and restart it with the
/// new URL. Its client URL changes at the same restart.
#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn cluster_switches_to_https_without_losing_a_write() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let program = ServerBinary::kvorum()?;
    let mut members = Vec::new();
    for name in ["a", "b", "c"] {
        members.push(StandaloneServer::new(&program, name, |client, peer| {
            // All members need certificates from the start, to connect to those that already use HTTPS.
            let mut flags = url_flags("http", client, peer);
            flags.extend(peer_cert_flags(&pki));
            flags
        })?);
    }
    spawn_cluster(&mut members, "http")?;
    for member in &members {
        check_healthy(&pki, member)?;
    }
    let ports: Vec<u16> = members.iter().map(|member| member.client_port).collect();
    let writer = BackgroundWriter::start(&pki, &ports);
    for turn in 0..members.len() {
        writer.wait_more_writes()?;
        let asked = &members[(turn + 1) % 3];
        let endpoint = find_serving_url(&pki, asked)?;
        let list = run_etcdctl(&pki, EtcdRelease::V3_4, &endpoint, &["member", "list"])?;
        let own = format!(", {}, ", members[turn].name);
        let id = list.lines().find(|line| line.contains(&own)).and_then(|line| line.split(',').next());
        let id = id.with_context(|| format!("not in the list: {list}"))?.to_owned();
        let url = format!("--peer-urls=https://127.0.0.1:{}", members[turn].peer_port);
        run_etcdctl(&pki, EtcdRelease::V3_4, &endpoint, &["member", "update", &id, &url])?;
        let member = &mut members[turn];
        member.terminate()?;
        let (client, peer) = (member.client_port, member.peer_port);
        member.flags.extend(client_tls_flags(&pki, client));
        member.flags.extend(peer_flags(&pki, peer));
        member.spawn()?;
        wait_healthy(&pki, member)?;
    }
    writer.wait_more_writes()?;
    let written = writer.stop_and_count_writes();
    let urls: Vec<String> = members.iter().map(StandaloneServer::https_url).collect();
    let list = run_etcdctl(&pki, EtcdRelease::V3_4, &urls.join(","), &["member", "list"])?;
    ensure!(list.matches("https://").count() == 6 && !list.contains("http://"), "{list}");
    for member in &members {
        let got =
            run_curl(&pki, Some("client"), &[&format!("{}/v2/keys/n?quorum=true", member.https_url())])?;
        let value = got.body.split(r#""value":""#).nth(1).and_then(|rest| rest.split('"').next());
        let value: u64 = value.and_then(|value| value.parse().ok()).with_context(|| format!("{got:?}"))?;
        ensure!(value >= written, "{value} exists, but {written} was acknowledged");
    }
    for number in (1..=written).step_by(7) {
        let got = run_curl(
            &pki,
            Some("client"),
            &[&format!("{}/v2/keys/all/{number}?quorum=true", members[1].https_url())],
        )?;
        ensure!(got.body.contains(r#""action":"get""#), "write {number} is lost: {got:?}");
    }
    Ok(())
}

fn url_flags(scheme: &str, client: u16, peer: u16) -> Vec<String> {
    let (client, peer) = (format!("{scheme}://127.0.0.1:{client}"), format!("{scheme}://127.0.0.1:{peer}"));
    let words = [
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
        "--listen-peer-urls",
        &peer,
        "--initial-advertise-peer-urls",
        &peer,
    ];
    words.map(str::to_owned).to_vec()
}

/// The current client URL, with HTTP or HTTPS.
fn find_serving_url(pki: &Pki, member: &StandaloneServer) -> anyhow::Result<String> {
    let serves = |url: &str| {
        run_curl(pki, Some("client"), &[&format!("{url}/health")])
            .is_ok_and(|answer| answer.body.contains("\"true\""))
    };
    let urls = [member.https_url(), member.url()];
    let found = until(TIMEOUT, || urls.iter().find(|url| serves(url)).cloned());
    found.with_context(|| format!("{} is not ready:\n{}", member.name, member.log()))
}

fn check_healthy(pki: &Pki, member: &StandaloneServer) -> anyhow::Result<()> {
    find_serving_url(pki, member).map(drop)
}

/// Writes 1, 2, 3 and so on to any available member. Each write is repeated until it is acknowledged.
struct BackgroundWriter {
    written: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<()>,
}

impl BackgroundWriter {
    fn start(pki: &Pki, ports: &[u16]) -> Self {
        let (written, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (ca, cert, key) =
            (pki.path_arg("ca.pem"), pki.path_arg("client.pem"), pki.path_arg("client-key.pem"));
        let ports = ports.to_vec();
        let (count, ended) = (Arc::clone(&written), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            let mut number = 1;
            let places = ports
                .iter()
                .flat_map(|port| ["https", "http"].map(|scheme| format!("{scheme}://127.0.0.1:{port}")));
            let places: Vec<String> = places.collect();
            for place in places.iter().cycle() {
                if ended.load(Ordering::Relaxed) {
                    return;
                }
                let put = |key_name: &str| {
                    let form = format!("value={number}");
                    let target = format!("{place}/v2/keys/{key_name}");
                    let words = [
                        "-sSf",
                        "-m",
                        "5",
                        "--noproxy",
                        "*",
                        "--cacert",
                        &ca,
                        "--cert",
                        &cert,
                        "--key",
                        &key,
                        "-X",
                        "PUT",
                    ];
                    let output =
                        std::process::Command::new("curl").args(words).args([&target, "-d", &form]).output();
                    output.is_ok_and(|output| output.status.success())
                };
                if put(&format!("all/{number}")) && put("n") {
                    count.store(number, Ordering::Relaxed);
                    number += 1;
                }
            }
        });
        Self { written, stop, thread }
    }

    /// Waits until more writes are acknowledged.
    fn wait_more_writes(&self) -> anyhow::Result<()> {
        let before = self.written.load(Ordering::Relaxed);
        let moved = || (self.written.load(Ordering::Relaxed) > before + 2).then_some(());
        until(TIMEOUT, moved).context("writes are no longer acknowledged")
    }

    fn stop_and_count_writes(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("it does not panic");
        self.written.load(Ordering::Relaxed)
    }
}
