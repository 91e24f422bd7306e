//! The versions of a key, through a proxy with a namespace.

use ::tests::etcdctl::kvorumctl;
use ::tests::{Client, ServerBinary, StandaloneServer};
use anyhow::ensure;

use crate::proxy::{Proxy, ProxyKind};

#[test]
fn history_stays_within_a_namespace() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let client = Client::new(node.address())?;
    client.put("key", "outside")?;
    client.put("app/key", "inside")?;
    let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, &["--namespace=app/"])?;
    let fields = kvorumctl(&["history", "key", "-w", "fields", "--endpoints", &proxy.address.to_string()])?;
    ensure!(
        fields.contains("\"inside\"") && !fields.contains("outside") && !fields.contains("app/"),
        "{fields}"
    );
    Ok(())
}
