//! `--lenient-requests` at a member and at the gRPC proxy.

use std::net::SocketAddr;

use ::tests::client::runtime;
use ::tests::{ServerBinary, StandaloneServer, grpc};
use anyhow::{Context as _, ensure};

use crate::proxy::{Proxy, ProxyKind, TIMEOUT, http_request, start_node};

/// Whether a gRPC stream still creates a watch after a request that asks for nothing. If not, its error names the flag.
fn survives_empty_watch_request(address: SocketAddr) -> anyhow::Result<bool> {
    const PATH: &str = "/etcdserverpb.Watch/Watch";
    let input = grpc::method_by_path(PATH).context("there is no such method")?.input();
    let create = grpc::encode(input, r#"{"create_request":{"key":"YQ=="}}"#)?;
    let exchange = async {
        let mut stream = grpc::Stream::open(address, PATH, &[]).await?;
        stream.send(&[]).await?;
        // The stream may have ended already.
        drop(stream.send(&create).await);
        let is_created = stream.receive().await?.is_some();
        let mut fields = stream.reply.headers.iter().chain(&stream.reply.trailers);
        ensure!(
            is_created || fields.any(|(_, value)| value.contains("--lenient-requests")),
            "{:?}",
            stream.reply
        );
        Ok(is_created)
    };
    runtime().block_on(async { tokio::time::timeout(TIMEOUT, exchange).await? })
}

#[test]
fn empty_watch_request_ends_its_stream_without_the_flag() -> anyhow::Result<()> {
    let node = start_node()?;
    ensure!(!survives_empty_watch_request(node.address())?);
    for (flags, survives) in [(&[][..], false), (&["--lenient-requests"], true)] {
        let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, flags)?;
        assert_eq!(survives_empty_watch_request(proxy.address)?, survives);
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
    ensure!(survives_empty_watch_request(node.address())?);
    node.wait_log_line(&["this request would be refused", "asks for nothing"])?;
    let log = node.log();
    for text in ["'prevvalue'", "text that is no parameter", r"'ttl\\n'"] {
        assert_eq!(log.matches(text).count(), 1, "{text}: {log}");
    }
    ensure!(!log.contains("top-secret"), "{log}");
    Ok(())
}
