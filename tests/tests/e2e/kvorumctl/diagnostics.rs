//! `doctor`, `top` and `status` say only what they know, and errors name their real cause.

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, etcdctl, until};
use anyhow::{Context, ensure};

use crate::kvorumctl::{DEAD_URL, TIMEOUT, TestMember, run_with_env, stderr_text, stdout_text};

/// Both outputs, on one line.
fn run_for_combined_output(endpoint: &str, words: &[&str]) -> String {
    let output = run_with_env(words, &[("ETCDCTL_ENDPOINTS", endpoint)]).expect("it runs");
    (stdout_text(&output) + &stderr_text(&output)).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn wait_for_output_text(endpoint: &str, words: &[&str], wanted: &str) -> anyhow::Result<String> {
    let found = until(TIMEOUT, || {
        Some(run_for_combined_output(endpoint, words)).filter(|text| text.contains(wanted))
    });
    found.with_context(|| format!("{words:?} lacks {wanted:?}: {}", run_for_combined_output(endpoint, words)))
}

#[test]
fn doctor_distinguishes_unreachable_down_and_no_quorum() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let url = cluster.member(0).setup.client_url();
    // As in a container, one advertised URL leads to the asked member itself, and the other one nowhere.
    for (number, advertised) in [(1, url.as_str()), (2, DEAD_URL)] {
        cluster.member_mut(number).setup.flags.push(format!("--advertise-client-urls={advertised}"));
    }
    cluster.start_all()?;
    let healthy = wait_for_output_text(&url, &["doctor"], "0 down; 1 more can fail")?;
    ensure!(healthy.contains("m3: is connected to the cluster, but not reachable from here"), "{healthy}");
    ensure!(!healthy.contains("no quorum"), "{healthy}");
    // Alarms are replicated, so one member knows all of them.
    ensure!(
        healthy.contains("not checked: m2, m3") && !healthy.replace(" ok alarms", "").contains(" ok "),
        "{healthy}"
    );
    wait_for_output_text(&url, &["top", "--once"], "m2 unreachable")?;

    cluster.member_mut(2).kill()?;
    let degraded = wait_for_output_text(&url, &["doctor"], "m3: is down or cut off")?;
    ensure!(degraded.contains("1 down; 0 more can fail") && !degraded.contains("no quorum"), "{degraded}");
    wait_for_output_text(&url, &["top", "--once"], "m3 down")?;
    let cause = format!("m1 cannot reach m3 at {}: Connection refused", cluster.member(2).setup.peer_url());
    for command in ["status", "doctor"] {
        wait_for_output_text(&url, &[command], &cause)?;
    }
    cluster.member_mut(1).kill()?;
    wait_for_output_text(&url, &["status"], "no leader")?;
    wait_for_output_text(&url, &["--command-timeout=2s", "doctor"], "have no quorum")?;
    cluster.mark_passed()
}

#[test]
fn errors_explain_refused_connection_missing_login_and_wrong_port() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let (url, peer) = (member.url(), member.member().setup.peer_url());
    for (endpoint, words, wanted) in [
        (peer.as_str(), &["get", "k"][..], "looks like a peer port"),
        (&url.replace("http", "https"), &["status"], "this port does not use TLS"),
        (DEAD_URL, &["delete", "k"], "did you mean del?"),
        (DEAD_URL, &["gte", "k"], "did you mean get?"),
        (DEAD_URL, &["grant"], "did you mean lease grant?"),
        (DEAD_URL, &["--version"], "kvorumctl version: "),
    ] {
        wait_for_output_text(endpoint, words, wanted)?;
    }
    etcdctl::create_users(|words| etcdctl::run(&url, words).map(drop))?;
    for command in ["doctor", "top", "status"] {
        // Without a time limit, this returns only if it does not wait for the endpoint.
        wait_for_output_text(DEAD_URL, &["--command-timeout=0", command], "Connection refused")?;
        let denied = wait_for_output_text(&url, &[command], "use --user")?;
        ensure!(!denied.contains("answer"), "{denied}");
    }
    member.mark_passed()
}

#[test]
fn ls_put_with_ttl_and_member_name_arguments_succeed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let leader = cluster.wait_leader()?;
    let (url, client) = (cluster.member(leader).setup.client_url(), cluster.member(leader).client()?);
    for key in
        (0..250).map(|number| format!("a/many/{number}")).chain(["a/many0", "a/one", "b"].map(String::from))
    {
        client.put(&key, "two\nlines")?;
    }
    ensure!(
        run_for_combined_output(&url, &["ls"]) == "a/ b"
            && run_for_combined_output(&url, &["ls", "a/"]) == "a/many/ a/many0 a/one"
    );
    ensure!(
        run_for_combined_output(&url, &["get", "b", "-w", "table"]).contains(r#"| b | "two\nlines" | 1 |"#)
    );
    ensure!(run_for_combined_output(&url, &["lease", "grant", "1m30s"]).contains("TTL(90s)"));
    ensure!(run_for_combined_output(&url, &["put", "brief", "x", "--ttl=2s"]) == "OK");
    until(TIMEOUT, || client.get("brief").ok().filter(Option::is_none)).context("it does not expire")?;

    let other = cluster.member(cluster.other_members(leader)[0]);
    let (id, all) = (
        other.client()?.member_id()?,
        (0..3).map(|at| cluster.member(at).setup.client_url()).collect::<Vec<_>>(),
    );
    wait_for_output_text(&all.join(","), &["move-leader", &other.setup.name], &format!("to {id:x}"))?;
    let (former, removed) =
        (&cluster.member(leader).setup.name, format!("{:x} removed", client.member_id()?));
    wait_for_output_text(&other.setup.client_url(), &["member", "remove", former], &removed)?;
    cluster.mark_passed()
}
