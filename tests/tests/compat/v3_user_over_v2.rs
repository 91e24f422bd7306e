//! Clients of v2 log in as a user of v3, who may read and write the keys below `/app/`. Revoking that ends their waits.

use std::path::PathBuf;
use std::time::Duration;

use ::tests::etcdctl::kvorumctl;
use ::tests::node::cache_dir;
use ::tests::v2::V2Client;
use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, http1, repository_root, until};
use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::etcdctl::process::{EtcdctlBinary, EtcdctlProcess};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A member with users in v3 only, and a client of it.
struct Session {
    member: StandaloneServer,
    client: EtcdctlBinary,
}

impl Session {
    fn start(client: PathBuf) -> anyhow::Result<Self> {
        let member = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
        let session = Self { member, client: EtcdctlBinary { path: client, api: "2" } };
        for line in [
            "user add root:secret",
            "user add app:word",
            "role add app",
            "role grant-permission app readwrite /app/ --prefix",
            "user grant-role app app",
            "auth enable",
        ] {
            session.administer(line)?;
        }
        Ok(session)
    }

    fn administer(&self, line: &str) -> anyhow::Result<()> {
        let line =
            format!("--endpoints={} --command-timeout=30s --user=root:secret {line}", self.member.url());
        kvorumctl(&line.split(' ').collect::<Vec<_>>()).map(drop)
    }

    /// Starts the client. `URL` in `line` stands for that of the member.
    fn spawn(&self, line: &str) -> anyhow::Result<EtcdctlProcess> {
        let words: Vec<_> = line.split(' ').map(|word| word.replace("URL", &self.member.url())).collect();
        EtcdctlProcess::start(&self.client, &words, &repository_root().join("tests/tests/compat/python"))
    }

    /// Lets the running client see one event, and revokes its permission during its next wait. No key changes after that.
    fn revoke_during_wait(&self, client: &mut EtcdctlProcess) -> anyhow::Result<()> {
        let address = self.member.address();
        let is_waiting = || {
            let request = http1::encode_request("GET", "/v2/stats/store", &[], None);
            let reply = http1::send_on_new_connection(address, &request, TIMEOUT).ok()?;
            (serde_json::from_slice::<Value>(&reply.body).ok()?["watchers"] == 1).then_some(())
        };
        let has_begun = until(TIMEOUT, is_waiting).is_some();
        V2Client::new(&[address], TIMEOUT).with_user("root:secret").request(
            "PUT",
            "/app/event",
            &[("value", "permitted")],
        )?;
        // Its error shows what the client has printed.
        client.wait_for_stdout("permitted", TIMEOUT)?;
        ensure!(has_begun, "the wait is not counted");
        until(TIMEOUT, is_waiting).context("the client does not wait again")?;
        self.administer("role revoke-permission app /app/ --prefix")
    }
}

/// The client must exit in this way, and have printed `text`.
fn expect_exit(client: EtcdctlProcess, is_success: bool, text: &str) -> anyhow::Result<()> {
    let output = client.close_stdin_and_wait(TIMEOUT)?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        (output.exit_status == "exit status: 0") == is_success && printed.contains(text),
        "{}, and {text:?} is expected in: {printed}",
        output.exit_status
    );
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs Python"]
fn python_etcd_works_until_its_permission_is_revoked() -> anyhow::Result<()> {
    let session = Session::start(cache_dir()?.join("python-clients/bin/python"))?;
    let mut client = session.spawn(&format!("v3_user_over_v2.py {}", session.member.address().port()))?;
    session.revoke_during_wait(&mut client)?;
    expect_exit(client, false, "EtcdInsufficientPermissions")
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcdctl_works_until_its_permission_is_revoked() -> anyhow::Result<()> {
    const DENIED: &str = "Insufficient credentials";
    let session = Session::start(EtcdRelease::V3_4.program("etcdctl")?)?;
    let spawn =
        |line: &str| session.spawn(&format!("--endpoints=URL --timeout=30s --total-timeout=30s {line}"));
    for (line, is_success, text) in [
        ("cluster-health", true, "cluster is healthy"),
        ("member list", true, "isLeader=true"),
        ("-u app:word mkdir /app", true, ""),
        ("-u app:word mk /app/key first", true, "first"),
        ("-u app:word set --swap-with-value=first /app/key second", true, "second"),
        ("-u app:word get /app/key", true, "second"),
        ("-u app:word mk --in-order /app/queue job", true, "job"),
        ("-u app:word updatedir --ttl=600 /app/queue", true, ""),
        ("-u app:word ls --recursive /app", true, "/app/queue/0"),
        ("-u app:word rm --recursive /app/queue", true, ""),
        ("get /app/key", false, DENIED),
        ("-u app:wrong get /app/key", false, DENIED),
        ("-u app:word set /apple x", false, DENIED),
        ("-u app:word ls /", false, DENIED),
        ("-u app:word user list", false, DENIED),
        ("-u root:secret ls /", true, "/app"),
        ("-u root:secret role list", true, "root"),
    ] {
        expect_exit(spawn(line)?, is_success, text).context(line)?;
    }
    let mut client = spawn("-u app:word watch --forever --recursive /app")?;
    session.revoke_during_wait(&mut client)?;
    expect_exit(client, false, "Error")?;
    expect_exit(spawn("-u app:word watch --recursive /app")?, false, DENIED)
}

#[test]
#[ignore = "make test-interop: needs curl"]
fn curl_works_until_its_permission_is_revoked() -> anyhow::Result<()> {
    const WAIT: &str = "-u app:word URL/v2/keys/app?wait=true&recursive=true&stream=true";
    let session = Session::start("curl".into())?;
    let spawn = |line: &str| {
        session.spawn(&format!("--disable --no-progress-meter --no-buffer --fail-with-body {line}"))
    };
    for (line, is_success, text) in [
        ("URL/v2/auth/enable", true, r#"{"enabled":true,"users":"v3"}"#),
        ("URL/v2/machines", true, "http://127.0.0.1:"),
        ("-u app:word URL/v2/keys/app/key -X PUT -d value=first", true, r#""action":"set""#),
        ("-u app:word URL/v2/keys/app?recursive=true", true, r#""value":"first""#),
        ("-u app:word URL/v2/keys/app/key?prevValue=first -X DELETE", true, "compareAndDelete"),
        ("-u app:word URL/v2/keys/apple -X PUT -d value=x", false, r#""errorCode":110"#),
        ("-u app:wrong URL/v2/keys/app", false, r#""errorCode":110"#),
        ("URL/v2/keys/app", false, "the password of a v3 user"),
    ] {
        expect_exit(spawn(line)?, is_success, text).context(line)?;
    }
    let mut client = spawn(WAIT)?;
    session.revoke_during_wait(&mut client)?;
    // The transfer is broken, so that it does not look complete.
    expect_exit(client, false, "curl: (18)")?;
    expect_exit(spawn(WAIT)?, false, r#""errorCode":110"#)
}
