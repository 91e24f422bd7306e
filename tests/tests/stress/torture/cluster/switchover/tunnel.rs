//! Gives the clients of the torture TLS and a user: a plain port whose connections continue over TLS to one member, with
//! the client certificate.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ::tests::client::runtime;
use ::tests::cluster::MemberTls;
use telemetry::Registry;
use tls::{AllowedNames, CertPair, Client, ClientSettings, PortKind, Protocol, Trust};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

/// How a connection with HTTP/2 begins.
const HTTP2_PREFACE: &[u8; 3] = b"PRI";

/// Opens a tunnel, which lasts until the test ends. Returns its address.
pub(super) fn open(member: &MemberTls) -> anyhow::Result<SocketAddr> {
    let client = |protocol| {
        let settings = ClientSettings {
            side: PortKind::Client,
            pair: Some(CertPair {
                cert: member.dir.join("client.pem"),
                key: member.dir.join("client-key.pem"),
            }),
            trust: Trust::File(member.dir.join("ca.pem")),
            allowed: AllowedNames::All,
            server_name: None,
            protocol: Protocol::default(),
            inside: vec![protocol],
        };
        Client::new(settings, &Registry::new())
    };
    let (clients, port) = ([client("http/1.1")?, client("h2")?], member.client_port);
    let listener = runtime().block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
    let address = listener.local_addr()?;
    runtime().spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            tokio::spawn(forward_connection(caller, port, clients.clone()));
        }
    });
    Ok(address)
}

/// An error closes the connection, which is how the caller learns of it.
async fn forward_connection(
    mut caller: TcpStream,
    port: u16,
    [http1, http2]: [Arc<Client>; 2],
) -> anyhow::Result<()> {
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    caller.set_nodelay(true)?;
    socket.set_nodelay(true)?;
    let mut head = [0; HTTP2_PREFACE.len()];
    caller.read_exact(&mut head).await?;
    let client = if head == *HTTP2_PREFACE { http2 } else { http1 };
    let mut member = client.connect("127.0.0.1", socket).await?;
    member.write_all(&head).await?;
    copy_bidirectional(&mut caller, &mut member).await?;
    Ok(())
}
