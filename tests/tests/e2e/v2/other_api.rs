//! curl's "Key not found" mentions v3 if the key is there, and if the caller may know that.

use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::json::{base64, call_v3};
use ::tests::v2::basic_auth;
use ::tests::{Cluster, ServerBinary, http1};
use anyhow::ensure;
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn missing_key_points_to_v3_only_for_those_who_may_read_it_there() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let (address, v3) = (cluster.member(0).address(), cluster.member(0).client()?);
    for key in ["/app/config", "/app/deep/key", "bare", "app/secret"] {
        v3.put(key, "1")?;
    }
    let mentions_v3 = |method: &str, path: &str, agent: &str| {
        let headers = [basic_auth("ann:pw"), vec![("User-Agent".to_owned(), agent.to_owned())]].concat();
        let request = http1::encode_request(method, &format!("/v2/keys{path}"), &headers, None);
        let reply = http1::send_on_new_connection(address, &request, TIMEOUT)?;
        ensure!(reply.status == 404, "{path}: {}", reply.body_text());
        Ok(reply.body_text().contains("v3 has a key"))
    };
    for path in ["/app/config", "/app/deep", "/app/", "/bare", "/app/secret"] {
        ensure!(mentions_v3("GET", path, "curl/8")? && mentions_v3("DELETE", path, "curl/8")?, "{path}");
    }
    ensure!(!mentions_v3("GET", "/app/conf", "curl/8")? && !mentions_v3("GET", "/app/config", "etcd4j")?);

    let permission = json!({"permType": "READ", "key": base64("/app/"), "range_end": base64("/app0")});
    for (route, body) in [
        ("user/add", json!({"name": "root", "password": "pw"})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("role/add", json!({"name": "app"})),
        ("role/grant", json!({"name": "app", "perm": permission})),
        ("user/add", json!({"name": "ann", "password": "pw"})),
        ("user/grant", json!({"user": "ann", "role": "app"})),
        ("enable", json!({})),
    ] {
        call_v3(address, &format!("auth/{route}"), &body)?;
    }
    ensure!(mentions_v3("GET", "/app/config", "curl/8")? && !mentions_v3("GET", "/app/secret", "curl/8")?);
    cluster.mark_passed()
}
