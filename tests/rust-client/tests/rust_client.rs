//! The `etcd-client` crate with three members: its documentation and examples.
//!
//! `CLUSTER_OF=etcd` runs the same with etcd, to check the test.

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::{Cluster, client};
use anyhow::{Context, ensure};
use etcd_client::{
    AlarmAction, AlarmType, Client, CompactionOptions, Compare, CompareOp, DeleteOptions, EventType,
    GetOptions, LockOptions, ProclaimOptions, PutOptions, ResignOptions, SortOrder, SortTarget, Txn, TxnOp,
    WatchOptions,
};

#[test]
#[ignore = "make test-interop: needs protoc"]
fn etcd_client_documentation_examples_work() {
    let cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test().expect("a program"), 3)).expect("it starts");
    let members: Vec<String> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    client::runtime().block_on(check_all_apis(&members)).unwrap_or_else(|error| panic!("{error:#}"));
    cluster.mark_passed().expect("the end");
}

async fn check_all_apis(members: &[String]) -> anyhow::Result<()> {
    let mut client = Client::connect(members, None).await.context("connect")?;
    check_kv(&mut client).await.context("keys")?;
    check_watches(&mut client).await.context("watches")?;
    check_leases(&mut client).await.context("leases")?;
    check_locks(&mut client).await.context("locks")?;
    check_elections(&mut client).await.context("elections")?;
    check_member_list(&mut client).await.context("cluster")?;
    for member in members {
        let mut alone = Client::connect([member], None).await.context("connect to one")?;
        check_maintenance(&mut alone).await.with_context(|| format!("maintenance at {member}"))?;
    }
    check_compaction(&mut client).await.context("compaction")
}

async fn check_kv(client: &mut Client) -> anyhow::Result<()> {
    for (key, value) in [("Alice", "15"), ("Bob", "20"), ("Chris", "16")] {
        client.put(key, value, None).await?;
    }
    let bob = client.get("Bob", None).await?;
    ensure!(bob.kvs().first().context("no key for Bob")?.value_str()? == "20", "{bob:?}");
    let all = client.get("", Some(GetOptions::new().with_all_keys())).await?;
    ensure!(all.count() == 3 && all.kvs().len() == 3, "{all:?}");
    let sorted =
        GetOptions::new().with_all_keys().with_sort(SortTarget::Value, SortOrder::Descend).with_limit(1);
    let oldest = client.get("", Some(sorted)).await?;
    ensure!(oldest.kvs().first().context("one")?.key_str()? == "Bob" && oldest.more(), "{oldest:?}");
    let gone = client.delete("Chris", Some(DeleteOptions::new().with_prev_key())).await?;
    ensure!(gone.prev_kvs().first().context("no previous value")?.value_str()? == "16", "{gone:?}");
    let txn = Txn::new()
        .when(vec![Compare::value("Alice", CompareOp::Equal, "15")])
        .and_then(vec![TxnOp::put("Alice", "18", Some(PutOptions::new().with_ignore_lease()))])
        .or_else(vec![TxnOp::get("Alice", None)]);
    ensure!(client.txn(txn.clone()).await?.succeeded(), "the first transaction fails");
    let second = client.txn(txn).await?;
    ensure!(!second.succeeded() && second.op_responses().len() == 1, "{second:?}");
    let alice = client.get("Alice", None).await?;
    ensure!(alice.kvs().first().context("no key for Alice")?.version() == 2, "{alice:?}");
    let put = client.put("Alice", "19", Some(PutOptions::new().with_prev_key())).await?;
    ensure!(put.prev_key().context("no previous value")?.value_str()? == "18", "{put:?}");
    Ok(())
}

async fn check_watches(client: &mut Client) -> anyhow::Result<()> {
    client.put("foo", "bar", None).await?;
    let mut stream = client.watch("foo", Some(WatchOptions::new().with_watch_id(1))).await?;
    let created = stream.message().await?.context("a first message")?;
    ensure!(created.created() && created.watch_id() == 1, "{created:?}");
    client.put("foo", "bar2", None).await?;
    client.delete("foo", None).await?;
    stream.watch("foo1", Some(WatchOptions::new().with_watch_id(2).with_prev_key())).await?;
    let mut deleted = Vec::new();
    let mut canceled = Vec::new();
    while canceled.len() < 2 {
        let message = stream.message().await?.context("the stream ended")?;
        if message.created() {
            client.put("foo1", "bar2", None).await?;
            client.delete("foo1", None).await?;
        }
        if message.canceled() {
            canceled.push(message.watch_id());
        }
        for event in message.events() {
            if event.event_type() == EventType::Delete {
                deleted.push(message.watch_id());
                stream.cancel(message.watch_id()).await?;
            }
        }
    }
    ensure!(deleted == [1, 2] && canceled == [1, 2], "{deleted:?} {canceled:?}");
    let mut stream = client.watch("foo", None).await?;
    stream.message().await?.context("a first message")?;
    stream.request_progress().await?;
    let progress = stream.message().await?.context("an answer")?;
    ensure!(progress.events().is_empty() && progress.watch_id() == -1, "{progress:?}");
    Ok(())
}

async fn check_leases(client: &mut Client) -> anyhow::Result<()> {
    let id = client.lease_grant(60, None).await?.id();
    client.put("leased", "1", Some(PutOptions::new().with_lease(id))).await?;
    let left = client.lease_time_to_live(id, None).await?;
    ensure!(left.granted_ttl() == 60 && (40..=60).contains(&left.ttl()), "{left:?}");
    let (mut keeper, mut stream) = client.lease_keep_alive(id).await?;
    keeper.keep_alive().await?;
    let kept = stream.message().await?.context("an answer")?;
    ensure!(kept.ttl() == 60 && kept.id() == id, "{kept:?}");
    let all = client.leases().await?;
    ensure!(all.leases().iter().any(|lease| lease.id() == id), "{all:?}");
    client.lease_revoke(id).await?;
    ensure!(client.lease_keep_alive(id).await.is_err(), "a revoked lease is kept alive");
    ensure!(client.get("leased", None).await?.kvs().is_empty(), "its key is still there");
    Ok(())
}

async fn check_locks(client: &mut Client) -> anyhow::Result<()> {
    let lock = client.lock("lock-test", None).await?;
    client.unlock(lock.key()).await?;
    let lease = client.lease_grant(60, None).await?.id();
    let lock = client.lock("lock-test2", Some(LockOptions::new().with_lease(lease))).await?;
    ensure!(lock.key() == format!("lock-test2/{lease:x}").as_bytes(), "{lock:?}");
    client.unlock(lock.key()).await?;
    Ok(())
}

async fn check_elections(client: &mut Client) -> anyhow::Result<()> {
    let lease = client.lease_grant(60, None).await?.id();
    let won = client.campaign("myElection", "123", lease).await?;
    let leader = won.leader().context("who leads")?;
    client.proclaim("124", Some(ProclaimOptions::new().with_leader(leader.clone()))).await?;
    let mut observed = client.observe(leader.name()).await?;
    let first = observed.message().await?.context("a leader")?;
    ensure!(first.kv().context("its key")?.value_str()? == "124", "{first:?}");
    let seen = client.leader("myElection").await?;
    ensure!(seen.kv().context("its key")?.key() == leader.key(), "{seen:?}");
    client.resign(Some(ResignOptions::new().with_leader(leader.clone()))).await?;
    ensure!(client.leader("myElection").await.is_err(), "it is still the leader after it resigned");
    Ok(())
}

async fn check_member_list(client: &mut Client) -> anyhow::Result<()> {
    let list = client.member_list().await?;
    ensure!(list.members().len() == 3, "{list:?}");
    ensure!(list.members().iter().all(|member| !member.client_urls().is_empty()), "{list:?}");
    Ok(())
}

async fn check_maintenance(client: &mut Client) -> anyhow::Result<()> {
    let alarms = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
    ensure!(alarms.alarms().is_empty(), "{alarms:?}");
    let status = client.status().await?;
    ensure!(status.version().starts_with("3.") && status.db_size() > 0 && status.leader() != 0, "{status:?}");
    client.defragment().await?;
    client.hash().await?;
    client.hash_kv(0).await?;
    let mut snapshot = client.snapshot().await?;
    let (mut bytes, mut left) = (0, 0);
    while let Some(part) = snapshot.message().await? {
        (bytes, left) = (bytes + part.blob().len(), part.remaining_bytes());
    }
    ensure!(bytes > 32 && left == 0, "{bytes} bytes, {left} are left");
    let status = client.status().await?;
    let own = status.header().context("a header")?.member_id();
    if own == status.leader() {
        let list = client.member_list().await?;
        let other = list.members().iter().find(|member| member.id() != own).context("another one")?.id();
        client.move_leader(other).await?;
    }
    Ok(())
}

async fn check_compaction(client: &mut Client) -> anyhow::Result<()> {
    let revision = client.put("last", "1", None).await?.header().context("a header")?.revision();
    client.compact(revision, Some(CompactionOptions::new().with_physical())).await?;
    let past = client.get("last", Some(GetOptions::new().with_revision(revision - 1))).await;
    ensure!(past.is_err_and(|error| error.to_string().contains("compacted")), "it is still readable");
    Ok(())
}
