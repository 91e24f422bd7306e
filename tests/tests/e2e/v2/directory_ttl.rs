//! A request for the TTL of a directory does not destroy a key with a value at that path.

use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary};
use anyhow::ensure;

#[test]
fn update_of_a_directory_is_refused_for_a_file() -> anyhow::Result<()> {
    for flags in [&[][..], &["--v2-bridge-prefix=/v2/"]] {
        let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(flags))?;
        let mut v2 = V2Client::new(&[cluster.member(0).address()], Duration::from_secs(30));
        v2.request("PUT", "/app/config", &[("value", "precious")])?;
        for query in ["prevExist=true", "refresh=true"] {
            let refused = v2.request("PUT", &format!("/app/config?dir=true&{query}"), &[("ttl", "600")])?;
            ensure!(refused.error_code() == 209, "{refused:?}");
        }
        assert_eq!(v2.request("GET", "/app/config", &[])?.node("value"), "precious");
        assert_eq!(v2.request("PUT", "/app?dir=true&prevExist=true", &[("ttl", "600")])?.node("ttl"), 600);
        cluster.mark_passed()?;
    }
    Ok(())
}
