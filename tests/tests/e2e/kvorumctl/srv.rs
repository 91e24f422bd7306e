//! Endpoints from DNS: a small DNS server in this test answers queries for SRV records, and kvorumctl and both
//! versions of etcdctl use them to find the member.
//!
//! The DNS server uses port 53 of a loopback address. Each program gets its own `/etc/resolv.conf` in a mount
//! namespace. Both need root.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread;

use ::tests::Release;
use ::tests::etcdctl::kvorumctl_path as kvorumctl;
use anyhow::{Context, ensure};

use crate::kvorumctl::{TestMember, stderr, stdout};

/// The domain with SRV records.
const DOMAIN: &str = "srv.test";
/// The member's host name in that domain.
const HOST: &str = "member";
/// Replaces `/etc/resolv.conf` for one command. The arguments are the file and the command.
const WITH_RESOLVER: &str = "mount --bind \"$1\" /etc/resolv.conf && shift && exec \"$@\"";
/// Maximum size of a query in bytes.
const QUESTION_BYTES_MAX: usize = 1500;

/// Encodes a domain name.
fn wire(name: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for label in name.split('.') {
        bytes.push(label.len() as u8);
        bytes.extend(label.bytes());
    }
    bytes.push(0);
    bytes
}

/// The response to a query: the services of the domain are at `port` of one host, which is 127.0.0.1. All other names
/// do not exist.
fn answer(question: &[u8], port: u16) -> Vec<u8> {
    const FOUND: [u8; 2] = [0x81, 0x80];
    const NO_SUCH_NAME: [u8; 2] = [0x81, 0x83];
    let name_end = question.iter().skip(12).position(|byte| *byte == 0).map_or(question.len(), |at| 13 + at);
    let name = question.get(12..name_end).unwrap_or_default().to_ascii_lowercase();
    let kind = question.get(name_end..name_end + 2).unwrap_or_default();
    let is = |known: &str| wire(&format!("{known}.{DOMAIN}")) == name;
    let (code, record) = match kind {
        [0, 33] if is("_etcd-client._tcp") || is("_etcd-client-old._tcp") => {
            // Priority, weight, port and host.
            (FOUND, Some([&[0; 4][..], &port.to_be_bytes(), &wire(&format!("{HOST}.{DOMAIN}"))].concat()))
        }
        [0, 1] if is(HOST) => (FOUND, Some(vec![127, 0, 0, 1])),
        _ if is(HOST) => (FOUND, None),
        _ => (NO_SUCH_NAME, None),
    };
    let mut answer = question.get(..2).unwrap_or_default().to_vec();
    answer.extend(code);
    answer.extend([0, 1, 0, u8::from(record.is_some()), 0, 0, 0, 0]);
    answer.extend(question.get(12..name_end + 4).unwrap_or_default());
    if let Some(record) = record {
        // The name from the query, type, class IN, a TTL of one minute, and the length.
        answer.extend([&[0xc0, 12], kind, &[0, 1, 0, 0, 0, 60, 0, record.len() as u8]].concat());
        answer.extend(record);
    }
    answer
}

/// Runs a command that uses the DNS server in this file.
fn run(resolver: &Path, program: &Path, words: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", WITH_RESOLVER, "sh"]).arg(resolver).arg(program).args(words);
    command.env("ETCDCTL_API", "3").stdin(Stdio::null()).output().context("run unshare")
}

#[test]
fn discovery_srv_finds_the_member_needs_root() -> anyhow::Result<()> {
    // An address that parallel tests do not use.
    let [.., high, low] = std::process::id().to_be_bytes();
    let address = format!("127.53.{high}.{low}");
    let folder = tempfile::tempdir()?;
    let resolver = folder.path().join("resolv.conf");
    fs::write(&resolver, format!("nameserver {address}\noptions timeout:10 attempts:6\n"))?;
    let socket = UdpSocket::bind((address.as_str(), 53)).context("this test needs root, for port 53")?;
    let mounted = run(&resolver, Path::new("true"), &[])?;
    ensure!(mounted.status.success(), "this test needs root, for a mount namespace: {mounted:?}");
    let member = TestMember::start()?;
    let port = member.url().rsplit(':').next().context("a port")?.parse()?;
    // Runs until the test program exits.
    thread::spawn(move || {
        let mut question = [0; QUESTION_BYTES_MAX];
        while let Ok((length, from)) = socket.recv_from(&mut question) {
            let reply = answer(question.get(..length).unwrap_or_default(), port);
            // An error is ignored: clients repeat their queries.
            drop(socket.send_to(&reply, from));
        }
    });
    member.client()?.put("found", "by srv")?;
    let tools = [kvorumctl()?, Release::V3_4.program("etcdctl")?, Release::V3_5.program("etcdctl")?];
    for tool in tools {
        let name = tool.display();
        for flags in [&["--discovery-srv", DOMAIN][..], &["-d", DOMAIN, "--discovery-srv-name=old"]] {
            let said = run(
                &resolver,
                &tool,
                &[&["--command-timeout=60s", "get", "found", "--print-value-only"], flags].concat(),
            )?;
            ensure!(said.status.success() && stdout(&said) == "by srv\n", "{name} {flags:?}: {said:?}");
        }
        let nobody = run(&resolver, &tool, &["-d", "nobody.test", "get", "found"])?;
        ensure!(!nobody.status.success() && nobody.stdout.is_empty(), "{name}: {nobody:?}");
        ensure!(stderr(&nobody).contains("_etcd-client"), "{nobody:?}");
    }
    member.finish()
}
