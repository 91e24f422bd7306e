//! Users and tokens in a cluster of three: at each member, after the leader's failure, after restarts, at a member
//! that received a snapshot, and in running watches. Passwords and tokens must not appear in anything that members
//! write.

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::{Cluster, client, grpc, http1, until};
use anyhow::{Context, ensure};
use serde_json::json;

use crate::auth::user_client::{TIMEOUT, UserClient, base64_json_value, enable_auth};

const ROOT: &str = "root-Password-3141";
const ALICE: &str = "alice-Password-2718";
const CHANGED: &str = "alice-Password-1618";
const WRONG: &str = "wrong-Password-1414";

/// Checks that alice may do what her role allows at each member, and nothing else.
fn check_permissions(
    cluster: &Cluster,
    alice: &UserClient,
    root: &UserClient,
    when: &str,
) -> anyhow::Result<()> {
    for number in 0..cluster.len() {
        let address = cluster.member(number).address();
        let (alice, root) = (alice.with_member_address(address), root.with_member_address(address));
        let expected =
            [(0, ""), (7, "etcdserver: permission denied"), (0, ""), (3, "etcdserver: user name is empty")];
        let mut seen = Vec::new();
        let agrees = until(TIMEOUT, || {
            let asked = [
                alice.put(&format!("a{number}")),
                alice.put("b"),
                root.put("b"),
                UserClient::anonymous(address).get(&format!("a{number}")),
            ];
            seen = asked
                .map(|result| {
                    result.map_or_else(|why| (99, why.to_string()), |result| (result.code, result.text))
                })
                .into();
            // Requests fail while there is no leader. A wrongly denied request would stay denied.
            seen.iter().map(|(code, text)| (*code, text.as_str())).eq(expected).then_some(())
        });
        agrees.with_context(|| format!("{when}, member {number}: {seen:?}"))?;
        ensure!(
            alice.get(&format!("a{number}"))?.into_body()?["count"] == "1",
            "{when}: what she wrote is missing"
        );
    }
    Ok(())
}

#[test]
fn tokens_and_permissions_survive_failover_restart_and_join() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_flags(&["--bcrypt-cost=4"]))?;
    let first = cluster.member(0).address();
    enable_auth(first, ROOT, ALICE)?;
    let root = UserClient::log_in(first, "root", ROOT)?;
    let alice = UserClient::log_in(cluster.member(1).address(), "alice", ALICE)?;
    check_permissions(&cluster, &alice, &root, "at first")?;
    check_revoke_cancels_watches(&cluster, &alice, &root)?;

    // A token is valid in the whole cluster.
    let leader = find_leader(&cluster, &root)?;
    cluster.member_mut(leader).kill()?;
    let left = cluster.other_members(leader);
    let elsewhere = cluster.member(left[0]).address();
    let found = until(TIMEOUT, || {
        alice.with_member_address(elsewhere).put("a").ok().filter(|result| result.code == 0)
    });
    found.context("her token is not valid after the leader's failure")?;
    ensure!(
        alice.with_member_address(elsewhere).put("b")?.code == 7,
        "she may do more after the leader's failure"
    );
    cluster.restart(leader)?;
    let (again, root) =
        (UserClient::log_in(elsewhere, "alice", ALICE)?, UserClient::log_in(elsewhere, "root", ROOT)?);
    check_permissions(&cluster, &again, &root, "after the leader came back")?;

    for number in 0..cluster.len() {
        cluster.member_mut(number).kill()?;
    }
    cluster.start_all()?;
    let (again, root) =
        (UserClient::log_in(first, "alice", ALICE)?, UserClient::log_in(first, "root", ROOT)?);
    check_permissions(&cluster, &again, &root, "after a restart of all")?;

    check_new_member(&mut cluster, &root)?;
    check_password_change(&cluster, &again, &root)?;
    let secrets = [ROOT, ALICE, CHANGED, WRONG].map(str::to_owned).to_vec();
    let tokens = [&alice, &again, &root].map(|user| user.token.clone().expect("signed in"));
    check_no_secret_leaks(&cluster, &secrets.into_iter().chain(tokens).collect::<Vec<_>>())?;
    cluster.mark_passed()
}

/// The number of the leader. Only authenticated users can query it.
fn find_leader(cluster: &Cluster, root: &UserClient) -> anyhow::Result<usize> {
    let leads = |number: &usize| -> anyhow::Result<bool> {
        let status = root
            .with_member_address(cluster.member(*number).address())
            .call_json("Maintenance/Status", &json!({}))?
            .into_body()?;
        Ok(status["leader"] == status["header"]["member_id"])
    };
    until(TIMEOUT, || (0..cluster.len()).find(|number| leads(number).unwrap_or(false))).context("no leader")
}

fn check_revoke_cancels_watches(
    cluster: &Cluster,
    alice: &UserClient,
    root: &UserClient,
) -> anyhow::Result<()> {
    let method = grpc::method_by_name("Watch/Watch").context("a method")?;
    let mut streams = Vec::new();
    for number in 0..cluster.len() {
        let address = cluster.member(number).address();
        let create =
            json!({"create_request": {"key": base64_json_value("a"), "range_end": base64_json_value("b")}});
        let create = grpc::encode(method.input(), &create.to_string())?;
        let mut stream = client::runtime().block_on(async {
            let stream =
                grpc::Stream::open(address, &grpc::method_path(&method), &alice.auth_headers("token"))
                    .await?;
            stream.send(&create).await?;
            anyhow::Ok(stream)
        })?;
        ensure!(next_watch_response(&mut stream)?.contains("\"created\":true"), "the watch is not created");
        streams.push(stream);
    }
    root.put("a-watched")?.into_body()?;
    for stream in &mut streams {
        ensure!(
            next_watch_response(stream)?.contains("\"events\""),
            "the watch does not report a key that she may read"
        );
    }
    let own = json!({"role": "own", "key": base64_json_value("a"), "range_end": base64_json_value("b")});
    root.call_json("Auth/RoleRevokePermission", &own)?.into_body()?;
    root.put("a-watched")?.into_body()?;
    for stream in &mut streams {
        let result = next_watch_response(stream)?;
        ensure!(
            result.contains("\"canceled\":true") && result.contains("permission denied"),
            "the watch continues: {result}"
        );
    }
    let permission =
        json!({"permType": "READWRITE", "key": base64_json_value("a"), "range_end": base64_json_value("b")});
    root.call_json("Auth/RoleGrantPermission", &json!({"name": "own", "perm": permission}))?.into_body()?;
    Ok(())
}

fn next_watch_response(stream: &mut grpc::Stream) -> anyhow::Result<String> {
    let method = grpc::method_by_name("Watch/Watch").context("a method")?;
    let message =
        client::runtime().block_on(async { tokio::time::timeout(TIMEOUT, stream.receive()).await })??;
    grpc::decode(method.output(), &message.context("the stream ended")?)
}

/// A new member receives a snapshot, because an initial member's log starts after the first writes.
fn check_new_member(cluster: &mut Cluster, root: &UserClient) -> anyhow::Result<()> {
    let number = cluster.add_process("existing")?;
    let url = cluster.member(number).setup.peer_url();
    let add = json!({"peerURLs": [url]});
    // After a start, this is rejected until the other members have been connected for some time.
    until(TIMEOUT, || root.call_grpc("Cluster/MemberAdd", &add).ok()?.into_body().ok())
        .context("it cannot be added")?;
    cluster.restart(number)?;
    cluster.member(number).wait_log_text(&["fetched a snapshot"])?;
    let address = cluster.member(number).address();
    ensure!(root.with_member_address(address).put("b")?.code == 0, "the new member lacks earlier tokens");
    let fresh = UserClient::log_in(address, "alice", ALICE)?;
    ensure!(fresh.put("a")?.code == 0 && fresh.put("b")?.code == 7, "the new member does not know her role");
    ensure!(
        UserClient::anonymous(address).get("a")?.code == 3,
        "the new member does not require authentication"
    );
    Ok(())
}

fn check_password_change(cluster: &Cluster, alice: &UserClient, root: &UserClient) -> anyhow::Result<()> {
    root.call_json("Auth/UserChangePassword", &json!({"name": "alice", "password": CHANGED}))?.into_body()?;
    for number in 0..cluster.len() {
        let address = cluster.member(number).address();
        let gone = until(TIMEOUT, || {
            alice.with_member_address(address).get("a").ok().filter(|result| result.code == 16)
        });
        gone.with_context(|| format!("her old token is still valid at member {number}"))?;
        for wrong in [ALICE, WRONG] {
            let result = UserClient::anonymous(address)
                .call_grpc("Auth/Authenticate", &json!({"name": "alice", "password": wrong}))?;
            ensure!(
                result.text == "etcdserver: authentication failed, invalid user ID or password",
                "{result:?}"
            );
        }
        UserClient::log_in(address, "alice", CHANGED)?;
    }
    Ok(())
}

/// Passwords and tokens must not appear in logs and public responses, and passwords not in files.
fn check_no_secret_leaks(cluster: &Cluster, secrets: &[String]) -> anyhow::Result<()> {
    for number in 0..cluster.len() {
        let member = cluster.member(number);
        let mut written = vec![("its log".to_owned(), member.log().into_bytes())];
        for path in
            ["/metrics", "/debug/vars", "/health", "/debug/requests", "/debug/pprof/cmdline", "/config"]
        {
            let reply = http1::send_on_new_connection(
                member.address(),
                &http1::encode_request("GET", path, &[], None),
                TIMEOUT,
            )?;
            written.push((path.to_owned(), reply.body));
        }
        ensure!(
            written.iter().any(|(name, text)| name == "/metrics" && text.len() > 1000),
            "there are no metrics"
        );
        for (name, text) in &written {
            let text = String::from_utf8_lossy(text);
            for secret in secrets {
                ensure!(!text.contains(secret.as_str()), "{secret} is in {name} of member {number}");
            }
        }
    }
    Ok(())
}
