//! Finds free ports.
//!
//! INVARIANT: a port is returned to one test only, among all running test processes. A port that a member will use
//! later looks free, so each process claims whole blocks of ports until it exits.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{Mutex, PoisonError};

use rand::RngExt as _;

/// Below the kernel's range for outgoing connections, so that the port of a stopped member is still free when it
/// restarts, and below the ports of compose.yaml. Above 10080, to which browsers and Node refuse to connect.
const PORTS: Range<u16> = 10_096..22_000;
const BLOCK_PORTS: u16 = 16;

/// Maximum number of ports and blocks that are tried.
const TRIES_MAX: usize = 1000;

struct ReservedPorts {
    /// An abstract socket for each block. Only one process can bind its name, and the kernel releases it at the exit.
    locks: Vec<UnixListener>,
    unused: Range<u16>,
}

static CLAIMS: Mutex<ReservedPorts> = Mutex::new(ReservedPorts { locks: Vec::new(), unused: 0..0 });

/// A port on loopback that no other test uses.
pub fn free_port() -> io::Result<u16> {
    let mut claims = CLAIMS.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..TRIES_MAX {
        if let Some(port) = claims.unused.next() {
            if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
                return Ok(port);
            }
            continue;
        }
        let first = rand::rng().random_range(PORTS) / BLOCK_PORTS * BLOCK_PORTS;
        if let Ok(lock) =
            UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("kvorum-ports-{first}"))?)
        {
            claims.locks.push(lock);
            claims.unused = first..first + BLOCK_PORTS;
        }
    }
    Err(io::Error::other(format!("no port in {PORTS:?} is free")))
}

/// Two free ports.
pub(crate) fn free_port_pair() -> io::Result<(u16, u16)> {
    Ok((free_port()?, free_port()?))
}
