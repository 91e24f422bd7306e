//! Changes while members are running: certificates, CAs, CRLs, and switching a cluster from HTTP to HTTPS.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use ::tests::{Node, Program, Release, until};
use anyhow::{Context, ensure};

use crate::tls::member::{
    TIMEOUT, client_flags, curl, etcdctl, peer_files, peer_flags, spawn_cluster, start_three, wait_healthy,
};
use crate::tls::pki::{KeyType, Pki};
use crate::tls::serving::standard_pki;

#[test]
fn new_certificates_cas_and_crls_need_no_restart() -> anyhow::Result<()> {
    let shop = standard_pki()?;
    shop.sign("ca", "leaver", "client", &[""], KeyType::Ecdsa)?;
    shop.sign("ca", "nobody", "client", &[""], KeyType::Ecdsa)?;
    shop.sign("other", "newcomer", "client", &[""], KeyType::Ecdsa)?;
    shop.revoke("nobody")?;
    let members = start_three(
        &Program::kvorum()?,
        &shop,
        &["--client-crl-file", &shop.arg("crl.der"), "--peer-crl-file", &shop.arg("crl.der")],
    )?;
    let pids: Vec<Option<u32>> = members.iter().map(|member| member.pid()).collect();
    let comes_in = |name: &str| -> anyhow::Result<bool> {
        Ok(curl(&shop, Some(name), &[&format!("{}/version", members[0].https_url())])?.code == 0)
    };
    ensure!(comes_in("client")? && comes_in("leaver")? && !comes_in("newcomer")? && !comes_in("nobody")?);

    // Revoke a certificate.
    shop.revoke("leaver")?;
    ensure!(comes_in("client")? && !comes_in("leaver")?);

    // Add a second CA at all members. Clients of both CAs are accepted.
    let both = fs::read_to_string(shop.path("ca.pem"))? + &fs::read_to_string(shop.path("other.pem"))?;
    fs::write(shop.path("both.pem"), both)?;
    shop.replace("both.pem", "ca.pem")?;
    ensure!(comes_in("client")? && comes_in("newcomer")?);

    // Replace all certificates by ones of the second CA. Until the key is replaced too, they do not match.
    let hosts = ["127.0.0.1", "localhost"];
    shop.sign("other", "server2", "server", &hosts, KeyType::Rsa)?;
    shop.sign("other", "peer2", "peer", &hosts, KeyType::Ecdsa)?;
    shop.replace("server2.pem", "server.pem")?;
    ensure!(comes_in("client")?, "the old certificate is not used until the new one is complete");
    members[0].wait_log_line(&["cannot load changed TLS files", "private key does not match public key"])?;
    shop.replace("server2-key.pem", "server-key.pem")?;
    shop.replace("peer2.pem", "peer.pem")?;
    shop.replace("peer2-key.pem", "peer-key.pem")?;
    let only_second = ["--cacert", &shop.arg("other.pem"), &format!("{}/version", members[0].https_url())];
    ensure!(curl(&shop, Some("client"), &only_second)?.code == 0, "the new certificate is not used");
    ensure!(pids == members.iter().map(|member| member.pid()).collect::<Vec<_>>());
    let urls: Vec<String> = members.iter().map(Node::https_url).collect();
    let said = etcdctl(&shop, Release::V3_4, &urls.join(","), &["put", "after", "all"])?;
    ensure!(said == "OK\n", "{said}");
    // New connections between members use the new certificates.
    let mut members = members;
    members[2].terminate()?;
    members[2].spawn()?;
    wait_healthy(&shop, &members[2])?;
    let said =
        etcdctl(&shop, Release::V3_4, &members[2].https_url(), &["get", "after", "--print-value-only"])?;
    ensure!(said == "all\n", "{said}");
    Ok(())
}

/// The procedure in etcd's documentation: change each member's peer URL with `member update`, and restart it with the
/// new URL. Its client URL changes at the same restart.
#[test]
fn cluster_switches_to_https_without_losing_a_write() -> anyhow::Result<()> {
    let shop = standard_pki()?;
    let program = Program::kvorum()?;
    let mut members = Vec::new();
    for name in ["a", "b", "c"] {
        members.push(Node::new(&program, name, |client, peer| {
            // All members need certificates from the start, to connect to those that already use HTTPS.
            let mut flags = urls("http", client, peer);
            flags.extend(peer_files(&shop));
            flags
        })?);
    }
    spawn_cluster(&mut members, "http")?;
    for member in &members {
        healthy(&shop, member)?;
    }
    let ports: Vec<u16> = members.iter().map(|member| member.client_port).collect();
    let writer = Writer::start(&shop, &ports);
    for turn in 0..members.len() {
        writer.wait_more()?;
        let asked = &members[(turn + 1) % 3];
        let endpoint = working_url(&shop, asked)?;
        let list = etcdctl(&shop, Release::V3_4, &endpoint, &["member", "list"])?;
        let own = format!(", {}, ", members[turn].name);
        let id = list.lines().find(|line| line.contains(&own)).and_then(|line| line.split(',').next());
        let id = id.with_context(|| format!("not in the list: {list}"))?.to_owned();
        let url = format!("--peer-urls=https://127.0.0.1:{}", members[turn].peer_port);
        etcdctl(&shop, Release::V3_4, &endpoint, &["member", "update", &id, &url])?;
        let member = &mut members[turn];
        member.terminate()?;
        let (client, peer) = (member.client_port, member.peer_port);
        member.flags.extend(client_flags(&shop, client));
        member.flags.extend(peer_flags(&shop, peer));
        member.spawn()?;
        wait_healthy(&shop, member)?;
    }
    writer.wait_more()?;
    let written = writer.finish();
    let urls: Vec<String> = members.iter().map(Node::https_url).collect();
    let list = etcdctl(&shop, Release::V3_4, &urls.join(","), &["member", "list"])?;
    ensure!(list.matches("https://").count() == 6 && !list.contains("http://"), "{list}");
    for member in &members {
        let got = curl(&shop, Some("client"), &[&format!("{}/v2/keys/n?quorum=true", member.https_url())])?;
        let value = got.body.split(r#""value":""#).nth(1).and_then(|rest| rest.split('"').next());
        let value: u64 = value.and_then(|value| value.parse().ok()).with_context(|| format!("{got:?}"))?;
        ensure!(value >= written, "{value} exists, but {written} was acknowledged");
    }
    for number in (1..=written).step_by(7) {
        let got = curl(
            &shop,
            Some("client"),
            &[&format!("{}/v2/keys/all/{number}?quorum=true", members[1].https_url())],
        )?;
        ensure!(got.body.contains(r#""action":"get""#), "write {number} is lost: {got:?}");
    }
    Ok(())
}

fn urls(scheme: &str, client: u16, peer: u16) -> Vec<String> {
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
fn working_url(shop: &Pki, member: &Node) -> anyhow::Result<String> {
    let serves = |url: &str| {
        curl(shop, Some("client"), &[&format!("{url}/health")])
            .is_ok_and(|answer| answer.body.contains("\"true\""))
    };
    let urls = [member.https_url(), member.url()];
    let found = until(TIMEOUT, || urls.iter().find(|url| serves(url)).cloned());
    found.with_context(|| format!("{} is not ready:\n{}", member.name, member.log()))
}

fn healthy(shop: &Pki, member: &Node) -> anyhow::Result<()> {
    working_url(shop, member).map(drop)
}

/// Writes 1, 2, 3 and so on to any available member. Each write is repeated until it is acknowledged.
struct Writer {
    written: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<()>,
}

impl Writer {
    fn start(shop: &Pki, ports: &[u16]) -> Self {
        let (written, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (ca, cert, key) = (shop.arg("ca.pem"), shop.arg("client.pem"), shop.arg("client-key.pem"));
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
    fn wait_more(&self) -> anyhow::Result<()> {
        let before = self.written.load(Ordering::Relaxed);
        let moved = || (self.written.load(Ordering::Relaxed) > before + 2).then_some(());
        until(TIMEOUT, moved).context("writes are no longer acknowledged")
    }

    fn finish(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("it does not panic");
        self.written.load(Ordering::Relaxed)
    }
}
