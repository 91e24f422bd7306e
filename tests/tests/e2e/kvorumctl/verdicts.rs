//! `doctor`, `top` and `status` say only what they know, and errors name their real cause.

use ::tests::cluster::Settings;
use ::tests::{Cluster, Program, etcdctl, until};
use anyhow::{Context, ensure};

use crate::kvorumctl::{NOBODY, PATIENCE, TestMember, run_with, stderr, stdout};

/// Both outputs, on one line.
fn said(endpoint: &str, words: &[&str]) -> String {
    let output = run_with(words, &[("ETCDCTL_ENDPOINTS", endpoint)]).expect("it runs");
    (stdout(&output) + &stderr(&output)).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn wait_said(endpoint: &str, words: &[&str], wanted: &str) -> anyhow::Result<String> {
    let found = until(PATIENCE, || Some(said(endpoint, words)).filter(|text| text.contains(wanted)));
    found.with_context(|| format!("{words:?} lacks {wanted:?}: {}", said(endpoint, words)))
}

#[test]
fn unreachable_down_and_without_majority_are_told_apart() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(&Settings::new(&Program::kvorum()?, 3))?;
    let url = cluster.member(0).setup.client_url();
    // As in a container, one advertised URL leads to the asked member itself, and the other one nowhere.
    for (number, advertised) in [(1, url.as_str()), (2, NOBODY)] {
        cluster.member_mut(number).setup.flags.push(format!("--advertise-client-urls={advertised}"));
    }
    cluster.start_all()?;
    let well = wait_said(&url, &["doctor"], "0 down; 1 more can fail")?;
    ensure!(well.contains("m3: is connected to the cluster, but not reachable from here"), "{well}");
    ensure!(!well.contains("no majority"), "{well}");
    wait_said(&url, &["top", "--once"], "m2 unreachable")?;

    cluster.member_mut(2).kill()?;
    let degraded = wait_said(&url, &["doctor"], "m3: is down or cut off")?;
    ensure!(degraded.contains("1 down; 0 more can fail") && !degraded.contains("no majority"), "{degraded}");
    wait_said(&url, &["top", "--once"], "m3 down")?;
    cluster.member_mut(1).kill()?;
    wait_said(&url, &["status"], "no leader")?;
    wait_said(&url, &["--command-timeout=2s", "doctor"], "they are no majority")?;
    cluster.done()
}

#[test]
fn refused_connections_missing_logins_and_wrong_ports_are_named() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let (url, peer) = (member.url(), member.member().setup.peer_url());
    for (endpoint, words, wanted) in [
        (peer.as_str(), &["get", "k"][..], "looks like a peer port"),
        (&url.replace("http", "https"), &["status"], "this port does not use TLS"),
        (NOBODY, &["delete", "k"], "did you mean del?"),
        (NOBODY, &["gte", "k"], "did you mean get?"),
        (NOBODY, &["grant"], "did you mean lease grant?"),
        (NOBODY, &["--version"], "kvorumctl version: "),
    ] {
        wait_said(endpoint, words, wanted)?;
    }
    etcdctl::found_users(|words| etcdctl::run(&url, words).map(drop))?;
    for command in ["doctor", "top", "status"] {
        // Without a time limit, this returns only if it does not wait for the endpoint.
        wait_said(NOBODY, &["--command-timeout=0", command], "Connection refused")?;
        let denied = wait_said(&url, &[command], "use --user")?;
        ensure!(!denied.contains("answer"), "{denied}");
    }
    member.done()
}

#[test]
fn keys_are_listed_by_level_and_expire_and_members_have_names() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Settings::new(&Program::kvorum()?, 3))?;
    let leader = cluster.wait_leader()?;
    let (url, client) = (cluster.member(leader).setup.client_url(), cluster.member(leader).client()?);
    for key in
        (0..250).map(|number| format!("a/many/{number}")).chain(["a/many0", "a/one", "b"].map(String::from))
    {
        client.put(&key, "two\nlines")?;
    }
    ensure!(said(&url, &["ls"]) == "a/ b" && said(&url, &["ls", "a/"]) == "a/many/ a/many0 a/one");
    ensure!(said(&url, &["get", "b", "-w", "table"]).contains(r#"| b | "two\nlines" | 1 |"#));
    ensure!(said(&url, &["lease", "grant", "1m30s"]).contains("TTL(90s)"));
    ensure!(said(&url, &["put", "brief", "x", "--ttl=2s"]) == "OK");
    until(PATIENCE, || client.get("brief").ok().filter(Option::is_none)).context("it does not expire")?;

    let other = cluster.member(cluster.others(leader)[0]);
    let (id, all) =
        (other.client()?.id()?, (0..3).map(|at| cluster.member(at).setup.client_url()).collect::<Vec<_>>());
    wait_said(&all.join(","), &["move-leader", &other.setup.name], &format!("to {id:x}"))?;
    let (former, removed) = (&cluster.member(leader).setup.name, format!("{:x} removed", client.id()?));
    wait_said(&other.setup.client_url(), &["member", "remove", former], &removed)?;
    cluster.done()
}
