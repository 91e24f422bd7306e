//! `user setup`: one user for both APIs, with rights to one prefix.

use std::io::{Seek as _, Write as _};
use std::process::{Command, Output};

use ::tests::etcdctl::kvorumctl_path;
use ::tests::json::base64;
use ::tests::{ServerBinary, StandaloneServer, http1};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::kvorumctl::{TIMEOUT, stderr_text, stdout_text};

const ROOT: &str = "root:root-secret";

struct Server(StandaloneServer);

impl Server {
    fn start(flags: &[&str]) -> anyhow::Result<Self> {
        Ok(Self(StandaloneServer::start(&ServerBinary::kvorum()?, &[&["--bcrypt-cost=4"], flags].concat())?))
    }

    /// A member that needs a password in both APIs.
    fn protected() -> anyhow::Result<Self> {
        let server = Self::start(&[])?;
        server.run(&format!("user add {ROOT}; auth enable"))?;
        server.v2_put("users/root", &json!({"user": "root", "password": "root-secret"}))?;
        server.v2_put("roles/guest", &json!({"role": "guest"}))?;
        server.v2_put("enable", &Value::Null)?;
        Ok(server)
    }

    fn output(&self, line: &str, input: &str) -> anyhow::Result<Output> {
        let mut stdin = tempfile::tempfile()?;
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;
        let mut command = Command::new(kvorumctl_path()?);
        command
            .env_clear()
            .args(["--endpoints", &self.0.url(), "--user", ROOT])
            .args(line.split_whitespace());
        Ok(command.stdin(stdin).output()?)
    }

    /// Runs commands of kvorumctl as root, which are separated by semicolons.
    fn run(&self, lines: &str) -> anyhow::Result<String> {
        let run = |line: &str| {
            let output = self.output(line, "")?;
            ensure!(output.status.success(), "{line}: {output:?}");
            Ok(stdout_text(&output))
        };
        lines.split(';').map(run).collect()
    }

    /// Checks that the command fails with these words, and changes neither API.
    fn refuse(&self, arguments: &str, words: &str) -> anyhow::Result<()> {
        let before = self.accounts()?;
        let output = self.output(&format!("user setup {arguments}"), "")?;
        ensure!(!output.status.success() && stderr_text(&output).contains(words), "{arguments}: {output:?}");
        assert_eq!(self.accounts()?, before, "{arguments}");
        Ok(())
    }

    /// A text that every change of a user or a role alters.
    fn accounts(&self) -> anyhow::Result<String> {
        let root = self.v2(ROOT, "GET", "/v2/keys/", "")?;
        Ok(format!("{} {:?}", self.run("auth status")?, root.header("x-etcd-index")))
    }

    fn send(
        &self,
        authorization: String,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<http1::Reply> {
        let headers = [("Authorization".to_owned(), authorization)];
        let request = http1::encode_request(method, path, &headers, Some(body.as_bytes()));
        Ok(http1::send_on_new_connection(self.0.address(), &request, TIMEOUT)?)
    }

    fn v2(&self, user: &str, method: &str, path: &str, body: &str) -> anyhow::Result<http1::Reply> {
        self.send(format!("Basic {}", base64(user)), method, path, body)
    }

    fn v2_put(&self, path: &str, body: &Value) -> anyhow::Result<()> {
        let reply = self.v2(ROOT, "PUT", &format!("/v2/auth/{path}"), &body.to_string())?;
        ensure!(reply.status < 300, "{path}: {}", reply.body_text());
        Ok(())
    }

    /// Checks the status of each request, which is `METHOD KEY`.
    fn expect_v2(&self, user: &str, requests: &[(&str, u16)]) -> anyhow::Result<()> {
        for (request, status) in requests {
            let (method, key) = request.split_once(' ').context("a method and a key")?;
            let reply = self.v2(user, method, &format!("/v2/keys{key}"), "")?;
            ensure!(reply.status == *status, "{request}: {} {}", reply.status, reply.body_text());
        }
        Ok(())
    }

    /// Logs in over JSON, and checks the status of each request, which is `put KEY` or `range KEY`.
    fn expect_json(&self, name: &str, password: &str, requests: &[(&str, u16)]) -> anyhow::Result<()> {
        let login = json!({"name": name, "password": password});
        let login = ::tests::json::call_v3(self.0.address(), "auth/authenticate", &login)?;
        for (request, status) in requests {
            let (call, key) = request.split_once(' ').context("a call and a key")?;
            let (token, body) = (login["token"].as_str().context("a token")?, json!({"key": base64(key)}));
            let reply = self.send(token.to_owned(), "POST", &format!("/v3/kv/{call}"), &body.to_string())?;
            ensure!(reply.status == *status, "{request}: {} {}", reply.status, reply.body_text());
        }
        Ok(())
    }
}

#[test]
fn flannel_over_v2_and_a_json_client_work_with_one_user() -> anyhow::Result<()> {
    let server = Server::protected()?;
    let output =
        server.output("user setup flannel --prefix=/coreos.com/network --interactive=false", "a b:c\r\n")?;
    ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    server.expect_v2(
        "flannel:a b:c",
        &[
            ("PUT /coreos.com/network?dir=true", 201),
            ("PUT /coreos.com/network/config?value=1", 201),
            ("GET /coreos.com/network/config?quorum=true", 200),
            ("PUT /coreos.com/network/subnets/10.1.0.0-24?value=1&ttl=86400&prevExist=false", 201),
            ("GET /coreos.com/network/subnets?recursive=true&quorum=true", 200),
            ("GET /coreos.com/network/subnets?recursive=true&wait=true&waitIndex=1", 200),
            ("GET /coreos.com/network", 200),
            ("GET /coreos.com/network?recursive=true", 200),
            ("GET /coreos.com/network?recursive=true&wait=true&waitIndex=1", 200),
            ("DELETE /coreos.com/network/subnets/10.1.0.0-24", 200),
            ("GET /coreos.com", 401),
            ("GET /?recursive=true", 401),
            ("PUT /coreos.com/other?value=1", 401),
        ],
    )?;
    let requests = [
        ("put /coreos.com/network/a", 200),
        ("range /coreos.com/network/a", 200),
        ("put /other", 403),
        ("range /", 403),
    ];
    server.expect_json("flannel", "a b:c", &requests)
}

#[test]
fn prefix_with_a_slash_has_its_directory_but_no_neighbour() -> anyhow::Result<()> {
    let server = Server::protected()?;
    let output = server.output("user setup app --prefix=/app/", "secret\nsecret\n")?;
    ensure!(output.status.success(), "{output:?}");
    server.run("user setup viewer --new-user-password=seen --prefix=/app/ --read-only")?;
    let reads =
        [("GET /app", 200), ("GET /app/?recursive=true", 200), ("GET /app/a", 200), ("GET /apple", 401)];
    server.expect_v2("app:secret", &[("PUT /app/a?value=1", 201), ("PUT /apple?value=1", 401)])?;
    server.expect_v2("app:secret", &reads)?;
    server.expect_v2("viewer:seen", &reads)?;
    server.expect_v2("viewer:seen", &[("PUT /app/a?value=2", 401), ("DELETE /app?dir=true", 401)])?;
    server.expect_json("app", "secret", &[("put /app/a", 200), ("put /apple", 403)])?;
    server.expect_json("viewer", "seen", &[("range /app/a", 200), ("put /app/a", 403), ("range /apple", 403)])
}

#[test]
fn setup_goes_on_from_each_step_and_then_changes_nothing() -> anyhow::Result<()> {
    let server = Server::protected()?;
    let rights = json!({"kv": {"read": ["/app*"], "write": ["/app*"]}});
    for done in 1..=6 {
        let name = format!("app{done}");
        let v3_steps = [
            format!("role add {name}"),
            format!("role grant-permission {name} readwrite /app --prefix"),
            format!("user add {name}:secret"),
            format!("user grant-role {name} {name}"),
        ];
        server.run(&v3_steps[..done.min(4)].join(";"))?;
        for step in [json!({"role": name}), json!({"role": name, "grant": rights})]
            .iter()
            .take(done.saturating_sub(4))
        {
            server.v2_put(&format!("roles/{name}"), step)?;
        }
        let setup = format!("user setup {name}:secret --prefix=/app");
        server.run(&setup)?;
        let before = server.accounts()?;
        assert_eq!(server.run(&setup)?.matches("keeps its password").count(), 2);
        assert_eq!(server.accounts()?, before);
        server.expect_v2(&format!("{name}:secret"), &[(&format!("PUT /app/{name}?value=1"), 201)])?;
        server.expect_json(&name, "secret", &[("put /app/a", 200)])?;
    }
    Ok(())
}

#[test]
fn setup_takes_over_no_user_and_no_role() -> anyhow::Result<()> {
    let server = Server::protected()?;
    server.run(
        "user setup app:secret --prefix=/app/; user setup old:secret --prefix=/app/ --api=v2; user add plain:secret; \
         user add spare:secret; user grant-role spare root; role add shared; user add ana:secret; user grant-role ana shared",
    )?;
    server.v2_put("users/legacy", &json!({"user": "legacy", "password": "secret"}))?;
    for (arguments, words) in [
        ("root:secret --prefix=/app/", "built in"),
        ("guest:secret --prefix=/app/", "built in"),
        ("app:other --prefix=/app/", "in v3: the user app exists, and this password is refused"),
        ("old:other --prefix=/app/", "in v2: the user old exists, and this password is refused"),
        ("app:secret --prefix=/", "in v3: the role app exists with other rights"),
        ("old:secret --prefix=/app/ --read-only", "in v2: the role old exists with other rights"),
        ("plain:secret --prefix=/app/", "in v3: the user plain exists without these rights"),
        ("legacy:secret --prefix=/app/", "in v2: the user legacy exists without these rights"),
        ("spare:secret --prefix=/app/", "has the role root"),
        ("shared:secret --prefix=/app/", "the user ana has the role shared"),
        ("new:secret --prefix=", "--prefix is empty"),
        ("new:secret --prefix=/app/*", "no pattern"),
        ("new:secret --prefix=/app//", "no key of v2"),
        ("a/b:secret --prefix=/app/", "has a slash"),
        ("new --prefix=/app/ --interactive=false", "empty password"),
    ] {
        server.refuse(arguments, words)?;
    }

    // In v2, a user can have a role that does not exist.
    server.v2_put("users/bob", &json!({"user": "bob", "password": "secret", "roles": ["gone"]}))?;
    let output = server.output("user setup gone:secret --prefix=/app/ --api=v2", "")?;
    ensure!(stderr_text(&output).contains("the user bob has the role gone"), "{output:?}");
    server.expect_v2("bob:secret", &[("GET /app/a", 401)])
}

#[test]
fn setup_names_an_api_that_is_off_or_open() -> anyhow::Result<()> {
    let server = Server::start(&["--enable-v2=false"])?;
    server.refuse("app:secret --prefix=/app/", "does not serve v2")?;
    server.run("user setup app:secret --prefix=/app/ --api=v3")?;

    let server = Server::start(&[])?;
    for _ in 0..2 {
        let output = server.output("user setup app:secret --prefix=app/", "")?;
        ensure!(output.status.success() && stdout_text(&output).contains("begin with /app/"), "{output:?}");
        assert_eq!(stderr_text(&output).matches("warning: authentication is off").count(), 2);
    }
    Ok(())
}

#[test]
fn other_root_password_in_v2_is_named_before_v3_changes() -> anyhow::Result<()> {
    let server = Server::protected()?;
    server.v2_put("users/root", &json!({"user": "root", "password": "other"}))?;
    server.refuse("app:secret --prefix=/app/", "root of v2")?;
    server.run("user setup app:secret --prefix=/app/ --api=v3; --user root:other user setup app:secret --prefix=/app/ --api=v2")?;
    server.expect_v2("app:secret", &[("PUT /app/a?value=1", 201)])
}
