//! Table tests of bootstrapping and its errors, with minimal fake members, discovery service and DNS server. Tests with
//! real ones are in tests/tests/e2e/bootstrap.

#[path = "../../client/src/fake_dns.rs"]
mod fake_dns;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hyper::body::Bytes;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use super::*;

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

/// Starts a fake member that reports the member list `members`.
async fn fake_member(members: &str) -> SocketAddr {
    let members = members.to_owned();
    start_fake_server(Arc::new(move |_, path| match path {
        "/members" => (200, members.clone()),
        _ => (404, String::new()),
    }))
    .await
}

/// A single attempt.
async fn try_join_from_list(params: &BootstrapParams, list: &str) -> Result<BootstrapConfig, BootstrapError> {
    let planned = new_cluster_config(params, &InitialCluster::parse(list)?, &params.token)?;
    deprecated::guards::try_join(params, &planned).await
}

fn bootstrap_params(urls: &str, source: InitialClusterSource) -> BootstrapParams {
    BootstrapParams {
        name: "b".to_owned(),
        peer_urls: members::parse_urls(urls.split(',')).expect("well-formed"),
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

/// Member `b` at `OWN_URL` joins with `list`. `A` stands for the URL of a fake member that reports `members`.
async fn assert_join_result(list: &str, members: &'static str, expect: &str) {
    let own = Arc::new(std::sync::OnceLock::<String>::new());
    let told = Arc::clone(&own);
    let address = start_fake_server(Arc::new(move |_, _| {
        (200, members.replace('A', told.get().map_or("", String::as_str)))
    }))
    .await;
    own.set(format!("http://{address}")).expect("once");
    let list = list.replace('A', &format!("http://{address}"));
    // As in etcd, only the list counts, and not the advertised URLs.
    let plan = BootstrapParams {
        joins: true,
        ..bootstrap_params("http://127.0.0.1:99", InitialClusterSource::List(list.clone()))
    };
    let said = try_join_from_list(&plan, &list).await.map_or_else(
        |error| error.to_string(),
        |beginning| {
            format!(
                "cluster {} member {} of {}",
                beginning.cluster,
                beginning.member,
                beginning.members.len()
            )
        },
    );
    assert!(said.contains(expect), "{list}: {said}");
}

#[tokio::test]
async fn joining_member_must_be_added_and_unstarted() {
    let two = r#"[{"id":10,"peerURLs":["A"],"name":"a","clientURLs":["http://a:1"]},
        {"id":11,"peerURLs":["http://127.0.0.1:2"],"name":"","clientURLs":[]}]"#;
    let one = r#"[{"id":10,"peerURLs":["A"],"name":"a","clientURLs":["http://a:1"]}]"#;
    let other = r#"[{"id":10,"peerURLs":["A"],"name":"a","clientURLs":["http://a:1"]},
        {"id":11,"peerURLs":["http://127.0.0.1:3"],"name":"","clientURLs":[]}]"#;
    let started = r#"[{"id":10,"peerURLs":["A"],"name":"a","clientURLs":["http://a:1"]},
        {"id":11,"peerURLs":["http://127.0.0.1:2"],"name":"b","clientURLs":["http://b:1"]}]"#;
    let list = "a=A,b=http://127.0.0.1:2";
    assert_join_result(list, started, "member b has already been bootstrapped; ").await;
    assert_join_result(list, two, "cluster cafe member b of 2").await;
    assert_join_result(list, one, "error validating peerURLs cafe: a \"a\" [http://127.0.0.1:").await;
    assert_join_result(
        list,
        one,
        ": member count is unequal; --initial-cluster names 2 members and the cluster has 1",
    )
    .await;
    assert_join_result(list, one, "run `etcdctl member add b --peer-urls=http://127.0.0.1:2` before").await;
    assert_join_result(
        list,
        other,
        "PeerURLs: no match found for existing member (b, [http://127.0.0.1:3]); the cluster does not know this member",
    )
    .await;
    assert_join_result(list, "[]", "member count is unequal").await;
}

#[tokio::test]
async fn failed_join_reports_the_error_of_each_url() {
    let alone = BootstrapParams { joins: true, ..bootstrap_params(OWN_URL, InitialClusterSource::Alone) };
    let records = "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs; ";
    assert_eq!(
        error_text(try_join_from_list(&alone, "b=http://127.0.0.1:2").await),
        format!(
            "{records}--initial-cluster contains only this member: add the other members. If all members have lost their data, run `kvorum restore` for each"
        )
    );
    let text = error_text(try_join_from_list(&alone, "a=http://127.0.0.1:1,b=http://127.0.0.1:2").await);
    assert!(
        text.starts_with(&format!("{records}http://127.0.0.1:1: ")) && text.contains("refused"),
        "{text}"
    );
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
                create_or_join(&bootstrap_params(urls, InitialClusterSource::List(list.to_owned()))).await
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
        error_text(create_or_join(&both).await)
            .starts_with("discovery URL should not be set when joining existing")
    );
}

#[tokio::test]
async fn member_that_has_started_cannot_bootstrap_again() {
    let list = "a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3";
    let beginning = create_or_join(&bootstrap_params(OWN_URL, InitialClusterSource::List(list.to_owned())))
        .await
        .expect("not bootstrapped yet");
    assert_eq!((beginning.members.len(), beginning.joins), (3, false));
    let own = beginning.members.iter().find(|member| member.name == "b").expect("found");
    assert_eq!(own.id, beginning.member);

    let mut known = [
        format!(r#"[{{"id":ID,"peerURLs":["{OWN_URL}"],"name":"b","clientURLs":["http://b:1"]}}]"#),
        format!(r#"[{{"id":ID,"peerURLs":["{OWN_URL}"],"name":"b","clientURLs":[]}}]"#),
    ]
    .map(|text| text.replace("ID", &beginning.member.0.to_string()))
    .into_iter();
    let started = fake_member(&known.next().expect("two")).await;
    let list = format!("a=http://{started},b={OWN_URL}");
    let text = error_text(create_or_join(&bootstrap_params(OWN_URL, InitialClusterSource::List(list))).await);
    let expect = format!("member {} has already been bootstrapped; ", beginning.member);
    assert!(text.starts_with(&expect), "{text}");
    let unstarted = fake_member(&known.next().expect("two")).await;
    let list = format!("a=http://{unstarted},b={OWN_URL}");
    create_or_join(&bootstrap_params(OWN_URL, InitialClusterSource::List(list)))
        .await
        .expect("never started");
    let foreign =
        fake_member(r#"[{"id":5,"peerURLs":["http://x:1"],"name":"a","clientURLs":["http://a:1"]}]"#).await;
    let text = error_text(
        create_or_join(&bootstrap_params(
            OWN_URL,
            InitialClusterSource::List(format!("a=http://{foreign},b={OWN_URL}")),
        ))
        .await,
    );
    let expect = format!("a cluster without this member is already running at http://{foreign}: ");
    assert!(text.starts_with(&expect), "{text}");
}

#[tokio::test]
async fn data_dir_of_another_cluster_is_detected() {
    let other = fake_member("[]").await;
    let plan = bootstrap_params(
        OWN_URL,
        InitialClusterSource::List(format!("a=http://{other},b={OWN_URL},c=http://127.0.0.1:1")),
    );
    let neighbours = reachable_peers(&plan).await;
    let expect = ReachablePeer {
        url: format!("http://{other}"),
        cluster: ClusterId(0xcafe),
        knows_this_member: false,
    };
    assert_eq!(neighbours, [expect]);
    let members = format!(r#"[{{"id":5,"peerURLs":["{OWN_URL}"],"name":"x","clientURLs":[]}}]"#);
    let other = fake_member(&members).await;
    let aware = super::reachable_peers(&BootstrapParams {
        source: InitialClusterSource::List(format!("a=http://{other},b={OWN_URL}")),
        ..plan
    })
    .await;
    assert!(aware.iter().all(|neighbour| neighbour.knows_this_member) && aware.len() == 1, "{aware:?}");
    check_cluster_id(&neighbours, ClusterId(0xcafe)).expect("the same");
    check_cluster_id(&[], ClusterId(1)).expect("no contradiction");
    let text = check_cluster_id(&neighbours, ClusterId(0xbee)).expect_err("another cluster").to_string();
    assert!(
        text.starts_with("the data directory belongs to another cluster (bee) than the members in"),
        "{text}"
    );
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
    let begun = create_or_join(&bootstrap_params(
        OWN_URL,
        InitialClusterSource::Discovery(format!("http://{service}/x")),
    ))
    .await;
    let said = begun
        .map_or_else(|error| error.to_string(), |beginning| format!("{} members", beginning.members.len()));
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
            create_or_join(&bootstrap_params(OWN_URL, InitialClusterSource::Discovery(url.to_owned()))).await,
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
        // Reason to sleep: it stands for two round trips of 600 ms.
        tokio::time::sleep(Duration::from_millis(1200)).await;
        let service = service_fn(|_| {
            let response = Response::new(http_body_util::Full::new(Bytes::from(body.clone())));
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), service).await
    });
    let mut poller = StatusPoller::new(None, PEER_TIMEOUT).with_election_timeout(Duration::from_secs(6));
    poller.clear();
    poller.ask([url]);
    while matches!(poller.answers()[0].reply, decision::Reply::Pending) {
        poller.changed().await;
    }
    assert!(poller.answers()[0].status().is_some());
}

#[test]
fn listing_of_the_backups_outlasts_the_wait_for_distant_members() {
    use decision::{Answer, BackupState, DirectoryState, Reply, StartFlags};
    use life_cycle::{StartAction, StartEvent, Starting};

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
