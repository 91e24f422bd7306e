//! Only members can use the peer port as members, and members recognize each other without any set-up.

use std::fs;
use std::sync::Arc;

use ::tests::client::runtime;
use ::tests::http1::{encode_request, send_on_new_connection};
use ::tests::metrics::wait_metric;
use ::tests::operator_actions::{add_member, etcdctl_with_retry, member_id, remove_member};
use ::tests::peer_port::{key_seed, member_headers};
use ::tests::until;
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use transport::{PeerKey, Route, Statement};
use types::{ClusterId, MemberId};

use crate::cluster::startup::{ALL, TIMEOUT, config, expect_value, start, write};

/// Why a route answers anybody. A new route has to be added here.
fn reason_to_be_public(route: Route) -> Option<&'static str> {
    match route {
        Route::Version | Route::Members => Some("proxies, and members without data"),
        Route::Status => Some("members without data, and the source of each pin"),
        Route::Announcement => Some("it counts only with a confirmation or a signature"),
        Route::Conversion => Some("members that still have etcd's data"),
        Route::Join => Some("the leader asks the member's URL, and pins the key from there"),
        Route::Stream(_)
        | Route::Leases
        | Route::Tokens
        | Route::Fingerprint
        | Route::ContentHash
        | Route::Snapshot => None,
    }
}

#[derive(Clone)]
struct Port {
    number: u16,
    tls: Option<Arc<tls::Client>>,
}

impl Port {
    async fn call(self, route: Route, headers: Vec<(String, String)>) -> anyhow::Result<Response<Incoming>> {
        let is_stream = matches!(route, Route::Stream(_));
        let uri = format!("{}{}", if is_stream { "http://127.0.0.1" } else { "" }, route.path());
        let request = Request::builder().method(route.method()).uri(uri).header("host", "127.0.0.1");
        let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        let (request, socket) =
            (request.body(Full::default())?, TcpStream::connect(("127.0.0.1", self.number)).await?);
        match self.tls {
            Some(tls) => send(tls.connect("127.0.0.1", socket).await?, is_stream, request).await,
            None => send(socket, is_stream, request).await,
        }
    }

    /// The status with which each route refuses a caller with these headers. `None` if it lets the caller in.
    fn refusals(&self, headers: &[(String, String)]) -> anyhow::Result<Vec<Option<u16>>> {
        let call = |(number, route)| {
            let response = self.clone().call(route, headers.to_vec());
            async move { (number, response.await) }
        };
        let mut responses = runtime().block_on(async {
            Route::ALL.into_iter().enumerate().map(call).collect::<JoinSet<_>>().join_all().await
        });
        responses.sort_by_key(|(number, _)| *number);
        let refusal = |response: Response<_>| {
            response.headers().contains_key(CHALLENGE).then(|| response.status().as_u16())
        };
        responses.into_iter().map(|(_, response)| response.map(refusal)).collect()
    }
}

const CHALLENGE: &str = "x-kvorum-challenge";

async fn send(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    is_http2: bool,
    request: Request<Full<Bytes>>,
) -> anyhow::Result<Response<Incoming>> {
    if is_http2 {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await?;
        tokio::spawn(connection);
        Ok(sender.send_request(request).await?)
    } else {
        let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
        tokio::spawn(connection);
        Ok(sender.send_request(request).await?)
    }
}

#[test]
fn every_route_refuses_all_but_members_unless_it_is_public_on_purpose() -> anyhow::Result<()> {
    // As with one CA and no allowed names, TLS lets the applications in.
    let mut cluster = start(&config()?.with_tls().with_flags(&["--peer-cert-allowed-cn=peer,client"]))?;
    wait_metric(cluster.member(0).address(), "kvorum_cluster_level", "", f64::from(types::LEVEL)..)?;
    let header = cluster.member(0).client()?.status()?.header.context("a header")?;
    let (member, removed) = (member_id(&cluster, &ALL, "m2")?, member_id(&cluster, &ALL, "m3")?);
    cluster.member_mut(2).terminate()?;
    remove_member(&cluster, &[0], removed)?;
    write(&cluster, &[0, 1], "second")?;

    let certs = cluster.member(0).setup.tls.clone().context("it has TLS")?;
    let settings = tls::ClientSettings {
        side: tls::PortKind::Peer,
        pair: Some(tls::CertPair {
            cert: certs.dir.join("client.pem"),
            key: certs.dir.join("client-key.pem"),
        }),
        trust: tls::Trust::File(certs.dir.join("ca.pem")),
        allowed: tls::AllowedNames::All,
        server_name: None,
        protocol: tls::Protocol::default(),
        inside: Vec::new(),
    };
    let application =
        Port { number: certs.peer_port, tls: Some(tls::Client::new(settings, &telemetry::Registry::new())?) };
    let plain = Port { number: cluster.member(0).setup.peer_port, tls: None };
    let refused = runtime().block_on(plain.clone().call(Route::Tokens, Vec::new()))?;
    let challenge: u64 = refused.headers()[CHALLENGE].to_str()?.parse()?;

    let (member_key, removed_key, other_key) =
        (key_seed(cluster.member(1))?, key_seed(cluster.member(2))?, [7; 32]);
    for (caller, sender, proof, status) in [
        ("an unknown id", 0x1234, None, Some(403)),
        ("an unknown id with a key", 0x1234, Some((other_key, challenge)), Some(403)),
        ("a member's id", member, None, Some(403)),
        ("a member's id with another key", member, Some((other_key, challenge)), Some(403)),
        ("a member's id with a removed member's key", member, Some((removed_key, challenge)), Some(403)),
        ("a member's proof for another process", member, Some((member_key, challenge ^ 1)), Some(401)),
        ("a removed member", removed, Some((removed_key, challenge)), Some(410)),
        ("a removed member without a proof", removed, None, Some(410)),
        ("a member", member, Some((member_key, challenge)), None),
    ] {
        let mut headers = member_headers(header.cluster_id, sender, header.member_id);
        headers.extend(proof.map(|(seed, challenge)| {
            let (cluster, sender, receiver) =
                (ClusterId(header.cluster_id), MemberId(sender), MemberId(header.member_id));
            let signature =
                PeerKey::from_seed(&seed).sign(Statement::Request { cluster, sender, receiver, challenge });
            ("X-Kvorum-Proof".to_owned(), format!("{challenge}:{signature}"))
        }));
        let expected = Route::ALL.map(|route| status.filter(|_| reason_to_be_public(route).is_none()));
        for port in [&plain, &application] {
            assert_eq!(port.refusals(&headers)?, expected, "{caller} at port {}", port.number);
        }
    }
    expect_value(&cluster, &[0, 1], "second")?;
    cluster.mark_passed()
}

#[test]
fn member_that_has_lost_its_key_and_its_pins_is_accepted_again() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let key = key_seed(cluster.member(0))?;
    cluster.member_mut(0).terminate()?;
    cluster.restart(0)?;
    ensure!(key_seed(cluster.member(0))? == key, "a restart has changed the key");
    cluster.kill_members(&[0, 2])?;
    for file in ["member/peer-key", "member/peers"] {
        fs::write(cluster.member(0).data_dir().join(file), "damaged")?;
    }
    cluster.restart(0)?;
    write(&cluster, &[0, 1], "second")?;
    ensure!(key_seed(cluster.member(0))? != key, "the key is not new");
    cluster.mark_passed()
}

#[test]
fn key_that_cannot_be_written_at_the_start_is_stored_later() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    cluster.member_mut(0).terminate()?;
    let file = cluster.member(0).data_dir().join("member/peer-key");
    fs::remove_file(&file)?;
    fs::create_dir(&file)?;
    cluster.restart(0)?;
    cluster.member(0).wait_log_text(&["cannot store the key"])?;
    fs::remove_dir(&file)?;
    let seed = until(TIMEOUT, || key_seed(cluster.member(0)).ok()).context("the key is not stored")?;
    assert_eq!(
        cluster.member(0).peer_status()?["key"],
        serde_json::to_value(PeerKey::from_seed(&seed).public())?
    );
    cluster.mark_passed()
}

#[test]
fn lagging_member_learns_the_key_of_an_unknown_leader_from_a_peer_that_it_knows() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&["--strict-reconfig-check=false"]))?;
    cluster.member_mut(0).terminate()?;
    let new = add_member(&mut cluster, &[1, 2])?;
    let id = format!("{:x}", member_id(&cluster, &[1, 2], "m4")?);
    etcdctl_with_retry(&cluster, &[1, 2, new], &["move-leader", &id])?;
    write(&cluster, &[1, 2, new], "second")?;
    cluster.restart(0)?;
    expect_value(&cluster, &[0], "second")?;
    cluster.mark_passed()
}

#[test]
fn member_that_has_missed_the_replacement_of_all_peers_names_the_flag_that_helps() -> anyhow::Result<()> {
    let mut cluster = start(&config()?.with_flags(&["--strict-reconfig-check=false"]))?;
    cluster.member_mut(0).terminate()?;
    let first = add_member(&mut cluster, &[1, 2])?;
    let second = add_member(&mut cluster, &[1, 2, first])?;
    let new = [first, second];
    for (old, name) in [(1, "m2"), (2, "m3")] {
        remove_member(&cluster, &new, member_id(&cluster, &new, name)?)?;
        cluster.member_mut(old).wait_exit()?;
    }
    write(&cluster, &new, "second")?;
    cluster.spawn_member(0)?;
    let request = encode_request("GET", "/health", &[], None);
    let health = || send_on_new_connection(cluster.member(0).address(), &request, TIMEOUT).ok();
    let names_flag =
        || health().filter(|reply| reply.body_text().contains("current members in --initial-cluster"));
    until(TIMEOUT, names_flag).context("/health does not name the flag")?;

    cluster.member_mut(0).terminate()?;
    let current = [0, first, second].map(|number| {
        let setup = &cluster.member(number).setup;
        format!("{}={}", setup.name, setup.peer_url())
    });
    cluster.member_mut(0).setup.initial_cluster = current.join(",");
    cluster.restart(0)?;
    expect_value(&cluster, &[0], "second")?;
    cluster.mark_passed()
}
