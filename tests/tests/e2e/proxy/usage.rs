//! A member's heaviest clients and prefixes through the proxies, which add no permission.

use ::tests::{ServerBinary, StandaloneServer, etcdctl, grpc, http1, json};
use anyhow::{Context as _, ensure};
use serde_json::json;

use crate::proxy::{Proxy, ProxyKind, TIMEOUT};

/// The response or the error, as text in which the prefixes can be searched.
fn fetch_usage(proxy: &Proxy, token: Option<&str>) -> anyhow::Result<String> {
    let headers: Vec<_> = token.iter().map(|token| ("authorization".to_owned(), token.to_string())).collect();
    if proxy.kind == ProxyKind::V2 {
        let request = http1::encode_request("POST", "/v3/admission/usage", &headers, Some(b"{}"));
        let text = http1::send_on_new_connection(proxy.address, &request, TIMEOUT)?.body_text();
        return Ok(text.replace(&json::base64("secret/plans/"), "secret/plans/"));
    }
    Ok(format!("{:?}", grpc::call(proxy.address, "/kvorumpb.Admission/Usage", &headers, b"", TIMEOUT)?)
        .replace("%20", " "))
}

#[test]
fn proxies_forward_usage_report_only_to_root_and_not_with_namespace() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    let proxies = [
        Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?,
        Proxy::start_for_node(ProxyKind::V2, &node, &[])?,
    ];
    let confined = Proxy::start_for_node(ProxyKind::Grpc, &node, &["--namespace=app/"])?;
    let answer = fetch_usage(&confined, None)?;
    ensure!(answer.contains("not shown through a namespace"), "{answer}");

    etcdctl::create_users(|words| etcdctl::run(&node.url(), words).map(drop))?;
    let token = |name: &str, password: &str| {
        let reply =
            json::call_v3(node.address(), "auth/authenticate", &json!({"name": name, "password": password}))?;
        anyhow::Ok(reply["token"].as_str().context("a token")?.to_owned())
    };
    let (ana, root) = (token("ana", "word")?, token("root", "secret")?);
    etcdctl::run(&node.url(), &["--user=root:secret", "put", "secret/plans/1", "value"])?;
    for proxy in &proxies {
        for (token, expected) in
            [(None, "user name is empty"), (Some(&*ana), "permission denied"), (Some(&root), "secret/plans/")]
        {
            let answer = fetch_usage(proxy, token)?;
            ensure!(answer.contains(expected), "{:?} {token:?}: {answer}", proxy.kind);
        }
    }
    let answer = fetch_usage(&confined, Some(&root))?;
    ensure!(answer.contains("not shown through a namespace"), "{answer}");
    Ok(())
}
