//! Fills a member's memory without a crowd: by one very large list, or by another process in its cgroup.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::kv_client::KvClient;
use serde_json::json;
use tests::client::{lazy_channel, runtime};
use tests::{http1, json, until};

use super::TIMEOUT;
use super::crowd::Crowd;
use super::member::LimitedMember;
use super::mix::{Api, Mix, STEPS, SingleCause};

const VALUE_BYTES: usize = 40_000;

/// The clients of `mix` are bystanders here, so the member must serve them all.
pub(super) fn check(member: &LimitedMember, mix: &Mix, cause: SingleCause) -> anyhow::Result<()> {
    if let SingleCause::List { percent, .. } = cause {
        let value = "v".repeat(VALUE_BYTES);
        (0..mix.limit / 100 * percent / VALUE_BYTES)
            .try_for_each(|number| member.put(Api::Grpc, &format!("list/{number}"), &value))?;
    }
    let mut watchers = Crowd::new(member, mix)?;
    let mut check_watchers = || {
        ensure!(watchers.run_step(STEPS, TIMEOUT)?, "idle watchers are not served");
        Ok(())
    };
    check_watchers()?;
    match cause {
        SingleCause::List { api, .. } => {
            eprintln!("  the list: {:?}", list(member, api).map_err(|error| error.to_string()));
        }
        SingleCause::Neighbour => run_beside_neighbour(member, mix, &mut check_watchers)?,
    }
    check_watchers()
}

/// Returns the size of the response. The member may refuse it.
fn list(member: &LimitedMember, api: Api) -> anyhow::Result<u64> {
    if api == Api::Grpc {
        let mut client =
            KvClient::new(lazy_channel(member.address, TIMEOUT)?).max_decoding_message_size(usize::MAX);
        let range =
            RangeRequest { key: "list/".into(), range_end: "list0".into(), ..RangeRequest::default() };
        return Ok((runtime().block_on(client.range(range))?.get_ref().kvs.len() * VALUE_BYTES) as u64);
    }
    let range = json!({"key": json::base64("list/"), "range_end": json::base64("list0")}).to_string();
    let (mut socket, headers) =
        (TcpStream::connect(member.address)?, [("Connection".to_owned(), "close".to_owned())]);
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(&http1::encode_request("POST", "/v3/kv/range", &headers, Some(range.as_bytes())))?;
    Ok(io::copy(&mut socket, &mut io::sink())?)
}

/// Leaves so little memory during `action` that the member refuses new work, and could close connections.
fn run_beside_neighbour(
    member: &LimitedMember,
    mix: &Mix,
    action: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let left = memory::MemoryPlan::for_limit(Some(mix.limit as u64)).step * 5 / 2;
    let (pid, mut dd) = member.with_cluster(|cluster| {
        (cluster.member(0).pid(), cluster.member(0).machine().command("dd".as_ref()))
    });
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.context("the member is dead")?))?;
    let used_kib: usize = status
        .split_whitespace()
        .skip_while(|word| *word != "RssAnon:")
        .nth(1)
        .context("no RssAnon")?
        .parse()?;
    // It keeps its block for as long as nobody reads it.
    dd.args([
        "if=/dev/zero",
        "count=1",
        "iflag=fullblock",
        &format!("bs={}", mix.limit - (used_kib << 10) - left),
    ]);
    let mut neighbour = dd.stdout(Stdio::piped()).spawn()?;
    let mut output = neighbour.stdout.take().expect("it is piped");
    let result = output.read_exact(&mut [0]).context("the neighbour has ended").and_then(|()| {
        let refusal = until(TIMEOUT, || member.put(Api::Grpc, "large", &"v".repeat(8000)).err());
        action()?;
        ensure!(format!("{refusal:?}").contains("other processes"), "the refusal is {refusal:?}");
        Ok(())
    });
    neighbour.kill()?;
    neighbour.wait()?;
    result
}
