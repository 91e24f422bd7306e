//! The decisions for the headers that browsers, programs and proxies really send.

use http::{HeaderMap, Request};

use crate::request::without_port;
use crate::{BrowserError, ConnectionKind, CorsConfig, strip_browser_headers};

const PLAIN: ConnectionKind =
    ConnectionKind { is_encrypted: false, has_certificate: false, is_monitor: false };
const TLS: ConnectionKind = ConnectionKind { is_encrypted: true, ..PLAIN };
const CHROME: &str = "User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36";
const FIREFOX: &str = "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0";
const POWERSHELL: &str =
    "User-Agent: Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1.19041.1";
const WEBSOCKET: &str = "Upgrade: websocket";

fn config(hosts: &[&str], origins: &[&str]) -> CorsConfig {
    let owned = |list: &[&str]| list.iter().map(|word| (*word).to_owned()).collect();
    CorsConfig::new(owned(hosts), owned(origins)).with_own_urls(["http://Member:2379", "infra0:2380"])
}

fn get(host: &str, headers: &[&str]) -> Request<()> {
    let mut request = Request::builder().header("Host", host);
    for (name, value) in headers.iter().map(|line| line.split_once(": ").expect("a header")) {
        request = request.header(name, value.as_bytes());
    }
    request.body(()).expect("a request")
}

#[test]
fn only_same_or_listed_origin_may_use_client_certificate() {
    let cors = config(&[], &["*", "https://app"]);
    let cases: &[(&[&str], bool)] = &[
        (&[], false),
        (&["Origin: "], false),
        (&["Sec-Fetch-Site: none"], false),
        (&["Sec-Fetch-Site: same-origin"], false),
        // Behind a proxy that changes the host.
        (&["Sec-Fetch-Site: same-origin", "Origin: https://front"], false),
        (&["Origin: https://member:2379"], false),
        (&["Sec-Fetch-Site: cross-site", "Origin: https://app"], false),
        (&["Origin: https://app"], false),
        (&["Sec-Fetch-Site: cross-site"], true),
        (&["Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate"], true),
        (&["Sec-Fetch-Site: same-site"], true),
        (&["Sec-Fetch-Site: same-site", "Origin: https://member:8443"], true),
        (&["Sec-Fetch-Site: cross-site", "Origin: https://member:2379"], true),
        (&["Sec-Fetch-Site: none", "Origin: chrome-extension://abc"], true),
        (&["Origin: null"], true),
        (&["Origin: *"], true),
        (&["Origin: https://member"], true),
        (&["Origin: http://member:2379"], true),
        (&["Origin: http://app"], true),
        (&["Origin: https://app.example"], true),
        (&["Origin: https://äpp"], true),
        (&["Origin: http://front", "X-Kvorum-Console: 1"], true),
    ];
    for (headers, is_refused) in cases {
        let checked =
            cors.check(&get("member:2379", headers), ConnectionKind { has_certificate: true, ..TLS });
        assert_eq!(checked.err(), is_refused.then_some(BrowserError::Certificate), "{headers:?}");
    }
}

#[test]
fn other_origins_are_refused_unless_they_are_listed() {
    let link = ["Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate", "Sec-Fetch-Dest: document"];
    let cases: &[(&[&str], bool)] = &[
        (&[], false),
        (&["Origin: http://member:2379"], false),
        (&["Origin: https://member:2379"], false),
        (&["Origin: https://app"], false),
        (&link, false),
        // The console behind a plain proxy that changes the host.
        (&["Origin: http://front:8080", "X-Kvorum-Console: 1"], false),
        (&["Origin: http://front:8080", "X-Kvorum-Console: 1", "Sec-Fetch-Site: cross-site"], true),
        (&["Origin: http://front:8080", "Access-Control-Request-Headers: x-kvorum-console"], true),
        (&["Origin: http://front:8080", "X-Forwarded-Host: front:8080"], true),
        (&["Origin: http://member:8080"], true),
        (&["Origin: http://app"], true),
        (&["Origin: null"], true),
        (&["Origin: http://other", WEBSOCKET], true),
        (&["Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: no-cors"], true),
        (&[link[0], link[1], "Sec-Fetch-Dest: iframe"], true),
    ];
    for (headers, is_refused) in cases {
        let request = get("member:2379", headers);
        let checked = config(&[], &["https://App:443"]).check(&request, PLAIN);
        assert_eq!(checked.err(), is_refused.then_some(BrowserError::Origin), "{headers:?}");
        assert_eq!(config(&[], &["*"]).check(&request, PLAIN), Ok(()), "{headers:?}");
    }
    let forged = get("member:2379", &["Origin: http://member:2379", WEBSOCKET]);
    assert_eq!(config(&[], &[]).check(&forged, TLS), Err(BrowserError::Origin));
}

#[test]
fn browser_must_use_a_name_that_cannot_be_rebound() {
    let cors = config(&[], &["http://app:8080"]);
    for host in
        ["10.0.0.1:1", "[::1]:1", "[::1]", "localhost", "a.localhost:1", "MEMBER.:22379", "infra0", "app"]
    {
        assert_eq!(cors.check(&get(host, &[CHROME]), PLAIN), Ok(()), "{host}");
    }
    for host in ["other", "localhost.other", "otherlocalhost", "127.0.0.1.other", "member.other", ""] {
        let expected = Err(BrowserError::UntrustedHost(host.to_owned()));
        assert_eq!(cors.check(&get(host, &[CHROME]), PLAIN), expected);
    }
}

#[test]
fn programs_and_browsers_with_https_may_use_any_name() {
    let cases: &[(&[&str], bool)] = &[
        (&[], false),
        (&[POWERSHELL], false),
        (&["User-Agent: Go-http-client/1.1", "Referer: http://other//version"], false),
        (&["User-Agent: node", "Sec-Fetch-Mode: cors"], false),
        (&["Origin: http://other", WEBSOCKET], false),
        // A proxy has ended TLS.
        (&[CHROME, "Sec-Fetch-Site: none"], false),
        (&[CHROME, "Sec-Fetch-Site: same-origin", "Origin: https://other"], false),
        (&[CHROME, "Origin: https://other", WEBSOCKET], false),
        (&[CHROME], true),
        (&[FIREFOX], true),
        (&[POWERSHELL, "Origin: http://other"], true),
        (&[POWERSHELL, "Referer: http://other/"], true),
        (&[CHROME, "Origin: http://other", WEBSOCKET], true),
        // The form of a page with https.
        (&[CHROME, "Origin: https://other"], true),
        (&[CHROME, "Sec-Fetch-Site: same-origin", "Referer: http://other/page"], true),
        (&[CHROME, "X-Kvorum-Console: 1", "X-Forwarded-Host: localhost", "X-Forwarded-Proto: https"], true),
    ];
    for (headers, is_refused) in cases {
        let mut request = get("other", headers);
        let expected = is_refused.then(|| BrowserError::UntrustedHost("other".to_owned()));
        assert_eq!(config(&[], &["*"]).check(&request, PLAIN).err(), expected, "{headers:?}");
        assert_eq!(config(&[], &["*"]).check(&request, TLS), Ok(()), "{headers:?}");
        assert_eq!(config(&["*"], &[]).check(&request, PLAIN), Ok(()), "{headers:?}");
        strip_browser_headers(request.headers_mut());
        assert_eq!(config(&[], &[]).check(&request, PLAIN), Ok(()), "{headers:?}");
    }
}

#[test]
fn whitelist_applies_to_all_clients_except_probes() {
    let (cors, monitor) = (config(&["known"], &[]), ConnectionKind { is_monitor: true, ..PLAIN });
    assert_eq!(cors.check(&get("known:1", &[CHROME]), PLAIN), Ok(()));
    assert_eq!(cors.check(&get("other", &[]), PLAIN), Err(BrowserError::NotWhitelisted("other".to_owned())));
    assert_eq!(cors.check(&get("other", &[]), monitor), Ok(()));
    assert_eq!(
        cors.check(&get("other", &[CHROME]), monitor),
        Err(BrowserError::UntrustedHost("other".to_owned()))
    );
}

#[test]
fn responses_are_readable_only_for_allowed_origins() {
    let cases: &[(&[&str], &[&str], &str)] = &[
        (&[], &[], ""),
        (&[], &[CHROME], "same-origin"),
        (&["http://app"], &["Origin: http://member"], "same-origin"),
        (&["http://app"], &["Origin: http://app"], "http://app"),
        (&["*"], &[], "*"),
    ];
    for (origins, headers, expected) in cases {
        let mut response = HeaderMap::new();
        if let Some(added) = config(&[], origins).response_headers(&get("member", headers)) {
            added.add_to(&mut response);
        }
        let value =
            response.get("access-control-allow-origin").or(response.get("cross-origin-resource-policy"));
        assert_eq!(value.map_or("", |value| value.to_str().expect("text")), *expected, "{headers:?}");
    }
}

#[test]
fn host_is_stripped_of_port_like_go() {
    for (host, name) in
        [("a", "a"), ("a:1", "a"), ("[::1]:22", "::1"), ("[::1]", "[::1]"), ("::1", "::1"), ("", "")]
    {
        assert_eq!(without_port(host), name, "{host}");
    }
}
