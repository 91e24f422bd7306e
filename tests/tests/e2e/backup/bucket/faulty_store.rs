//! Stores that are busy, break a download, or lack a part of S3: MinIO behind a front that changes its answers.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use ::tests::object_store::{ObjectStore, PREFIX};
use anyhow::{Context as _, ensure};
use backup_store::{Access, Location};

/// What the front does with a request.
enum Action {
    Pass,
    Refuse(u16),
    /// Passes it on, and sends only this many bytes of the response.
    Cut(u64),
}

/// The prefix, through a front whose rule gets the head of each request in lower case.
fn behind_front(
    store: &ObjectStore,
    rule: impl Fn(&str) -> Action + Send + Sync + 'static,
) -> anyhow::Result<Location> {
    let (listener, mut variables) = (TcpListener::bind("127.0.0.1:0")?, store.environment());
    let endpoint =
        variables.iter_mut().find(|(name, _)| name == "AWS_ENDPOINT_URL").context("an endpoint")?;
    let upstream = std::mem::replace(&mut endpoint.1, format!("http://{}", listener.local_addr()?))
        .replace("http://", "");
    let shared = Arc::new((upstream, rule));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let shared = Arc::clone(&shared);
            thread::spawn(move || serve_one_request(&client, &shared.0, &shared.1));
        }
    });
    let access = Access::from_environment(variables.iter().map(|(name, value)| (name, value)));
    Ok(Location::open(Path::new(PREFIX), &access)?)
}

fn serve_one_request(
    mut client: &TcpStream,
    upstream: &str,
    rule: &dyn Fn(&str) -> Action,
) -> io::Result<()> {
    let (mut reader, mut head, mut body) = (BufReader::new(client), String::new(), Vec::new());
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    let lower = head.to_ascii_lowercase();
    let length = lower.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_end(&mut body)?;
    let limit = match rule(&lower) {
        Action::Refuse(status) => {
            return write!(client, "HTTP/1.1 {status} No\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }
        Action::Pass => u64::MAX,
        Action::Cut(bytes) => bytes,
    };
    let mut store = TcpStream::connect(upstream)?;
    store
        .write_all(&[head.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n").as_bytes(), &body].concat())?;
    io::copy(&mut store.take(limit), &mut client).map(drop)
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn store_needs_no_conditions_ranges_or_bulk_deletes_and_may_be_busy() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    let counts = Arc::new([const { AtomicUsize::new(0) }; 2]);
    let seen = Arc::clone(&counts);
    let prefix = behind_front(&store, move |head| {
        if head.starts_with("put ") && head.contains("if-none-match") {
            seen[0].fetch_add(1, Ordering::Relaxed);
            Action::Refuse(501)
        } else if head.contains("?delete") || head.contains("\r\nrange:") {
            Action::Refuse(501)
        } else if head.starts_with("get /backups/prod/") {
            match seen[1].fetch_add(1, Ordering::Relaxed) {
                0..7 => Action::Refuse(503),
                7 => Action::Cut(200_000),
                8 => Action::Cut(100_000),
                _ => Action::Pass,
            }
        } else {
            Action::Pass
        }
    })?;
    let content: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
    let paths = ["a", "b", "c"].map(|name| prefix.path().join(name));
    for path in &paths {
        prefix.write(path, 0, |file| file.write_all(&content))?;
    }
    ensure!(counts[0].load(Ordering::Relaxed) == 1, "the refused condition is sent again");
    let replaced = prefix.write(&paths[0], 0, |file| file.write_all(b"other"));
    ensure!(replaced.is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists));

    let mut read = Vec::new();
    prefix.read(&paths[0])?.read_to_end(&mut read)?;
    ensure!(read == content && counts[1].load(Ordering::Relaxed) == 10);
    prefix.remove(&paths)?;
    ensure!(prefix.list("")?.is_empty());
    Ok(())
}
