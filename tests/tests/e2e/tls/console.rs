//! The console's routes take a client certificate for its user, but only from the console's own pages.

use ::tests::Release;
use ::tests::etcdctl::found_users;
use anyhow::ensure;

use crate::tls::member::{curl, etcdctl, three};
use crate::tls::serving::stocked;
use crate::tls::shop::Key;

#[test]
fn certificate_counts_for_the_own_origin_only() -> anyhow::Result<()> {
    let shop = stocked()?;
    shop.sign("ca", "ana", "client", &[""], Key::Ecdsa)?;
    let members = three(&shop, &["--bcrypt-cost=4"])?;
    let url = members[0].url();
    found_users(|words| etcdctl(&shop, Release::ALL[0], &url, words).map(drop))?;
    let own = format!("Origin: {url}");
    // The keys are "key-" and "other".
    for (name, header, path, key, expected) in [
        ("ana", own.as_str(), "kv/range", "a2V5LQ==", "\"header\""),
        ("ana", "Sec-Fetch-Site: same-origin", "kv/range", "a2V5LQ==", "\"header\""),
        ("ana", &own, "kv/range", "b3RoZXI=", "permission denied"),
        ("ana", &own, "cluster/reports", "", "\"applied\""),
        ("ana", "Origin: https://example.com", "kv/range", "a2V5LQ==", "only for the console's own pages"),
        ("ana", "Sec-Fetch-Site: same-site", "kv/range", "a2V5LQ==", "only for the console's own pages"),
        ("ana", "Accept: */*", "kv/range", "a2V5LQ==", "only for the console's own pages"),
        ("client", &own, "kv/range", "a2V5LQ==", "permission denied"),
    ] {
        let request =
            ["-H", header, &format!("{url}/ui/api/v3/{path}"), "-d", &format!(r#"{{"key":"{key}"}}"#)];
        let answer = curl(&shop, Some(name), &request)?;
        ensure!(answer.body.contains(expected), "{name} {header} {path}: {answer:?}");
    }
    Ok(())
}
