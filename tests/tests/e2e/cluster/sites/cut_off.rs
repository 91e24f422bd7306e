//! A standby that cannot follow the active site, or whose members cannot reach each other.

use std::net::TcpListener;

use ::tests::cluster::sites::{self, WEST};
use ::tests::cluster::{LinkState, Member};
use ::tests::etcdctl::kvorumctl;
use ::tests::files::copy_dir;
use ::tests::http1::{Reply, encode_request, send_on_new_connection};
use ::tests::until;
use anyhow::{Context as _, ensure};

use super::{TIMEOUT, config, expect_refusal, switch_over};
use crate::cluster::startup::{expect_log, expect_value, write};
use crate::recovery::recover;

fn send(member: &Member, agent: &str, method: &str, target: &str, body: &str) -> std::io::Result<Reply> {
    let headers = [("User-Agent".to_owned(), agent.to_owned())];
    send_on_new_connection(
        member.address(),
        &encode_request(method, target, &headers, Some(body.as_bytes())),
        TIMEOUT,
    )
}

#[test]
fn cut_off_standby_sends_its_clients_elsewhere() -> anyhow::Result<()> {
    let mut cluster = sites::start_east(&config(1)?.with_links())?;
    let west = sites::prepare_standby(&mut cluster, WEST, 2)?;
    cluster.member_mut(2).setup.flags.push("--standby-stale-reads=false".to_owned());
    sites::start_standby(&mut cluster, &west)?;
    write(&cluster, &[0, 1, 2], "copied")?;
    cluster.links().partition(&[0], &west, LinkState::Cut);
    for (member, stale_status) in [(cluster.member(1), 200), (cluster.member(2), 503)] {
        let is_refused =
            |reply: &Reply| reply.status == 503 && reply.body_text().contains("standby member has no leader");
        until(TIMEOUT, || send(member, "curl", "GET", "/v2/keys/?quorum=true", "").ok().filter(is_refused))
            .context("it is not cut off")?;
        for (method, target, body) in [
            ("PUT", "/v2/keys/refused?value=1", ""),
            ("GET", "/v2/keys/", ""),
            ("GET", "/v2/keys/?wait=true", ""),
            ("POST", "/v3/kv/put", r#"{"key":"a2V5"}"#),
            ("POST", "/v3/kv/range", r#"{"key":"a2V5"}"#),
            ("POST", "/v3/watch", "{}"),
            ("POST", "/v3/lease/keepalive", r#"{"ID":1}"#),
        ] {
            let reply = send(member, "curl", method, target, body)?;
            ensure!(is_refused(&reply), "{target}: {reply:?}");
            ensure!(send(member, "Patroni/4.1.5", method, target, body).is_err(), "{target} is answered");
        }
        let error = member.client()?.put("key", "refused").err().context("a write is accepted")?;
        ensure!(error.to_string().contains("there is no connection available"), "{error}");
        assert_eq!(send(member, "curl", "GET", "/v2/keys/?quorum=false", "")?.status, stale_status);
        assert_eq!(member.client()?.get_serializable("key").is_ok(), stale_status == 200);
        assert_eq!(send(member, "curl", "GET", "/livez", "")?.status, 200);
        member.client()?.status()?;
        kvorumctl(&[
            "--endpoints",
            &member.setup.client_url(),
            "snapshot",
            "save",
            "--allow-stale",
            &member.dir().join("s.db").to_string_lossy(),
        ])?;
    }

    // Each would use up the command's whole time.
    let silent = (0..3).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    let addresses = silent
        .iter()
        .flat_map(TcpListener::local_addr)
        .chain([1, 2, 0].map(|number| cluster.member(number).address()));
    let endpoints = addresses.map(|address| address.to_string()).collect::<Vec<_>>().join(",");
    kvorumctl(&["--endpoints", &endpoints, "--dial-timeout=1m", "--command-timeout=1m", "put", "once", "1"])?;
    cluster.links().heal();
    sites::wait_healthy(&cluster, &[0, 1, 2])?;
    expect_value(&cluster, &west, "copied")?;
    assert_eq!(cluster.member(0).client()?.get_prefix("once")?.kvs[0].version, 1);
    assert_eq!(send(cluster.member(0), "curl", "GET", "/v2/keys/refused", "")?.status, 404);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: waits for a refusal"]
fn site_without_inner_links_is_not_promoted() -> anyhow::Result<()> {
    const PROBLEM: &str = "cannot reach the peer port of";
    let cluster = sites::start(&config(1)?.with_links(), 2)?;
    cluster.links().partition(&[1], &[2], LinkState::Cut);
    sites::wait_list(&cluster, 0, |list| list.members().any(|member| member.problem.contains(PROBLEM)))?;
    expect_refusal(&cluster, WEST, &[PROBLEM])?;
    cluster.links().heal();
    switch_over(&cluster, 0, WEST, &[])?;
    cluster.mark_passed()
}

#[test]
fn standby_keeps_what_a_rolled_back_active_site_has_lost() -> anyhow::Result<()> {
    let mut cluster = sites::start(&config(1)?, 1)?;
    let copy = cluster.dir().join("copy");
    cluster.member_mut(0).terminate()?;
    copy_dir(&cluster.member(0).data_dir(), &copy)?;
    cluster.restart(0)?;
    write(&cluster, &[0, 1], "only on the standby")?;
    cluster.kill_members(&[0])?;
    cluster.member(0).replace_data(&copy)?;
    cluster.restart(0)?;
    (0..5).try_for_each(|_| write(&cluster, &[0], "after the rollback"))?;
    expect_log(cluster.member(1), &["committed entries that its leader lacks"])?;
    ensure!(
        send(cluster.member(1), "curl", "GET", "/metrics", "")?
            .body_text()
            .contains("\nkvorum_split_brain 1")
    );
    cluster.kill_members(&[0])?;
    recover(cluster.member(1), &["--lost=east"])?;
    expect_value(&cluster, &[1], "only on the standby")?;
    cluster.mark_passed()
}
