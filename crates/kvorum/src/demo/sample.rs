//! Sample data and light traffic, so that every page of the console has something to show.

use std::time::Duration;

use client::{Client, ClientError, HttpRequest, Method, keep_alive_once};
use proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, PutRequest, RangeRequest};

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(3));
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
const LEASE_SECONDS: i64 = 60;
/// The history is compacted whenever it has grown by this many revisions, which takes about three hours.
const HISTORY_REVISIONS: i64 = 20_000;

const KEYS: [(&str, &str); 9] = [
    ("config/shop/database", r#"{"host":"db-1.internal","port":5432,"pool":10}"#),
    ("config/shop/database", r#"{"host":"db-1.internal","port":5432,"pool":25}"#),
    ("config/shop/database", r#"{"host":"db-2.internal","port":5432,"pool":25,"tls":true}"#),
    ("config/shop/currency", "EUR"),
    ("config/shop/greeting", "Hello, Grüß Gott, こんにちは"),
    ("config/mail/relay", "smtp.internal:587"),
    ("features/new-checkout", "off"),
    ("features/new-checkout", "on"),
    ("motd", "Change a key, and watch it under Live."),
];

const V2_KEYS: [(&str, &str); 3] = [
    ("coreos.com/network/config", r#"value={"Network":"10.5.0.0/16","Backend":{"Type":"vxlan"}}"#),
    ("coreos.com/network/subnets/10.5.34.0-24", r#"ttl=86400&value={"PublicIP":"192.0.2.11"}"#),
    ("message", "value=Hello+world"),
];

async fn put_key(client: &Client, key: String, value: String, lease: i64) -> Result<i64, ClientError> {
    let request = PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() };
    Ok(client.call(request, TIMEOUT).await?.header.unwrap_or_default().revision)
}

/// Writes the keys that stay.
pub(super) async fn write_sample_keys(client: &Client) -> Result<(), ClientError> {
    for (key, value) in KEYS {
        put_key(client, key.to_owned(), value.to_owned(), 0).await?;
    }
    for (key, form) in V2_KEYS {
        let request = HttpRequest {
            method: Method::PUT,
            content_type: Some("application/x-www-form-urlencoded"),
            body: form.into(),
            ..HttpRequest::get(&format!("/v2/keys/{key}"))
        };
        client.http_request(&request, TIMEOUT).await?;
    }
    Ok(())
}

/// Never returns. Requests fail while there is no leader, and then the round is repeated.
pub(super) async fn generate_traffic(client: Client) {
    let mut leases = [0; 3];
    for round in 0..=u64::MAX {
        for (number, lease) in (1..).zip(&mut leases) {
            drop(simulate_web_server(&client, number, lease, round).await);
        }
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// One round of a web server that registers itself, queues for a lock and an election, and reports its load.
async fn simulate_web_server(
    client: &Client,
    number: u64,
    lease: &mut i64,
    round: u64,
) -> Result<(), ClientError> {
    if *lease == 0 || !keep_alive_once(client, *lease, TIMEOUT).await.is_ok_and(|kept| kept.ttl > 0) {
        let id = client.call(LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 }, TIMEOUT).await?.id;
        put_key(client, format!("services/web/web-{number}"), format!("192.0.2.1{number}:8080"), id).await?;
        put_key(client, format!("locks/nightly-report/{id:x}"), String::new(), id).await?;
        put_key(client, format!("elections/scheduler/{id:x}"), format!("web-{number}"), id).await?;
        *lease = id;
    }
    for _ in 0..rand::random_range(1..6) {
        client
            .call(RangeRequest { key: "config/shop/database".into(), ..RangeRequest::default() }, TIMEOUT)
            .await?;
    }
    if round % 3 + 1 == number {
        let load =
            format!(r#"{{"cpu":{},"sessions":{}}}"#, rand::random_range(5..60), rand::random_range(100..400));
        let revision = put_key(client, format!("load/web-{number}"), load, 0).await?;
        if revision % HISTORY_REVISIONS == 0 {
            client
                .call(
                    CompactionRequest { revision: revision - HISTORY_REVISIONS / 2, physical: false },
                    TIMEOUT,
                )
                .await?;
        }
    }
    Ok(())
}
