//! Connects to the first address of a name that answers (RFC 8305).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::lookup::resolve_host;

/// The head start of an address before the next one is tried as well.
const HEAD_START_MAX: Duration = Duration::from_millis(250);
/// All addresses are tried within this time, which is half of the shortest time limit of a caller.
const ALL_ATTEMPTS_TIME_MAX: Duration = Duration::from_millis(500);
/// [`connect_from`] sends a new SYN after this time. The kernel would wait for a second, and then longer.
pub const SYN_INTERVAL: Duration = Duration::from_millis(200);

/// How each address is connected to.
#[derive(Clone, Copy, Default)]
struct Options {
    local: Option<IpAddr>,
    repeats_syn: bool,
}

/// Connects to `host:port`. The caller must limit the time. If all addresses fail and one refuses, that is the error.
pub async fn connect(authority: &str) -> io::Result<TcpStream> {
    connect_with(Options::default(), authority).await
}

/// Like [`connect`], for members: from the address `local` if that is of the same family. A machine that returns after a silence
/// is reached within [`SYN_INTERVAL`].
pub async fn connect_from(local: Option<IpAddr>, authority: &str) -> io::Result<TcpStream> {
    connect_with(Options { local, repeats_syn: true }, authority).await
}

async fn connect_with(options: Options, authority: &str) -> io::Result<TcpStream> {
    // This includes IPv6 addresses with a scope.
    if let Ok(address) = authority.parse::<SocketAddr>() {
        return connect_to_address(options, address).await;
    }
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "invalid socket address");
    let (host, port) = authority.rsplit_once(':').ok_or_else(invalid)?;
    let port = port.parse().map_err(|_| invalid())?;
    if host.contains('%') {
        return TcpStream::connect((host.trim_matches(['[', ']']), port)).await;
    }
    happy_eyeballs(
        options,
        resolve_host(host).await?.into_iter().map(|ip| SocketAddr::new(ip, port)).collect(),
    )
    .await
}

/// The first socket stays open for a distant host. Beside it, one socket after the other is tried.
async fn connect_to_address(options: Options, address: SocketAddr) -> io::Result<TcpStream> {
    let repeated = async {
        sleep(SYN_INTERVAL).await;
        loop {
            if let Ok(result) = timeout(SYN_INTERVAL, connect_once(options.local, address)).await {
                return result;
            }
        }
    };
    tokio::select! {
        biased;
        result = connect_once(options.local, address) => result,
        result = repeated, if options.repeats_syn => result,
    }
}

async fn connect_once(local: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(local) = local.filter(|local| local.is_ipv4() == address.is_ipv4()) {
        socket.bind(SocketAddr::new(local, 0))?;
    }
    socket.connect(address).await
}

async fn happy_eyeballs(options: Options, addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let head_start = HEAD_START_MAX.min(ALL_ATTEMPTS_TIME_MAX / addresses.len().max(1) as u32);
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    let (mut untried, mut attempts) = (addresses.into_iter(), JoinSet::new());
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(connect_to_address(options, address));
        }
        let ended = tokio::select! {
            ended = attempts.join_next() => ended,
            () = sleep(head_start), if untried.len() > 0 => continue,
        };
        match ended.transpose()? {
            None => return Err(error),
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(_)) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Some(Err(later)) => error = later,
        }
    }
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Socket, Type};

    use super::*;

    fn bound_socket() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("bound");
        let address = socket.local_addr().expect("an address").as_socket().expect("IP");
        (socket, address)
    }

    #[tokio::test]
    async fn connect_skips_silent_and_refusing_addresses() {
        let [(full, silent), (_closed, refusing), (open, answering)] =
            [bound_socket(), bound_socket(), bound_socket()];
        // The kernel drops the packets for a listener whose queue is full.
        full.listen(0).expect("listens");
        let _queued = TcpStream::connect(silent).await.expect("the only place");
        open.listen(8).expect("listens");
        let stream = happy_eyeballs(Options::default(), vec![silent, silent, refusing, silent, answering])
            .await
            .expect("connected");
        assert_eq!(stream.peer_addr().expect("connected"), answering);
        assert_eq!(
            happy_eyeballs(Options::default(), vec![refusing]).await.expect_err("closed").kind(),
            io::ErrorKind::ConnectionRefused
        );
    }
}
