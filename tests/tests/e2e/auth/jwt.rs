//! Signed tokens with every signing method, compared with etcd using the same keys. Forged tokens must be rejected.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::{Cluster, EtcdRelease, ServerBinary, StandaloneServer};
use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::auth::user_client::{UserClient, base64_json_value, enable_auth};

/// Each signing method, with the openssl arguments that create its key.
const METHODS: [(&str, &[&str]); 13] = [
    ("RS256", RSA_KEYGEN),
    ("RS384", RSA_KEYGEN),
    ("RS512", RSA_KEYGEN),
    ("PS256", RSA_KEYGEN),
    ("PS384", RSA_KEYGEN),
    ("PS512", RSA_KEYGEN),
    ("ES256", &["ecparam", "-name", "prime256v1", "-genkey", "-noout"]),
    ("ES384", &["ecparam", "-name", "secp384r1", "-genkey", "-noout"]),
    ("ES512", &["ecparam", "-name", "secp521r1", "-genkey", "-noout"]),
    ("HS256", HMAC_KEYGEN),
    ("HS384", HMAC_KEYGEN),
    ("HS512", HMAC_KEYGEN),
    ("EdDSA", &["genpkey", "-algorithm", "ed25519"]),
];
const RSA_KEYGEN: &[&str] = &["genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];
const HMAC_KEYGEN: &[&str] = &["rand", "-hex", "64"];

/// Tokens that crash early versions of etcd 3.5.
const CRASHING_ETCD: [&str; 3] = ["no user", "no revision", "an invalid user"];

/// The only method that etcd 3.5 does not support.
const NOT_IN_ETCD_3_5: &str = "EdDSA";

/// Number of methods that are tested in parallel.
const WORKERS: usize = 3;

fn run_openssl(dir: &Path, arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new("openssl").args(arguments).current_dir(dir).output().context("run openssl")?;
    ensure!(output.status.success(), "openssl {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Creates the keys `NAME.key` and `NAME.pub`, and returns the flag that uses them.
fn generate_keys(dir: &Path, name: &str, method: &str) -> anyhow::Result<String> {
    let make = METHODS.iter().find(|(known, _)| *known == method).context("a method")?.1;
    let (private, public) = (format!("{name}.key"), format!("{name}.pub"));
    let (command, more) = make.split_first().context("a command")?;
    run_openssl(dir, &[&[*command, "-out", &private], more].concat())?;
    let path = |file: &str| dir.join(file).display().to_string();
    let mut flag = format!("--auth-token=jwt,priv-key={},sign-method={method},ttl=10m", path(&private));
    if make != HMAC_KEYGEN {
        run_openssl(dir, &["pkey", "-in", &private, "-pubout", "-out", &public])?;
        flag = format!("{flag},pub-key={}", path(&public));
    }
    Ok(flag)
}

fn temp_dir() -> anyhow::Result<TempDir> {
    tempfile::Builder::new().prefix("kvorum-jwt-").tempdir().context("make a directory")
}

/// Creates the users at a new member and logs in as alice.
fn set_up_alice(node: &StandaloneServer) -> anyhow::Result<UserClient> {
    enable_auth(node.address(), "root-password", "alice-password")?;
    UserClient::log_in(node.address(), "alice", "alice-password")
}

fn check_signing_method(method: &str) -> anyhow::Result<()> {
    let dir = temp_dir()?;
    let flag = generate_keys(dir.path(), "own", method)?;
    let ours = StandaloneServer::start(&ServerBinary::kvorum()?, &[&flag, "--bcrypt-cost=4"])?;
    let alice = set_up_alice(&ours)?;
    ensure!(alice.put("a")?.code == 0 && alice.put("b")?.code == 7, "{method}: wrong permissions");
    let token = alice.token.as_deref().context("a token")?;
    let head = token.split('.').next().map(|head| URL_SAFE_NO_PAD.decode(head)).context("a head")??;
    ensure!(serde_json::from_slice::<Value>(&head)?["alg"] == method, "{method}: {token}");
    let forged = UserClient { token: Some(replace_token_user(token, "root")?), ..alice.clone() };
    ensure!(forged.put("b")?.code == 16, "{method}: an altered name is accepted");
    if method == NOT_IN_ETCD_3_5 {
        return Ok(());
    }
    let etcd = StandaloneServer::start(
        &ServerBinary::etcd_release(EtcdRelease::V3_5)?,
        &[&flag, "--bcrypt-cost=4"],
    )?;
    let their_alice = set_up_alice(&etcd)?;
    for (user, at) in [(&alice, &etcd), (&their_alice, &ours)] {
        let user = user.with_member_address(at.address());
        let result = (user.put("a")?.code, user.put("b")?.code);
        ensure!(result == (0, 7), "{method}: a token of {:?} at the other server: {result:?}", user.address);
    }
    Ok(())
}

/// Replaces the user name in the token's claims, and keeps the signature.
fn replace_token_user(token: &str, user: &str) -> anyhow::Result<String> {
    let parts: Vec<&str> = token.split('.').collect();
    let [head, claims, signature] = parts.as_slice() else { anyhow::bail!("three parts: {token}") };
    let mut claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?;
    claims["username"] = user.into();
    Ok(format!("{head}.{}.{signature}", URL_SAFE_NO_PAD.encode(claims.to_string())))
}

#[test]
#[ignore = "make test-interop: needs etcd and OpenSSL"]
fn tokens_of_every_method_interoperate_with_etcd() {
    let next = AtomicUsize::new(0);
    let work = || -> Vec<String> {
        let mut failed = Vec::new();
        while let Some((method, _)) = METHODS.get(next.fetch_add(1, Ordering::Relaxed)) {
            failed.extend(check_signing_method(method).err().map(|error| format!("{method}: {error:#}")));
        }
        failed
    };
    let failed: Vec<String> = thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no worker panics")).collect()
    });
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Forged tokens, each with a description.
fn forge_tokens(dir: &Path, revision: u64) -> anyhow::Result<BTreeMap<&'static str, String>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let claims = |user: &str, exp: u64| json!({"username": user, "revision": revision, "exp": exp});
    let own = EncodingKey::from_ec_der(&pkcs8_private_key(dir, "own")?);
    let other = EncodingKey::from_ec_der(&pkcs8_private_key(dir, "other")?);
    let public = fs::read(dir.join("own.pub"))?;
    let sign = |algorithm, claims: &Value, key: &EncodingKey| {
        jsonwebtoken::encode(&Header::new(algorithm), claims, key).context("sign")
    };
    let root = claims("root", now + 600);
    let body = URL_SAFE_NO_PAD.encode(root.to_string());
    let none = |head: &str| format!("{}.{body}.", URL_SAFE_NO_PAD.encode(head));
    let good = sign(Algorithm::ES256, &root, &own)?;
    let signature = good.rsplit('.').next().context("a signature")?;
    Ok(BTreeMap::from([
        ("good", good.clone()),
        ("expired", sign(Algorithm::ES256, &claims("root", now - 1), &own)?),
        (
            "not yet",
            sign(
                Algorithm::ES256,
                &json!({"username": "root", "revision": revision, "exp": now + 600, "nbf": now + 300}),
                &own,
            )?,
        ),
        ("another key", sign(Algorithm::ES256, &root, &other)?),
        ("none", none(r#"{"alg":"none","typ":"JWT"}"#)),
        ("None", none(r#"{"alg":"None"}"#)),
        ("none with a signature", none(r#"{"alg":"none"}"#) + signature),
        ("no algorithm", none(r#"{"typ":"JWT"}"#)),
        ("the public key as a secret", sign(Algorithm::HS256, &root, &EncodingKey::from_secret(&public)?)?),
        ("no user", sign(Algorithm::ES256, &json!({"revision": revision, "exp": now + 600}), &own)?),
        ("no revision", sign(Algorithm::ES256, &json!({"username": "root", "exp": now + 600}), &own)?),
        (
            "an invalid user",
            sign(Algorithm::ES256, &json!({"username": 1, "revision": revision, "exp": now + 600}), &own)?,
        ),
        ("without its signature", good.trim_end_matches(signature).to_owned()),
        ("two parts", good.rsplit_once('.').context("a dot")?.0.to_owned()),
        (
            "another user",
            replace_token_user(&sign(Algorithm::ES256, &claims("alice", now + 600), &own)?, "root")?,
        ),
        ("nothing", ".".to_owned()),
    ]))
}

fn pkcs8_private_key(dir: &Path, name: &str) -> anyhow::Result<Vec<u8>> {
    let (key, out) = (format!("{name}.key"), format!("{name}.pkcs8"));
    run_openssl(dir, &["pkcs8", "-topk8", "-nocrypt", "-outform", "DER", "-in", &key, "-out", &out])?;
    Ok(fs::read(dir.join(out))?)
}

#[test]
#[ignore = "make test-interop: needs etcd and OpenSSL"]
fn all_members_accept_valid_token_and_refuse_forged_ones() -> anyhow::Result<()> {
    let dir = temp_dir()?;
    let flag = generate_keys(dir.path(), "own", "ES256")?;
    generate_keys(dir.path(), "other", "ES256")?;
    let cluster = Cluster::start(
        &ClusterConfig::new(&program_under_test()?, 3).with_flags(&[&flag, "--bcrypt-cost=4"]),
    )?;
    let etcd = StandaloneServer::start(
        &ServerBinary::etcd_release(EtcdRelease::V3_5)?,
        &[&flag, "--bcrypt-cost=4"],
    )?;
    set_up_alice(&etcd)?;
    let first = cluster.member(0).address();
    enable_auth(first, "root-password", "alice-password")?;
    let alice = UserClient::log_in(first, "alice", "alice-password")?;
    let root = UserClient::log_in(first, "root", "root-password")?;
    let revision = root.call_json("Auth/AuthStatus", &json!({}))?.into_body()?["authRevision"].clone();
    let revision: u64 = revision.as_str().context("a revision")?.parse()?;
    let addresses: Vec<_> = (0..3).map(|number| cluster.member(number).address()).collect();
    for address in &addresses {
        // This member may not have applied the last changes yet. A linearizable read waits for them.
        alice.with_member_address(*address).get("a")?.into_body()?;
        ensure!(alice.with_member_address(*address).put("b")?.code == 7, "her permissions differ here");
    }
    for (name, token) in forge_tokens(dir.path(), revision)? {
        let with = |address| UserClient { address, token: Some(token.clone()) };
        for address in &addresses {
            let result = with(*address).get("b")?;
            ensure!((result.code == 0) == (name == "good"), "{name}: {result:?}");
            if name != "good" {
                ensure!(with(*address).put("b")?.code == 16, "{name}: it writes");
            }
            if !CRASHING_ETCD.contains(&name) {
                let theirs = with(etcd.address()).get("b")?;
                let is_same = (result.code, &result.text) == (theirs.code, &theirs.text);
                ensure!(is_same, "{name}: {result:?}, etcd: {theirs:?}");
            }
        }
    }
    // A token contains the auth revision, so it is no longer valid after a change.
    root.call_json("Auth/RoleAdd", &json!({"name": "new"}))?.into_body()?;
    for address in &addresses {
        let result = alice
            .with_member_address(*address)
            .call_json("KV/Put", &json!({"key": base64_json_value("a")}))?;
        ensure!(result.text == "etcdserver: revision of auth store is old", "{result:?}");
        UserClient::log_in(*address, "alice", "alice-password")?.put("a")?.into_body()?;
    }
    cluster.mark_passed()
}
