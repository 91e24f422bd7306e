//! Finds the process that owns a loopback connection. It queries the kernel for that single socket, because a list of
//! all sockets takes longer the more connections there are, including those closed in the last minute.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, bail};
use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_sys::{Socket, SocketAddr};

/// The protocol of netlink that describes sockets.
const NETLINK_SOCK_DIAG: i32 = 4;
/// Matches any socket cookie.
const ANY_COOKIE: [u8; 8] = [0xff; 8];

/// The inode of the socket with these ports.
pub fn socket_inode(local: u16, remote: u16) -> anyhow::Result<u32> {
    let mut socket_id = SocketId::new_v4();
    (socket_id.source_port, socket_id.destination_port) = (local, remote);
    (socket_id.source_address, socket_id.destination_address) =
        (Ipv4Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into());
    socket_id.cookie = ANY_COOKIE;
    let request = InetRequest {
        family: AF_INET,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id,
    };
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST;
    let mut message = NetlinkMessage::new(header, SockDiagMessage::InetRequest(request).into());
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);

    let socket = Socket::new(NETLINK_SOCK_DIAG).context("open a netlink socket")?;
    socket.connect(&SocketAddr::new(0, 0)).context("the kernel")?;
    socket.send(&bytes, 0).context("send a netlink request")?;
    let (answer, _) = socket.recv_from_full().context("receive a netlink response")?;
    match NetlinkMessage::<SockDiagMessage>::deserialize(&answer).context("the answer")?.payload {
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => Ok(found.header.inode),
        other => bail!("no connection from {local} to {remote}: {other:?}"),
    }
}

/// The inodes of the sockets that the process has open.
pub fn open_sockets(pid: u32) -> impl Iterator<Item = u32> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| {
        let target = fs::read_link(file.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connection_is_attributed_to_its_process() -> anyhow::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let ours = TcpStream::connect(listener.local_addr()?)?;
        let (local, remote) = (ours.local_addr()?.port(), ours.peer_addr()?.port());
        let inode = socket_inode(local, remote)?;
        anyhow::ensure!(open_sockets(std::process::id()).any(|own| own == inode), "it is ours");
        anyhow::ensure!(open_sockets(1).all(|other| other != inode), "it is nobody else's");
        drop(ours);
        anyhow::ensure!(super::socket_inode(local, 1).is_err(), "there is no such connection");
        Ok(())
    }
}
