//! The web console: its routes, and the scripts in `gateway/console/tests`, which drive Chromium against three members.

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, StandaloneServer, browser, etcdctl, http1};
use anyhow::ensure;
use serde_json::{Value, json};

use crate::kvorumctl::TIMEOUT;

fn start_cluster(flags: &[&str]) -> anyhow::Result<Cluster> {
    // Chromium's start must not cause an election.
    Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_timing(100, 3000).with_flags(flags))
}

fn run_in_browser(cluster: Cluster, leader: usize, script: &str) -> anyhow::Result<()> {
    let member = |at: usize| json!({ "url": cluster.member(at).setup.client_url(), "pid": cluster.member(at).pid(), "leads": at == leader });
    browser::run_script(script, &(0..3).map(member).collect::<Value>(), cluster.dir())?;
    cluster.mark_passed()
}

fn run_browser_test(script: &str, flags: &[&str]) -> anyhow::Result<()> {
    let mut cluster = start_cluster(flags)?;
    let leader = cluster.wait_leader()?;
    run_in_browser(cluster, leader, script)
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn editor_keeps_concurrent_changes_and_binary_data() -> anyhow::Result<()> {
    run_browser_test("edit.js", &[])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn sizes_restores_deletions_and_refusals_do_not_mislead() -> anyhow::Result<()> {
    run_browser_test("safety.js", &[])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn pages_of_other_origins_and_rebound_names_neither_read_nor_write() -> anyhow::Result<()> {
    run_browser_test("origins.js", &[])
}

#[test]
#[ignore = "make test-interop: needs Chromium and nginx"]
fn console_works_behind_nginx_and_refuses_other_sites() -> anyhow::Result<()> {
    run_browser_test("nginx.js", &["--bcrypt-cost=4"])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn values_are_shown_edited_found_and_exported() -> anyhow::Result<()> {
    run_browser_test("values.js", &[])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn events_are_listed_and_leases_and_history_removed() -> anyhow::Result<()> {
    run_browser_test("oncall.js", &[])
}

/// With `FLANNELD`, the path of a flanneld that speaks v2, that program owns the lease. Otherwise the script sends its requests.
#[test]
#[ignore = "make test-interop: needs Chromium"]
fn edits_keep_the_ttl_of_a_flannel_lease_and_directories_have_one() -> anyhow::Result<()> {
    run_browser_test("ttl.js", &[])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn live_view_continues_on_a_quiet_prefix_and_shows_gaps() -> anyhow::Result<()> {
    run_browser_test("live.js", &[])?;
    run_browser_test("live.js", &["--v2-bridge-prefix=/v2/"])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn edit_of_a_bridged_key_keeps_its_lease() -> anyhow::Result<()> {
    run_browser_test("bridge.js", &["--v2-bridge-prefix=/v2/"])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn logout_ends_the_login_at_two_members_and_in_two_tabs() -> anyhow::Result<()> {
    run_browser_test("logout.js", &["--bcrypt-cost=4"])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn logout_clears_a_jwt_in_all_tabs_and_says_that_it_stays_valid() -> anyhow::Result<()> {
    let key = tempfile::NamedTempFile::new()?;
    std::fs::write(&key, "a key for signing tokens, and for nothing else")?;
    let tokens = format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", key.path().display());
    run_browser_test("logout.js", &["--bcrypt-cost=4", &tokens])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn pages_are_current_and_keep_their_place_also_without_a_quorum() -> anyhow::Result<()> {
    run_browser_test("current.js", &[])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn locks_and_permissions_are_reported_as_the_member_has_them() -> anyhow::Result<()> {
    run_browser_test("locks.js", &["--bcrypt-cost=4"])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn hidden_v2_queue_is_found_paged_and_deleted() -> anyhow::Result<()> {
    run_browser_test("queue.js", &[])
}

#[test]
#[ignore = "make test-full PART=monitoring: takes long"]
fn pages_show_v2_locks_snapshot_and_leader_at_length() -> anyhow::Result<()> {
    run_browser_test("browse.js", &[])
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn snapshot_without_a_quorum_is_downloaded_only_after_a_question() -> anyhow::Result<()> {
    run_browser_test("snapshot.js", &[])
}

#[test]
#[ignore = "make test-full PART=monitoring: takes long"]
fn live_view_updates_through_failover_at_length() -> anyhow::Result<()> {
    run_browser_test("failover.js", &[])
}

#[test]
#[ignore = "make test-full PART=monitoring: takes long"]
fn load_page_shows_queues_and_heaviest_clients_at_length() -> anyhow::Result<()> {
    run_browser_test("load.js", &[])?;
    run_browser_test("load.js", &["--require-v2-root=false"])
}

#[test]
#[ignore = "make test-full PART=monitoring: takes long"]
fn console_clears_nospace_alarm_at_length() -> anyhow::Result<()> {
    run_browser_test("nospace.js", &["--quota-backend-bytes=4MiB"])
}

#[test]
#[ignore = "make test-full PART=monitoring: takes long"]
fn console_reports_the_v2_budget_at_length() -> anyhow::Result<()> {
    run_browser_test("budget.js", &["--quota-backend-bytes=1MiB"])
}

#[test]
#[ignore = "make test-full PART=monitoring: takes long"]
fn restricted_user_gets_only_her_permissions_at_length() -> anyhow::Result<()> {
    let mut cluster = start_cluster(&["--bcrypt-cost=4"])?;
    let leader = cluster.wait_leader()?;
    cluster.member(leader).client()?.put("key-1", "readable")?;
    etcdctl::create_users(|words| cluster.etcdctl(&[leader], words).map(drop))?;
    run_in_browser(cluster, leader, "users.js")
}

#[test]
fn console_redirects_only_browsers_and_can_be_disabled() -> anyhow::Result<()> {
    let get = |node: &StandaloneServer, path: &str, accept: &str| {
        let request = http1::encode_request("GET", path, &[("Accept".to_owned(), accept.to_owned())], None);
        http1::send_on_new_connection(node.address(), &request, TIMEOUT)
    };
    let with = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    ensure!(get(&with, "/", "text/html,*/*")?.header("location") == Some("ui/"));
    ensure!(get(&with, "/", "*/*")?.status == 404);
    let page = get(&with, "/ui/", "*/*")?;
    let policy = page.header("content-security-policy").unwrap_or_default();
    ensure!(
        policy.starts_with("default-src 'none'") && policy.contains("frame-ancestors 'none'"),
        "{policy}"
    );
    let without = StandaloneServer::start(&ServerBinary::kvorum()?, &["--enable-ui=false"])?;
    for path in ["/", "/ui", "/ui/", "/ui/main.js", "/ui/api/session"] {
        ensure!(get(&without, path, "text/html")?.status == 404, "{path}");
    }
    Ok(())
}

#[test]
fn console_routes_refuse_anonymous_callers_and_other_sites() -> anyhow::Result<()> {
    const OWN: (&str, &str) = ("X-Kvorum-Console", "1");
    const OTHER: (&str, &str) = ("Origin", "http://wiki.example");
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4", "--cors=*"])?;
    etcdctl::create_users(|words| etcdctl::run(&node.url(), words).map(drop))?;
    for (path, (name, value), expected) in [
        ("v3/cluster/events", OWN, "user name is empty"),
        ("v3/keyspace/prefixstats", OWN, "user name is empty"),
        ("v2-login", OWN, r#"{"valid":false}"#),
        ("v3/cluster/events", OTHER, "only for the console's own pages"),
        ("v3/keyspace/prefixstats", OTHER, "only for the console's own pages"),
        ("v2-login", OTHER, "only for the console's own pages"),
    ] {
        let headers = [(name.to_owned(), value.to_owned())];
        let request = http1::encode_request("POST", &format!("/ui/api/{path}"), &headers, Some(b"{}"));
        let answer = http1::send_on_new_connection(node.address(), &request, TIMEOUT)?.body_text();
        ensure!(answer.contains(expected), "{path} {name}: {answer}");
    }
    Ok(())
}
