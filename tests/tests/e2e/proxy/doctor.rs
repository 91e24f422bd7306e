//! `kvorumctl doctor`, `status` and `top` through proxies.

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, etcdctl};
use anyhow::ensure;

use crate::proxy::{Proxy, ProxyKind, expect_error_text};

#[test]
fn kvorumctl_distinguishes_proxies_from_members() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    cluster.wait_leader()?;
    let urls: Vec<String> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    let run = |endpoints: &str, words: &[&str]| {
        etcdctl::kvorumctl(&[&["--command-timeout=20s", "--endpoints", endpoints], words].concat())
    };
    // On a busy machine, the disk can be found bad.
    let doctor = |endpoints: &str| run(endpoints, &["doctor"]).unwrap_or_else(|error| error.to_string());

    let hiding = Proxy::start(ProxyKind::Grpc, &urls, &[])?;
    let report = run(&hiding.url(), &["doctor"])?;
    ensure!(report.contains("is a gRPC proxy") && report.contains("linearizable read"), "{report}");
    ensure!(!report.contains("voter") && !report.contains("another member"), "{report}");
    for command in [&["status"][..], &["top", "--once"]] {
        let error = expect_error_text(run(&hiding.url(), command))?;
        ensure!(error.contains("is a gRPC proxy"), "{error}");
    }

    let listing = Proxy::start(ProxyKind::Grpc, &urls, &["--advertise-client-url="])?;
    let gateway = Proxy::start(ProxyKind::Gateway, &urls, &[])?;
    for endpoints in [format!("{},{}", hiding.url(), urls[1]), listing.url(), gateway.url()] {
        let report = doctor(&endpoints);
        ensure!(report.contains("3 voters, 0 learners; 0 down"), "{endpoints}: {report}");
        let status = run(&endpoints, &["status"])?;
        ensure!(urls.iter().all(|url| status.contains(url)), "{endpoints}: {status}");
    }
    cluster.mark_passed()
}
