//! While only one API has users, they protect the keys of v2 in both.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ::tests::etcdctl::kvorumctl;
use ::tests::http1::{LineStream, Reply, encode_request, send_on_new_connection};
use ::tests::json::base64;
use ::tests::{ServerBinary, StandaloneServer};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_mins(1);

/// A member whose users all have the password `secret`.
struct Member(StandaloneServer);

impl Member {
    fn start(flags: &[&str]) -> anyhow::Result<Self> {
        Ok(Self(StandaloneServer::start(&ServerBinary::kvorum()?, &[&["--bcrypt-cost=4"], flags].concat())?))
    }

    fn address(&self) -> SocketAddr {
        self.0.address()
    }

    /// Runs commands that semicolons separate.
    fn ctl(&self, commands: &str) -> anyhow::Result<()> {
        commands.split(';').try_for_each(|command| {
            let line =
                format!("--command-timeout=1m --endpoints={} --user=root:secret {command}", self.address());
            kvorumctl(&line.split_whitespace().collect::<Vec<_>>()).map(drop)
        })
    }

    /// Creates a user and a role of v3, with one permission.
    fn add_user(&self, name: &str, permission: &str) -> anyhow::Result<()> {
        self.ctl(&format!(
            "user add {name}:secret; role add {name}; user grant-role {name} {name}; role grant-permission {name} {permission}"
        ))
    }

    /// `request` is a method and a target. An empty `user` sends no credentials.
    fn encode(user: &str, request: &str, body: &str) -> anyhow::Result<Vec<u8>> {
        let (method, target) = request.split_once(' ').context("no method")?;
        let login = if user.contains(':') { user.to_owned() } else { format!("{user}:secret") };
        let mut headers =
            vec![("User-Agent", "curl/8".to_owned()), ("Content-Type", "application/json".to_owned())];
        headers.extend((!user.is_empty()).then(|| ("Authorization", format!("Basic {}", base64(&login)))));
        let headers: Vec<_> = headers.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Ok(encode_request(method, target, &headers, Some(body.as_bytes())))
    }

    fn send(&self, user: &str, request: &str, body: &str) -> anyhow::Result<Reply> {
        Ok(send_on_new_connection(self.address(), &Self::encode(user, request, body)?, TIMEOUT)?)
    }

    /// Each line has a status, a method, and a target below `/v2/keys`.
    fn expect(&self, user: &str, lines: &str) -> anyhow::Result<()> {
        for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (status, request) = line.split_once(' ').context("no status")?;
            let reply = self.send(user, &request.replacen(' ', " /v2/keys", 1), "")?;
            ensure!(reply.status.to_string() == status, "{user}: {line}: {}", reply.body_text());
        }
        Ok(())
    }

    fn open_stream(&self, user: &str, request: &str, body: &str) -> anyhow::Result<LineStream> {
        let mut stream = LineStream::open(self.address(), &Self::encode(user, request, body)?, TIMEOUT)?;
        stream.read_head()?;
        ensure!(stream.reply.as_ref().is_some_and(|reply| reply.status == 200), "{user}: {request}");
        Ok(stream)
    }

    fn v3(&self, path: &str, body: &Value) -> anyhow::Result<Reply> {
        self.send("", &format!("POST /v3/{path}"), &body.to_string())
    }

    fn enable_v2_auth(&self) -> anyhow::Result<()> {
        ensure!(
            self.send("", "PUT /v2/auth/users/root", r#"{"user":"root","password":"secret"}"#)?.status == 201
        );
        ensure!(self.send("", "PUT /v2/auth/enable", "")?.status == 200);
        Ok(())
    }

    /// `change` is `grant` or `revoke`.
    fn change_guest(&self, change: &str, pattern: &str) -> anyhow::Result<u16> {
        let body = json!({"role": "guest", change: {"kv": {"read": [pattern], "write": [pattern]}}});
        Ok(self.send("root", "PUT /v2/auth/roles/guest", &body.to_string())?.status)
    }
}

fn expect_broken(mut wait: LineStream) -> anyhow::Result<()> {
    let error = wait.receive().err().context("the wait has got an event, or has ended normally")?;
    ensure!(error.kind() != std::io::ErrorKind::WouldBlock, "the wait goes on");
    Ok(())
}

/// The flags of a member, and what precedes a path's first name in its v3 key.
const LAYOUTS: [(&[&str], &str); 2] = [(&[], "/"), (&["--v2-bridge-prefix=/v2/"], "/v2/")];

#[test]
fn v3_permissions_cover_all_that_a_v2_request_can_reach() -> anyhow::Result<()> {
    for (flags, top) in LAYOUTS {
        let member = Member::start(flags)?;
        member.expect("", "201 PUT /app/a?value=1\n201 PUT /apple?value=2\n201 PUT /file?value=hidden")?;
        member.add_user("app", &format!("readwrite {top}app/ --prefix"))?;
        member.add_user("one", &format!("readwrite {top}app"))?;
        member.add_user("below", &format!("readwrite {top}file/ --prefix"))?;
        member.add_user("reader", &format!("read {top}app --prefix"))?;
        member.add_user("writer", &format!("write {top}file"))?;
        member.ctl("user add root:secret; auth enable")?;

        for stranger in ["", "app:wrong", "nobody"] {
            member.expect(stranger, "401 GET /app/a\n401 PUT /new?value=1\n401 GET /app/a?wait=true")?;
        }
        ensure!(member.send("", "GET /v2/keys/app/a", "")?.body_text().contains("also protects v2"));
        ensure!(member.send("", "GET /v2/auth/enable", "")?.body_text().contains(r#"true,"users":"v3""#));
        member.expect(
            "app",
            "200 GET /app
             200 GET /app?recursive=true
             201 POST /app?value=3
             200 PUT /app/a?value=2&prevValue=1
             401 GET /
             401 GET /apple
             401 DELETE /?recursive=true",
        )?;
        // The key `/app` gives nothing in the directory of that name.
        member.expect(
            "one",
            "401 GET /app
             401 GET /app?recursive=true&wait=true
             401 POST /app?value=3
             401 PUT /app?prevExist=true&ttl=1
             401 DELETE /app?dir=true
             401 DELETE /app?recursive=true",
        )?;
        // And the prefix `/file/` gives nothing on the file.
        member.expect(
            "below",
            "401 GET /file
             401 GET /file?recursive=true
             401 PUT /file?dir=true
             401 PUT /file?prevExist=true
             401 DELETE /file?recursive=true",
        )?;
        expect_broken(member.open_stream(
            "below",
            "GET /v2/keys/file?wait=true&recursive=true&waitIndex=1",
            "",
        )?)?;
        member.expect("reader", "200 GET /app\n200 GET /apple\n401 PUT /app/a?value=1\n401 DELETE /apple")?;
        member.expect(
            "writer",
            "401 GET /file\n401 PUT /file?value=1&prevValue=x\n401 PUT /file?refresh=true&ttl=9",
        )?;
        let replaced = member.send("writer", "PUT /v2/keys/file?value=new", "")?;
        ensure!(
            replaced.status == 200 && !replaced.body_text().contains("hidden"),
            "{}",
            replaced.body_text()
        );
        member.expect(
            "app",
            "200 DELETE /app?recursive=true\n404 DELETE /app?recursive=true\n201 PUT /app?dir=true",
        )?;
        member.expect("root", "200 GET /?recursive=true")?;

        let add = r#"{"peerURLs":["http://127.0.0.1:1"]}"#;
        ensure!(member.send("app", "POST /v2/members", add)?.status == 401);
        ensure!(member.send("app", "GET /v2/auth/users", "")?.status == 401);
        ensure!(member.send("root", "POST /v2/members", add)?.status == 201);
    }
    Ok(())
}

#[test]
fn waits_end_with_their_permission_or_password() -> anyhow::Result<()> {
    for (flags, top) in LAYOUTS {
        let member = Member::start(flags)?;
        let (wait, prefix) = ("GET /v2/keys/app?wait=true&recursive=true", format!("{top}app/ --prefix"));
        let early = member.open_stream("", wait, "")?;
        for name in ["revoked", "renewed", "kept"] {
            member.add_user(name, &format!("read {prefix}"))?;
        }
        member.ctl("user add root:secret; auth enable")?;
        let [revoked, renewed, kept] =
            ["revoked", "renewed", "kept"].map(|user| member.open_stream(user, wait, ""));
        member.ctl(&format!("role revoke-permission revoked {prefix}"))?;
        expect_broken(revoked?)?;
        member.ctl("user delete renewed; user add renewed:other; user grant-role renewed renewed")?;
        expect_broken(renewed?)?;
        member.expect("root", "201 PUT /app/a?value=1")?;
        ensure!(kept?.receive()?.is_some_and(|event| event.contains("/app/a")));
        expect_broken(early)?;
    }
    Ok(())
}

#[test]
fn only_the_anonymous_role_opens_keys_while_v2_follows_v3() -> anyhow::Result<()> {
    let member = Member::start(&[])?;
    member.enable_v2_auth()?;
    member.expect("", "401 GET /net/a")?;
    // Guides to etcd have this step.
    ensure!(member.change_guest("revoke", "/*")? == 200 && member.change_guest("revoke", "/other")? == 400);
    ensure!(member.change_guest("grant", "/*")? == 200);
    let root = r#"{"name":"root","password":"secret"}"#;
    ensure!(member.send("", "POST /v3/auth/user/add", root)?.status == 403);
    ensure!(member.send("root", "POST /v3/auth/user/add", root)?.status == 200);
    ensure!(
        member.send("root", "POST /v3/auth/user/grant", r#"{"user":"root","role":"root"}"#)?.status == 200
    );
    member.ctl("auth enable")?;
    member.expect("", "201 PUT /net/a?value=1")?;
    ensure!(member.send("root", "DELETE /v2/auth/enable", "")?.status == 200);
    member.expect("", "401 GET /net/a")?;

    member.ctl("role add v2-anonymous; role grant-permission v2-anonymous readwrite /net/ --prefix")?;
    member.expect("", "200 GET /net?recursive=true\n201 PUT /net/b?value=1&ttl=60\n401 GET /other")?;
    member.expect("root:wrong", "401 GET /net/a")?;
    // A v2 proxy sends this, also to a member that has not asked for its certificate.
    let mark = [("Authorization".to_owned(), "Anonymous".to_owned())];
    let marked = encode_request("GET", "/v2/keys/net/a", &mark, None);
    assert_eq!(send_on_new_connection(member.address(), &marked, TIMEOUT)?.status, 200);
    member.add_user("other", "read /other")?;
    member.expect("other", "200 PUT /net/b?value=2\n404 GET /other")?;
    ensure!(member.send("", "PUT /v2/auth/enable", "")?.status == 401);
    ensure!(member.v3("kv/range", &json!({"key": base64("/net/a")}))?.status != 200);
    // The guest has kept its rights.
    ensure!(member.send("root", "PUT /v2/auth/enable", "")?.status == 200);
    member.expect("", "404 GET /other")
}

#[test]
fn v3_clients_are_guests_on_bridged_keys_while_only_v2_has_users() -> anyhow::Result<()> {
    let member = Member::start(&["--v2-bridge-prefix=/v2/"])?;
    member.expect("", "201 PUT /secret?value=1&ttl=600\n201 PUT /open/a?value=1")?;
    let key = |name: &str| json!({"key": base64(name)});
    let found: Value = serde_json::from_str(&member.v3("kv/range", &key("/v2/secret"))?.body_text())?;
    let lease = &found["kvs"][0]["lease"];
    let watch = |name: &str| {
        let mut stream =
            member.open_stream("", "POST /v3/watch", &json!({"create_request": key(name)}).to_string())?;
        ensure!(stream.receive()?.is_some_and(|line| line.contains("created")));
        Ok(stream)
    };
    let (mut bridged, mut own) = (watch("/v2/secret")?, watch("/own")?);
    member.enable_v2_auth()?;
    ensure!(bridged.receive()?.is_some_and(|line| line.contains("permission denied")));
    ensure!(member.change_guest("grant", "/open/*")? == 200);

    for (path, body, status) in [
        ("kv/put", key("/own"), 200),
        ("kv/put", key("/v2/open/b"), 200),
        ("kv/range", key("/v2/open/a"), 200),
        ("lease/leases", json!({}), 200),
        ("kv/range", key("/v2/secret"), 403),
        ("kv/range", json!({"key": base64("/"), "range_end": base64("0")}), 403),
        ("kv/put", key("/v2/secret"), 403),
        ("kv/put", json!({"key": base64("/own"), "lease": lease}), 403),
        ("kv/deleterange", key("/v2/secret"), 403),
        ("kv/txn", json!({"compare": [key("/v2/secret")]}), 403),
        ("lease/revoke", json!({"ID": lease}), 403),
        ("lease/timetolive", json!({"ID": lease, "keys": true}), 403),
    ] {
        let reply = member.v3(path, &body)?;
        ensure!(reply.status == status, "{path} {body}: {}", reply.body_text());
    }
    ensure!(own.receive()?.is_some_and(|line| line.contains("events")));
    ensure!(member.change_guest("revoke", "/open/*")? == 200);
    let refused = member.v3("kv/range", &key("/v2/open/a"))?;
    ensure!(
        refused.status == 403 && refused.body_text().contains("v2's role guest"),
        "{}",
        refused.body_text()
    );
    member.expect("root", "200 GET /secret")
}

#[test]
fn change_of_v2_users_is_refused_if_its_body_arrives_after_auth_enable() -> anyhow::Result<()> {
    const BODY: &str = r#"{"user":"root","password":"chosen"}"#;
    const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
    for is_v2 in [false, true] {
        let member = Member::start(&[])?;
        let mut slow = TcpStream::connect(member.address())?;
        slow.set_read_timeout(Some(TIMEOUT))?;
        let headers =
            format!("Host: m\r\nConnection: close\r\nExpect: 100-continue\r\nContent-Length: {}", BODY.len());
        write!(slow, "PUT /v2/auth/users/root HTTP/1.1\r\n{headers}\r\n\r\n")?;
        let mut interim = [0; CONTINUE.len()];
        slow.read_exact(&mut interim)?;
        ensure!(interim == CONTINUE);
        if is_v2 { member.enable_v2_auth() } else { member.ctl("user add root:secret; auth enable") }?;
        slow.write_all(BODY.as_bytes())?;
        let mut reply = String::new();
        slow.read_to_string(&mut reply)?;
        ensure!(reply.starts_with("HTTP/1.1 401"), "{reply}");
    }
    Ok(())
}

#[test]
fn v2_accounts_are_refused_while_v2_follows_v3_and_has_no_root() -> anyhow::Result<()> {
    const REFUSED: u16 = 403;
    let member = Member::start(&[])?;
    let put = |path: &str, body: &str| member.send("root", &format!("PUT /v2/auth/{path}"), body);
    ensure!(put("users/old", r#"{"user":"old","password":"secret"}"#)?.status == 201);
    ensure!(put("roles/old", r#"{"role":"old"}"#)?.status == 201);
    member.ctl("user add root:secret; auth enable")?;
    let changes = [
        ("roles/guest", r#"{"role":"guest","permissions":{"kv":{"read":["/open/*"]}}}"#),
        ("roles/app", r#"{"role":"app"}"#),
        ("roles/app", r#"{"role":"app","grant":{"kv":{"write":["/app/*"]}}}"#),
        ("users/one", r#"{"user":"one","password":"secret","roles":["app"]}"#),
        ("users/two", r#"{"user":"two","password":"secret"}"#),
        ("users/two", r#"{"user":"two","grant":["app"]}"#),
    ];
    for (path, body) in changes.into_iter().chain([("users/old", r#"{"user":"old","password":"new"}"#)]) {
        let reply = put(path, body)?;
        ensure!(
            reply.status == REFUSED && reply.body_text().contains("kvorumctl user setup"),
            "{body}: {}",
            reply.body_text()
        );
    }
    for path in ["users/old", "roles/old"] {
        ensure!(member.send("root", &format!("DELETE /v2/auth/{path}"), "")?.status == 200, "{path}");
    }

    let root = ("users/root", r#"{"user":"root","password":"secret"}"#);
    for (path, body) in [root].into_iter().chain(changes).chain([("enable", "")]) {
        let reply = put(path, body)?;
        ensure!(reply.status < 300, "{body}: {}", reply.body_text());
    }
    member.expect("one", "201 PUT /app/one?value=1")?;
    member.expect("two", "201 PUT /app/two?value=1")?;
    member.expect("", "404 GET /open/a\n401 GET /app/one")
}
