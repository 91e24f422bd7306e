//! `--initial-root-password-file`: a client without a password is never served, and root's password is never reset.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::files::ensure_unchanged;
use ::tests::json::base64;
use ::tests::operator_actions::{register_member, save_snapshot};
use ::tests::{Cluster, ServerBinary, http1, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::user_client::{TIMEOUT, UserClient, enable_auth, header_pair};

/// The path is from a member's directory.
const SETTING: &str = "--initial-root-password-file=../password";
const PASSWORD: &str = "new-secret";
/// bcrypt of [`PASSWORD`].
const HASH: &str = "$2a$04$abcdefghijklmnopqrstuu3Pu20TXel8FhhEnNrY5yjlYxuoMtNsa";
/// gRPC's code for a request that a client may repeat at another member.
const UNAVAILABLE: u16 = 14;
const AUTH_LINE: &str = "\nThe backup has authentication.\n";
const OPEN_LINE: &str = "the restored cluster will serve v3 clients without a password";
const GUEST_LINE: &str = "\nv2's guest may ";
const ANONYMOUS_LINE: &str = "\nThe role v2-anonymous has permissions ";
const ROOT_LINE: &str = "\nThe backup's password of root replaces ";

/// An unstarted cluster, whose password file has [`PASSWORD`].
fn new_cluster(size: usize, flags: &[&str]) -> anyhow::Result<Cluster> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, size).with_flags(&["--bcrypt-cost=4"]);
    let cluster = Cluster::new_unstarted(&config.with_flags(flags))?;
    write_password_file(&cluster, PASSWORD)?;
    Ok(cluster)
}

fn write_password_file(cluster: &Cluster, line: &str) -> anyhow::Result<()> {
    Ok(fs::write(cluster.dir().join("password"), format!("\u{feff}{line}\r\n"))?)
}

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    (0..cluster.len()).map(|number| cluster.member(number).address()).collect()
}

/// Sends `line`, which is a method and a path, with v2's login of root if there is a `password`.
fn http(
    address: SocketAddr,
    line: &str,
    password: Option<&str>,
    body: Option<&Value>,
) -> anyhow::Result<http1::Reply> {
    let (method, path) = line.split_once(' ').context("a method and a path")?;
    let login = password.map(|password| format!("Basic {}", base64(&format!("root:{password}"))));
    let mut headers = vec![header_pair("Content-Type", "application/json")];
    headers.extend(login.map(|login| header_pair("Authorization", &login)));
    let body = body.map(Value::to_string);
    let request = http1::encode_request(method, path, &headers, body.as_deref().map(str::as_bytes));
    Ok(http1::send_on_new_connection(address, &request, TIMEOUT)?)
}

/// Changes the users of v2 as root.
fn change_v2(address: SocketAddr, line: &str, password: &str, body: Option<&Value>) -> anyhow::Result<()> {
    let reply = http(address, line, Some(password), body)?;
    ensure!(reply.status < 300, "{line}: {}", reply.body_text());
    Ok(())
}

fn let_anonymous_read(address: SocketAddr, key: &str) -> anyhow::Result<()> {
    let root = UserClient::log_in(address, "root", PASSWORD)?;
    root.call_json("Auth/RoleAdd", &json!({"name": "v2-anonymous"}))?.into_body()?;
    let grant = json!({"name": "v2-anonymous", "perm": {"permType": "READ", "key": base64(key)}});
    root.call_json("Auth/RoleGrantPermission", &grant)?.into_body().map(drop)
}

/// Switches v2 to its own users, whose root has [`PASSWORD`], and whose guest may read `pattern`.
fn give_v2_own_users(address: SocketAddr, v3_password: &str, pattern: &str) -> anyhow::Result<()> {
    let root = json!({"user": "root", "password": PASSWORD});
    change_v2(address, "PUT /v2/auth/users/root", v3_password, Some(&root))?;
    let guest = json!({"role": "guest", "permissions": {"kv": {"read": [pattern], "write": []}}});
    change_v2(address, "PUT /v2/auth/roles/guest", v3_password, Some(&guest))?;
    change_v2(address, "PUT /v2/auth/enable", v3_password, None)
}

fn change_v3_password(address: SocketAddr, password: &str) -> anyhow::Result<()> {
    let root = UserClient::log_in(address, "root", PASSWORD)?;
    root.call_json("Auth/UserChangePassword", &json!({"name": "root", "password": password}))?
        .into_body()
        .map(drop)
}

/// Whether v2 and v3 let root write with this password.
fn root_logins(address: SocketAddr, password: &str) -> anyhow::Result<[bool; 2]> {
    let v2 = http(address, "PUT /v2/keys/by-root?value=1", Some(password), None)?;
    let v3 = UserClient::log_in(address, "root", password).and_then(|root| root.put("by-root")?.into_body());
    Ok([v2.status < 300, v3.is_ok()])
}

/// Runs `action` while clients without a password keep reading and writing at each member, and fails if one is served. All
/// members must answer when `action` returns.
fn ensure_nobody_is_served(
    cluster: &mut Cluster,
    action: impl FnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    type IsServed = fn(SocketAddr) -> anyhow::Result<bool>;
    let requests: [(&str, IsServed); 4] = [
        ("a read of v2", |address| Ok(http(address, "GET /v2/keys/", None, None)?.status < 300)),
        ("a write of v2", |address| Ok(http(address, "PUT /v2/keys/a?value=1", None, None)?.status < 300)),
        ("a read of v3", |address| Ok(UserClient::anonymous(address).get("a")?.code == 0)),
        ("a write of v3", |address| Ok(UserClient::anonymous(address).put("a")?.code == 0)),
    ];
    let is_done = AtomicBool::new(false);
    let client = |address: SocketAddr, (name, is_served): (&str, IsServed)| -> anyhow::Result<()> {
        let last = until(6 * TIMEOUT, || {
            let (is_last, outcome) = (is_done.load(Ordering::Acquire), is_served(address));
            (is_last || matches!(outcome, Ok(true))).then_some(outcome)
        });
        ensure!(!last.context("the action does not end")??, "{address} has served {name} without a password");
        Ok(())
    };
    thread::scope(|scope| {
        let clients: Vec<_> = addresses(cluster)
            .into_iter()
            .flat_map(|address| requests.map(|request| scope.spawn(move || client(address, request))))
            .collect();
        let outcome = action(cluster);
        is_done.store(true, Ordering::Release);
        outcome?;
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
    })
}

fn ensure_root_has_password(cluster: &Cluster, password: &str) -> anyhow::Result<()> {
    for address in addresses(cluster) {
        let logins = root_logins(address, password)?;
        ensure!(logins == [true; 2], "the logins of v2 and v3 at {address} give {logins:?}");
    }
    Ok(())
}

/// Starts a new cluster in which each member is killed once, when it has taken this many steps as the leader.
fn bootstrap_with_kills(steps: usize) -> anyhow::Result<()> {
    let mut cluster = new_cluster(3, &[SETTING])?;
    ensure_nobody_is_served(&mut cluster, |cluster| {
        for number in 0..3 {
            let failpoint = ("KVORUM_FAILPOINT".to_owned(), format!("after-initial-auth-step:{steps}"));
            cluster.member_mut(number).setup.environment.push(failpoint);
            cluster.spawn_member(number)?;
        }
        let mut was_killed = false;
        loop {
            let killed =
                until(TIMEOUT, || match (0..3).find(|number| !cluster.member_mut(*number).is_running()) {
                    None if !was_killed || !(0..3).all(|number| cluster.member(number).is_healthy()) => None,
                    killed => Some(killed),
                });
            let killed =
                killed.with_context(|| format!("step {steps}: no kill, or the cluster does not serve"))?;
            let Some(number) = killed else { return Ok(()) };
            let member = cluster.member_mut(number);
            member.wait_exit()?;
            ensure!(member.log_since_start().contains("reached the failpoint"), "{} has exited", member.name);
            member.setup.environment.clear();
            member.spawn()?;
            was_killed = true;
        }
    })?;
    ensure_root_has_password(&cluster, PASSWORD)?;
    cluster.mark_passed()
}

/// The output of `config check`, which must have this result.
fn check_config(member: &Member, is_valid: bool) -> anyhow::Result<String> {
    let output = member.check_config()?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success() == is_valid, "{printed}");
    Ok(printed)
}

/// The report of `kvorum restore`.
fn restore(member: &Member, file: &str) -> anyhow::Result<String> {
    let output = member.restore_command(&[&format!("../{file}"), "--yes"]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn save_snapshot_as_root(cluster: &Cluster, password: &str, file: &str) -> anyhow::Result<()> {
    let (user, path) = (format!("--user=root:{password}"), cluster.dir().join(file));
    cluster.etcdctl(&[0], &[&user, "snapshot", "save", &path.to_string_lossy()]).map(drop)
}

/// The steps add the role root, add the user root, grant the role, and enable authentication.
#[test]
fn nobody_is_served_when_the_leader_is_killed_at_each_step() -> anyhow::Result<()> {
    (1..=4).try_for_each(bootstrap_with_kills)
}

#[test]
fn nobody_is_served_after_the_restore_of_a_backup_without_authentication() -> anyhow::Result<()> {
    let mut cluster = new_cluster(3, &[])?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    cluster.member(0).client()?.put("saved", "1")?;
    // The backup has no authentication, but a guest with all rights, roots with another password, and a second administrator.
    let root = json!({"user": "root", "password": "old"});
    change_v2(address, "PUT /v2/auth/users/root", "old", Some(&root))?;
    let guest = json!({"role": "guest", "permissions": {"kv": {"read": ["/*"], "write": ["/*"]}}});
    change_v2(address, "PUT /v2/auth/roles/guest", "old", Some(&guest))?;
    for (method, body) in [
        ("Auth/UserAdd", json!({"name": "root", "password": "old"})),
        ("Auth/UserAdd", json!({"name": "spare", "password": "old"})),
        ("Auth/UserGrantRole", json!({"user": "spare", "role": "root"})),
    ] {
        UserClient::anonymous(address).call_json(method, &body)?.into_body()?;
    }
    save_snapshot(&cluster, 0)?;
    cluster.kill_members(&[0, 1, 2])?;
    for number in 0..3 {
        let member = cluster.member_mut(number);
        member.setup.flags.push(SETTING.to_owned());
        let printed = restore(member, "snapshot.db")? + &check_config(member, true)?;
        let is_said = |text: &&str| printed.contains(*text);
        ensure!(
            ![GUEST_LINE, ANONYMOUS_LINE, ROOT_LINE, "warning: --initial-root"].iter().any(is_said),
            "{printed}"
        );
    }

    ensure_nobody_is_served(&mut cluster, Cluster::start_all)?;
    ensure_root_has_password(&cluster, PASSWORD)?;
    ensure!(root_logins(address, "old")? == [false; 2]);
    ensure!(UserClient::log_in(address, "root", PASSWORD)?.get("saved")?.into_body()?["count"] == "1");
    let logs: String = (0..3).map(|number| cluster.member(number).log()).collect();
    ensure!(logs.lines().any(|line| line.contains("have the role root") && line.contains("spare")));
    cluster.mark_passed()
}

#[test]
fn changed_password_and_opened_key_outlive_a_crash_of_all_members() -> anyhow::Result<()> {
    let mut cluster = new_cluster(3, &[SETTING])?;
    ensure_nobody_is_served(&mut cluster, Cluster::start_all)?;
    let address = cluster.member(0).address();
    let_anonymous_read(address, "/by-root")?;
    change_v3_password(address, "changed")?;
    // No member has flushed yet, so each starts from a state without authentication.
    cluster.kill_members(&[0, 1, 2])?;

    ensure_nobody_is_served(&mut cluster, Cluster::start_all)?;
    ensure_root_has_password(&cluster, "changed")?;
    ensure!(root_logins(address, PASSWORD)? == [false; 2]);
    ensure!(http(address, "GET /v2/keys/by-root", None, None)?.status == 200);
    for number in 0..3 {
        let log = cluster.member(number).log_since_start();
        ensure!(!log.contains("turned authentication on,") && !log.contains("a step towards authentication"));
    }
    cluster.mark_passed()
}

#[test]
fn hash_protects_both_apis_and_nothing_is_created_in_v2() -> anyhow::Result<()> {
    let mut cluster = new_cluster(1, &[SETTING, "--enable-v2=false"])?;
    write_password_file(&cluster, HASH)?;
    cluster.start_all()?;
    cluster.kill_members(&[0])?;
    cluster.member_mut(0).setup.flags.clear();
    ensure_nobody_is_served(&mut cluster, Cluster::start_all)?;
    ensure_root_has_password(&cluster, PASSWORD)?;
    ensure!(root_logins(cluster.member(0).address(), HASH)? == [false; 2]);
    for (kind, name) in [("users", "root"), ("roles", "guest")] {
        let list = http(cluster.member(0).address(), &format!("GET /v2/auth/{kind}"), Some(PASSWORD), None)?;
        ensure!(list.status == 200 && !list.body_text().contains(name), "{list:?}");
    }
    cluster.mark_passed()
}

#[test]
fn auth_disable_is_refused_and_names_the_setting() -> anyhow::Result<()> {
    let mut cluster = new_cluster(1, &[SETTING])?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    ensure_nobody_is_served(&mut cluster, |_| {
        let v3 = UserClient::log_in(address, "root", PASSWORD)?.call_json("Auth/AuthDisable", &json!({}))?;
        ensure!(v3.code == 9 && v3.text.contains("--initial-root-password-file"), "{v3:?}");
        // This only returns to the users of v3.
        give_v2_own_users(address, PASSWORD, "/public")?;
        change_v2(address, "DELETE /v2/auth/enable", PASSWORD, None)?;
        Ok(())
    })?;
    ensure_root_has_password(&cluster, PASSWORD)?;
    cluster.mark_passed()
}

/// Waits until the member names `cause` in its health, and checks that it answers only probes.
fn ensure_only_probes_are_answered(address: SocketAddr, cause: &str) -> anyhow::Result<()> {
    let get = |path: &str| http(address, &format!("GET {path}"), None, None);
    let health = until(TIMEOUT, || {
        let health: Value = serde_json::from_slice(&get("/health").ok()?.body).ok()?;
        health["detail"].as_str()?.contains(cause).then_some(health)
    });
    let health = health.with_context(|| format!("the health never says {cause:?}"))?;
    ensure!(health["health"] == "false" && health["next_step"] == "correct-flags", "{health}");
    for (path, status) in [("/livez", 200), ("/metrics", 200), ("/health", 503), ("/readyz", 503)] {
        ensure!(get(path)?.status == status, "{path} does not give {status}");
    }
    for line in
        ["GET /ui/", "GET /v2/keys/", "GET /v2/members", "POST /v2/members", "PUT /v2/auth/users/root"]
    {
        let reply = http(address, line, None, None)?;
        ensure!(reply.status == 503 && reply.body_text().contains(cause), "{line}: {}", reply.body_text());
    }
    let client = UserClient::anonymous(address);
    for (method, body) in [
        ("KV/Range", json!({"key": base64("a"), "serializable": true})),
        ("Maintenance/Snapshot", json!({})),
        ("Maintenance/Alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE"})),
        ("Cluster/MemberAdd", json!({"peerURLs": ["http://127.0.0.1:1"], "isLearner": true})),
        ("Auth/UserAdd", json!({"name": "other", "password": "other"})),
    ] {
        let (json, grpc) = (client.call_json(method, &body)?, client.call_grpc(method, &body)?);
        ensure!(json.code == UNAVAILABLE && json.text.contains(cause), "{method}: {json:?}");
        ensure!(grpc.code == UNAVAILABLE, "{method}: {grpc:?}");
    }
    Ok(())
}

#[test]
fn member_names_a_leader_without_the_setting_and_answers_only_probes_while_authentication_is_off()
-> anyhow::Result<()> {
    let mut cluster = new_cluster(3, &[])?;
    cluster.bootstrap_without(2)?;
    let leader = cluster.wait_leader_among(&[0, 1])?;
    let cause = format!("the leader {} lacks that setting", cluster.member(leader).name);
    let (open, closed) = (cluster.member(0).address(), cluster.member(2).address());
    cluster.member_mut(2).setup.flags.push(SETTING.to_owned());
    cluster.spawn_member(2)?;
    ensure_only_probes_are_answered(closed, &cause)?;
    cluster.member(2).wait_log_line(&["not serving clients, because authentication is off", &cause])?;

    enable_auth(open, "by-hand", "alice")?;
    cluster.wait_ready()?;
    ensure_root_has_password(&cluster, "by-hand")?;

    UserClient::log_in(open, "root", "by-hand")?.call_json("Auth/AuthDisable", &json!({}))?.into_body()?;
    ensure_only_probes_are_answered(closed, &cause)?;
    cluster.mark_passed()
}

#[test]
fn unusable_file_stops_the_start_but_only_warns_once_authentication_is_on() -> anyhow::Result<()> {
    let mut cluster = new_cluster(1, &[SETTING])?;
    let file = cluster.dir().join("password");
    let member = cluster.member_mut(0);
    for has_auth in [false, true] {
        fs::write(&file, "\n")?;
        for cause in ["the file is empty", "the file cannot be read"] {
            ensure!(check_config(member, has_auth)?.contains(cause));
            if has_auth {
                member.start()?;
                ensure!(root_logins(member.address(), PASSWORD)? == [true; 2]);
                member.wait_log_line(&["starting without root's initial password", cause])?;
                member.kill()?;
            } else {
                member.spawn()?;
                ensure!(!member.wait_exit()?.success() && member.log_since_start().contains(cause));
            }
            if file.exists() {
                fs::remove_file(&file)?;
            }
        }
        fs::write(&file, PASSWORD)?;
        member.start()?;
        // After a kill, only the WAL shows that authentication is on.
        member.kill()?;
    }
    ensure!(!member.log().contains(PASSWORD));
    cluster.mark_passed()
}

#[test]
fn trailing_space_stops_the_start_and_line_of_htpasswd_sets_its_password() -> anyhow::Result<()> {
    let mut cluster = new_cluster(1, &[SETTING])?;
    write_password_file(&cluster, &format!("{PASSWORD} "))?;
    let member = cluster.member_mut(0);
    member.spawn()?;
    ensure!(!member.wait_exit()?.success() && member.log_since_start().contains("ends with a space"));
    write_password_file(&cluster, &format!("root:{HASH}\n"))?;
    cluster.start_all()?;
    ensure!(root_logins(cluster.member(0).address(), PASSWORD)? == [true; 2]);
    cluster.mark_passed()
}

#[test]
fn new_member_that_has_received_nothing_restarts_without_the_file() -> anyhow::Result<()> {
    let mut cluster = new_cluster(1, &[])?;
    cluster.start_all()?;
    fs::remove_file(cluster.dir().join("password"))?;
    let number = register_member(&mut cluster, &[0], &["--learner"])?;
    let member = cluster.member_mut(number);
    member.setup.flags.push(SETTING.to_owned());
    // The leader sends to the advertised port, where nobody listens.
    member.setup.peer_port = ::tests::free_port()?;
    for _ in 0..2 {
        member.spawn()?;
        until(TIMEOUT, || member.has_started_raft().then_some(()))
            .with_context(|| member.log_since_start())?;
        member.kill()?;
    }
    cluster.mark_passed()
}

#[test]
fn config_check_warns_if_the_setting_would_close_a_cluster_that_serves() -> anyhow::Result<()> {
    let mut cluster = new_cluster(1, &[])?;
    let member = cluster.member_mut(0);
    let warning_of = |member: &mut Member, flags: &[&str]| -> anyhow::Result<Option<String>> {
        let flags = flags.iter().map(ToString::to_string).collect();
        let before = std::mem::replace(&mut member.setup.flags, flags);
        let printed = check_config(member, true)?;
        member.setup.flags = before;
        let warning =
            printed.lines().find_map(|line| line.strip_prefix("warning: --initial-root-password-file "));
        Ok(warning.map(|text| text.split(',').next().unwrap_or_default().to_owned()))
    };
    ensure!(warning_of(member, &[SETTING])?.is_none());
    member.start()?;
    ensure!(warning_of(member, &[])?.is_none());
    ensure!(warning_of(member, &[SETTING])?.as_deref() == Some("would turn authentication on"));
    enable_auth(member.address(), PASSWORD, "alice")?;
    ensure!(warning_of(member, &[SETTING])?.is_none());
    cluster.mark_passed()
}

#[test]
fn restore_turns_authentication_off_only_on_request() -> anyhow::Result<()> {
    let mut cluster = new_cluster(1, &["--require-v2-root=false"])?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    let run = |member: &Member, words: &[&str], status, text: &str| {
        let output = member.restore_command(words).arg("--yes").output()?;
        crate::recovery::expect_output(&output, status, &[text]).map(drop)
    };
    let expect_refusal =
        |member: &Member, file, text| ensure_unchanged(&member.data_dir(), || run(member, &[file], 1, text));
    fs::rename(save_snapshot(&cluster, 0)?, cluster.dir().join("open.db"))?;
    change_v2(address, "PUT /v2/auth/users/root", "old", Some(&json!({"user": "root", "password": "old"})))?;
    change_v2(address, "PUT /v2/auth/enable", "old", None)?;
    fs::rename(save_snapshot(&cluster, 0)?, cluster.dir().join("v2.db"))?;
    cluster.kill_members(&[0])?;
    expect_refusal(cluster.member(0), "../open.db", "would be open to everybody")?;
    run(cluster.member(0), &["../v2.db", "--dry-run"], 0, OPEN_LINE)?;

    cluster.restart(0)?;
    ::tests::etcdctl::create_users(|words| cluster.etcdctl(&[0], words).map(drop))?;
    cluster.kill_members(&[0])?;
    let member = cluster.member_mut(0);
    expect_refusal(member, "../open.db", "but v2 and v3 would be open to everybody")?;
    expect_refusal(member, "../v2.db", "but v3 would be open to everybody")?;
    run(member, &["../open.db", "--allow-no-auth"], 0, OPEN_LINE)?;
    // Only the data that was moved aside has the users now.
    expect_refusal(member, "../open.db", "--allow-no-auth")?;

    member.setup.flags.push(SETTING.to_owned());
    let report = restore(member, "open.db")?;
    ensure!(!report.contains(OPEN_LINE) && !report.contains(AUTH_LINE), "{report}");
    ensure_nobody_is_served(&mut cluster, Cluster::start_all)?;
    ensure_root_has_password(&cluster, PASSWORD)?;
    cluster.mark_passed()
}

#[test]
fn restore_reports_anonymous_rights_and_another_password_of_root() -> anyhow::Result<()> {
    let mut cluster = new_cluster(1, &[SETTING])?;
    write_password_file(&cluster, HASH)?;
    cluster.start_all()?;
    save_snapshot_as_root(&cluster, PASSWORD, "new.db")?;
    let address = cluster.member(0).address();
    let_anonymous_read(address, "/public")?;
    save_snapshot_as_root(&cluster, PASSWORD, "anonymous.db")?;
    change_v3_password(address, "changed")?;
    give_v2_own_users(address, "changed", "/public/*")?;
    save_snapshot_as_root(&cluster, "changed", "changed.db")?;
    cluster.kill_members(&[0])?;

    let dry_run = cluster.member(0).restore_command(&["../new.db", "--dry-run"]).output()?;
    ensure!(String::from_utf8_lossy(&dry_run.stdout).contains(AUTH_LINE), "{dry_run:?}");
    for (snapshot, file, replaced) in [
        ("new.db", HASH, None),
        ("anonymous.db", PASSWORD, None),
        ("new.db", "", Some("-file. They may be the same")),
        ("changed.db", HASH, Some("-file. Only their hashes could be compared")),
        ("changed.db", "changed", None),
        ("changed.db", "other", Some("-file. Log in")),
    ] {
        write_password_file(&cluster, file)?;
        let report = restore(cluster.member(0), snapshot)?;
        ensure!(report.contains(AUTH_LINE) && !report.contains(OPEN_LINE), "{report}");
        let line = |start: &str| report.split_once(start).and_then(|(_, rest)| rest.lines().next());
        let guest = line(GUEST_LINE).map(|line| line.starts_with("read /public/* in the restored data"));
        ensure!(guest == (snapshot == "changed.db").then_some(true), "{report}");
        ensure!(report.contains(ANONYMOUS_LINE) == (snapshot == "anonymous.db"), "{report}");
        let root = line(ROOT_LINE).map(|line| replaced.is_some_and(|text| line.contains(text)));
        ensure!(root == replaced.map(|_| true), "with {file:?}: {report}");
    }
    cluster.start_all()?;
    ensure!(
        root_logins(address, "changed")? == [false, true] && root_logins(address, "other")? == [false; 2]
    );
    cluster.mark_passed()
}
