//! A large revision reaches a JSON watcher as one HTTP chunk or one WebSocket frame, because clients parse each by itself.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;

use ::tests::json::{base64, metric_sum};
use ::tests::{ServerBinary, StandaloneServer, http1};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{TIMEOUT, call, prefix, put_keys};

/// Their deletion takes 12 MiB as JSON.
const KEYS: usize = 930;
const VALUE_BYTES: usize = 10_000;
const SPLIT_RESPONSES: &str = "kvorum_watch_split_responses_total";

#[derive(Clone, Copy, Debug)]
enum Framing {
    Chunks,
    WebSocket,
}

struct Watcher(BufReader<TcpStream>, Framing);

impl Watcher {
    fn open(address: SocketAddr, framing: Framing) -> anyhow::Result<Self> {
        let mut create = prefix("app");
        create["prev_kv"] = true.into();
        let body = json!({ "create_request": create }).to_string().into_bytes();
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let upgrade = "GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        stream.write_all(&match framing {
            Framing::Chunks => http1::encode_request("POST", "/v3/watch", &[], Some(&body)),
            Framing::WebSocket => upgrade.into(),
        })?;
        let mut watcher = Self(BufReader::new(stream), framing);
        while !watcher.read_line()?.is_empty() {}
        if matches!(framing, Framing::WebSocket) {
            let header = [0x81, 0x80 | u8::try_from(body.len())?, 0, 0, 0, 0];
            watcher.0.get_mut().write_all(&[&header[..], &body].concat())?;
        }
        ensure!(serde_json::from_slice::<Value>(&watcher.read_unit()?)?["result"]["created"] == true);
        Ok(watcher)
    }

    fn read_line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line)? > 0, "the connection was closed");
        Ok(line.trim_end().to_owned())
    }

    fn read_bytes(&mut self, length: usize) -> anyhow::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn read_number(&mut self, length: usize) -> anyhow::Result<usize> {
        Ok(self.read_bytes(length)?.into_iter().fold(0, |number, byte| number << 8 | usize::from(byte)))
    }

    /// The next chunk or frame.
    fn read_unit(&mut self) -> anyhow::Result<Vec<u8>> {
        if matches!(self.1, Framing::Chunks) {
            let length = usize::from_str_radix(&self.read_line()?, 16)?;
            let chunk = self.read_bytes(length)?;
            return self.read_line().map(|_| chunk);
        }
        ensure!(self.read_number(1)? == 0x81, "the frame is not a whole text message");
        let length = match self.read_number(1)? {
            126 => self.read_number(2)?,
            127 => self.read_number(8)?,
            length => length,
        };
        self.read_bytes(length)
    }
}

fn count_events(response: &[u8]) -> anyhow::Result<usize> {
    let response: Value = serde_json::from_slice(response).context("it is only a part of a response")?;
    Ok(response["result"]["events"].as_array().context("it has no events")?.len())
}

fn start_with_keys(flags: &[&str]) -> anyhow::Result<StandaloneServer> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, flags)?;
    put_keys(server.address(), "app/", KEYS, VALUE_BYTES, 0)?;
    Ok(server)
}

fn delete_keys_and_put_one(address: SocketAddr) -> anyhow::Result<()> {
    call(address, "kv/deleterange", &prefix("app"))?;
    call(address, "kv/put", &json!({"key": base64("app/next")})).map(drop)
}

#[test]
fn large_revision_is_one_chunk_or_frame_also_beside_a_watcher_that_does_not_read() -> anyhow::Result<()> {
    // With the second limit, the revision is held in memory, and not read from the history.
    for limit in ["--memory-limit=128MiB", "--memory-limit=8GiB"] {
        let server = start_with_keys(&[limit])?;
        let _not_reading = Watcher::open(server.address(), Framing::Chunks)?;
        let framings = [Framing::Chunks, Framing::Chunks, Framing::Chunks, Framing::WebSocket];
        let watchers: Vec<_> = framings
            .map(|framing| Watcher::open(server.address(), framing))
            .into_iter()
            .collect::<Result<_, _>>()?;
        let read = |mut watcher: Watcher| {
            thread::spawn(move || anyhow::Ok([watcher.read_unit()?, watcher.read_unit()?]))
        };
        let readers: Vec<_> = watchers.into_iter().map(read).collect();
        delete_keys_and_put_one(server.address())?;
        for (reader, framing) in readers.into_iter().zip(framings) {
            let [deletion, put] = reader.join().expect("it does not panic")?;
            ensure!(deletion.len() > 12 << 20, "{limit}, {framing:?}: {} bytes", deletion.len());
            ensure!([count_events(&deletion)?, count_events(&put)?] == [KEYS, 1], "{limit}, {framing:?}");
        }
        ensure!(metric_sum(server.address(), SPLIT_RESPONSES, "")? as u64 == 0);
    }
    Ok(())
}

#[test]
fn response_above_the_memory_for_responses_is_one_line_in_several_chunks_and_counted() -> anyhow::Result<()> {
    let server = start_with_keys(&["--memory-limit=128MiB"])?;
    put_keys(server.address(), "app/more/", 2 * KEYS, VALUE_BYTES, 0)?;
    let mut watcher = Watcher::open(server.address(), Framing::Chunks)?;
    delete_keys_and_put_one(server.address())?;
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        line.extend(watcher.read_unit()?);
    }
    ensure!([count_events(&line)?, count_events(&watcher.read_unit()?)?] == [3 * KEYS, 1]);
    ensure!(metric_sum(server.address(), SPLIT_RESPONSES, "")? as u64 == 1);
    Ok(())
}
