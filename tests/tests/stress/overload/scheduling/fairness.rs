//! No client and no connection holds all memory, and the operator sees who holds most.

use ::tests::etcdctl::{create_users, kvorumctl};
use ::tests::http2::Connection;
use ::tests::metrics::queues;
use ::tests::until;
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::AuthenticateRequest;
use proto::etcdserverpb::auth_client::AuthClient;
use serde_json::Value;

use super::{
    LARGE, MemberFixture, TIMEOUT, block_on_with_timeout, list_request, read_and_check_lists, start_calls,
};

#[test]
fn stalled_connection_does_not_delay_another_of_its_client() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let stalled = server.send_unread_lists(&[&server.connect(2)?])?;
    ensure!(used_capacity_ratio(&server)? <= 0.5);
    check_list_served(&server, &server.connect(2)?)?;
    read_and_check_lists(stalled)?;
    server.mark_passed()
}

#[test]
fn stalled_client_does_not_delay_another_and_is_logged() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let (_, stalled) = server.stall_connections(|_| server.connect(2))?;
    ensure!(used_capacity_ratio(&server)? <= 0.75);
    check_list_served(&server, &server.connect(3)?)?;
    wait_for_queue_warning(&server, "127.0.0.2")?;
    ensure!(queues::queue_metric(server.address, "oldest_seconds", LARGE)? > 0.0);
    read_and_check_lists(stalled)?;
    server.mark_passed()
}

#[test]
fn metrics_listener_shows_client_queues() -> anyhow::Result<()> {
    let monitor = std::net::SocketAddr::from(([127, 0, 0, 1], ::tests::free_port()?));
    let server = MemberFixture::start_with_flags(&[&format!("--listen-metrics-urls=http://{monitor}")])?;
    let stalled = server.send_unread_lists(&[&server.connect(2)?])?;
    ensure!(queues::queue_length(monitor, LARGE)? > 0);
    read_and_check_lists(stalled)?;
    server.mark_passed()
}

#[test]
fn two_users_on_one_address_are_two_clients() -> anyhow::Result<()> {
    let server = start_with_users()?;
    let (ana, root) =
        (fetch_auth_token(&server, "ana", "word")?, fetch_auth_token(&server, "root", "secret")?);
    let connect = |token| server.connect(1)?.with_token(token);
    let (_, stalled) = server.stall_connections(|_| connect(&ana))?;
    check_list_served(&server, &connect(&root)?)?;
    wait_for_queue_warning(&server, "ana")?;
    read_and_check_lists(stalled)?;
    server.mark_passed()
}

#[test]
fn one_user_on_several_addresses_is_one_client() -> anyhow::Result<()> {
    let server = start_with_users()?;
    // Each connection has a token of its own.
    let connect = |number| server.connect(2 + number)?.with_token(&fetch_auth_token(&server, "ana", "word")?);
    let (_, stalled) = server.stall_connections(connect)?;
    ensure!(used_capacity_ratio(&server)? <= 0.75, "the user holds more than the share of one client");
    read_and_check_lists(stalled)?;
    server.mark_passed()
}

/// Reads a list while others go on waiting.
fn check_list_served(server: &MemberFixture, connection: &Connection) -> anyhow::Result<()> {
    read_and_check_lists(start_calls(connection, "Range", &list_request(), 1))?;
    server.ensure_queue_not_empty(LARGE)
}

fn used_capacity_ratio(server: &MemberFixture) -> anyhow::Result<f64> {
    Ok(queues::queue_metric(server.address, "used", LARGE)?
        / queues::queue_metric(server.address, "capacity", LARGE)?)
}

/// Waits for the warning about the queue of lists. It must name the client, which no metric may do.
fn wait_for_queue_warning(server: &MemberFixture, client: &str) -> anyhow::Result<()> {
    let find = || {
        let log = server.cluster.member(0).log();
        let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.find(|line| line["msg"] == "requests wait for a limit" && line["queue"] == LARGE)
    };
    let line = until(TIMEOUT, find).context("the queue is not logged")?;
    ensure!(line["level"] == "warn", "{line}");
    ensure!(line["heaviest-client"].as_str().is_some_and(|name| name.contains(client)), "{line}");
    let request = ::tests::http1::encode_request("GET", "/metrics", &[], None);
    let metrics = ::tests::http1::send_on_new_connection(server.address, &request, TIMEOUT)?.body_text();
    let is_label = metrics.contains(&format!("{client}\""));
    ensure!(!is_label, "{client} is a label of a metric");
    Ok(())
}

fn start_with_users() -> anyhow::Result<MemberFixture> {
    let server = MemberFixture::start()?;
    let endpoints = format!("--endpoints=http://{}", server.address);
    create_users(|command| kvorumctl(&[&[endpoints.as_str()], command].concat()).map(drop))?;
    Ok(server)
}

fn fetch_auth_token(server: &MemberFixture, name: &str, password: &str) -> anyhow::Result<String> {
    let mut client = AuthClient::new(server.connect(1)?);
    let request = AuthenticateRequest { name: name.into(), password: password.into() };
    block_on_with_timeout(async { Ok(client.authenticate(request).await?.into_inner().token) })
}
