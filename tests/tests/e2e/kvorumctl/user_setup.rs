//! `user setup` gives one prefix to a user of both APIs, or to v2 clients without a password. The other commands for users say
//! whose users count in v2.

use std::io::{Seek as _, Write as _};
use std::process::{Command, Output};

use ::tests::etcdctl::kvorumctl_path;
use ::tests::json::base64;
use ::tests::{ServerBinary, StandaloneServer, http1};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::kvorumctl::{TIMEOUT, stderr_text, stdout_text};

const ROOT: &str = "root:root-secret";
const NOBODY: &str = "";

struct Server(StandaloneServer);

impl Server {
    fn start(flags: &[&str]) -> anyhow::Result<Self> {
        Ok(Self(StandaloneServer::start(&ServerBinary::kvorum()?, &[&["--bcrypt-cost=4"], flags].concat())?))
    }

    /// A member whose v2 follows the users of v3.
    fn with_v3_users() -> anyhow::Result<Self> {
        let server = Self::start(&[])?;
        server.run(&format!("user add {ROOT}; auth enable"))?;
        Ok(server)
    }

    /// A member with separate users in each API.
    fn protected() -> anyhow::Result<Self> {
        let server = Self::with_v3_users()?;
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
        authorization: Option<String>,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<http1::Reply> {
        let headers = Vec::from_iter(authorization.map(|value| ("Authorization".to_owned(), value)));
        let request = http1::encode_request(method, path, &headers, Some(body.as_bytes()));
        Ok(http1::send_on_new_connection(self.0.address(), &request, TIMEOUT)?)
    }

    /// With [`NOBODY`], the request has no credentials.
    fn v2(&self, user: &str, method: &str, path: &str, body: &str) -> anyhow::Result<http1::Reply> {
        self.send((user != NOBODY).then(|| format!("Basic {}", base64(user))), method, path, body)
    }

    fn v2_put(&self, path: &str, body: &Value) -> anyhow::Result<()> {
        let reply = self.v2(ROOT, "PUT", &format!("/v2/auth/{path}"), &body.to_string())?;
        ensure!(reply.status < 300, "{path}: {}", reply.body_text());
        Ok(())
    }

    fn expect_no_v2_accounts(&self) -> anyhow::Result<()> {
        for kind in ["users", "roles"] {
            let reply = self.v2(ROOT, "GET", &format!("/v2/auth/{kind}"), "")?;
            let list: Value = serde_json::from_slice(&reply.body)?;
            let mut accounts = list[kind].as_array().into_iter().flatten();
            ensure!(reply.status == 200 && accounts.all(|account| account["role"] == "root"), "{list}");
        }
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
            let reply =
                self.send(Some(token.to_owned()), "POST", &format!("/v3/kv/{call}"), &body.to_string())?;
            ensure!(reply.status == *status, "{request}: {} {}", reply.status, reply.body_text());
        }
        Ok(())
    }
}

#[test]
fn flannel_over_v2_and_a_json_client_work_with_one_user() -> anyhow::Result<()> {
    check_flannel_and_json_client(&Server::protected()?)?;
    let server = Server::with_v3_users()?;
    check_flannel_and_json_client(&server)?;
    server.run("user setup old:secret --prefix=/app/")?;
    server.expect_v2(
        "old:secret",
        &[("PUT /app/a?value=1", 201), ("GET /app?recursive=true", 200), ("GET /apple", 401)],
    )?;
    server.expect_no_v2_accounts()
}

fn check_flannel_and_json_client(server: &Server) -> anyhow::Result<()> {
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
        ("v2-anonymous:secret --prefix=/app/", "built in"),
        ("new:secret --anonymous --prefix=/app/", "creates no user"),
        ("--anonymous --api=v3 --prefix=/app/", "only for v2 clients"),
        ("--anonymous --prefix=", "--prefix is empty"),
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
    server.refuse("app:secret --prefix=/app/ --api=v2", "does not serve v2")?;
    server.refuse("--anonymous --prefix=/app/", "does not serve v2")?;
    server.run("user setup app:secret --prefix=/app/")?;

    let server = Server::start(&[])?;
    for _ in 0..2 {
        let output = server.output("user setup app:secret --prefix=app/", "")?;
        ensure!(output.status.success() && stdout_text(&output).contains("begin with app/"), "{output:?}");
        for warning in ["authentication is off in v3 and v2", "every path of v2 begins with a slash"] {
            ensure!(stderr_text(&output).contains(warning), "{output:?}");
        }
    }
    server.expect_no_v2_accounts()
}

#[test]
fn other_root_password_in_v2_is_named_before_v3_changes() -> anyhow::Result<()> {
    let server = Server::protected()?;
    server.v2_put("users/root", &json!({"user": "root", "password": "other"}))?;
    server.refuse("app:secret --prefix=/app/", "root of v2")?;
    server.run("user setup app:secret --prefix=/app/ --api=v3; --user root:other user setup app:secret --prefix=/app/ --api=v2")?;
    server.expect_v2("app:secret", &[("PUT /app/a?value=1", 201)])
}

#[test]
fn anonymous_opens_only_its_prefixes_and_keeps_whose_users_count() -> anyhow::Result<()> {
    for (server, users) in [(Server::with_v3_users()?, "v3"), (Server::protected()?, "v2")] {
        let setup = "user setup --anonymous --prefix=/net/ --read-only; user setup --anonymous --prefix=/public/ --read-only";
        server.run(setup)?;
        let before = server.accounts()?;
        server.run(setup)?;
        assert_eq!(server.accounts()?, before);
        server.expect_v2(NOBODY, &[("GET /net/a", 404), ("PUT /net/a?value=1", 401)])?;
        server.run("user setup --anonymous --prefix=/net/")?;
        server.refuse("--anonymous --prefix=/net/ --read-only", "may already write")?;
        server.expect_v2(
            NOBODY,
            &[
                ("PUT /net/a?value=1", 201),
                ("GET /net", 200),
                ("GET /public/a", 404),
                ("PUT /public/a?value=1", 401),
                ("GET /network", 401),
            ],
        )?;
        let status: Value = serde_json::from_slice(&server.v2(NOBODY, "GET", "/v2/auth/enable", "")?.body)?;
        assert_eq!(status["users"], users);
        let range =
            server.send(None, "POST", "/v3/kv/range", &json!({"key": base64("/net/a")}).to_string())?;
        ensure!(range.body_text().contains("user name is empty"), "{range:?}");
    }
    Ok(())
}

#[test]
fn passwd_warns_only_if_a_v2_user_may_keep_the_old_password() -> anyhow::Result<()> {
    let warning = |server: &Server, name: &str| {
        let output = server.output(&format!("user passwd {name} --interactive=false"), "changed\n")?;
        ensure!(output.status.success(), "{output:?}");
        Ok(stderr_text(&output))
    };
    let server = Server::with_v3_users()?;
    assert_eq!(warning(&server, "root")?, "");
    server.expect_v2(ROOT, &[("GET /", 401)])?;
    server.expect_v2("root:changed", &[("GET /", 200)])?;

    let server = Server::protected()?;
    server.run("user setup app:secret --prefix=/app/; user add only-v3:secret")?;
    assert_eq!(warning(&server, "only-v3")?, "");
    let text = warning(&server, "app")?;
    ensure!(
        text.contains("its user app keeps the old password") && text.contains("user passwd app"),
        "{text}"
    );
    server.v2_put("users/root", &json!({"user": "root", "password": "other"}))?;
    ensure!(warning(&server, "only-v3")?.contains("if there is one"));
    ensure!(warning(&server, "root")?.contains("its user root keeps the old password"));
    Ok(())
}

#[test]
fn commands_that_read_or_manage_v2_know_that_it_follows_v3() -> anyhow::Result<()> {
    let server = Server::with_v3_users()?;
    server.expect_v2(ROOT, &[("PUT /tree/_hidden/a?value=1", 201), ("PUT /tree/a?value=1", 201)])?;
    server.run("migrate --prefix=/copy/")?;
    assert_eq!(server.run("get /copy/tree/a --print-value-only")?, "1\n");
    for (line, words) in
        [("keys stat --prefix=/tree/", "/tree/_hidden/"), ("top --once", "member"), ("doctor", "every API")]
    {
        let output = server.output(line, "")?;
        let printed = stdout_text(&output) + &stderr_text(&output);
        let is_refused = ["left out", "not shown", "is open to"].iter().any(|text| printed.contains(text));
        ensure!(printed.contains(words) && !is_refused, "{line}: {printed}");
    }
    let url = server.0.url();
    for (line, succeeds) in
        [("role add guest", false), ("user add root:other", true), ("role add guest", true)]
    {
        let words: Vec<&str> = ["--endpoints", &url, "-u", ROOT].into_iter().chain(line.split(' ')).collect();
        let output = crate::kvorumctl::run_with_env(&words, &[("ETCDCTL_API", "2")])?;
        let text = stderr_text(&output);
        ensure!(
            output.status.success() == succeeds && text.contains("v2 follows the users of v3"),
            "{output:?}"
        );
        ensure!(text.contains("kvorumctl user setup") != succeeds, "{output:?}");
    }
    Ok(())
}

#[test]
fn setup_for_one_api_is_refused_if_its_user_would_get_keys_of_the_other() -> anyhow::Result<()> {
    Server::start(&[])?.refuse("app:secret --prefix=/app/ --api=v2", "the keys of v3 too")?;
    let server = Server::with_v3_users()?;
    server.refuse("app:secret --prefix=/app/ --api=v2", "the keys of v3 too")?;
    server.refuse("app:secret --prefix=/app/ --api=v3", "the keys of v2 too")?;
    server.run("user setup app:secret --prefix=app/ --api=v3")?;
    server.expect_v2("app:secret", &[("PUT /app/a?value=1", 401)])?;

    let bridged = Server::start(&["--v2-bridge-prefix=/v2/"])?;
    bridged.run(&format!("user add {ROOT}; auth enable; user setup app:secret --prefix=/app/ --api=v3"))?;
    bridged.expect_v2("app:secret", &[("PUT /app/a?value=1", 401)])
}

#[test]
fn root_of_v2_manages_the_cluster_while_only_v2_has_users() -> anyhow::Result<()> {
    let server = Server::protected()?;
    server.run("auth disable")?;
    let alarm = json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "1"}).to_string();
    let raise = || server.v2(ROOT, "POST", "/v3/maintenance/alarm", &alarm);
    let peer_url = || anyhow::Ok(format!("--peer-urls=http://127.0.0.1:{}", ::tests::free_port()?));
    let as_root = |line: &str| {
        let refused = crate::kvorumctl::run_with_env(
            &line.split_whitespace().collect::<Vec<_>>(),
            &[("ETCDCTL_ENDPOINTS", &server.0.url())],
        )?;
        ensure!(stderr_text(&refused).contains("hint: use --user with a v2 user"), "{line}: {refused:?}");
        server.run(line)
    };
    ensure!(raise()?.status == 200);
    as_root("alarm disarm")?;
    let added = as_root(&format!("member add new --learner {}", peer_url()?))?;
    let id = added.split_whitespace().nth(1).context("the ID of the member")?;
    for line in [
        &format!("member update {id} {}", peer_url()?),
        &format!("member remove {id}"),
        "user add ana:secret",
        "role add own",
        "role grant-permission own read a",
        "user grant-role ana own",
        "user revoke-role ana own",
        "role revoke-permission own a",
        "role delete own",
        "user delete ana",
    ] {
        as_root(line)?;
    }
    server.run("user setup app:secret --prefix=/app/")?;
    as_root("auth enable")?;
    server.expect_json("app", "secret", &[("put /app/a", 200)])
}
