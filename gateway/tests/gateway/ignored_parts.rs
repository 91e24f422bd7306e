//! Tests of the parts of requests that etcd ignores: they are refused if they may be meant to change the request, unless the
//! gateway is lenient. Each is counted.

use gateway::Limits;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;

use crate::TestGateway;
use crate::golden::send_http1;
use crate::grpc::connect_channel;

const FORM: &str = "content-type: application/x-www-form-urlencoded";

/// A v3 route, a body, and a part of the message. `hunter2` stands for a secret.
const V3: &[(&str, &str, &str)] = &[
    (
        "kv/put",
        r#"{"key":"YQ==","Value":"hunter2"}"#,
        "'Value' does not exist in the PutRequest; the nearest valid name is value",
    ),
    ("kv/put", r#"{"key":"YQ==","le\u0061s":1}"#, "nearest valid name is lease"),
    (
        "kv/put",
        r#"{"key":"YQ==","value":"YQ==","options":{"lease":7}}"#,
        "'options' does not exist in the PutRequest, and lease is missing",
    ),
    ("kv/put", r#"{"key":"YQ==","value":"YQ==","time_to_live":30}"#, "'time_to_live' does not exist"),
    ("kv/range", r#"{"key":"YQ==","prefix":true}"#, "the valid names are key, range_end, limit"),
    (
        "kv/range",
        r#"{"key":"YQ==","sort_order":"descend"}"#,
        "sort_order has the unknown value 'descend'; the nearest valid name is DESCEND",
    ),
    ("kv/range", r#"{"key":"YQ==","range_end":"Yg==","rangeEnd":"Yw=="}"#, "field range_end is given twice"),
    ("kv/range", r#"{"key":"YQ==","\u006bey":"Yg=="}"#, "field key is given twice"),
    ("kv/deleterange", r#"{"key":"YQ=="},"range_end":"Yg=="}"#, "goes on after its JSON object"),
    ("kv/txn", "null {}", "goes on after its JSON object"),
    ("kv/put?lease=7", r#"{"key":"YQ=="}"#, "would ignore the parameter 'lease' in its URL"),
    ("kv/txn", r#"{"compares":[]}"#, "nearest valid name is compare"),
    (
        "kv/txn",
        r#"{"failure":[{"requestTxn":{"success":[{"request_range":{"key":"YQ=="}},{"request_put":{"key":"YQ==","leas":1}}]}}]}"#,
        "'leas' does not exist in failure[0].request_txn.success[1].request_put;",
    ),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","mod_revision":4}]}"#,
        "would ignore its field mod_revision; set target to MOD",
    ),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","value":""}]}"#,
        "set target to VALUE, or give the field version instead",
    ),
    ("kv/txn", r#"{"compare":[{"key":"YQ==","target":"LEASE","version":0}]}"#, "set target to VERSION"),
    (
        "kv/txn",
        r#"{"success":[{"request_txn":{"compare":[{"key":"YQ==","lease":0}]}}]}"#,
        "set target to LEASE",
    ),
    ("kv/txn", r#"{"compare":[{"key":"YQ==","result":9}]}"#, "unknown number as its target or result"),
    ("maintenance/status", r#"{"cluster":true}"#, "this object has no fields"),
    (
        "kv/put",
        r#"{"key":"YQ==","data":"hunter2"}"#,
        "'data' does not exist in the PutRequest, and value is missing",
    ),
    ("kv/put", r#"{"own":1,"key":"YQ==","ignore_value":false}"#, "value is missing"),
    ("kv/put", r#"{"key":"YQ==","value":"YQ==","ttl":60}"#, "'ttl' does not exist"),
    ("kv/put", r#"{"key":"YQ==","value":"YQ==","leaseId":7}"#, "'leaseId' does not exist"),
    ("kv/put", r#"{"key":"YQ==","value":"YQ==","prevExist":false}"#, "'prevExist' does not exist"),
    ("kv/put?val=hunter2", r#"{"key":"YQ=="}"#, "would ignore the parameter 'val'"),
    ("kv/range?prefix", r#"{"key":"YQ=="}"#, "would ignore the parameter 'prefix'"),
    ("kv/range", r#"{"key":"YQ==","rev":3}"#, "'rev' does not exist"),
    ("kv/deleterange", r#"{"key":"YQ==","from-key":true}"#, "'from-key' does not exist"),
    ("kv/txn", r#"{"guard":{"key":"YQ=="},"success":[]}"#, "compare is missing"),
    ("kv/txn", r#"{"compare":[],"success":[],"otherwise":[{"put":{"key":"YQ=="}}]}"#, "failure is missing"),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"MOD","mod_revision":4,"op":">"}]}"#,
        "result is missing",
    ),
    ("lease/grant", r#"{"seconds":600}"#, "TTL is missing"),
    ("auth/role/grant", r#"{"name":"a","perm":{"key":"YQ==","access":"WRITE"}}"#, "permType is missing"),
    ("auth/user/add", r#"{"name":"a","password":"hunter2","roles":["b"]}"#, "'roles' does not exist"),
    ("cluster/member/add", r#"{"peerURLs":["http://a:1"],"learner":true}"#, "'learner' does not exist"),
    ("lease/grant", r#"{"ttl":600}"#, "nearest valid name is TTL"),
    ("lease/keepalive", r#"{"id":5}"#, "nearest valid name is ID"),
    ("lease/keepalive", r#"{"ID":5} {"id":6}"#, "nearest valid name is ID"),
    (
        "lease/keepalive",
        r#"{"ID":5} {"ID":"hunter2"}"#,
        "a later request of this stream is invalid: the field ID takes",
    ),
];

/// These would not end at a lenient gateway.
const WATCHES: &[(&str, &str)] = &[
    ("", "asks for nothing"),
    ("{}", "asks for nothing"),
    (r#"{"key":"YQ=="}"#, "the valid names are create_request, cancel_request, progress_request"),
    (r#"{"create_request":{"key":""}}"#, "has no key"),
    (
        r#"{"create_request":{"key":"YQ==","filters":["NOPUT","NO_DELETE"]}}"#,
        "create_request.filters[1] has the unknown value",
    ),
    (r#"{"create_request":{"key":"YQ==","filters":[2]}}"#, "unknown filter"),
];

/// The start of a v2 request, its form, and a part of the message.
const V2: &[(&str, &str, &str)] = &[
    (
        "PUT /v2/keys/a?prevvalue=x",
        "value=1",
        "no parameter 'prevvalue'; the nearest valid name is prevValue",
    ),
    ("PUT /v2/keys/a?prev_exist=false", "value=1", "nearest valid name is prevExist"),
    ("PUT /v2/keys/a", "value=pg://db?user=a&password=hunter2", "--data-urlencode"),
    ("PUT /v2/keys/a", "value=http://a/?b=c&limit=5", "--data-urlencode"),
    ("PUT /v2/keys/a", "hunter2", "text that is no parameter"),
    ("PUT /v2/keys/a", r#"{"value":"hunter2=1"}"#, "not as JSON"),
    ("PUT /v2/keys/a?value=1", "value=2", "value is given twice"),
    ("PUT /v2/keys/a?swap-with-value=x", "value=1", "no parameter 'swap-with-value'"),
    ("DELETE /v2/keys/a?modifiedIndex=3", "", "no parameter 'modifiedIndex'"),
    (
        "DELETE /v2/keys/a?previousValue=x",
        "",
        "no parameter 'previousValue'; a write takes value, ttl, prevExist",
    ),
    ("DELETE /v2/keys/a?with-index=1", "", "a write takes"),
    ("PUT /v2/keys/a?oldIndex=1", "value=1", "no parameter 'oldIndex'"),
    ("PUT /v2/keys/a", "data=hunter2", "no parameter 'data'"),
    ("DELETE /v2/keys/a?prevValue=a&b=c", "", "no parameter 'b'"),
    ("PUT /v2/keys/a?prevExist=false", "refresh=true&ttl=5", "ignore the parameter refresh"),
    ("PUT /v2/keys/a?dir=true", "value=1", "a directory has no value"),
    ("PUT /v2/keys/a?dir=true&prevIndex=3", "", "ignore the parameter dir"),
    ("POST /v2/keys/a?prevExist=true", "value=1", "use PUT for a condition"),
    ("POST /v2/keys/a?prevIndex=0", "value=1", "use PUT for a condition"),
    ("DELETE /v2/keys/a", "prevvalue=hunter2", "nearest valid name is prevValue"),
    ("DELETE /v2/keys/a", r#"{"prevValue":"hunter2"}"#, "text that is no parameter"),
    ("DELETE /v2/keys/a?prevValue=x", "prevValue=hunter2", "prevValue is given twice"),
    ("DELETE /v2/keys/a?prevExist=false", "", "ignore the parameter prevExist"),
    ("DELETE /v2/keys/a?value=hunter2", "", "use prevValue"),
    ("DELETE /v2/keys/a?ttl=60", "", "ignore the parameter ttl"),
    ("DELETE /v2/keys/a?recursive=true&limit=1", "", "only a read takes it"),
    ("GET /v2/keys/a?recursiv=true", "", "nearest valid name is recursive"),
];

/// Other requests of v2.
const V2_OTHER: &[(&str, &str)] = &[
    ("PUT /v2/keys/a\ncontent-type: text/plain\n\nvalue=hunter2", "the body is not read"),
    ("PUT /v2/keys/a\n\nvalue=hunter2", "the body is not read"),
    (
        "POST /v2/members\ncontent-type: application/json\n\n{\"peerURLs\":[\"http://127.0.0.1:9\"],\"isLearner\":true}",
        "'isLearner' does not exist in the member",
    ),
    (
        "DELETE /v2/keys/a\ncontent-type: application/json\n\n{\"prevValue\":\"hunter2\"}",
        "the body is not read",
    ),
    ("DELETE /v2/members/1?learner=true", "would ignore the parameter 'learner'"),
    ("DELETE /v2/members/1\n\n{\"peerURLs\":[]}", "would ignore its body"),
];

fn v2_request(start: &str, form: &str) -> String {
    format!("{start}\n{FORM}\n\n{form}")
}

/// The requests that also end at a lenient gateway, each with a part of its refusal.
fn finite_requests() -> impl Iterator<Item = (String, &'static str)> {
    let v3 = V3.iter().map(|(route, body, expected)| (format!("POST /v3/{route}\n\n{body}"), *expected));
    let v2 = V2.iter().map(|(start, form, expected)| (v2_request(start, form), *expected));
    v3.chain(v2).chain(V2_OTHER.iter().map(|(request, expected)| ((*request).to_owned(), *expected)))
}

/// The parts of all kinds that had this outcome.
fn count_parts(gateway: &TestGateway, outcome: &str) -> usize {
    let metrics = gateway.registry.render();
    let lines = metrics.lines().filter(|line| line.starts_with("kvorum_unused_request_parts_total{"));
    let counts = lines.filter(|line| line.contains(outcome)).filter_map(|line| line.rsplit(' ').next());
    counts.map(|count| count.parse::<usize>().expect("a count")).sum()
}

#[tokio::test]
async fn ignored_part_is_refused_with_advice_and_without_values() {
    let gateway = TestGateway::start(Limits::default()).await;
    let watches = WATCHES.iter().map(|(body, expected)| (format!("POST /v3/watch\n\n{body}"), *expected));
    for (request, expected) in finite_requests().chain(watches) {
        let answer = send_http1(&gateway, &request).await;
        let is_explained = answer.contains(expected) && answer.contains("--lenient-requests");
        assert!(is_explained && !answer.contains("hunter2"), "{request}: {answer}");
        // Only a stream reaches the member, which has answered the valid request before.
        let is_stream = request.contains("/watch") || request.contains(r#"{"ID":5} "#);
        assert!(answer.starts_with("400\n") || is_stream, "{request}: {answer}");
    }
    assert_eq!(count_parts(&gateway, "refused"), finite_requests().count() + WATCHES.len());
    gateway.stop().await;
}

#[tokio::test]
async fn lenient_gateway_passes_the_request_on() {
    let gateway = TestGateway::start(Limits { is_lenient: true, ..Limits::default() }).await;
    for (request, _) in finite_requests() {
        let before = count_parts(&gateway, "lenient");
        // The fake member answers so to calls about users.
        let answer = send_http1(&gateway, &request).await.replace("kvorum: not supported", "");
        assert!(
            !answer.contains("kvorum: ") && !answer.lines().any(|line| line == "400"),
            "{request}: {answer}"
        );
        assert!(count_parts(&gateway, "lenient") > before, "{request}");
    }
    assert_eq!(count_parts(&gateway, "refused"), 0);
    gateway.stop().await;
}

#[tokio::test]
async fn requests_of_real_clients_reach_the_member() {
    let gateway = TestGateway::start(Limits::default()).await;
    let v2 = [
        ("PUT /v2/keys/a", "value=1&prevIndex=0"),
        ("DELETE /v2/keys/a?prevIndex=0", ""),
        ("DELETE /v2/keys/a", "{}"),
        ("PUT /v2/keys/a?prev_exist=false", "dir=true"),
        ("DELETE /v2/keys/a?recursive=false&dir=false", ""),
        ("DELETE /v2/keys/a?recursive=true&prevValue=x", ""),
        ("PUT /v2/keys/a?prevExist=true", "value=&refresh=true&ttl=5"),
        ("PUT /v2/keys/a", "value=&dir=true&ttl="),
        ("PUT /v2/keys/a?prevExist=true&prevIndex=3&ttl=5", "value=1&ttl=5"),
        ("GET /v2/keys/a?consistent=true&recursive=false&sorted=false&_=1", ""),
    ];
    let v3 = [
        r#"{"compare":[{"key":"YQ==","target":"CREATE","createRevision":"0"}],"failure":[]}"#,
        r#"{"compare":[{"key":"YQ==","target":"VALUE"},{"key":"YQ==","create_revision":0}]}"#,
        r#"{"success":[{"requestRange":{"\u006bey":"YQ==","sort_order":0,"sort_target":"\u004bEY","limit":null}}]}"#,
    ];
    let v2 = v2.iter().map(|(start, form)| v2_request(start, form));
    for request in v2.chain(v3.iter().map(|body| format!("POST /v3/kv/txn\n\n{body}"))) {
        let answer = send_http1(&gateway, &request).await;
        assert!(answer.starts_with("> "), "{request}: {answer}");
    }
    gateway.stop().await;
}

#[tokio::test]
async fn harmless_part_is_counted_and_changes_nothing() {
    let gateway = TestGateway::start(Limits::default()).await;
    // The part is in angle brackets.
    let v3 = [
        ("kv/put", r#"{"key":"YQ==","value":""<,"request_id":"7">}"#),
        ("kv/put", r#"{"key":"YQ==","ignore_value":true<,"own":{"key":[1]}>}"#),
        ("kv/put", r#"{"key":"YQ=="<,"retry_auth":0,"ttl":null>}"#),
        ("kv/put<?_=1&pretty>", r#"{"key":"YQ=="}"#),
        ("kv/range", r#"{<"filler":1,>"key":"YQ=="}"#),
        ("kv/range", r#"{"key":"YQ==","range_end":"Yg=="<,"rangeEnd":"Yg==">}"#),
        ("kv/txn", r#"{"success":[{"request_put":{"key":"YQ==","value":"YQ=="<,"own":1>}}]}"#),
        ("kv/txn", r#"{"success":[]<,"meta":{"trace":"7"},"attempt":2>}"#),
        ("lease/keepalive", r#"{"ID":5<,"trace_id":"7">}"#),
        ("maintenance/alarm", r#"{<"php-etcd-client":1>}"#),
        ("auth/disable", r#"{<"name":"root","password":"hunter2">}"#),
        ("auth/role/grant", r#"{"name":"a","perm":{"permType":"WRITE","key":"YQ=="<,"retry_auth":1>}}"#),
    ];
    let v2 = [
        ("PUT /v2/keys/a?prevExist=false<&prevIndex=18446744073709551615>", "value=1"),
        ("PUT /v2/keys/a?dir=true", "prevExist=false<&prevValue=x>"),
        ("PUT /v2/keys/a<?consistent=true>", "value=1"),
        ("POST /v2/keys/a", "<client=7&>value=1"),
        ("DELETE /v2/keys/a?recursive=true<&_=1>", ""),
        ("GET /v2/keys/a<?consistent=true>", ""),
        ("DELETE /v2/members/1<?force=true>", ""),
        ("DELETE /v2/members/1", r#"<{"php-etcd-client":1}>"#),
    ];
    let v3 = v3.iter().map(|(route, body)| format!("POST /v3/{route}\n\n{body}"));
    for (number, request) in v3.chain(v2.iter().map(|(start, form)| v2_request(start, form))).enumerate() {
        let without: String = request.split(['<', '>']).step_by(2).collect();
        let answer = send_http1(&gateway, &request.replace(['<', '>'], "")).await;
        assert_eq!(answer, send_http1(&gateway, &without).await, "{request}");
        assert_eq!(count_parts(&gateway, "ignored"), number + 1, "{request}");
    }
    assert_eq!(count_parts(&gateway, "refused"), 0);
    gateway.stop().await;
}

#[tokio::test]
async fn form_of_a_deletion_is_obeyed_also_by_a_lenient_gateway() {
    for is_lenient in [false, true] {
        let gateway = TestGateway::start(Limits { is_lenient, ..Limits::default() }).await;
        for form in ["prevIndex=3", "prevValue=a+b", "recursive=true", "dir=true"] {
            let in_body = send_http1(&gateway, &v2_request("DELETE /v2/keys/a", form)).await;
            assert_eq!(in_body, send_http1(&gateway, &format!("DELETE /v2/keys/a?{form}")).await);
        }
        gateway.stop().await;
    }
}

#[tokio::test]
async fn comparison_over_grpc_reaches_the_member_with_any_operand() {
    let gateway = TestGateway::start(Limits::default()).await;
    let target_union = Some(pb::compare::TargetUnion::Value("0".into()));
    let compare = vec![pb::Compare { key: "a".into(), target_union, ..Default::default() }];
    let mut client = KvClient::new(connect_channel(&gateway).await);
    client.txn(pb::TxnRequest { compare, ..Default::default() }).await.expect("a response");
    assert_eq!((gateway.fake.take_calls().len(), count_parts(&gateway, "ignored")), (1, 1));
    gateway.stop().await;
}

#[tokio::test]
async fn chunked_body_counts_only_if_it_has_data() {
    let gateway = TestGateway::start(Limits::default()).await;
    let head =
        "DELETE /v2/keys/a HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n";
    for (chunks, status) in [("0\r\n\r\n", "200"), ("3\r\na=b\r\n0\r\n\r\n", "400")] {
        let answer = gateway.send_raw(format!("{head}{chunks}").as_bytes()).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
    }
    gateway.stop().await;
}
