//! The heaviest clients and prefixes, and the queues: what `kvorumctl top` shows, and who may see it.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};

use ::tests::json::{self, base64};
use ::tests::metrics::wait_metric;
use ::tests::{ServerBinary, StandaloneServer, etcdctl, free_port, http1};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::kvorumctl::TIMEOUT;

const USAGE_PATH: &str = "/v3/admission/usage";

/// Announces more uploads than one client may have at a time, and sends only their beginning. Some wait in the queue
/// `uploads` until the connections are dropped.
pub(super) fn fill_upload_queue(address: SocketAddr) -> anyhow::Result<Vec<TcpStream>> {
    let length = [("Content-Length".to_owned(), "1500000".to_owned())];
    let request = http1::encode_request("POST", "/v3/kv/put", &length, Some(&vec![b' '; 100_000]));
    let upload = |_| {
        let mut connection = TcpStream::connect(address)?;
        connection.write_all(&request)?;
        Ok(connection)
    };
    let uploads = (0..50).map(upload).collect::<anyhow::Result<_>>()?;
    wait_metric(address, "kvorum_queue_length", "uploads", 1.0..).context("no upload waits")?;
    Ok(uploads)
}

fn run_top(node: &StandaloneServer, flags: &[&str]) -> anyhow::Result<String> {
    etcdctl::kvorumctl(
        &[&["--endpoints", &node.url(), "--command-timeout=1m", "top", "--once"], flags].concat(),
    )
}

/// The line below the titles that end with `title`.
fn row_below_header<'a>(text: &'a str, title: &str) -> anyhow::Result<&'a str> {
    let mut lines = text.lines().skip_while(|line| !line.ends_with(&format!("  {title}")));
    lines.nth(1).with_context(|| format!("no {title} in:\n{text}"))
}

fn send_http_request(
    node: &StandaloneServer,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> anyhow::Result<String> {
    let headers: Vec<_> = headers.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let request = http1::encode_request(method, path, &headers, Some(body.as_bytes()));
    Ok(http1::send_on_new_connection(node.address(), &request, TIMEOUT)?.body_text())
}

fn fetch_auth_token(node: &StandaloneServer, name: &str, password: &str) -> anyhow::Result<String> {
    let reply =
        json::call_v3(node.address(), "auth/authenticate", &json!({"name": name, "password": password}))?;
    Ok(reply["token"].as_str().context("a token")?.to_owned())
}

#[test]
fn top_names_the_heaviest_user_and_prefix_as_printable_text() -> anyhow::Result<()> {
    const USER: &str = "zoe\x1b[2J\n\u{202e}";
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    json::call_v3(node.address(), "auth/user/add", &json!({"name": USER, "password": "word"}))?;
    json::call_v3(node.address(), "auth/user/grant", &json!({"user": USER, "role": "root"}))?;
    etcdctl::create_users(|words| etcdctl::run(&node.url(), words).map(drop))?;
    let token = fetch_auth_token(&node, USER, "word")?;
    // The key is "/a\xff\x1b/b/key".
    let put = json!({"key": "L2H/Gy9iL2tleQ==", "value": base64(&"v".repeat(1_000_000))}).to_string();
    for _ in 0..10 {
        ensure!(
            send_http_request(&node, "POST", "/v3/kv/put", &[("Authorization", &token)], &put)?
                .contains("revision")
        );
    }

    let text = run_top(&node, &["--user=root:secret"])?;
    ensure!(row_below_header(&text, "client")?.ends_with(r#"  user "zoe\x1b[2J\n\u{202e}""#), "{text}");
    ensure!(row_below_header(&text, "prefix")?.ends_with(r#"  "/a\xff\x1b/b/""#), "{text}");
    ensure!(text.chars().all(|char| char == '\n' || (' '..='~').contains(&char)), "{text:?}");
    let all: Value = serde_json::from_str(&run_top(&node, &["--user=root:secret", "-w", "json"])?)?;
    let (client, prefix) = (&all["clients"][0], &all["prefixes"][0]);
    ensure!(client["name"] == USER && prefix["prefix"] == r#""/a\xff\x1b/b/""#, "{all}");
    // 10 MB within at most a minute.
    ensure!(client["receivedBytesPerSecond"].as_f64() > Some(150_000.0), "{all}");
    ensure!(!send_http_request(&node, "GET", "/metrics", &[], "")?.contains("zoe"));
    Ok(())
}

#[test]
fn only_root_sees_the_usage_while_authentication_is_enabled() -> anyhow::Result<()> {
    let monitor = SocketAddr::from(([127, 0, 0, 1], free_port()?));
    let flags =
        ["--bcrypt-cost=4", "--cors=https://app.example", &format!("--listen-metrics-urls=http://{monitor}")];
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &flags)?;
    etcdctl::run(&node.url(), &["put", "secret/plans/1", "value"])?;
    let text = run_top(&node, &[])?;
    ensure!(
        row_below_header(&text, "client")?.ends_with("  127.0.0.1") && text.contains("secret/plans/"),
        "{text}"
    );
    let request = http1::encode_request("POST", USAGE_PATH, &[], Some(b"{}"));
    ensure!(http1::send_on_new_connection(monitor, &request, TIMEOUT)?.status == 404);
    let foreign = send_http_request(&node, "POST", USAGE_PATH, &[("Origin", "https://wiki.example")], "{}")?;
    ensure!(foreign.contains("not listed in --cors"), "{foreign}");

    etcdctl::create_users(|words| etcdctl::run(&node.url(), words).map(drop))?;
    let (ana, root) = (fetch_auth_token(&node, "ana", "word")?, fetch_auth_token(&node, "root", "secret")?);
    for path in [USAGE_PATH, "/ui/api/v3/admission/usage"] {
        for (token, expected) in [
            (None, "user name is empty"),
            (Some("forged.1"), "invalid auth token"),
            (Some(&ana), "permission denied"),
            (Some(&root), "\"clients\""),
        ] {
            let mut headers = vec![("Sec-Fetch-Site", "same-origin")];
            headers.extend(token.map(|token| ("Authorization", token)));
            let answer = send_http_request(&node, "POST", path, &headers, "{}")?;
            ensure!(answer.contains(expected), "{path} {token:?}: {answer}");
        }
    }
    let text = run_top(&node, &["--user=ana:word"])?;
    ensure!(text.contains("leader") && text.contains("only root may see them"), "{text}");
    ensure!(!text.contains("secret/") && !text.contains("127.0.0.1"), "{text}");
    Ok(())
}

#[test]
fn only_v2_root_sees_v2_usage() -> anyhow::Result<()> {
    // Without this flag, the others see no usage at all.
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--require-v2-root=false"])?;
    for (name, password) in [("root", "secret"), ("bob", "word")] {
        let user = json!({"user": name, "password": password}).to_string();
        send_http_request(&node, "PUT", &format!("/v2/auth/users/{name}"), &[], &user)?;
    }
    send_http_request(&node, "PUT", "/v2/auth/enable", &[], "")?;
    let root = format!("Basic {}", base64("root:secret"));
    let set =
        send_http_request(&node, "PUT", "/v2/keys/old/plans/1", &[("Authorization", &root)], "value=1")?;
    ensure!(set.contains("createdIndex"), "{set}");
    etcdctl::run(&node.url(), &["put", "new/plans/1", "value"])?;

    let text = run_top(&node, &["--user=root:secret"])?;
    ensure!(text.contains(r#"v2 user "root""#) && text.contains(r#"v2 "/old/plans/""#), "{text}");
    ensure!(!text.contains("must name a root of v2"), "{text}");
    for flags in [&[][..], &["--user=bob:word"], &["--user=root:wrong"]] {
        let text = run_top(&node, flags)?;
        ensure!(text.contains("new/plans/") && text.contains("--user must name a root of v2"), "{text}");
        ensure!(!text.contains("/old/") && !text.contains("v2 user \""), "{flags:?}: {text}");
    }
    Ok(())
}

#[test]
fn top_shows_a_queue_while_requests_wait_in_it() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    ensure!(!run_top(&node, &[])?.contains("queue"));
    let _uploads = fill_upload_queue(node.address())?;
    let text = run_top(&node, &[])?;
    ensure!(row_below_header(&text, "queue")?.contains("  uploads of "), "{text}");
    let all: Value = serde_json::from_str(&run_top(&node, &["-w", "json"])?)?;
    for (field, least) in [("waiting", 1.0), ("oldestSeconds", 1.0), ("usedPercent", 50.0)] {
        ensure!(all["queues"][0][field].as_f64() >= Some(least), "{field}: {all}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn top_reports_that_etcd_has_no_client_usage_data() -> anyhow::Result<()> {
    let text = run_top(&StandaloneServer::start(&ServerBinary::etcd()?, &[])?, &[])?;
    ensure!(
        text.contains("leader") && text.contains("etcd and Kvorum before 0.3.0 do not count them"),
        "{text}"
    );
    Ok(())
}
