//! Ordinary clients that connect before a crowd. None may lose its connection, an event or its key.
//!
//! Their writes share queues with those of the crowd, so these may be refused or time out, and are then repeated.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use proto::v3lockpb::LockRequest;
use proto::v3lockpb::lock_client::LockClient;
use tests::client::{lazy_channel, runtime};
use tests::http1::{Connection, Reply, encode_request};
use tests::keep_alive::KeepAliveStream;
use tests::{Client, until};
use tokio_stream::StreamExt as _;

const TIMEOUT: Duration = Duration::from_mins(1);
/// The pause between two rounds of a bystander.
const PAUSE: Duration = Duration::from_millis(200);
/// The TTL of the lease and of the v2 key, in seconds. It is half of Patroni's default.
const TTL: i64 = 15;

/// What a bystander does again and again. The argument says that it is the last time, and the crowd has left.
type Round = Box<dyn FnMut(bool) -> anyhow::Result<()> + Send>;

pub(super) struct Bystanders {
    threads: Vec<JoinHandle<anyhow::Result<()>>>,
    /// The threads end when this is dropped.
    running: Arc<()>,
}

impl Bystanders {
    /// Returns when each has its key, and has made one round.
    pub(super) fn start(address: SocketAddr) -> anyhow::Result<Self> {
        let (running, mut threads) = (Arc::new(()), Vec::new());
        for (name, mut round) in [
            ("the v3 watch of a bystander", watch_v3(address)?),
            ("the v2 wait of a bystander", wait_v2(address)),
            ("the lock of a bystander", hold_lock(address)?),
            ("the TTL refresh of a bystander", refresh_ttl(address)?),
        ] {
            round(false).context(name)?;
            let running = Arc::downgrade(&running);
            threads.push(thread::spawn(move || {
                while running.strong_count() > 0 {
                    round(false).context(name)?;
                    // Reason to sleep: it sets the rate.
                    thread::sleep(PAUSE);
                }
                round(true).context(name)
            }));
        }
        Ok(Self { threads, running })
    }

    /// Fails if one of them was harmed.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        drop(self.running);
        self.threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
    }
}

fn watch_v3(address: SocketAddr) -> anyhow::Result<Round> {
    const KEY: &str = "bystander";
    let create = WatchCreateRequest { key: KEY.into(), ..WatchCreateRequest::default() };
    let request =
        tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut client = WatchClient::new(lazy_channel(address, TIMEOUT)?);
    let mut stream = runtime().block_on(client.watch(request.chain(tokio_stream::pending())))?.into_inner();
    runtime().block_on(stream.message())?;
    let (writer, mut version, mut revision) = (Client::with_timeout(address, TIMEOUT)?, 0, 0);
    Ok(Box::new(move |_| {
        let written = until(TIMEOUT, || writer.put(KEY, "v").ok()).context("no put is served")?;
        while revision < written {
            let next = runtime().block_on(async { tokio::time::timeout(TIMEOUT, stream.message()).await });
            let response = next??.filter(|response| !response.canceled).context("it has ended")?;
            for pair in response.events.into_iter().filter_map(|event| event.kv) {
                (version, revision) = (version + 1, pair.mod_revision);
                ensure!(pair.version == version, "it has missed version {version}");
            }
        }
        Ok(())
    }))
}

fn put_v2(connection: &mut Connection, key: &str, form: &str) -> anyhow::Result<Reply> {
    Ok(connection.send_request(&encode_request(
        "PUT",
        &format!("/v2/keys/{key}"),
        &[],
        Some(form.as_bytes()),
    ))?)
}

/// Like Flannel, it sends a new wait on the same connection after each event.
fn wait_v2(address: SocketAddr) -> Round {
    let [mut waiter, mut writer] = [address; 2].map(|address| Connection::new(address, TIMEOUT));
    let wait = encode_request("GET", "/v2/keys/bystander?wait=true", &[], None);
    Box::new(move |_| {
        let reply = waiter.send_request_then(&wait, || {
            until(TIMEOUT, || {
                put_v2(&mut writer, "bystander", "value=v").ok().filter(|reply| reply.status < 300)
            });
        })?;
        ensure!(reply.body_text().contains(r#""action":"set""#), "{}", reply.body_text());
        ensure!(waiter.is_open(), "its connection was closed");
        Ok(())
    })
}

fn hold_lock(address: SocketAddr) -> anyhow::Result<Round> {
    let client = Client::with_timeout(address, TIMEOUT)?;
    let (lease, keep_alives) = (client.grant_lease(TTL)?, KeepAliveStream::open(address)?);
    let mut locks = LockClient::new(lazy_channel(address, TIMEOUT)?);
    let key =
        runtime().block_on(locks.lock(LockRequest { name: "bystanders".into(), lease }))?.into_inner().key;
    Ok(Box::new(move |is_last| {
        keep_alives.send(lease)?;
        ensure!(keep_alives.receive()? == (lease, TTL), "its lease has expired");
        ensure!(!is_last || client.get(str::from_utf8(&key)?)?.is_some(), "its key is gone");
        Ok(())
    }))
}

fn refresh_ttl(address: SocketAddr) -> anyhow::Result<Round> {
    let mut connection = Connection::new(address, TIMEOUT);
    ensure!(put_v2(&mut connection, "leader", &format!("value=v&ttl={TTL}"))?.status == 201);
    Ok(Box::new(move |is_last| {
        let reply = put_v2(&mut connection, "leader", &format!("ttl={TTL}&refresh=true&prevExist=true"))?;
        ensure!(reply.status == 200 || reply.status >= 500 && !is_last, "{}", reply.body_text());
        ensure!(connection.is_open(), "its connection was closed after {}", reply.body_text());
        Ok(())
    }))
}
