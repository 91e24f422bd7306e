//! Client certificates in browsers: which of them are users in the console, and which pages may use them.

use ::tests::etcdctl::create_users;
use ::tests::{EtcdRelease, ServerBinary, browser, free_port};
use anyhow::ensure;

use crate::tls::member::{run_curl, run_etcdctl, start_single_member};
use crate::tls::pki::{KeyType, Pki};
use crate::tls::valid_certificates::standard_pki;

const CORS_ERROR: &str = "unless --cors names that origin";
const NOT_LISTED: &str = "only if --ui-cert-users lists";
const CONSOLE_HEADER: &str = "X-Kvorum-Console: 1";
const OWN_PAGE: &str = "Sec-Fetch-Site: same-origin";

/// The head and the body of the response.
fn curl_with_response_headers(
    pki: &Pki,
    name: &str,
    headers: &[&str],
    request: &[&str],
) -> anyhow::Result<String> {
    let headers = headers.iter().flat_map(|header| ["-H", header]);
    let arguments: Vec<&str> = headers.chain(["-i"]).chain(request.iter().copied()).collect();
    Ok(run_curl(pki, Some(name), &arguments)?.body)
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn allowed_certificate_authenticates_only_same_origin_requests() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    for name in ["ana", "root"] {
        pki.issue_certificate("ca", name, "client", &[""], KeyType::Ecdsa)?;
    }
    let flags = ["--bcrypt-cost=4", "--ui-cert-users=client, ana,*", "--cors=https://app.example"];
    let member = start_single_member(&ServerBinary::kvorum()?, &pki, &flags)?;
    let url = member.https_url();
    create_users(|words| run_etcdctl(&pki, EtcdRelease::V3_4, &url, words).map(drop))?;
    let own = format!("Origin: {url}");
    // The keys are "key-" and "other".
    for (name, header, path, key, expected) in [
        ("ana", own.as_str(), "kv/range", "a2V5LQ==", "\"header\""),
        ("ana", OWN_PAGE, "kv/range", "a2V5LQ==", "\"header\""),
        ("ana", &own, "kv/range", "b3RoZXI=", "permission denied"),
        ("ana", &own, "cluster/reports", "", "\"applied\""),
        ("ana", &own, "cluster/events", "", "leads in term"),
        ("root", &own, "cluster/events", "", NOT_LISTED),
        ("ana", "Sec-Fetch-Site: cross-site", "cluster/events", "", CORS_ERROR),
        ("ana", &own, "keyspace/prefixstats", "a2V5LQ==", "\"header\""),
        ("ana", &own, "keyspace/prefixstats", "b3RoZXI=", "permission denied"),
        ("root", CONSOLE_HEADER, "keyspace/prefixstats", "a2V5LQ==", NOT_LISTED),
        ("ana", "Sec-Fetch-Site: cross-site", "keyspace/prefixstats", "a2V5LQ==", CORS_ERROR),
        ("ana", CONSOLE_HEADER, "kv/range", "a2V5LQ==", "\"header\""),
        ("ana", &own, "admission/usage", "", "permission denied"),
        ("root", &own, "admission/usage", "", NOT_LISTED),
        ("ana", "Origin: https://app.example", "kv/range", "a2V5LQ==", "only for the console's own pages"),
        ("ana", "Sec-Fetch-Site: same-site", "kv/range", "a2V5LQ==", CORS_ERROR),
        ("ana", "Accept: */*", "kv/range", "a2V5LQ==", "only for the console's own pages"),
        ("client", &own, "kv/range", "a2V5LQ==", "permission denied"),
        ("root", &own, "kv/range", "a2V5LQ==", NOT_LISTED),
    ] {
        let body = match path {
            "kv/range" => format!(r#"{{"key":"{key}"}}"#),
            "keyspace/prefixstats" => format!(r#"{{"prefix":"{key}"}}"#),
            _ => "{}".to_owned(),
        };
        let request = [&format!("{url}/ui/api/v3/{path}"), "-d", &body];
        let answer = curl_with_response_headers(&pki, name, &[header], &request)?;
        ensure!(answer.contains(expected), "{name} {header} {path}: {answer}");
    }
    // The header helps no page whose browser says that it is another site's, and a preflight does not allow it.
    let target = format!("{url}/ui/api/v3/cluster/events");
    let listed = ["Origin: https://app.example", "Sec-Fetch-Site: cross-site", CONSOLE_HEADER];
    let answer = curl_with_response_headers(&pki, "ana", &listed, &[&target, "-d", "{}"])?;
    ensure!(answer.contains("only for the console's own pages"), "{answer}");
    let answer = curl_with_response_headers(&pki, "ana", &listed, &[&target, "-XOPTIONS"])?;
    ensure!(answer.contains("authorization") && !answer.to_lowercase().contains("x-kvorum"), "{answer}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl, Chromium, curl and etcd"]
fn copied_command_runs_with_certificate_and_password() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let member = start_single_member(&ServerBinary::kvorum()?, &pki, &["--bcrypt-cost=4"])?;
    let url = member.https_url();
    create_users(|words| run_etcdctl(&pki, EtcdRelease::V3_4, &url, words).map(drop))?;
    browser::run_script("certificate.js", &serde_json::json!([{ "url": url }]), &pki.path(""))
}

#[test]
#[ignore = "make test-interop: needs cfssl, curl and etcd"]
fn cve_2018_16886_unlisted_certificate_is_no_user_in_the_console() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    pki.issue_certificate("ca", "root", "client", &[""], KeyType::Ecdsa)?;
    let member = start_single_member(&ServerBinary::kvorum()?, &pki, &["--bcrypt-cost=4"])?;
    let url = member.https_url();
    let call = |path: &str, header: &str, body: &str| {
        let target = format!("{url}/ui/api/v3/{path}");
        anyhow::Ok(run_curl(&pki, Some("root"), &["-H", OWN_PAGE, "-H", header, &target, "-d", body])?.body)
    };
    ensure!(call("kv/range", "X: y", r#"{"key":"YQ=="}"#)?.contains("revision"), "without authentication");
    create_users(|words| run_etcdctl(&pki, EtcdRelease::V3_4, &url, words).map(drop))?;
    for path in [
        "kv/range",
        "auth/user/list",
        "watch",
        "maintenance/snapshot",
        "cluster/reports",
        "cluster/events",
        "keyspace/prefixstats",
    ] {
        let answer = call(path, "X: y", "{}")?;
        ensure!(answer.contains(NOT_LISTED), "{path}: {answer}");
    }
    for header in ["Authorization;", "Authorization: Bearer", "Grpc-Metadata-Token: x", "Grpc-Timeout: x"] {
        let answer = call("auth/user/list", header, "{}")?;
        ensure!(answer.contains("\"code\"") && !answer.contains("\"users\""), "{header}: {answer}");
    }
    let session = curl_with_response_headers(&pki, "root", &[], &[&format!("{url}/ui/api/session")])?;
    ensure!(session.contains(r#""certificate":null"#) && session.contains(r#""unlistedCertificate":"root""#));

    let login = call("auth/authenticate", "X: y", r#"{"name":"ana","password":"word"}"#)?;
    let login: serde_json::Value = serde_json::from_str(&login)?;
    let token = format!("Authorization: {}", login["token"].as_str().unwrap_or_default());
    ensure!(call("kv/range", &token, r#"{"key":"a2V5LQ=="}"#)?.contains("revision"));
    ensure!(call("auth/user/list", &token, "{}")?.contains("permission denied"));

    // `/v2` itself takes the name, as in etcd.
    let v2 = |request: &[&str]| curl_with_response_headers(&pki, "root", &[OWN_PAGE], request);
    v2(&["-XPUT", &format!("{url}/v2/auth/users/root"), "-d", r#"{"user":"root","password":"secret"}"#])?;
    v2(&["-XPUT", &format!("{url}/v2/auth/enable")])?;
    ensure!(v2(&[&format!("{url}/v2/auth/users")])?.contains(r#""user":"root""#));
    let answer = v2(&[&format!("{url}/ui/api/v2/auth/users")])?;
    ensure!(answer.contains("Insufficient credentials"), "{answer}");
    let login = format!("{url}/ui/api/v2-login");
    for (credentials, is_valid) in [(&[][..], false), (&["-uroot:wrong"], false), (&["-uroot:secret"], true)]
    {
        let answer = v2(&[credentials, &[&login]].concat())?;
        ensure!(answer.ends_with(&format!(r#"{{"valid":{is_valid}}}"#)), "{credentials:?}: {answer}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn cve_2018_1098_other_origins_cannot_use_a_client_certificate() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let metrics = format!("https://127.0.0.1:{}", free_port()?);
    // Certificates are required, but name no users.
    let flags = ["--client-cert-auth=false", "--cors=*,https://app.example"];
    let member = start_single_member(
        &ServerBinary::kvorum()?,
        &pki,
        &[&flags[..], &[&format!("--listen-metrics-urls={metrics}")]].concat(),
    )?;
    let at = |path: &str| format!("{}{path}", member.https_url());
    let put = r#"{"key":"YQ==","value":"Yg=="}"#;
    let socket = ["--http1.1", "-H", "Connection: Upgrade", "-H", "Upgrade: websocket"];
    let grpc = ["--http2", "-H", "Content-Type: application/grpc", "-d", ""];
    let requests: [(&[&str], String); 14] = [
        (&["-d", put], at("/v3/kv/put")),
        (&["--http1.1", "-d", put], at("/v3beta/kv/put")),
        (&["-d", "value=1"], at("/v2/keys/queue")),
        (&["-d", "value=1"], at("/ui/api/v2/keys/queue")),
        (&["-XOPTIONS"], at("/v2/keys/queue")),
        (&[], at("/v2/keys/")),
        (&[], at("/v2/members")),
        (&[], at("/ui/api/session")),
        (&[], at("/ui/api/metrics")),
        (&[], at("/ui/api/v2-login")),
        (&[], at("/metrics")),
        (&[], format!("{metrics}/metrics")),
        (&socket, at("/v3/watch")),
        (&grpc, at("/etcdserverpb.KV/Put")),
    ];
    let send_all = |headers: &[&str], is_refused: bool| {
        for (options, url) in &requests {
            let answer = curl_with_response_headers(
                &pki,
                "client",
                headers,
                &[options, &[url.as_str()][..]].concat(),
            )?;
            ensure!(answer.starts_with("HTTP/"), "{headers:?} {url}: {answer}");
            ensure!(answer.contains(CORS_ERROR) == is_refused, "{headers:?} {url}: {answer}");
        }
        Ok(())
    };
    send_all(&["Origin: http://wiki.example", "Sec-Fetch-Site: cross-site"], true)?;
    send_all(&["Origin: null"], true)?;
    send_all(&["Sec-Fetch-Site: same-site"], true)?;
    send_all(&[&format!("Origin: {}", member.url())], true)?;
    ensure!(!curl_with_response_headers(&pki, "client", &[], &[&at("/v2/keys/")])?.contains("queue"));
    ensure!(
        !curl_with_response_headers(&pki, "client", &[], &[&at("/v3/kv/range"), "-d", r#"{"key":"YQ=="}"#])?
            .contains("kvs")
    );

    send_all(&["Origin: https://app.example", "Sec-Fetch-Site: cross-site"], false)?;
    send_all(&[&format!("Origin: {}", member.https_url()), OWN_PAGE], false)?;
    send_all(&["Sec-Fetch-Site: none"], false)?;
    // Node.js sends this.
    send_all(&["Sec-Fetch-Mode: cors"], false)?;
    let link = ["Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate", "Accept: text/html"];
    ensure!(
        curl_with_response_headers(&pki, "client", &link, &["-L", &at("/")])?.contains("main.js"),
        "a link opens the console"
    );
    Ok(())
}
