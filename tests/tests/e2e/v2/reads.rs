//! What reads and waits give at a member that lags or is cut off, and during an election.

use std::thread;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::etcdctl::kvorumctl_command;
use ::tests::http1::{self, LineStream};
use ::tests::metrics::metric_sum;
use ::tests::v2::{V2Client, basic_auth};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};

const TIMEOUT: Duration = Duration::from_secs(30);

fn start(election_ms: u64, flags: &[&str]) -> anyhow::Result<(Cluster, usize, usize)> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links().with_timing(50, election_ms);
    let mut cluster = Cluster::start(&config.with_flags(flags))?;
    let leader = cluster.wait_leader()?;
    let follower = cluster.other_members(leader)[0];
    Ok((cluster, leader, follower))
}

fn client(cluster: &Cluster, member: usize) -> V2Client {
    V2Client::new(&[cluster.member(member).address()], TIMEOUT)
}

fn open_wait(cluster: &Cluster, member: usize, options: &str) -> anyhow::Result<LineStream> {
    let request = http1::encode_request("GET", &format!("/v2/keys/primary?wait=true{options}"), &[], None);
    let mut wait = LineStream::open(cluster.member(member).address(), &request, TIMEOUT)?;
    wait.read_head()?;
    Ok(wait)
}

#[test]
fn member_that_is_cut_off_ends_waits_and_answers_only_local_reads() -> anyhow::Result<()> {
    for flags in [&[][..], &["--v2-bridge-prefix=/v2/"]] {
        let (mut cluster, _, lonely) = start(500, flags)?;
        let (others, mut stale) = (cluster.other_members(lonely), client(&cluster, lonely));
        stale.request_with_retry("PUT", "/primary", &[("value", "old")])?;
        let waits = [open_wait(&cluster, lonely, "")?, open_wait(&cluster, lonely, "&stream=true")?];
        cluster.links().partition(&[lonely], &others, LinkState::Silent);
        client(&cluster, others[0]).request_with_retry("PUT", "/primary", &[("value", "new")])?;

        for mut wait in waits {
            let end = wait.receive().err().context("the wait ends like a complete one")?;
            ensure!(
                !matches!(end.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut),
                "{end}"
            );
        }
        let refused = stale.request("GET", "/primary?wait=true", &[])?;
        ensure!(refused.status == 500 && refused.body["cause"] == "etcdserver: no leader", "{refused:?}");
        assert_eq!(stale.request("GET", "/primary?quorum=false", &[])?.node("value"), "old");
        assert_eq!(stale.request("GET", "/primary", &[])?.error_code(), 300);
        for (words, expected) in [
            ("get --quorum=false /primary", Some("old\n")),
            ("ls --quorum=false /", Some("/primary\n")),
            ("--no-sync get /primary", None),
        ] {
            let mut command = kvorumctl_command()?;
            command.env("ETCDCTL_API", "2").args([
                "--timeout=30s",
                "--endpoints",
                &cluster.member(lonely).setup.client_url(),
            ]);
            let done = command.args(words.split(' ')).output()?;
            ensure!(
                done.status.success().then_some(&done.stdout[..]) == expected.map(str::as_bytes),
                "{words}: {done:?}"
            );
        }

        cluster.links().heal();
        cluster.wait_ready()?;
        assert_eq!(stale.request_with_retry("GET", "/primary", &[])?.node("value"), "new");
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn election_ends_no_wait() -> anyhow::Result<()> {
    let (mut cluster, leader, _) = start(3000, &[])?;
    let others = cluster.other_members(leader);
    let waits = [open_wait(&cluster, others[0], "")?, open_wait(&cluster, others[1], "")?];
    cluster.member_mut(leader).kill()?;
    let next = cluster.wait_leader_among(&others)?;
    client(&cluster, next).request_with_retry("PUT", "/primary", &[("value", "elected")])?;
    for mut wait in waits {
        ensure!(wait.receive()?.is_some_and(|event| event.contains("elected")));
    }
    cluster.restart(leader)?;
    cluster.mark_passed()
}

/// Makes a request while the leader's messages do not reach `follower`, and lets them pass once it has arrived there.
fn read_while_lagging(
    cluster: &Cluster,
    follower: usize,
    request: &[u8],
    method: &str,
) -> anyhow::Result<http1::Reply> {
    let address = cluster.member(follower).address();
    let received = || metric_sum(address, "etcd_http_received_total", method).unwrap_or(0.0);
    let before = received();
    thread::scope(|scope| {
        let reply = scope.spawn(|| http1::send_on_new_connection(address, request, TIMEOUT));
        let arrived = until(TIMEOUT, || (received() > before).then_some(()));
        cluster.links().heal();
        arrived.context("the read does not arrive")?;
        Ok(reply.join().expect("no panic")?)
    })
}

#[test]
fn plain_read_at_a_lagging_member_sees_the_last_write_and_the_last_permission() -> anyhow::Result<()> {
    let (cluster, leader, follower) = start(3000, &[])?;
    let hold_back = || cluster.links().set_link_state(leader, follower, LinkState::Silent);
    let mut writer = client(&cluster, leader).with_user("root:pw");
    for method in ["GET", "HEAD"] {
        hold_back();
        writer.request("PUT", &format!("/{method}"), &[("value", "1")])?;
        let read = http1::encode_request(method, &format!("/v2/keys/{method}"), &[], None);
        assert_eq!(read_while_lagging(&cluster, follower, &read, method)?.status, 200, "{method}");
    }

    let change_users = |method: &str, path: &str, body: &str| {
        let request = http1::encode_request(
            method,
            &format!("/v2/auth/{path}"),
            &basic_auth("root:pw"),
            Some(body.as_bytes()),
        );
        let reply = http1::send_on_new_connection(cluster.member(leader).address(), &request, TIMEOUT)?;
        ensure!(reply.status < 300, "{path}: {}", reply.body_text());
        Ok(())
    };
    change_users("PUT", "users/root", r#"{"user":"root","password":"pw"}"#)?;
    hold_back();
    change_users("PUT", "enable", "")?;
    assert_eq!(writer.request("PUT", "/secret", &[("value", "1")])?.status, 201);
    let read = http1::encode_request("GET", "/v2/keys/secret", &[], None);
    assert_eq!(read_while_lagging(&cluster, follower, &read, "GET")?.status, 401);
    cluster.mark_passed()
}

/// A member that is alone asks nobody before a read. That must end with the addition of a voter, which may answer other clients.
#[test]
fn single_member_needs_a_quorum_for_reads_once_a_voter_is_added() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_timing(50, 500))?;
    let (v3, mut v2) = (cluster.member(0).client()?, client(&cluster, 0));
    v3.put("key", "v3")?;
    v2.request("PUT", "/key", &[("value", "v2")])?;
    assert_eq!(v3.get("key")?.as_deref(), Some("v3"));
    assert_eq!(v2.request("GET", "/key", &[])?.node("value"), "v2");

    let peer_url = format!("--peer-urls=http://127.0.0.1:{}", ::tests::free_port()?);
    cluster.etcdctl(&[0], &["member", "add", "absent", &peer_url])?;
    let read = v3.spawn_get("key");
    assert_eq!(v2.request("GET", "/key", &[])?.error_code(), 300);
    ensure!(::tests::client::runtime().block_on(read)?.is_err());
    assert_eq!(v3.get_serializable("key")?.as_deref(), Some("v3"));
    assert_eq!(v2.request("GET", "/key?quorum=false", &[])?.node("value"), "v2");
    cluster.mark_passed()
}
