//! A large revision reaches a JSON watcher as one HTTP chunk or one WebSocket frame, because clients parse each by itself.
//! It is streamed, so no watcher waits for another one.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use ::tests::json::base64;
use ::tests::metrics::metric_sum;
use ::tests::{ServerBinary, StandaloneServer, http1, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use socket2::SockRef;

use super::{TIMEOUT, call, prefix, put_keys};

/// Their deletion takes 12 MiB as JSON.
const KEYS: usize = 930;
const VALUE_BYTES: usize = 10_000;
/// Fixed, so that what a paused client has not read waits in the member's socket.
const RECEIVE_BUFFER_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug)]
enum Framing {
    Chunks,
    WebSocket,
    /// HTTP/1.0 has only lines.
    None,
}

struct Watcher(BufReader<TcpStream>, Framing);

impl Watcher {
    fn open(address: SocketAddr, framing: Framing) -> anyhow::Result<Self> {
        Self::open_at(address, framing, 0)
    }

    fn open_at(address: SocketAddr, framing: Framing, start_revision: i64) -> anyhow::Result<Self> {
        let mut create = prefix("app");
        create["prev_kv"] = true.into();
        create["start_revision"] = start_revision.into();
        let mut watcher = Self::send(address, framing, "/v3/watch", &json!({ "create_request": create }))?;
        ensure!(serde_json::from_slice::<Value>(&watcher.read_unit()?)?["result"]["created"] == true);
        Ok(watcher)
    }

    /// Sends a request, and reads the head of the response.
    fn send(address: SocketAddr, framing: Framing, path: &str, body: &Value) -> anyhow::Result<Self> {
        let body = body.to_string().into_bytes();
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        SockRef::from(&stream).set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
        let upgrade = format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        stream.write_all(&match framing {
            Framing::Chunks => http1::encode_request("POST", path, &[], Some(&body)),
            Framing::WebSocket => upgrade.into(),
            Framing::None => {
                let head = format!("POST {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
                [head.as_bytes(), &body].concat()
            }
        })?;
        let mut watcher = Self(BufReader::new(stream), framing);
        while !watcher.read_line()?.is_empty() {}
        if matches!(framing, Framing::WebSocket) {
            let header = [0x81, 0x80 | u8::try_from(body.len())?, 0, 0, 0, 0];
            watcher.0.get_mut().write_all(&[&header[..], &body].concat())?;
        }
        Ok(watcher)
    }

    /// Reads until the connection is closed, and more slowly than the member writes. So the member closes a full socket.
    fn read_rest_slowly(&mut self) -> anyhow::Result<String> {
        let mut rest = self.0.buffer().to_vec();
        let mut piece = [0; 16];
        loop {
            match self.0.get_mut().read(&mut piece).context("the connection is not closed in order")? {
                0 => return Ok(String::from_utf8(rest)?),
                length => rest.extend_from_slice(&piece[..length]),
            }
        }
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

    /// Reads the beginning of a chunk or frame, and returns its length.
    fn read_length(&mut self) -> anyhow::Result<usize> {
        if matches!(self.1, Framing::Chunks) {
            return Ok(usize::from_str_radix(&self.read_line()?, 16)?);
        }
        ensure!(self.read_number(1)? == 0x81, "the frame is not a whole text message");
        match self.read_number(1)? {
            126 => self.read_number(2),
            127 => self.read_number(8),
            length => Ok(length),
        }
    }

    /// Reads the rest of that chunk or frame.
    fn read_data(&mut self, length: usize) -> anyhow::Result<Vec<u8>> {
        let data = self.read_bytes(length)?;
        ensure!(!matches!(self.1, Framing::Chunks) || self.read_bytes(2)? == b"\r\n", "the chunk is longer");
        Ok(data)
    }

    /// The next chunk, frame or line.
    fn read_unit(&mut self) -> anyhow::Result<Vec<u8>> {
        if matches!(self.1, Framing::None) {
            return Ok(self.read_line()?.into_bytes());
        }
        let length = self.read_length()?;
        self.read_data(length)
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

fn open_watchers(address: SocketAddr, framings: &[Framing]) -> anyhow::Result<Vec<Watcher>> {
    framings.iter().map(|framing| Watcher::open(address, *framing)).collect()
}

#[test]
fn large_revision_is_one_chunk_or_frame_and_paused_watchers_hold_up_nobody() -> anyhow::Result<()> {
    // With the second limit, the revision is held in memory, and not read from the history.
    for limit in ["--memory-limit=128MiB", "--memory-limit=8GiB"] {
        let server = start_with_keys(&[limit])?;
        let mut paused =
            open_watchers(server.address(), &[Framing::Chunks, Framing::Chunks, Framing::WebSocket])?;
        let others = open_watchers(server.address(), &[Framing::Chunks, Framing::WebSocket, Framing::None])?;
        delete_keys_and_put_one(server.address())?;
        let lengths: Vec<_> = paused.iter_mut().map(Watcher::read_length).collect::<Result<_, _>>()?;
        for mut watcher in others {
            let counts = [count_events(&watcher.read_unit()?)?, count_events(&watcher.read_unit()?)?];
            ensure!(counts == [KEYS, 1], "{limit}, {:?}: {counts:?}", watcher.1);
        }
        for (mut watcher, length) in paused.into_iter().zip(lengths) {
            let counts = [count_events(&watcher.read_data(length)?)?, count_events(&watcher.read_unit()?)?];
            ensure!(counts == [KEYS, 1], "{limit}, paused, {:?}: {counts:?}", watcher.1);
        }
    }
    Ok(())
}

#[test]
fn paused_watchers_hold_only_a_part_of_a_medium_revision_or_of_a_batch() -> anyhow::Result<()> {
    const WATCHERS: usize = 8;
    // All of it takes 2.4 MB as JSON. The second start is that of the puts, whose revisions are in the history.
    for (start, first_lines) in [(0, 1), (2, 4)] {
        let (keys, server) = (180, StandaloneServer::start(&ServerBinary::kvorum()?, &[])?);
        put_keys(server.address(), "app/", keys, VALUE_BYTES, 0)?;
        let open = |_| Watcher::open_at(server.address(), Framing::Chunks, start);
        let mut watchers: Vec<_> = (0..WATCHERS).map(open).collect::<Result<_, _>>()?;
        delete_keys_and_put_one(server.address())?;
        let lengths: Vec<_> = watchers.iter_mut().map(Watcher::read_length).collect::<Result<_, _>>()?;
        let backlog = metric_sum(server.address(), "kvorum_queue_used", "backlog")? as usize;
        ensure!(backlog < WATCHERS << 20, "from {start}: the backlog has {backlog} bytes");
        for (mut watcher, length) in watchers.into_iter().zip(lengths) {
            let mut events = count_events(&watcher.read_data(length)?)?;
            for _ in 1..first_lines {
                events += count_events(&watcher.read_unit()?)?;
            }
            ensure!(events == keys, "from {start}: {events} events");
        }
    }
    Ok(())
}

#[test]
fn response_above_the_memory_for_responses_is_one_chunk() -> anyhow::Result<()> {
    let server = start_with_keys(&["--memory-limit=128MiB"])?;
    put_keys(server.address(), "app/more/", 2 * KEYS, VALUE_BYTES, 0)?;
    let mut watcher = Watcher::open(server.address(), Framing::Chunks)?;
    delete_keys_and_put_one(server.address())?;
    ensure!([count_events(&watcher.read_unit()?)?, count_events(&watcher.read_unit()?)?] == [3 * KEYS, 1]);
    Ok(())
}

#[test]
fn defragmentation_breaks_the_chunk_or_frame_of_a_paused_watcher() -> anyhow::Result<()> {
    let server = start_with_keys(&["--memory-limit=128MiB"])?;
    let address = server.address();
    let mut paused = open_watchers(address, &[Framing::Chunks, Framing::Chunks, Framing::WebSocket])?;
    let revision = call(address, "kv/deleterange", &prefix("app"))?["header"]["revision"].take();
    let lengths: Vec<_> = paused.iter_mut().map(Watcher::read_length).collect::<Result<_, _>>()?;
    call(address, "kv/compaction", &json!({"revision": revision, "physical": true}))?;
    call(address, "maintenance/defragment", &json!({}))?;
    for (mut watcher, length) in paused.into_iter().zip(lengths) {
        let rest = watcher.read_rest_slowly()?;
        ensure!(rest.len() < length, "{:?}: the response is complete", watcher.1);
        if matches!(watcher.1, Framing::Chunks) {
            let error: Value = serde_json::from_str(rest.lines().nth(1).context("there is no error")?)?;
            ensure!(error["error"]["message"] == "etcdserver: request timed out", "{error}");
        }
    }
    server.wait_log_text(&[r#"has been compacted","client":"127.0.0.1""#])?;
    Ok(())
}

#[test]
fn paused_websocket_gets_its_last_message_after_the_member_has_closed() -> anyhow::Result<()> {
    // Their JSON takes 240 kB, which nearly fills the member's socket.
    const FEW_KEYS: usize = 18;
    const PING: [u8; 6] = [0x89, 0x80, 0, 0, 0, 0];
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=128MiB"])?;
    let address = server.address();
    put_keys(address, "app/", FEW_KEYS, VALUE_BYTES, 0)?;
    let mut paused = Watcher::send(address, Framing::WebSocket, "/v3/kv/range", &prefix("app"))?;
    let length = paused.read_length()?;
    // The member's side in the kernel's table of sockets, with the state FIN_WAIT1.
    let closing =
        format!(":{:04X} 0100007F:{:04X} 04 ", address.port(), paused.0.get_ref().local_addr()?.port());
    until(TIMEOUT, || std::fs::read_to_string("/proc/net/tcp").ok().filter(|table| table.contains(&closing)))
        .context("the member does not shut the connection down")?;
    paused.0.get_mut().write_all(&PING)?;
    let response: Value = serde_json::from_slice(&paused.read_data(length)?)?;
    ensure!(response["kvs"].as_array().map(Vec::len) == Some(FEW_KEYS));
    Ok(())
}
