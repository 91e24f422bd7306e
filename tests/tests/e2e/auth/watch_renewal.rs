//! What our client does if its token ends between its login and the creation of its watch.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use ::tests::client::runtime;
use ::tests::{ServerBinary, StandaloneServer};
use anyhow::{Context as _, ensure};
use client::{Client, Config, Credentials, Endpoint, Watch};
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use serde_json::json;

use crate::auth::user_client::{TIMEOUT, UserClient, enable_auth};

const PASSWORD: &str = "long-Password-3141";
/// Alice may read it.
const PERMITTED_KEY: &str = "a-watched-key";

/// Forwards a connection. Before each of the first `losses` requests that name `key`, it ends the tokens of alice.
fn relay(
    mut client: TcpStream,
    member: SocketAddr,
    key: &str,
    losses: usize,
    creations: &AtomicUsize,
) -> anyhow::Result<()> {
    let mut upstream = TcpStream::connect(member)?;
    let (mut from, mut to) = (upstream.try_clone()?, client.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to));
    let mut buffer = vec![0; 65_536];
    while let length @ 1.. = client.read(&mut buffer)? {
        let names_key = buffer[..length].windows(key.len()).any(|word| word == key.as_bytes());
        if names_key && creations.fetch_add(1, Ordering::SeqCst) < losses {
            let change = json!({"name": "alice", "password": PASSWORD});
            UserClient::log_in(member, "root", PASSWORD)?
                .call_json("Auth/UserChangePassword", &change)?
                .into_body()?;
        }
        upstream.write_all(&buffer[..length])?;
    }
    Ok(())
}

/// Watches `key` as alice, who loses her token `losses` times. Returns the first response, and how often she has asked.
fn first_response(key: &'static str, losses: usize) -> anyhow::Result<(WatchResponse, usize)> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    let member = node.address();
    enable_auth(member, PASSWORD, PASSWORD)?;
    UserClient::log_in(member, "root", PASSWORD)?.put(key)?.into_body()?;
    let (listener, creations) = (TcpListener::bind("127.0.0.1:0")?, Arc::new(AtomicUsize::new(0)));
    let config = Config {
        endpoints: vec![Endpoint::parse(&format!("http://{}", listener.local_addr()?))?],
        credentials: Some(Credentials { name: "alice".into(), password: PASSWORD.into() }),
        ..Config::default()
    };
    let counted = Arc::clone(&creations);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let counted = Arc::clone(&counted);
            thread::spawn(move || relay(client, member, key, losses, &counted));
        }
    });
    let response = runtime().block_on(async {
        let create = WatchCreateRequest { key: key.into(), start_revision: 1, ..Default::default() };
        let mut watch = Watch::open(&Client::new(config), create);
        anyhow::Ok(tokio::time::timeout(TIMEOUT, watch.next()).await?.context("no response")??)
    })?;
    Ok((response, creations.load(Ordering::SeqCst)))
}

#[test]
fn watch_logs_in_again_if_its_new_token_has_ended() -> anyhow::Result<()> {
    let (response, creations) = first_response(PERMITTED_KEY, 2)?;
    ensure!(response.events.len() == 1 && creations == 3, "after {creations} requests: {response:?}");
    Ok(())
}

#[test]
fn watch_reports_that_every_token_is_refused() -> anyhow::Result<()> {
    let (response, creations) = first_response(PERMITTED_KEY, usize::MAX)?;
    let names_token = response.cancel_reason.contains("invalid auth token");
    ensure!(names_token && creations == 4, "after {creations} requests: {response:?}");
    Ok(())
}

#[test]
fn watch_without_permission_is_not_repeated() -> anyhow::Result<()> {
    let (response, creations) = first_response("forbidden-key", 0)?;
    let is_denied = response.cancel_reason.contains("permission denied");
    ensure!(is_denied && creations == 1, "after {creations} requests: {response:?}");
    Ok(())
}
