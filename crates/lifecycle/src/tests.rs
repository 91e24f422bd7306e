//! Table tests of bootstrapping and its errors, with minimal fake members, discovery service and DNS server. Tests with
//! real ones are in tests/tests/e2e/bootstrap.

#[path = "../../client/src/fake_dns.rs"]
mod fake_dns;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use hyper::body::Bytes;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpSocket};

use super::*;
use crate::decision::{Answer, BackupState, Decision, DirectoryState, Reply, StartFlags, decide};

/// Returns a status and a body for a method and a path without query.
type FakeHttpHandler = Arc<dyn Fn(&Method, &str) -> (u16, String) + Send + Sync>;

/// Starts an HTTP server whose responses have the cluster id `cafe`.
async fn start_fake_server(answers: FakeHttpHandler) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let answers = Arc::clone(&answers);
            let service = service_fn(move |request: Request<hyper::body::Incoming>| {
                let (status, body) = answers(request.method(), request.uri().path());
                let response = Response::builder().status(status).header("X-Etcd-Cluster-ID", "cafe");
                std::future::ready(response.body(http_body_util::Full::new(Bytes::from(body))))
            });
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    address
}

/// Starts a fake member `a`, whose status may depend on its URL. Returns that URL.
async fn fake_member(status: impl FnOnce(&str) -> MemberStatus) -> String {
    let body = Arc::new(OnceLock::<String>::new());
    let served = Arc::clone(&body);
    let address = start_fake_server(Arc::new(move |_, _| (200, served.get().expect("set").clone()))).await;
    let url = format!("http://{address}");
    let status = MemberStatus { name: Some("a".to_owned()), ..status(&url) };
    body.set(serde_json::to_string(&status).expect("it is JSON")).expect("once");
    url
}

/// The status of a member of the cluster `cafe` that knows a leader.
fn serving(members: Vec<MemberRecord>) -> MemberStatus {
    let leader_urls = vec!["http://leader:1".to_owned()];
    MemberStatus {
        phase: Phase::Running,
        cluster: ClusterId(0xcafe),
        members,
        leader_urls,
        ..MemberStatus::default()
    }
}

/// A member with an empty name has never started.
fn record(id: u64, name: &str, url: &str) -> MemberRecord {
    let client_urls = (!name.is_empty()).then(|| format!("http://{name}:1")).into_iter().collect();
    MemberRecord {
        id: MemberId(id),
        name: name.to_owned(),
        peer_urls: vec![url.to_owned()],
        client_urls,
        learner: false,
    }
}

/// A URL that refuses connections for as long as the socket exists.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a port");
    let url = format!("http://{}", socket.local_addr().expect("bound"));
    (socket, url)
}

/// The decision of a starting member, once each other member has been asked.
async fn decide_start(params: &BootstrapParams, directory: DirectoryState) -> Decision {
    let mut flags = StartFlags::new(params, find_initial_members(params, None).await.expect("valid flags"));
    let answers = StatusPoller::ask_once(None, flags.other_urls().collect()).await;
    flags.resolve_aliases(&answers).await;
    decide(&flags, &directory, &answers, &BackupState::None)
}

fn describe(decision: Decision) -> String {
    match decision {
        Decision::Join(joined) => {
            format!("joins cluster {} member {} of {}", joined.cluster, joined.member, joined.members.len())
        }
        Decision::Wait(reason) => format!("waits: {reason}"),
        Decision::Refuse(reason) => reason.to_string(),
        other => format!("{other:?}"),
    }
}

/// The flags of the member `b`, with this `--initial-cluster`.
fn listing(list: String) -> BootstrapParams {
    bootstrap_params(OWN_URL, InitialClusterSource::List(list))
}

fn bootstrap_params(urls: &str, source: InitialClusterSource) -> BootstrapParams {
    BootstrapParams {
        name: "b".to_owned(),
        peer_urls: types::parse_urls(urls.split(',')).expect("well-formed"),
        token: "t".to_owned(),
        source,
        joins: false,
        name_server: None,
        tls: None,
    }
}

fn error_text<T: std::fmt::Debug>(result: Result<T, BootstrapError>) -> String {
    result.expect_err("rejected").to_string()
}

const OWN_URL: &str = "http://127.0.0.1:2";

/// The member `b` joins a cluster that has the member `a`, and `others`.
async fn join_beside(others: &[MemberRecord]) -> String {
    let url = fake_member(|url| serving([&[record(10, "a", url)], others].concat())).await;
    // As in etcd, only the list counts, and not the advertised URLs.
    let list = InitialClusterSource::List(format!("a={url},b={OWN_URL}"));
    let params = BootstrapParams { joins: true, ..bootstrap_params("http://127.0.0.1:99", list) };
    describe(decide_start(&params, DirectoryState::Empty).await)
}

#[tokio::test]
async fn joining_member_must_be_added_and_unstarted() {
    for (others, expect) in [
        (vec![record(11, "b", OWN_URL)], "member b has already been bootstrapped; "),
        (vec![record(11, "", OWN_URL)], "joins cluster cafe member b of 2"),
        (vec![], "error validating peerURLs cafe: a \"a\" [http://127.0.0.1:"),
        (vec![], ": member count is unequal; --initial-cluster names 2 members and the cluster has 1"),
        (vec![], "run `etcdctl member add b --peer-urls=http://127.0.0.1:2` before"),
        (
            vec![record(11, "", "http://127.0.0.1:3")],
            "PeerURLs: no match found for existing member (b, [http://127.0.0.1:3]); the cluster does not know this member",
        ),
    ] {
        let said = join_beside(&others).await;
        assert!(said.contains(expect), "{said}");
    }
    let url = fake_member(|_| serving(Vec::new())).await;
    let params = BootstrapParams { joins: true, ..listing(format!("a={url},b={OWN_URL}")) };
    let said = describe(decide_start(&params, DirectoryState::Empty).await);
    assert!(said.contains("member count is unequal"), "{said}");
}

#[tokio::test]
async fn failed_join_reports_the_error_of_each_url() {
    let join = async |list| {
        describe(decide_start(&BootstrapParams { joins: true, ..listing(list) }, DirectoryState::Empty).await)
    };
    let records = "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs; ";
    assert_eq!(
        join(format!("b={OWN_URL}")).await,
        format!(
            "{records}--initial-cluster contains only this member: add the other members. Start the members that may have data. Only if all have lost it, run `kvorum restore` for each"
        )
    );
    let (_socket, closed) = closed_port();
    let text = join(format!("a={closed},b={OWN_URL}")).await;
    assert!(text.starts_with(&format!("{records}{closed}: ")) && text.contains("refused"), "{text}");
}

#[tokio::test]
async fn invalid_initial_cluster_is_refused_with_a_hint() {
    for (urls, list, expect) in [
        (
            OWN_URL,
            "a=http://127.0.0.1:1",
            "couldn't find local name \"b\" in the initial cluster configuration; --initial-cluster must contain the \
             --name of this member",
        ),
        (
            OWN_URL,
            "b=http://127.0.0.1:9",
            "--initial-cluster has b=http://127.0.0.1:9 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:2 (\"http://127.0.0.1:2\"(resolved from \
             \"http://127.0.0.1:2\") != \"http://127.0.0.1:9\"(resolved from \"http://127.0.0.1:9\")); both flags must \
             have exactly the same URLs for this member",
        ),
        (
            OWN_URL,
            "b=http://127.0.0.1:1,b=http://127.0.0.1:2",
            "--initial-cluster has b=http://127.0.0.1:1 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:2 (len([\"http://127.0.0.1:2\"]) != \
             len([\"http://127.0.0.1:1\" \"http://127.0.0.1:2\"])); the name \"b\" occurs 2 times, which means one \
             member with 2 URLs: use a unique name for each member",
        ),
        (
            OWN_URL,
            "a=http://127.0.0.1:2,b=http://127.0.0.1:2",
            "initial cluster a=http://127.0.0.1:2,b=http://127.0.0.1:2 has duplicate url",
        ),
    ] {
        assert_eq!(
            error_text(
                find_initial_members(
                    &bootstrap_params(urls, InitialClusterSource::List(list.to_owned())),
                    None
                )
                .await
            ),
            expect,
            "{list}"
        );
    }
    let both = BootstrapParams {
        joins: true,
        ..bootstrap_params(OWN_URL, InitialClusterSource::Discovery("http://127.0.0.1:1/x".to_owned()))
    };
    assert!(
        error_text(find_initial_members(&both, None).await)
            .starts_with("discovery URL should not be set when joining existing")
    );
}

#[tokio::test]
async fn member_that_has_started_cannot_bootstrap_again() {
    let params = |url: &str| listing(format!("a={url},b={OWN_URL}"));
    let start_beside = async |status: fn(BootstrapConfig) -> MemberStatus| {
        let url = fake_member(|url| status(config_from_flags(&params(url)))).await;
        (decide_start(&params(&url), DirectoryState::Empty).await, url)
    };

    let (decision, _) = start_beside(|planned| MemberStatus {
        phase: Phase::Empty,
        cluster: planned.cluster,
        ..MemberStatus::default()
    })
    .await;
    let Decision::Bootstrap(initial) = decision else { panic!("{decision:?}") };
    assert_eq!((initial.members.len(), initial.joins), (2, false));
    let own = initial.members.iter().find(|member| member.name == "b").expect("found");
    assert_eq!(own.id, initial.member);

    let (started, _) = start_beside(|planned| MemberStatus {
        cluster: planned.cluster,
        ..serving(vec![record(planned.member.0, "b", OWN_URL)])
    })
    .await;
    let text = describe(started);
    assert!(
        text.starts_with(&format!("member {} has already been bootstrapped; ", initial.member)),
        "{text}"
    );

    let (unstarted, _) =
        start_beside(|planned| MemberStatus { cluster: planned.cluster, ..serving(planned.members) }).await;
    assert!(matches!(unstarted, Decision::Bootstrap(_)), "{unstarted:?}");

    let (foreign, url) = start_beside(|_| serving(vec![record(5, "a", "http://127.0.0.1:3")])).await;
    let text = describe(foreign);
    assert!(
        text.starts_with(&format!("waits: a cluster without this member is already running at {url}: ")),
        "{text}"
    );
}

#[tokio::test]
async fn data_dir_of_another_cluster_is_detected() {
    const ELSEWHERE: &str = "http://127.0.0.1:3";
    let restart = async |cluster, recorded_url: &str, peer: &str| {
        let own = MemberStatus {
            cluster: ClusterId(cluster),
            member: MemberId(1),
            members: vec![record(1, "b", recorded_url)],
            ..MemberStatus::default()
        };
        let params = listing(format!("a={peer},b={OWN_URL}"));
        describe(decide_start(&params, DirectoryState::Intact(Box::new(own))).await)
    };
    let unaware = fake_member(|url| serving(vec![record(5, "a", url)])).await;
    let aware = fake_member(|_| serving(vec![record(5, "x", OWN_URL)])).await;
    let (_socket, closed) = closed_port();
    let refusal = "the data directory belongs to another cluster (bee) than the members in";
    for (cluster, recorded_url, peer, expect) in [
        (0xcafe, ELSEWHERE, &unaware, "Restart"),
        (0xbee, ELSEWHERE, &closed, "Restart"),
        (0xbee, ELSEWHERE, &unaware, refusal),
        (0xbee, OWN_URL, &unaware, "Restart"),
        (0xbee, OWN_URL, &aware, refusal),
    ] {
        let text = restart(cluster, recorded_url, peer).await;
        assert!(text.starts_with(expect), "{cluster:x} {recorded_url} {peer}: {text}");
    }
}

#[tokio::test]
async fn process_with_members_and_no_status_is_etcd() {
    let ask = async |other_paths: u16| {
        let members = r#"[{"id":5,"peerURLs":["http://a:2"],"name":"a","clientURLs":["http://a:1"]}]"#;
        let address = start_fake_server(Arc::new(move |_, path| match path {
            "/members" => (200, members.to_owned()),
            _ => (other_paths, String::new()),
        }))
        .await;
        StatusPoller::ask_once(None, vec![format!("http://{address}")]).await.remove(0)
    };
    let etcd = MemberStatus { leader_urls: Vec::new(), ..serving(vec![record(5, "a", "http://a:2")]) };
    // A proxy before etcd may forbid the paths that it does not know.
    for status in [404, 403] {
        assert_eq!(ask(status).await.status(), Some(&etcd), "{status}");
    }
}

#[tokio::test]
async fn member_that_returns_behind_a_proxy_is_not_taken_for_etcd() {
    for of_proxy in [404, 502, 503] {
        let status = MemberStatus { name: Some("a".to_owned()), ..MemberStatus::default() };
        let (body, is_back) = (serde_json::to_string(&status).expect("it is JSON"), AtomicBool::new(false));
        let address = start_fake_server(Arc::new(move |_, path| match path {
            _ if !is_back.swap(true, Ordering::Relaxed) => (of_proxy, String::new()),
            "/members" => (200, "[]".to_owned()),
            _ => (200, body.clone()),
        }))
        .await;
        let answer = StatusPoller::ask_once(None, vec![format!("http://{address}")]).await.remove(0);
        assert_eq!(answer.status(), Some(&status), "{of_proxy}");
    }
}

/// Runs discovery with a service that always returns the same size, members and result of a registration.
async fn assert_discovery_result(size: &'static str, nodes: &'static str, put: &'static str, expect: &str) {
    let service = start_fake_server(Arc::new(move |method, path| match (method, path) {
        (&Method::GET, "/x/_config/size") => (200, size.to_owned()),
        (&Method::GET, "/x") => (200, nodes.to_owned()),
        (&Method::PUT, _) => (200, put.to_owned()),
        _ => (404, "404 page not found".to_owned()),
    }))
    .await;
    let begun = find_initial_members(
        &bootstrap_params(OWN_URL, InitialClusterSource::Discovery(format!("http://{service}/x"))),
        None,
    )
    .await;
    let said =
        begun.map_or_else(|error| error.to_string(), |initial| format!("{} members", initial.members.len()));
    assert!(said.starts_with(expect), "{size} {nodes}: {said}");
}

#[tokio::test]
async fn discovery_errors_are_reported_with_their_cause() {
    const ONE: &str = r#"{"action":"get","node":{"key":"/x/_config/size","value":"1"}}"#;
    const ZERO: &str = r#"{"action":"get","node":{"key":"/x/_config/size","value":"0"}}"#;
    // GHSA-9gp7-6833-wv89: such a size crashed etcd.
    const BELOW: &str = r#"{"action":"get","node":{"key":"/x/_config/size","value":"-3"}}"#;
    const WORD: &str = r#"{"action":"get","node":{"key":"/x/_config/size","value":"three"}}"#;
    const EMPTY: &str = r#"{"action":"get","node":{"key":"/x","dir":true}}"#;
    const FULL: &str = r#"{"action":"get","node":{"key":"/x","dir":true,"nodes":[{"key":"/x/12","value":"y=http://h:1","createdIndex":7}]}}"#;
    const DONE: &str = r#"{"action":"create","node":{"key":"/x/1"}}"#;
    const THERE: &str = r#"{"errorCode":105,"message":"Key already exists","cause":"/x/1","index":9}"#;
    const NOTHING: &str = r#"{"errorCode":100,"message":"Key not found","cause":"/x","index":4}"#;
    assert_discovery_result(
        NOTHING,
        EMPTY,
        DONE,
        "failed to join discovery cluster (100: Key not found (/x) [4]); first set",
    )
    .await;
    assert_discovery_result(
        "nonsense",
        EMPTY,
        DONE,
        "failed to join discovery cluster (discovery: bad discovery endpoint); ",
    )
    .await;
    assert_discovery_result(
        ZERO,
        EMPTY,
        DONE,
        "failed to join discovery cluster (discovery: size key is bad); ",
    )
    .await;
    assert_discovery_result(
        BELOW,
        EMPTY,
        DONE,
        "failed to join discovery cluster (discovery: size key is bad); ",
    )
    .await;
    assert_discovery_result(
        WORD,
        EMPTY,
        DONE,
        "failed to join discovery cluster (discovery: size key is bad); ",
    )
    .await;
    assert_discovery_result(
        ONE,
        FULL,
        DONE,
        "failed to join discovery cluster (discovery: cluster is full); ",
    )
    .await;
    assert_discovery_result(
        ONE,
        EMPTY,
        THERE,
        "failed to join discovery cluster (discovery: found duplicate id); ",
    )
    .await;
    for (url, expect) in [
        (
            "ftp://h/x",
            "failed to join discovery cluster (discovery: invalid URL \"ftp://h/x\": it must begin with http:// or \
             https://)",
        ),
        (
            "nonsense",
            "failed to join discovery cluster (discovery: invalid URL \"nonsense\": it must begin with http:// or \
             https://)",
        ),
        (
            "http://h:1",
            "failed to join discovery cluster (discovery: invalid URL \"http://h:1\": it has no path",
        ),
    ] {
        let text = error_text(
            find_initial_members(
                &bootstrap_params(OWN_URL, InitialClusterSource::Discovery(url.to_owned())),
                None,
            )
            .await,
        );
        assert!(text.starts_with(expect), "{text}");
    }
}

#[tokio::test]
async fn srv_records_give_the_initial_cluster() {
    let zone = "_etcd-server._tcp.good.test SRV 0 2 me.good.test
        _etcd-server._tcp.good.test SRV 0 1 one.good.test
        _etcd-server._tcp.good.test SRV 0 3 three.good.test
        _etcd-server-blue._tcp.good.test SRV 0 2 me.good.test
        _etcd-server._tcp.strange.test SRV 0 1 one.good.test
        _etcd-server-ssl._tcp.secure.test SRV 0 1 one.good.test
        _etcd-server._tcp.lost.test SRV 0 1 nowhere.test
        _etcd-server._tcp.partial.test SRV 0 2 me.good.test
        _etcd-server._tcp.partial.test SRV 0 1 nowhere.test
        me.good.test A 127.0.0.1
        one.good.test A 127.0.0.11
        three.good.test A 127.0.0.13";
    let server = fake_dns::start((Ipv4Addr::LOCALHOST, 0), zone).expect("a port");
    let look = async |domain: &str, suffix: &str| {
        let plan = BootstrapParams {
            name_server: Some(server),
            ..bootstrap_params(OWN_URL, InitialClusterSource::Alone)
        };
        srv::look_up_initial_cluster(&plan, domain, suffix)
            .await
            .map_or_else(|error| error.to_string(), |found| found.to_string())
    };
    assert_eq!(
        look("good.test", "").await,
        "0=http://one.good.test:1,1=http://three.good.test:3,b=http://me.good.test:2"
    );
    assert_eq!(look("good.test.", "blue").await, "b=http://me.good.test:2");
    let start = "error setting up initial cluster: ";
    for (domain, expect) in [
        ("strange.test", "cannot find local etcd member \"b\" in SRV records; no record resolves"),
        ("secure.test", "cannot find local etcd member \"b\" in SRV records; no record resolves"),
        ("lost.test", "error querying DNS SRV records for _etcd-server: nowhere.test: no such host; "),
        ("partial.test", "error querying DNS SRV records for _etcd-server: nowhere.test: no such host; "),
        (
            "none.test",
            "error querying DNS SRV records for _etcd-server: no such host; `dig +short SRV _etcd-server._tcp.none.test`",
        ),
    ] {
        let text = look(domain, "").await;
        assert!(text.starts_with(&format!("{start}{expect}")), "{text}");
    }
}

#[tokio::test]
async fn distant_member_is_not_silent_if_the_election_timeout_allows_for_it() {
    let status = MemberStatus { name: Some("far".to_owned()), ..MemberStatus::default() };
    let body = serde_json::to_string(&status).expect("it is JSON");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.expect("a connection");
        // Reason to sleep: it stands for two round trips of 1.6 s.
        tokio::time::sleep(Duration::from_millis(3200)).await;
        let service = service_fn(|_| {
            let response = Response::new(http_body_util::Full::new(Bytes::from(body.clone())));
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), service).await
    });
    let mut poller = StatusPoller::new(None, PEER_TIMEOUT).with_election_timeout(Duration::from_secs(16));
    poller.clear();
    poller.ask([url]);
    while matches!(poller.answers()[0].reply, Reply::Pending) {
        poller.changed().await;
    }
    assert!(poller.answers()[0].status().is_some());
}

#[test]
fn listing_of_the_backups_outlasts_the_wait_for_distant_members() {
    use state_machine::{StartAction, StartEvent, Starting};

    let began = std::time::Instant::now();
    let mut start = Starting::new(
        began,
        StartFlags::default(),
        DirectoryState::Empty,
        BackupState::Unlisted,
        Duration::ZERO,
    );
    start.step(began, StartEvent::Listed(BackupState::Unreadable("no bucket".to_owned())));
    let mut tick = |second, reply| {
        let event =
            StartEvent::Tick(vec![Answer::new("http://far:2380", reply)], std::collections::BTreeMap::new());
        start.step(began + Duration::from_secs(second), event)
    };
    for second in 0..5 {
        assert!(tick(second, Reply::Pending).is_empty());
    }
    let actions = tick(5, Reply::Silent(String::new()));
    assert!(matches!(actions[..], [StartAction::Report(_)]), "{actions:?}");
}

#[tokio::test]
async fn pause_of_the_poller_can_be_ended() {
    let body = serde_json::to_string(&MemberStatus { name: Some("m".to_owned()), ..MemberStatus::default() })
        .expect("it is JSON");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let mut poller = StatusPoller::new(None, Duration::from_hours(1));
    poller.ask([format!("http://{}", listener.local_addr().expect("bound"))]);
    let (socket, _) = listener.accept().await.expect("a connection");
    let service = service_fn(|_| {
        let response = Response::new(http_body_util::Full::new(Bytes::from(body.clone())));
        std::future::ready(Ok::<_, std::convert::Infallible>(response))
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    http.keep_alive(false).serve_connection(TokioIo::new(socket), service).await.expect("it is answered");
    while poller.answers()[0].status().is_none() {
        poller.changed().await;
    }
    poller.ask_again_soon();
    let again = tokio::time::timeout(Duration::from_mins(1), listener.accept()).await;
    assert!(again.is_ok(), "it was not asked again");
}
