//! A connection on loopback whose client receives at a limited rate, and sends at full speed.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

/// The kernel would otherwise take megabytes that the client has not read.
const RECEIVE_BUFFER_BYTES: u32 = 64 << 10;
const READ_BYTES: usize = 16 << 10;

#[derive(Clone, Copy)]
pub(super) struct SlowLink {
    pub(super) source: Ipv4Addr,
    pub(super) target: SocketAddr,
    pub(super) bytes_per_second: u64,
}

impl SlowLink {
    /// The connection is closed when either side ends it.
    pub(super) async fn connect(self) -> io::Result<DuplexStream> {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
        socket.bind((self.source, 0).into())?;
        let (client, relay) = tokio::io::duplex(READ_BYTES);
        tokio::spawn(self.relay(socket.connect(self.target).await?, relay));
        Ok(client)
    }

    async fn relay(self, mut server: TcpStream, client: DuplexStream) -> io::Result<()> {
        let ((mut from_server, mut to_server), (mut from_client, mut to_client)) =
            (server.split(), tokio::io::split(client));
        let receive = async {
            let mut buffer = vec![0; READ_BYTES];
            while let length @ 1.. = from_server.read(&mut buffer).await? {
                to_client.write_all(&buffer[..length]).await?;
                sleep(Duration::from_micros(length as u64 * 1_000_000 / self.bytes_per_second)).await;
            }
            Ok(())
        };
        tokio::select! {
            ended = receive => ended,
            ended = tokio::io::copy(&mut from_client, &mut to_server) => ended.map(drop),
        }
    }
}
