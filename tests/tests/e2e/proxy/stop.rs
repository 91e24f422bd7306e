//! A stop of a member or a proxy, while a response is on its way over a slow link.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use ::tests::{Client, ServerBinary, StandaloneServer, etcdctl, free_port, http1, until};
use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

use super::{ChildProcess, Proxy, ProxyKind, TIMEOUT, peer_url};

const VALUE_BYTES: usize = 900_000;
/// The link takes so many bytes at a time, and buffers about twice as many.
const PACKET_BYTES: usize = 16 << 10;
const PACKET_TIME: Duration = Duration::from_millis(10);
/// What a server logs if its stop has taken all of its time.
const LATE_STOP: &str = "did not finish in time";

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Grpc,
    Json,
    V2,
}

/// A member with a large value in each keyspace, and perhaps a proxy before it. The one that clients call is stopped.
struct Servers {
    member: StandaloneServer,
    proxy: Option<Proxy>,
    address: SocketAddr,
    scheme: &'static str,
    certificates: TempDir,
}

impl Servers {
    fn start(kind: Option<ProxyKind>, has_tls: bool) -> anyhow::Result<Self> {
        let certificates = tempfile::tempdir()?;
        let dir = certificates.path().join("tls").display().to_string();
        etcdctl::kvorumctl(&["tls", "init", "--dir", &dir, "--hosts", "127.0.0.1"])?;
        let files = [format!("--cert-file={dir}/server.pem"), format!("--key-file={dir}/server-key.pem")];
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let (secure, secure_proxy) = (loopback(free_port()?), loopback(free_port()?));
        let mut member = StandaloneServer::new(&ServerBinary::kvorum()?, "default", |client, peer| {
            let (client, peer) = (format!("http://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
            let urls = [
                format!("--listen-client-urls={client},https://{secure}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster=default={peer}"),
            ];
            [&urls[..], &files].concat()
        })?;
        member.restart()?;
        let value = "v".repeat(VALUE_BYTES);
        Client::with_timeout(member.address(), TIMEOUT)?.put("k", &value)?;
        let put = http1::encode_request("PUT", "/v2/keys/k", &[], Some(format!("value={value}").as_bytes()));
        ensure!(http1::send_on_new_connection(member.address(), &put, TIMEOUT)?.status == 201);

        let listen = format!("--listen-client-urls=https://{secure_proxy}");
        let flags = [&*files[0], &files[1], &listen];
        let proxy = match (kind, has_tls) {
            (None, _) => None,
            (Some(kind), false) => Some(Proxy::start_for_node(kind, &member, &[])?),
            (Some(kind @ ProxyKind::Gateway), true) => Some(Proxy::start(kind, &[secure.to_string()], &[])?),
            (Some(kind @ ProxyKind::Grpc), true) => Some(Proxy::start_for_node(kind, &member, &flags[..2])?),
            (Some(kind @ ProxyKind::V2), true) => {
                Some(Proxy { address: secure_proxy, ..Proxy::start(kind, &[peer_url(&member)], &flags)? })
            }
        };
        let direct = if has_tls { secure } else { member.address() };
        let address = proxy.as_ref().map_or(direct, |proxy| proxy.address);
        Ok(Self { member, proxy, address, scheme: if has_tls { "https" } else { "http" }, certificates })
    }

    /// Starts the usual client of `protocol` for the server at `address`, with these words after its options.
    fn start_client(
        &self,
        protocol: Protocol,
        address: SocketAddr,
        words: &[&str],
    ) -> anyhow::Result<ChildProcess> {
        let url = format!("{}://{address}", self.scheme);
        let mut command = match protocol {
            Protocol::Grpc => etcdctl::kvorumctl_command()?,
            Protocol::Json | Protocol::V2 => Command::new("curl"),
        };
        if self.scheme == "https" {
            command.arg("--cacert").arg(self.certificates.path().join("tls/ca.pem"));
        }
        match protocol {
            Protocol::Grpc => command.args(["--endpoints", &url, "--command-timeout=20s"]).args(words),
            Protocol::Json | Protocol::V2 => {
                command.args(["-sSiN", "--max-time", "20", &format!("{url}{}", words[0])]).args(&words[1..])
            }
        };
        ChildProcess::start(&mut command)
    }

    /// Returns when the process has ended, with its log.
    fn stop(&mut self) -> anyhow::Result<String> {
        let Some(Proxy { process, .. }) = &mut self.proxy else {
            self.member.terminate()?;
            return Ok(self.member.log());
        };
        kill_process(Pid::from_child(&process.child.0), Signal::TERM)?;
        process.child.0.wait()?;
        Ok(process.output())
    }
}

/// Relays connections to `server`, and its responses slowly. Returns its address, and the count of the bytes that it has passed on.
fn start_slow_link(server: SocketAddr) -> anyhow::Result<(SocketAddr, Arc<AtomicUsize>)> {
    let (listener, passed) = (TcpListener::bind("127.0.0.1:0")?, Arc::new(AtomicUsize::new(0)));
    let link = (listener.local_addr()?, Arc::clone(&passed));
    thread::spawn(move || -> io::Result<()> {
        let (mut client, _) = listener.accept()?;
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_recv_buffer_size(PACKET_BYTES)?;
        socket.set_tcp_mss(1400)?;
        socket.connect(&server.into())?;
        let mut server = TcpStream::from(socket);
        let (mut from_client, mut to_server) = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || {
            drop(io::copy(&mut from_client, &mut to_server));
            to_server.shutdown(Shutdown::Write)
        });
        let mut packet = vec![0; PACKET_BYTES];
        while let Ok(length @ 1..) = server.read(&mut packet) {
            passed.fetch_add(length, Ordering::Relaxed);
            client.write_all(&packet[..length])?;
            // Reason to sleep: this simulates the rate of the link.
            thread::sleep(PACKET_TIME * length as u32 / PACKET_BYTES as u32);
        }
        client.shutdown(Shutdown::Both)
    });
    Ok(link)
}

/// The end of a container discards what its kernel has not sent, so the process has to stay until the response has left.
fn check_response_arrives(kind: Option<ProxyKind>, protocol: Protocol, has_tls: bool) -> anyhow::Result<()> {
    let mut servers = Servers::start(kind, has_tls)?;
    let (link, passed) = start_slow_link(servers.address)?;
    let (words, value): (&[&str], _) = match protocol {
        Protocol::Grpc => (&["get", "k"], "v".repeat(VALUE_BYTES)),
        Protocol::Json => (&["/v3/kv/range", "-d", r#"{"key":"aw=="}"#], "dnZ2".repeat(VALUE_BYTES / 3)),
        Protocol::V2 => (&["/v2/keys/k"], "v".repeat(VALUE_BYTES)),
    };
    let mut client = servers.start_client(protocol, link, words)?;
    until(TIMEOUT, || (passed.load(Ordering::Relaxed) > 2 * PACKET_BYTES).then_some(()))
        .with_context(|| format!("no response has begun: {}", client.output()))?;
    let log = servers.stop()?;
    let passed_at_exit = passed.load(Ordering::Relaxed);
    let (status, output) = (client.child.0.wait()?, client.output());
    ensure!(
        status.success() && output.contains(&value),
        "{status}, with {} bytes: {output:.200}",
        output.len()
    );
    ensure!(passed_at_exit + 4 * PACKET_BYTES > value.len(), "it has exited after {passed_at_exit} bytes");
    ensure!(!log.contains(LATE_STOP), "{log}");
    Ok(())
}

fn check_watch_and_idle_client_do_not_delay(
    kind: Option<ProxyKind>,
    protocol: Protocol,
    has_tls: bool,
) -> anyhow::Result<()> {
    let mut servers = Servers::start(kind, has_tls)?;
    let _silent = TcpStream::connect(servers.address)?;
    let (words, begun): (&[&str], _) = match protocol {
        Protocol::Grpc => (&["watch", "k", "--rev=1"], "PUT"),
        Protocol::Json => (&["/v3/watch", "-d", r#"{"create_request":{"key":"aw=="}}"#], "created"),
        Protocol::V2 => (&["/v2/keys/k?wait=true&stream=true&waitIndex=1"], "action"),
    };
    let watcher = servers.start_client(protocol, servers.address, words)?;
    watcher.wait_for_output(begun)?;
    let log = servers.stop()?;
    ensure!(!log.contains(LATE_STOP), "{log}");
    Ok(())
}

fn check_stop(kind: Option<ProxyKind>, protocols: &[Protocol]) -> anyhow::Result<()> {
    for (protocol, has_tls) in protocols.iter().flat_map(|protocol| [(*protocol, false), (*protocol, true)]) {
        check_response_arrives(kind, protocol, has_tls)
            .and_then(|()| check_watch_and_idle_client_do_not_delay(kind, protocol, has_tls))
            .with_context(|| format!("{protocol:?}, TLS: {has_tls}"))?;
    }
    Ok(())
}

#[test]
fn member_waits_for_responses_but_not_for_watches() -> anyhow::Result<()> {
    check_stop(None, &[Protocol::Grpc, Protocol::Json, Protocol::V2])
}

#[test]
fn gateway_waits_for_responses_but_not_for_watches() -> anyhow::Result<()> {
    check_stop(Some(ProxyKind::Gateway), &[Protocol::Grpc, Protocol::Json, Protocol::V2])
}

#[test]
fn grpc_proxy_waits_for_responses_but_not_for_watches() -> anyhow::Result<()> {
    check_stop(Some(ProxyKind::Grpc), &[Protocol::Grpc])
}

#[test]
fn v2_proxy_waits_for_responses_but_not_for_watches() -> anyhow::Result<()> {
    check_stop(Some(ProxyKind::V2), &[Protocol::Json, Protocol::V2])
}
