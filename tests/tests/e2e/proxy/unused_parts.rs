//! Parts of requests that have no effect, at a member and at the gRPC proxy, and what the operator sees of them.

use std::net::SocketAddr;

use ::tests::client::runtime;
use ::tests::{ServerBinary, StandaloneServer, grpc, http1};
use anyhow::{Context as _, ensure};

use crate::proxy::{Proxy, ProxyKind, TIMEOUT, http_request, start_node};

/// Whether a gRPC stream still creates a watch after a request that asks for nothing.
fn survives_empty_watch_request(address: SocketAddr) -> anyhow::Result<bool> {
    const PATH: &str = "/etcdserverpb.Watch/Watch";
    let input = grpc::method_by_path(PATH).context("there is no such method")?.input();
    let create = grpc::encode(input, r#"{"create_request":{"key":"YQ=="}}"#)?;
    let exchange = async {
        let mut stream = grpc::Stream::open(address, PATH, &[]).await?;
        stream.send(&[]).await?;
        stream.send(&create).await?;
        Ok(stream.receive().await?.is_some())
    };
    runtime().block_on(async { tokio::time::timeout(TIMEOUT, exchange).await? })
}

#[test]
fn empty_watch_request_does_not_end_a_grpc_stream() -> anyhow::Result<()> {
    let node = start_node()?;
    ensure!(survives_empty_watch_request(node.address())?);
    node.wait_log_line(&["ignored a part of a request", "asks for nothing", r#""client":"127.0.0.1""#])?;
    for flags in [&[][..], &["--lenient-requests"]] {
        ensure!(survives_empty_watch_request(Proxy::start_for_node(ProxyKind::Grpc, &node, flags)?.address)?);
    }
    Ok(())
}

#[test]
fn lenient_member_logs_each_part_once_and_no_value() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--lenient-requests"])?;
    for value in ["top-secret", "not-top-secret"] {
        let target = format!("/v2/keys/{}?prevvalue={value}&{value}&ttl%0A=1", value.len());
        assert_eq!(http_request(node.address(), "PUT", &target)?.status, 201);
    }
    http_request(node.address(), "GET", "/v2/keys/?sort=true")?;
    node.wait_log_line(&["this request would be refused", "'sort'"])?;
    let log = node.log();
    for text in ["'prevvalue'", "text that is no parameter", r"'ttl\\n'"] {
        assert_eq!(log.matches(text).count(), 1, "{text}: {log}");
    }
    ensure!(!log.contains("top-secret"), "{log}");
    Ok(())
}

/// A large body is parsed on another thread, and a later request of a stream after its response has begun.
#[test]
fn refusal_is_logged_with_its_client_wherever_it_is_found() -> anyhow::Result<()> {
    let node = start_node()?;
    let padding = " ".repeat(300_000);
    for (path, body, name) in [
        ("kv/put", r#"{"leas":7}"#.to_owned(), "'leas'"),
        ("kv/put", format!(r#"{{"ttl":7{padding}}}"#), "'ttl'"),
        ("lease/keepalive", r#"{"ID":7}{"id":7}"#.to_owned(), "'id'"),
        ("lease/keepalive", format!(r#"{{"ID":7}}{{"Id":7{padding}}}"#), "'Id'"),
    ] {
        let request = http1::encode_request("POST", &format!("/v3/{path}"), &[], Some(body.as_bytes()));
        ensure!(http1::send_on_new_connection(node.address(), &request, TIMEOUT)?.body_text().contains(name));
        node.wait_log_line(&["refused a request", name, r#""client":"127.0.0.1""#])?;
    }
    Ok(())
}
