//! A TCP relay that delays both directions, like a long link with ample bandwidth. It needs neither root nor netem.
//!
//! The links of the tests (`tests/src/cluster/links.rs`) would measure something else. To inject faults, they check their
//! state for each chunk, copy it once more, keep fewer chunks in flight, and run on a thread of their own.
//!
//! INVARIANT: it keeps reading while earlier bytes wait, so only the windows of the protocol above TCP limit a transfer.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

const CHUNK_BYTES: usize = 64 << 10;
/// The chunks that may wait in one direction of a connection. Full ones have far more than any server's window.
const CHUNKS_MAX: usize = 4096;

/// A running relay. It accepts connections until it is dropped; each of them ends with its client or its server.
#[derive(Debug)]
pub(super) struct DelayRelay {
    /// The port to connect to.
    pub(super) port: u16,
    acceptor: JoinHandle<()>,
}

impl DelayRelay {
    /// Starts a relay to the port `target` of 127.0.0.1 on the current runtime.
    /// `round_trip` gets the ports of each connection: that of its caller, and that of the relay.
    pub(super) fn start(
        target: u16,
        round_trip: impl Fn(u16, u16) -> Duration + Send + 'static,
    ) -> Result<Self> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let port = listener.local_addr()?.port();
        let acceptor = tokio::spawn(async move {
            while let Ok((caller, address)) = listener.accept().await {
                tokio::spawn(relay_connection(caller, target, round_trip(address.port(), port) / 2));
            }
        });
        Ok(Self { port, acceptor })
    }
}

impl Drop for DelayRelay {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

/// An error closes the connection, which is how the caller learns of it.
async fn relay_connection(mut caller: TcpStream, target: u16, delay: Duration) -> std::io::Result<()> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await?;
    caller.set_nodelay(true)?;
    server.set_nodelay(true)?;
    if delay.is_zero() {
        // A timer would add up to a millisecond.
        return tokio::io::copy_bidirectional(&mut caller, &mut server).await.map(drop);
    }
    let ((from_caller, to_caller), (from_server, to_server)) = (caller.into_split(), server.into_split());
    tokio::join!(copy_delayed(from_caller, to_server, delay), copy_delayed(from_server, to_caller, delay));
    Ok(())
}

/// Writes each chunk `delay` after it was read, until either side is closed.
async fn copy_delayed(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let read = async move {
        let mut buffer = vec![0_u8; CHUNK_BYTES];
        while let Ok(length) = from.read(&mut buffer).await {
            if length == 0 || sender.send((Instant::now() + delay, buffer[..length].to_vec())).await.is_err()
            {
                break;
            }
        }
    };
    let write = async move {
        while let Some((due, chunk)) = receiver.recv().await {
            sleep_until(due).await;
            if to.write_all(&chunk).await.is_err() {
                break;
            }
        }
    };
    tokio::join!(read, write);
}
