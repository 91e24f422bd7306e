//! A bootstrap in which one initial member answers that it has no data, and then fails before it has created any.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;

use super::Cluster;
use crate::until;

const TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Starts all members except `absent`, and waits until they are ready. None may be running, and the peers use no TLS.
    ///
    /// No test can time that failure, so the member's real answer is recorded, and repeated at its port.
    pub fn bootstrap_without(&mut self, absent: usize) -> anyhow::Result<()> {
        let member = self.member_mut(absent);
        member.setup.flags.push("--data-dir=unmounted".to_owned());
        member.spawn()?;
        member.setup.flags.pop();
        until(TIMEOUT, || member.log_since_start().contains("cannot be asked").then_some(()))
            .context("the absent member does not wait for the others")?;
        let status = member.peer_status()?.to_string();
        member.kill()?;

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, member.setup.peer_port))?;
        let (address, is_done) = (listener.local_addr()?, AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for stream in listener.incoming().take_while(|_| !is_done.load(Ordering::SeqCst)) {
                    // A member may give up a request.
                    drop(stream.and_then(|stream| answer(&stream, &status)));
                }
            });
            let started = self.start_members(&self.other_members(absent));
            is_done.store(true, Ordering::SeqCst);
            // It wakes the thread.
            TcpStream::connect(address)?;
            started
        })
    }
}

/// Closes the connection unless it asks for the status.
fn answer(mut stream: &TcpStream, status: &str) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    if head.first().is_some_and(|line| line.starts_with("GET /kvorum/status")) {
        let length = status.len();
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{status}")?;
    }
    Ok(())
}
