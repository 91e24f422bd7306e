//! Thousands of clients start a TLS handshake and never finish it. Named after GHSA-6vch-q96h-7gc3, where handshakes
//! had no timeout.

use std::net::TcpStream;

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::tls::member::{TIMEOUT, run_curl, run_etcdctl, start_three_members};
use crate::tls::pki::Pki;
use crate::tls::valid_certificates::standard_pki;

/// More than the member's limit of concurrent handshakes, and less than the number of files that a process may open.
const HALF_OPEN: usize = 3000;

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn ghsa_6vch_q96h_7gc3_half_open_handshakes_block_no_client() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    // The members inherit this limit.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })?;
    let members = start_three_members(&ServerBinary::kvorum()?, &pki, &[])?;
    let target = &members[0];
    let terms = |member: &StandaloneServer| -> anyhow::Result<String> {
        let body = run_curl(
            &pki,
            Some("client"),
            &["-X", "POST", &format!("{}/v3/maintenance/status", member.https_url()), "-d", "{}"],
        )?
        .body;
        let term = body.split(r#""raftTerm":""#).nth(1).and_then(|rest| rest.split('"').next());
        term.map(str::to_owned).with_context(|| body.clone())
    };
    let before = terms(target)?;
    let mut open = Vec::new();
    for port in [target.client_port, target.peer_port] {
        for _ in 0..HALF_OPEN / 2 {
            open.push(TcpStream::connect(("127.0.0.1", port)).context("a half-open connection")?);
        }
    }
    for _ in 0..HALF_OPEN / 2 {
        open.push(TcpStream::connect(("127.0.0.1", target.client_port)).context("a half-open connection")?);
    }
    for _ in 0..5 {
        let answer =
            run_curl(&pki, Some("client"), &[&format!("{}/v2/keys/x?quorum=true", target.https_url())])?;
        ensure!(answer.code == 0, "{answer:?}");
    }
    run_etcdctl(&pki, EtcdRelease::V3_4, &target.https_url(), &["put", "under", "fire"])?;
    ensure!(terms(target)? == before, "there was an election");
    let counted = |outcome: &str| {
        let family = format!(r#"kvorum_tls_handshakes_total{{listener="client",outcome="{outcome}"}}"#);
        let metrics = scrape_metrics(&pki, target).unwrap_or_default();
        let value = metrics.lines().find_map(|line| line.strip_prefix(&family)?.trim().parse::<f64>().ok());
        value.unwrap_or_default() as usize
    };
    // The requests were served because other handshakes were evicted, and not because the handshakes timed out.
    let crowded = || (counted("crowded") >= HALF_OPEN - 2048 - 100).then_some(());
    ensure!(until(TIMEOUT, crowded).is_some(), "only {} were closed to make room", counted("crowded"));
    // The remaining ones are closed when they time out.
    let over = || (counted("late") > 1000).then_some(());
    ensure!(until(TIMEOUT, over).is_some(), "only {} timed out", counted("late"));
    let lines = target.log().matches("rejected connection").count();
    ensure!(lines < 1000, "{lines} log lines about rejected connections");
    Ok(())
}

fn scrape_metrics(pki: &Pki, member: &StandaloneServer) -> anyhow::Result<String> {
    Ok(run_curl(pki, Some("client"), &[&format!("{}/metrics", member.https_url())])?.body)
}
