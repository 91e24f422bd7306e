//! A request with one misspelled name is refused, or has the same effect as the valid request. A library's own field changes nothing.
//!
//! Two separate members get the same valid requests. Before each of them, one member gets its misspellings. After a refusal,
//! that member must still have the state of the other. If it accepts a misspelling, the other member gets the valid
//! request, and both the answers and the states must be equal. `TORTURE_SEED` chooses the letters that change.

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::time::Duration;

use ::tests::http1::{self, LineStream};
use ::tests::json::base64;
use ::tests::v2::V2Client;
use ::tests::{ServerBinary, StandaloneServer};
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Each row has a status, a method, a target and a body, and builds on the rows before it. `<text>` stands for its base64,
/// and `$PEER` for a peer URL. A space separates the messages of a stream. No member has the id 7.
const V3_REQUESTS: &str = r#"
200 POST /v3/lease/grant {"TTL":9000,"ID":7}
200 POST /v3/election/campaign {"name":"<e>","lease":7,"value":"<first>"}
200 POST /v3/election/proclaim {"leader":{"name":"<e>","key":"<e/7>","rev":2,"lease":7},"value":"<second>"}
200 POST /v3/election/leader {"name":"<e>"}
200 POST /v3/election/observe {"name":"<e>"}
200 POST /v3/election/resign {"leader":{"name":"<e>","key":"<e/7>","rev":2,"lease":7}}
200 POST /v3/lock/lock {"name":"<l>","lease":7}
200 POST /v3/lock/unlock {"key":"<l/7>"}
200 POST /v3/kv/put {"key":"<k/a>","value":"<3>","lease":7}
200 POST /v3beta/kv/put {"key":"<k/b>","value":"<1>"}
200 POST /v3alpha/kv/put {"key":"<k/c>","value":"<2>"}
200 POST /v3/kv/put {"key":"<k/a>","value":"<4>","ignore_lease":true,"prev_kv":true}
200 POST /v3/kv/put {"key":"<k/b>","ignoreValue":true,"lease":7}
200 POST /v3/kv/range {"key":"<k/>","range_end":"<k0>","limit":2,"sort_order":"DESCEND","sort_target":"VALUE","keys_only":true}
200 POST /v3/kv/range {"key":"<k/>","rangeEnd":"<k0>","revision":8,"count_only":true,"serializable":true}
200 POST /v3/kv/range {"key":"<k/>","range_end":"<k0>","min_mod_revision":10,"max_create_revision":7}
200 POST /v3/kv/range {"key":"<k/>","range_end":"<k0>","max_mod_revision":9,"min_create_revision":8}
200 POST /v3/keyspace/prefixstats {"prefix":"<k>","separator":"</>","depth":1,"limit":5,"revision":8,"serializable":true,"continuation":""}
200 POST /v3/keyspace/history {}
200 POST /v3/keyspace/versions {"key":"<k/a>","start_revision":8}
200 POST /v3/keyspace/compare {}
200 POST /v3/watch {"create_request":{"key":"<k/>","range_end":"<k0>","start_revision":8,"prev_kv":true,"filters":["NODELETE"]}}
200 POST /v3/watch {"create_request":{"key":"<k/a>","watch_id":5,"progress_notify":true,"fragment":true}} {"cancel_request":{"watch_id":5}}
200 POST /v3/watch {"createRequest":{"key":"<k/a>"}} {"progress_request":{}}
200 POST /v3/kv/txn {"compare":[{"key":"<k/a>","target":"CREATE","create_revision":0}],"success":[{"request_put":{"key":"<k/a>","value":"<5>"}}]}
200 POST /v3/kv/txn {"compare":[{"key":"<k/>","range_end":"<k0>","target":"MOD","result":"LESS","mod_revision":9}],"failure":[{"request_range":{"key":"<k/a>"}}]}
200 POST /v3/kv/txn {"compare":[{"key":"<k/a>","target":"LEASE","lease":7},{"key":"<k/c>","version":1}],"success":[{"requestPut":{"key":"<k/d>","lease":7}}]}
200 POST /v3/kv/txn {"success":[{"request_txn":{"compare":[{"key":"<k/c>","target":"VALUE","value":"<2>"}],"success":[{"request_put":{"key":"<k/e>","value":"<6>"}}]}}]}
200 POST /v3/kv/txn {"success":[{"request_txn":{"success":[{"request_txn":{"success":[{"request_delete_range":{"key":"<k/d>","range_end":"<k0>"}}]}}]}}]}
200 POST /v3/kv/deleterange {"key":"<k/b>","range_end":"<k0>","prev_kv":true}
200 POST /v3/maintenance/hashkv {"revision":8}
200 POST /v3/kv/compaction {"revision":8,"physical":true}
200 POST /v3/lease/keepalive {"ID":7} {"ID":7}
200 POST /v3/lease/timetolive {"ID":7,"keys":true}
200 POST /v3/kv/lease/timetolive {"ID":7,"keys":true}
200 POST /v3/lease/leases {}
200 POST /v3/kv/lease/leases {}
200 POST /v3/lease/revoke {"ID":7}
404 POST /v3/kv/lease/revoke {"ID":7}
200 POST /v3/auth/role/add {"name":"reader"}
200 POST /v3/auth/role/grant {"name":"reader","perm":{"permType":"READWRITE","key":"<k/>","range_end":"<k0>"}}
200 POST /v3/auth/role/get {"role":"reader"}
200 POST /v3/auth/role/list {}
200 POST /v3/auth/user/add {"name":"app","password":"one","hashedPassword":""}
200 POST /v3/auth/user/changepw {"name":"app","password":"two","hashedPassword":""}
200 POST /v3/auth/user/grant {"user":"app","role":"reader"}
200 POST /v3/auth/user/get {"name":"app"}
200 POST /v3/auth/user/list {}
200 POST /v3/auth/user/revoke {"name":"app","role":"reader"}
200 POST /v3/auth/user/delete {"name":"app"}
200 POST /v3/auth/user/add {"name":"certified","options":{"no_password":true}}
200 POST /v3/auth/role/revoke {"role":"reader","key":"<k/>","range_end":"<k0>"}
200 POST /v3/auth/role/delete {"role":"reader"}
400 POST /v3/auth/authenticate {"name":"app","password":"two"}
400 POST /v3/auth/enable {}
200 POST /v3/auth/disable {}
200 POST /v3/auth/status {}
200 POST /v3/maintenance/alarm {"action":"ACTIVATE","memberID":7,"alarm":"NOSPACE"}
200 POST /v3/maintenance/alarm {"action":"DEACTIVATE","memberID":7,"alarm":"NOSPACE"}
200 POST /v3/maintenance/status {}
200 POST /v3/maintenance/hash {}
200 POST /v3/maintenance/defragment {}
200 POST /v3/maintenance/snapshot {}
400 POST /v3/maintenance/downgrade {"action":"VALIDATE","version":"1.0"}
400 POST /v3/maintenance/transfer-leadership {"targetID":7}
200 POST /v3/admission/usage {"v2_user":"","v2_password":""}
200 POST /v3/level/raise {}
200 POST /v3/site/list {"linearizable":true}
400 POST /v3/site/promote {"site":"west","accept_fewer_failures":true}
200 POST /v3/cluster/member/list {"linearizable":true}
404 POST /v3/cluster/member/update {"ID":7,"peerURLs":["$PEER"]}
404 POST /v3/cluster/member/promote {"ID":7}
404 POST /v3/cluster/member/remove {"ID":7}
200 POST /v3/cluster/member/add {"peerURLs":["$PEER"],"isLearner":true}
"#;

/// The same for v2. `$INDEX` is the index of the last write. The learner makes the `POST` of a member fail, which would
/// otherwise cost the quorum. With exactly the learner's URLs, the error would depend on whether a second has passed, because an
/// id is derived from the URLs and the time.
const V2_REQUESTS: &str = r#"
201 PUT /v2/keys/lock?prevExist=false value=a&ttl=9000
412 PUT /v2/keys/lock?prevExist=false value=b
412 PUT /v2/keys/lock?prevValue=b value=b
412 PUT /v2/keys/lock value=b&prevIndex=999
404 PUT /v2/keys/missing value=b&prevExist=true
200 PUT /v2/keys/lock?value=b&prevValue=a&prevIndex=$INDEX&ttl=8000
200 PUT /v2/keys/lock refresh=true&ttl=7000&prevExist=true
200 PUT /v2/keys/lock?noValueOnSuccess=true value=c
412 DELETE /v2/keys/lock?prevValue=a
412 DELETE /v2/keys/lock?prevIndex=999
200 DELETE /v2/keys/lock?prevValue=c&prevIndex=$INDEX
201 PUT /v2/keys/dir dir=true&ttl=9000
200 PUT /v2/keys/dir?dir=true&prevExist=true ttl=8000
201 POST /v2/keys/dir value=job&ttl=9000
201 POST /v2/keys/dir?dir=true&noValueOnSuccess=true
201 PUT /v2/keys/dir/z/deep value=a
200 GET /v2/keys/dir?recursive=true&sorted=true&quorum=true
200 GET /v2/keys/dir?limit=1&after=/dir/a&quorum=false
200 HEAD /v2/keys/dir?quorum=true
200 GET /v2/keys/dir?wait=true&waitIndex=$INDEX&recursive=true
200 GET /v2/keys/dir/z/deep?wait=true&waitIndex=$INDEX&stream=true
403 DELETE /v2/keys/dir?dir=true
200 DELETE /v2/keys/dir?recursive=true
201 PUT /v2/auth/roles/reader {"role":"reader","permissions":{"kv":{"read":["/a"],"write":["/b"]}}}
200 PUT /v2/auth/roles/reader {"role":"reader","grant":{"kv":{"read":["/c"],"write":["/d"]}}}
200 PUT /v2/auth/roles/reader {"role":"reader","revoke":{"kv":{"read":["/a"],"write":["/b"]}}}
200 PUT /v2/auth/users/app {"user":"app","password":"one","roles":["reader"]}
200 PUT /v2/auth/users/app {"user":"app","revoke":["reader"]}
200 PUT /v2/auth/users/app {"user":"app","grant":["reader"]}
404 PUT /v2/members/7 {"peerURLs":["$PEER"]}
200 POST /v3/cluster/member/add {"peerURLs":["$PEER"],"isLearner":true}
409 POST /v2/members {"peerURLs":["$PEER","$PEER?second"]}
"#;

/// The reads that show a member's state. The revisions of the keys and of the users count every write.
const STATE_READS: &str = r#"POST /v3/kv/range {"key":"AA==","range_end":"AA=="}
POST /v3/kv/range {"key":"AA==","revision":1}
POST /v3/lease/leases {}
POST /v3/lease/timetolive {"ID":7,"keys":true}
POST /v3/maintenance/alarm {}
POST /v3/auth/status {}
POST /v3/auth/role/get {"role":"reader"}
POST /v3/auth/user/get {"name":"app"}
GET /v2/keys/?recursive=true&sorted=true
GET /v2/auth/users
GET /v2/auth/roles"#;

#[derive(Debug, PartialEq)]
struct Answer {
    status: u16,
    v2_index: Option<String>,
    messages: Vec<Value>,
}

impl Answer {
    /// A stream reports an error in a message, whatever its status is.
    fn is_refusal(&self) -> bool {
        self.status == 400 || self.messages.last().is_some_and(|last| last["error"].is_object())
    }
}

/// Sends `METHOD TARGET BODY`, and reads `count` messages, or fewer if the answer ends.
fn send(address: SocketAddr, request: &str, count: usize) -> anyhow::Result<Answer> {
    let parts = request.split(['<', '>']).enumerate();
    let request: String =
        parts.map(|(at, part)| if at % 2 == 1 { base64(part) } else { part.into() }).collect();
    let mut words = request.splitn(3, ' ');
    let (method, target) = words.next().zip(words.next()).context("a method and a target")?;
    let body = words.next().map(str::as_bytes);
    let json = [("Content-Type".to_owned(), "application/json".to_owned())];
    let headers = if request.ends_with('}') { json.as_slice() } else { &[] };
    let bytes = http1::encode_request(method, target, headers, body);
    let mut messages = Vec::new();
    let reply = if method == "HEAD" {
        http1::send_on_new_connection(address, &bytes, TIMEOUT)?
    } else {
        let mut stream = LineStream::open(address, &bytes, TIMEOUT)?;
        while messages.len() < count
            && let Some(line) = stream.receive().with_context(|| format!("no answer to {request}"))?
        {
            let mut message = serde_json::from_str(&line).unwrap_or(Value::String(line));
            normalize(&mut message);
            messages.push(message);
        }
        stream.reply.context("a head")?
    };
    if target == "/v3/admission/usage" && reply.status == 200 {
        // It reports the memory of the process.
        messages.clear();
    }
    Ok(Answer { status: reply.status, v2_index: reply.header("x-etcd-index").map(Into::into), messages })
}

/// Removes what differs between two members that have got the same requests. The TTLs in the tables are multiples of 1000.
fn normalize(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields
                .retain(|name, _| !["cluster_id", "member_id", "raft_term", "expiration"].contains(&&**name));
            for (name, field) in fields {
                let number = field.as_u64().or_else(|| field.as_str()?.parse().ok());
                match number {
                    Some(seconds) if name.eq_ignore_ascii_case("ttl") => {
                        *field = json!(seconds.div_ceil(1000));
                    }
                    _ => normalize(field),
                }
            }
        }
        _ => {}
    }
}

fn state(address: SocketAddr) -> anyhow::Result<(Vec<Answer>, Vec<Value>)> {
    let reads = STATE_READS.lines().map(|read| send(address, read, 1)).collect::<anyhow::Result<_>>()?;
    let list = ::tests::json::call_v3(address, "cluster/member/list", &json!({}))?;
    let members = list["members"].as_array().context("the members")?;
    let mut learners: Vec<Value> = members.iter().map(|member| member["isLearner"].clone()).collect();
    learners.sort_by_key(Value::is_null);
    Ok((reads, learners))
}

/// The places of the names in a request: of parameters, of fields, and of the values of enums.
fn name_ranges(request: &str) -> Vec<Range<usize>> {
    let is_letter = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let starts = request.match_indices(['?', '&', ' ', '"']).map(|(at, _)| at + 1);
    let words = starts.filter_map(|start| Some(start..start + request[start..].find(|c| !is_letter(c))?));
    let is_name = |range: &Range<usize>| {
        let (word, rest) = (&request[range.clone()], &request[range.end..]);
        let is_enum = rest.starts_with('"') && word.chars().all(|letter| letter.is_ascii_uppercase());
        !word.is_empty() && (rest.starts_with('=') || rest.starts_with("\":") || is_enum)
    };
    words.filter(is_name).collect()
}

/// One slip of each kind.
fn misspell(name: &str, random: &mut StdRng) -> Vec<String> {
    let mut edit = |change: fn(&mut Vec<u8>, usize)| {
        let mut letters = name.as_bytes().to_vec();
        change(&mut letters, random.random_range(0..name.len()));
        String::from_utf8_lossy(&letters).into_owned()
    };
    let mut slips = vec![
        edit(|letters, at| drop(letters.drain(at..=at))),
        edit(|letters, at| letters.insert(at, letters[at])),
        edit(|letters, at| letters.swap(at.saturating_sub(1), at)),
        edit(|letters, at| letters[at] = b'x'),
        edit(|letters, at| letters[at].make_ascii_uppercase()),
        name[..1].to_uppercase() + &name[1..],
        name.to_lowercase().replace('_', ""),
        name.replace('_', "-"),
        format!("{name}s"),
        in_other_convention(name),
    ];
    slips.sort();
    slips.dedup();
    slips.retain(|slip| slip != name);
    slips
}

/// Turns `range_end` into `rangeEnd`, and `prevValue` into `prev_value`.
fn in_other_convention(name: &str) -> String {
    let (mut other, mut previous) = (String::new(), ' ');
    for letter in name.chars() {
        match letter {
            '_' => {}
            _ if previous == '_' => other.push(letter.to_ascii_uppercase()),
            'A'..='Z' if previous.is_ascii_lowercase() => other.extend(['_', letter.to_ascii_lowercase()]),
            _ => other.push(letter),
        }
        previous = letter;
    }
    other
}

struct Misspelling {
    request: String,
    name: String,
    /// Whether only the case or the separators differ. Any other name is dropped if it is accepted, even where no answer
    /// shows that, as with `serializable`.
    may_be_understood: bool,
}

/// The slips of each name. Each JSON object also gets a flag of etcdctl, because some messages have no name to misspell.
fn misspellings(request: &str, random: &mut StdRng) -> Vec<Misspelling> {
    let letters = |name: &str| name.to_lowercase().replace(['_', '-'], "");
    let mut all = Vec::new();
    for range in name_ranges(request) {
        let (before, valid, after) =
            (&request[..range.start], &request[range.clone()], &request[range.end..]);
        all.extend(misspell(valid, random).into_iter().map(|name| Misspelling {
            request: format!("{before}{name}{after}"),
            may_be_understood: letters(&name) == letters(valid),
            name,
        }));
    }
    for (at, _) in request.match_indices('{') {
        let request = with_field(request, at, r#""cluster":true"#);
        all.push(Misspelling { request, name: "cluster".into(), may_be_understood: false });
    }
    all
}

/// Adds a field to the object that begins at this byte.
fn with_field(request: &str, at: usize, field: &str) -> String {
    let (before, after) = request.split_at(at + 1);
    let comma = if after.starts_with('}') { "" } else { "," };
    format!("{before}{field}{comma}{after}")
}

/// Sends the misspellings of one row to `subject`, and then the valid request to both members.
fn check_row(subject: SocketAddr, control: SocketAddr, row: &str, random: &mut StdRng) -> anyhow::Result<()> {
    let (status, valid) = row.split_once(' ').context("a status")?;
    let status: u16 = status.parse()?;
    // Each message of a stream gets one answer, and a watch of the past also gets its events.
    let count = 1 + valid.matches("} {").count() + valid.matches("start_revision").count();
    let ensure_equal_states = |after: &str| {
        let (found, expected) = (state(subject)?, state(control)?);
        ensure!(found == expected, "after {after}, the state is\n{found:?}\ninstead of\n{expected:?}");
        Ok(())
    };
    let mut statuses = Vec::new();
    for Misspelling { request, name, may_be_understood } in misspellings(valid, random) {
        let answer = send(subject, &request, count)?;
        // Where the valid request fails too, only the flag that the message names shows a refusal.
        if answer.is_refusal()
            && (status != 400 || format!("{:?}", answer.messages).contains("--lenient-requests"))
        {
            continue;
        }
        let expected = send(control, valid, count)?;
        ensure!(answer == expected, "{request} gets\n{answer:?}\ninstead of\n{expected:?}");
        ensure_equal_states(&request)?;
        ensure!(may_be_understood, "{request} is not refused, so {name} is dropped");
        statuses.push(expected.status);
    }
    ensure_equal_states("the refusals")?;
    // The states are compared after the next row's refusals.
    let add_own_field = |request: String, (at, _)| with_field(&request, at, r#""retry_auth":0"#);
    let with_own_fields = valid.rmatch_indices('{').fold(valid.to_owned(), add_own_field);
    let (answer, expected) = (send(subject, &with_own_fields, count)?, send(control, valid, count)?);
    ensure!(
        (answer.status, answer.is_refusal()) == (expected.status, expected.is_refusal()),
        "{with_own_fields} gets {answer:?}"
    );
    statuses.push(expected.status);
    // A repeated request may fail, so only the first one counts.
    ensure!(statuses[0] == status, "the valid request gets status {}", statuses[0]);
    Ok(())
}

fn check_table(table: &str) -> anyhow::Result<()> {
    let seed = std::env::var("TORTURE_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let random = &mut StdRng::seed_from_u64(seed);
    let start = || StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"]);
    let (subject, control) = (start()?, start()?);
    let peer = TcpListener::bind("127.0.0.1:0")?;
    let table = table.replace("$PEER", &format!("http://{}", peer.local_addr()?));
    let mut v2 = V2Client::new(&[control.address()], TIMEOUT);
    for row in table.trim().lines() {
        let row = row.replace("$INDEX", &v2.request("GET", "/", &[])?.index.to_string());
        check_row(subject.address(), control.address(), &row, random)
            .with_context(|| format!("TORTURE_SEED={seed}: {row}"))?;
    }
    Ok(())
}

#[test]
fn misspelled_v3_request_is_refused_or_has_the_same_effect() -> anyhow::Result<()> {
    check_table(V3_REQUESTS)
}

#[test]
fn misspelled_v2_request_is_refused_or_has_the_same_effect() -> anyhow::Result<()> {
    check_table(V2_REQUESTS)
}

#[test]
fn every_json_route_is_misspelled() -> anyhow::Result<()> {
    let member = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let request = http1::encode_request("GET", "/openapi.json", &[], None);
    let reply = http1::send_on_new_connection(member.address(), &request, TIMEOUT)?;
    let description: Value = serde_json::from_slice(&reply.body)?;
    let paths = description["paths"].as_object().context("the paths")?;
    ensure!(paths.contains_key("/v3/kv/put"), "the paths have another form");
    let missing: Vec<_> = paths.keys().filter(|path| !V3_REQUESTS.contains(&format!(" {path} "))).collect();
    ensure!(missing.is_empty(), "add rows for {missing:?}");
    Ok(())
}
