//! Finds out how much of what was written is still in the kernel.
//!
//! The call that returns the length of the send queue needs `unsafe`. But a socket is writable only while that queue is below two
//! limits, one for unsent and one for unacknowledged bytes. With the lowest limits, being writable means that it is empty.

use std::io::{self, ErrorKind};
use std::task::{Context, Poll, ready};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// The runtime remembers a socket as writable until a write fails, so this asks the kernel. A broken socket counts as writable.
fn check_writable(socket: &TcpStream) -> io::Result<()> {
    match poll(&mut [PollFd::new(socket, PollFlags::OUT)], Some(&Timespec::default())) {
        Ok(0) => Err(ErrorKind::WouldBlock.into()),
        _ => Ok(()),
    }
}

/// Whether written bytes have yet to leave this machine.
pub fn has_unsent_data(socket: &TcpStream) -> bool {
    let options = SockRef::from(socket);
    let Ok(before) = options.tcp_notsent_lowat() else { return false };
    let is_waiting = options.set_tcp_notsent_lowat(1).is_ok() && check_writable(socket).is_err();
    // It has just been set, so that works again.
    let _ = options.set_tcp_notsent_lowat(before);
    is_waiting
}

/// Ready when everything is sent, and all but the last two packets are acknowledged. Afterwards, the socket is only good for closing.
pub(crate) fn poll_acknowledged(socket: &TcpStream, context: &mut Context<'_>) -> Poll<()> {
    let options = SockRef::from(socket);
    // The kernel raises the size to its minimum. A system without these options closes earlier.
    let _ = (options.set_tcp_notsent_lowat(1), options.set_send_buffer_size(0));
    while ready!(socket.poll_write_ready(context)).is_ok()
        && socket.try_io(Interest::WRITABLE, || check_writable(socket)).is_err()
    {}
    Poll::Ready(())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Waker;

    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn queue_is_empty_only_when_the_peer_has_taken_everything() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut peer = TcpStream::connect(listener.local_addr()?).await?;
        SockRef::from(&peer).set_recv_buffer_size(128 << 10)?;
        let (socket, _) = listener.accept().await?;
        assert!(!has_unsent_data(&socket));
        socket.writable().await?;
        let written: usize = std::iter::from_fn(|| socket.try_write(&vec![0; 1 << 20]).ok()).sum();
        assert!(has_unsent_data(&socket));
        let mut acknowledged = pin!(std::future::poll_fn(|context| poll_acknowledged(&socket, context)));
        assert!(acknowledged.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let mut received = vec![0; written];
        tokio::join!(peer.read_exact(&mut received), acknowledged).0?;
        assert!(!has_unsent_data(&socket));
        Ok(())
    }
}
