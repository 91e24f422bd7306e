//! Compressed scrapes of a member, and the check that the tests of the proxies and of the mirror share with it.

use std::io::Read as _;
use std::net::SocketAddr;
use std::time::Duration;

use ::tests::{ServerBinary, StandaloneServer, free_port, http1};
use anyhow::{Context as _, ensure};
use flate2::read::GzDecoder;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Checks that GET and HEAD of `path` follow `Accept-Encoding`, and that the page has the metric `name` in each coding.
pub(crate) fn check_content_codings(address: SocketAddr, path: &str, name: &str) -> anyhow::Result<()> {
    for (accepted, coding) in [
        (None, None),
        (Some("gzip"), Some("gzip")),
        (Some("zstd, gzip;q=0.5"), Some("gzip")),
        (Some("gzip;q=0"), None),
        (Some("zstd"), None),
    ] {
        let headers = Vec::from_iter(accepted.map(|value| ("Accept-Encoding".to_owned(), value.to_owned())));
        for method in ["GET", "HEAD"] {
            let case = format!("{method} {address}{path} with {accepted:?}");
            let request = http1::encode_request(method, path, &headers, None);
            let reply = http1::send_on_new_connection(address, &request, TIMEOUT).context(case.clone())?;
            ensure!(
                reply.status == 200
                    && reply.header("content-encoding") == coding
                    && reply.header("vary") == Some("Accept-Encoding")
                    && reply
                        .header("content-type")
                        .is_some_and(|kind| kind.starts_with("text/plain; version="))
                    && reply.header("content-length").is_some_and(|length| length != "0"),
                "{case}: {} {:?}",
                reply.status,
                reply.headers
            );
            if method == "GET" {
                let mut page = String::new();
                if coding.is_some() {
                    GzDecoder::new(&reply.body[..]).read_to_string(&mut page).context(case.clone())?;
                } else {
                    page = reply.body_text();
                }
                ensure!(page.lines().any(|line| line.starts_with(name)), "{case}: no {name} in {page}");
            }
        }
    }
    Ok(())
}

#[test]
fn member_compresses_metrics_on_every_listener() -> anyhow::Result<()> {
    let monitor = SocketAddr::from(([127, 0, 0, 1], free_port()?));
    let flag = format!("--listen-metrics-urls=http://{monitor}");
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[&flag])?;
    [(node.address(), "/metrics"), (node.address(), "/ui/api/metrics"), (monitor, "/metrics")]
        .into_iter()
        .try_for_each(|(address, path)| check_content_codings(address, path, "etcd_server_has_leader"))
}
