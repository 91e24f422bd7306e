//! Puts, gets and watches a key, and attaches it to a lease. The key, `example/greeting`, is gone afterwards.
//!
//! `cargo run -p client --example basics -- 127.0.0.1:2379 [MORE ENDPOINTS]`

#![expect(clippy::print_stdout, reason = "the example shows its results")]

use std::error::Error;
use std::time::Duration;

use client::{Client, Config, Endpoint, KeepAlive, KeepAliveEvent, Watch};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, WatchCreateRequest,
};

const KEY: &str = "example/greeting";
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(5));

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints: Vec<_> =
        std::env::args().skip(1).map(|text| Endpoint::parse(&text)).collect::<Result<_, _>>()?;
    if endpoints.is_empty() {
        return Err("usage: basics ENDPOINT...".into());
    }
    let client = Client::new(Config { endpoints, ..Config::default() });

    // The lease is renewed until `keep_alive` is dropped.
    let lease = client.call(LeaseGrantRequest { ttl: 10, id: 0 }, TIMEOUT).await?.id;
    let mut keep_alive = KeepAlive::start(&client, lease);
    if let Some(KeepAliveEvent::Kept(renewal)) = keep_alive.next().await.transpose()? {
        println!("lease: renewed for {} s", renewal.ttl);
    }

    let put = PutRequest { key: KEY.into(), value: "hello".into(), lease, ..Default::default() };
    let revision = client.call(put, TIMEOUT).await?.header.unwrap_or_default().revision;
    println!("put: revision {revision}");

    for pair in client.call(RangeRequest { key: KEY.into(), ..Default::default() }, TIMEOUT).await?.kvs {
        println!("get: {}", pair.value.escape_ascii());
    }

    // With a start revision, the watch misses no change, however long it takes to connect.
    let create = WatchCreateRequest { key: KEY.into(), start_revision: revision + 1, ..Default::default() };
    let mut watch = Watch::open(&client, create);

    // Revoking the lease deletes its keys.
    client.call(LeaseRevokeRequest { id: lease }, TIMEOUT).await?;
    for event in watch.next().await.ok_or("the watch has ended")??.events {
        println!("watch: {}", event.r#type().as_str_name());
    }
    Ok(())
}
