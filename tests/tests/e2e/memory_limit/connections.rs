//! Many waiting clients fit a small member, and leave room for the others.

use std::net::SocketAddr;

use ::tests::http1::{LineStream, encode_request, send_on_new_connection};
use ::tests::v2::V2Client;
use ::tests::{ServerBinary, StandaloneServer};
use anyhow::{Context as _, ensure};

use super::{TIMEOUT, wrap_kvorum};

/// Opens v2 waits until one is refused. Then all of them get two large events, which they read only afterwards.
pub(super) fn check_waits_up_to_the_limit(
    address: SocketAddr,
    least: usize,
    cause: &str,
) -> anyhow::Result<()> {
    let (request, mut waits) =
        (encode_request("GET", "/v2/keys/key?wait=true&stream=true", &[], None), Vec::new());
    let (text, refusal) = loop {
        let mut wait = LineStream::open(address, &request, TIMEOUT)?;
        wait.read_head()?;
        if wait.reply.as_ref().is_some_and(|reply| reply.status != 200) {
            break (wait.receive()?.unwrap_or_default(), wait.reply.context("a reply")?);
        }
        waits.push(wait);
    };
    ensure!(refusal.status == 503 && waits.len() >= least, "{} after {} waits", refusal.status, waits.len());
    ensure!(text.contains(cause), "{text}");
    let _other_clients =
        (0..100).map(|_| std::net::TcpStream::connect(address)).collect::<Result<Vec<_>, _>>()?;
    assert_eq!(
        send_on_new_connection(address, &encode_request("GET", "/readyz", &[], None), TIMEOUT)?.status,
        200
    );
    let value = "v".repeat(10_000);
    for _ in 0..2 {
        ensure!(
            V2Client::new(&[address], TIMEOUT).request("PUT", "/key", &[("value", &value)])?.status < 300
        );
    }
    for wait in &mut waits {
        for _ in 0..2 {
            ensure!(wait.receive()?.is_some_and(|line| line.contains(&value)));
        }
    }
    Ok(())
}

#[test]
fn waits_are_refused_before_they_take_the_last_connections() -> anyhow::Result<()> {
    // That allows 512 connections.
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=16MiB"])?;
    check_waits_up_to_the_limit(server.address(), 300, "memory limit")
}

#[test]
fn waits_get_nearly_all_connections_that_the_file_limit_allows() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let program = wrap_kvorum(dir.path(), "ulimit -n 1024 && exec")?;
    for flags in [&[][..], &["--memory-limit=128MiB"]] {
        let server = StandaloneServer::start(&program, flags)?;
        check_waits_up_to_the_limit(server.address(), 450, "limit of open files")?;
        server.wait_log_line(&["new waits", "limit of open files"])?;
    }
    Ok(())
}
