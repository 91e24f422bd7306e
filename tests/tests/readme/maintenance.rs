//! Planned maintenance, with a client that reconnects as libraries do. `stress/maintenance` runs the real ones.

use ::tests::client::runtime;
use ::tests::cluster::Member;
use ::tests::grpc::{self, Stream};
use ::tests::json::{base64, call_v3};
use ::tests::{Cluster, etcdctl};
use anyhow::{Context as _, ensure};
use prost_reflect::MethodDescriptor;
use serde_json::{Value, json};

use crate::{TIMEOUT, config};

/// A gRPC call with a token, whose messages are written as JSON.
struct Call {
    method: MethodDescriptor,
    stream: Stream,
}

impl Call {
    /// Sends one request, and returns the call with its first response.
    fn start(member: &Member, token: &str, name: &str, request: &Value) -> anyhow::Result<(Self, Value)> {
        let method = grpc::method_by_name(name).context("a known method")?;
        let metadata = [("token".to_owned(), token.to_owned())];
        let mut stream =
            runtime().block_on(Stream::open(member.address(), &grpc::method_path(&method), &metadata))?;
        runtime().block_on(stream.send(&grpc::encode(method.input(), &request.to_string())?))?;
        if !method.is_client_streaming() {
            stream.half_close();
        }
        let mut call = Self { method, stream };
        let response = call.receive().with_context(|| format!("{name} at {}", member.name))?;
        Ok((call, response))
    }

    fn receive(&mut self) -> anyhow::Result<Value> {
        let message =
            runtime().block_on(async { tokio::time::timeout(TIMEOUT, self.stream.receive()).await })??;
        let message = message.with_context(|| format!("the call has ended: {:?}", self.stream.reply))?;
        Ok(serde_json::from_str(&grpc::decode(self.method.output(), &message)?)?)
    }
}

fn revision(response: &Value) -> anyhow::Result<i64> {
    Ok(response["header"]["revision"].as_str().context("a revision")?.parse()?)
}

/// The row "a rolling restart".
#[test]
fn login_lease_lock_and_quiet_watch_survive_a_rolling_restart() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &["--bcrypt-cost=4"])?)?;
    etcdctl::create_users(|words| cluster.etcdctl(&[0], words).map(drop))?;
    let first = cluster.member(0);
    let login =
        call_v3(first.address(), "auth/authenticate", &json!({"name": "root", "password": "secret"}))?;
    let token = login["token"].as_str().context("a token")?;
    let call = |member: &Member, name: &str, request: Value| {
        anyhow::Ok(Call::start(member, token, name, &request)?.1)
    };
    let put = |member: &Member, key: &str| revision(&call(member, "KV/Put", json!({"key": base64(key)}))?);
    let watch_from = |member: &Member, start: i64| {
        let request = json!({"create_request": {"key": base64("quiet"), "start_revision": start}});
        anyhow::Ok(Call::start(member, token, "Watch/Watch", &request)?.0)
    };
    call(first, "Lease/LeaseGrant", json!({"ID": 1, "TTL": 600}))?;
    let lock = call(first, "Lock/Lock", json!({"name": base64("lock"), "lease": 1}))?;
    let mut watch = watch_from(first, put(first, "busy")? + 1)?;

    for number in 0..3 {
        let member = cluster.member(number);
        put(member, "busy")?;
        call(member, "KV/Compact", json!({"revision": put(member, "busy")?}))?;
        cluster.member_mut(number).terminate()?;
        let progress = watch.receive().context("the watch gets no last progress response")?;
        ensure!(progress["events"].is_null() && progress["canceled"].is_null(), "{progress}");
        watch = watch_from(cluster.member((number + 1) % 3), revision(&progress)? + 1)?;
        cluster.restart(number)?;
        assert_eq!(call(cluster.member(number), "Lease/LeaseKeepAlive", json!({"ID": 1}))?["TTL"], "600");
    }

    let first = cluster.member(0);
    assert_eq!(call(first, "KV/Range", json!({"key": lock["key"]}))?["kvs"][0]["lease"], "1");
    let changed = put(first, "quiet")?.to_string();
    assert_eq!(watch.receive()?["events"][0]["kv"]["mod_revision"], changed);
    cluster.mark_passed()
}
