//! The users of the switchover torture, and a client that logs in at one site and uses its token at the other.

use std::thread;
use std::time::Duration;

use ::tests::client::runtime;
use ::tests::{Cluster, etcdctl, http1};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{AuthenticateRequest, PutRequest, RangeRequest};
use tonic::{Code, Request};

use crate::torture::cluster::half_failures::TortureRunContext;
use crate::torture::cluster::{ROUND_TIMEOUT, v2};

/// The flag that makes kvorumctl root.
pub(super) const AS_ROOT: &str = "--user=root:secret";
const TIMEOUT: Duration = Duration::from_secs(2);
const LOGIN_INTERVAL: Duration = Duration::from_millis(100);

/// Enables authentication in v3 and v2. The user `client` of the certificate may use only the keys of the torture. A v2
/// guest may read them, as the final check does.
pub(super) fn enable(cluster: &Cluster) -> anyhow::Result<()> {
    let ctl = |arguments: &[&str]| cluster.etcdctl(&[0], arguments).map(drop);
    ctl(&["role", "add", "writer"])?;
    ctl(&["role", "grant-permission", "writer", "readwrite", "key-", "--prefix"])?;
    ctl(&["user", "add", "client", "--no-password"])?;
    ctl(&["user", "grant-role", "client", "writer"])?;
    etcdctl::create_users(ctl)?;
    let (address, root) = (cluster.member(0).address(), ::tests::v2::basic_auth("root:secret"));
    for (path, body) in [
        ("users/root", r#"{"user":"root","password":"secret"}"#),
        ("roles/own", r#"{"role":"own","permissions":{"kv":{"read":["/torture*"],"write":["/torture*"]}}}"#),
        ("roles/guest", r#"{"role":"guest","permissions":{"kv":{"read":["/torture*"]}}}"#),
        ("users/client", r#"{"user":"client","password":"word","roles":["own"]}"#),
        ("enable", ""),
    ] {
        let request = http1::encode_request("PUT", &format!("/v2/auth/{path}"), &root, Some(body.as_bytes()));
        let reply = http1::send_on_new_connection(address, &request, ROUND_TIMEOUT)?;
        ensure!(matches!(reply.status, 200 | 201), "{path}: {}", reply.body_text());
    }
    Ok(())
}

/// Fails unless every member refuses writes without a user. Then disables v3's authentication, for the final checks.
pub(super) fn check_enforced_and_disable(cluster: &Cluster) -> anyhow::Result<()> {
    for member in (0..cluster.len()).map(|number| cluster.member(number)) {
        let v3 = member.client()?.put("key-0", "anonymous");
        let v2 = v2::create_key(member.address(), "/torture/anonymous", ROUND_TIMEOUT);
        let errors = format!("{v3:?} {v2:?}");
        ensure!(errors.contains("user name is empty") && errors.contains("401"), "{}: {errors}", member.name);
    }
    cluster.etcdctl(&[0], &[AS_ROOT, "auth", "disable"]).map(drop)
}

/// Logs in at one member after the other until the run is over. Returns the number of complete turns.
pub(super) fn log_in_repeatedly(run: &TortureRunContext) -> anyhow::Result<u64> {
    let mut logins = 0;
    for member in (0..).take_while(|_| run.is_active()) {
        match runtime().block_on(may_reader_write(run, member)) {
            Ok(may_write) => {
                ensure!(!may_write, "a user who may only read has written");
                logins += 1;
            }
            Err(error) if run.route.allows_no_failure() => return Err(error),
            Err(_) => {}
        }
        // Reason to sleep: limits the rate of logins.
        thread::sleep(LOGIN_INTERVAL);
    }
    Ok(logins)
}

/// Logs in as `ana` at this member. With the token, which overrides the certificate, it reads and writes at the next one.
async fn may_reader_write(run: &TortureRunContext, member: usize) -> anyhow::Result<bool> {
    let login = AuthenticateRequest { name: "ana".into(), password: "word".into() };
    let reply = AuthClient::new(run.route.connect(member, TIMEOUT)?).authenticate(login).await;
    let token = reply.context("a login fails")?.into_inner().token;
    let mut kv = KvClient::new(run.route.connect(member + 1, TIMEOUT)?);
    let read = RangeRequest { key: "key-0".into(), ..RangeRequest::default() };
    kv.range(with_token(read, &token)?).await.context("a read with a new token fails")?;
    let write = PutRequest { key: "key-0".into(), ..PutRequest::default() };
    match kv.put(with_token(write, &token)?).await {
        Err(status) if status.code() == Code::PermissionDenied => Ok(false),
        result => result.map(|_| true).context("a forbidden write fails for another reason"),
    }
}

fn with_token<T>(message: T, token: &str) -> anyhow::Result<Request<T>> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse()?);
    Ok(request)
}
