//! Membership changes that would make a voter on another host depend on a peer URL on loopback.

use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, http1};
use anyhow::{Context as _, ensure};

/// No address of this machine. Without a scope, the kernel sends no packet to it either.
const OTHER_HOST: &str = "http://[fe80::dead]:2380";
const REFUSAL: &str = "other hosts cannot reach a peer URL on loopback";

#[test]
fn voter_on_another_host_is_refused_beside_a_member_on_loopback() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let (client, urls) = (cluster.member(0).client()?, format!("--peer-urls={OTHER_HOST}"));
    let advice = format!("member update {:x} --peer-urls", client.member_id()?);
    let expect_refusal = |words: &[&str]| {
        let error = format!("{:#}", cluster.etcdctl(&[0], words).err().context("it was accepted")?);
        ensure!(error.contains(REFUSAL) && error.contains(&advice), "{error}");
        Ok(())
    };
    expect_refusal(&["member", "add", "two", &urls])?;

    let headers = [("Content-Type".to_owned(), "application/json".to_owned())];
    let body = format!(r#"{{"peerURLs":["{OTHER_HOST}"]}}"#);
    let request = http1::encode_request("POST", "/v2/members", &headers, Some(body.as_bytes()));
    let reply = http1::send_on_new_connection(cluster.member(0).address(), &request, Duration::from_mins(1))?;
    ensure!(reply.status == 409 && reply.body_text().contains(REFUSAL), "{}", reply.body_text());

    cluster.etcdctl(&[0], &["member", "add", "two", "--learner", &urls])?;
    let learner = client.members()?.into_iter().find(|member| member.is_learner).context("no learner")?;
    expect_refusal(&["member", "promote", &format!("{:x}", learner.id)])?;
    client.put("key", "the quorum is kept")?;
    cluster.mark_passed()
}

#[test]
fn second_voter_is_refused_while_the_first_listens_only_on_loopback() -> anyhow::Result<()> {
    const ADVERTISED: &str = "http://[fe80::beef]:2380";
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let (client, loopback) = (cluster.member(0).client()?, cluster.member(0).setup.peer_url());
    let id = format!("{:x}", client.member_id()?);
    let move_to =
        |urls: &str| cluster.etcdctl(&[0], &["member", "update", &id, &format!("--peer-urls={urls}")]);
    let add = |url: &str| cluster.etcdctl(&[0], &["member", "add", "two", &format!("--peer-urls={url}")]);
    let (both, local) = (&format!("{ADVERTISED},{loopback}")[..], "http://127.0.0.1:1");
    for (own, added) in [(ADVERTISED, OTHER_HOST), (ADVERTISED, local), (both, OTHER_HOST)] {
        move_to(own)?;
        let error = format!("{:#}", add(added).err().context("it was accepted")?);
        ensure!(
            [REFUSAL, ADVERTISED, "--listen-peer-urls"].iter().all(|text| error.contains(text)),
            "{error}"
        );
        client.put("key", "the quorum is kept")?;
    }
    // A voter on this machine can use the URL on loopback.
    add(local)?;
    cluster.mark_passed()
}
