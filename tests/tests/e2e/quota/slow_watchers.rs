//! History that a slow client still reads holds up no maintenance, and does not fill the quota.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ::tests::http1::encode_request;
use ::tests::json::{self, base64};
use ::tests::{Client, ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::TIMEOUT;

const KEYS: usize = 400;
const VALUE_BYTES: usize = 100_000;
/// Each event of a v3 stream is sent to this many watches, so that the stream never catches up within the timeout.
const WATCHES: usize = 4;

/// Sends `request`, and reads about 1 MB/s until the result is dropped. It never pauses for long enough to count as stalled.
fn read_slowly(server: &StandaloneServer, request: &[u8]) -> anyhow::Result<Arc<()>> {
    let (mut socket, mut buffer, running) =
        (TcpStream::connect(server.address())?, vec![0; 20_000], Arc::new(()));
    socket.write_all(request)?;
    socket.read_exact(&mut buffer)?;
    let is_running = Arc::downgrade(&running);
    thread::spawn(move || {
        while is_running.strong_count() > 0 && socket.read_exact(&mut buffer).is_ok() {
            // Reason to sleep: it sets the rate.
            thread::sleep(Duration::from_millis(20));
        }
    });
    Ok(running)
}

fn call(server: &StandaloneServer, path: &str, body: &Value) -> anyhow::Result<()> {
    json::call_v3_with_timeout(server.address(), path, body, TIMEOUT).map(drop)
}

/// Deletes many keys, and lets slow clients read their history and their deletion. `compact` gets the current revision, and
/// must lead to an empty database.
fn check_space_returns(
    quota: &str,
    compact: impl FnOnce(&StandaloneServer, i64) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let flags = [
        "--enable-v2",
        "--v2-bridge-prefix=old/",
        "--memory-limit=256MiB",
        &format!("--quota-backend-bytes={quota}"),
    ];
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &flags)?;
    let client = Client::with_timeout(server.address(), TIMEOUT)?;
    // In the JSON of v2, each control character takes six bytes.
    let letters = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), VALUE_BYTES);
    let value: String = letters.bytes().map(|letter| char::from(letter % 32)).collect();
    (0..KEYS).try_for_each(|number| client.put(&format!("old/{number}"), &value).map(drop))?;
    let (key, range_end) = (base64("old/"), base64("old0"));
    call(&server, "kv/deleterange", &json!({"key": key, "range_end": range_end}))?;
    let revision = client.put("done", "")?;
    let watch = |start| {
        let create = json!({"create_request": {"key": key, "range_end": range_end, "start_revision": start, "prev_kv": true}});
        encode_request("POST", "/v3/watch", &[], Some(create.to_string().repeat(WATCHES).as_bytes()))
    };
    let wait = encode_request("GET", "/v2/keys/?wait=true&recursive=true&stream=true&waitIndex=2", &[], None);
    let _readers = [
        read_slowly(&server, &watch(2))?,
        read_slowly(&server, &watch(revision - 1))?,
        // Their responses would not fit into the memory together.
        read_slowly(&server, &watch(revision - 1))?,
        read_slowly(&server, &watch(revision - 1))?,
        read_slowly(&server, &wait)?,
    ];
    compact(&server, revision)?;
    let size = client.status()?.db_size;
    ensure!(size < 1 << 20, "the database has {size} bytes");
    Ok(())
}

#[test]
fn defragmentation_frees_the_history_of_slow_watchers() -> anyhow::Result<()> {
    [false, true].into_iter().try_for_each(|physical| {
        check_space_returns("2GiB", |server, revision| {
            call(server, "kv/compaction", &json!({"revision": revision, "physical": physical}))?;
            call(server, "maintenance/defragment", &json!({}))
        })
    })
}

#[test]
fn compaction_alone_frees_it_near_the_quota() -> anyhow::Result<()> {
    check_space_returns("44MiB", |server, revision| {
        let client = Client::with_timeout(server.address(), TIMEOUT)?;
        client.compact(revision)?;
        until(TIMEOUT, || client.status().ok().filter(|status| status.db_size < 1 << 20))
            .map(drop)
            .context("the history stays")
    })
}
