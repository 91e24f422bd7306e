//! Replays recorded sessions (`*.story`): requests as sent by curl, with the responses of etcd 3.4.23
//! (`tests/golden/record.py`), and some of our own that do not apply to etcd. Each story has its own clock: `sleep`
//! advances it, and nodes expire twice per second, as in etcd.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};
use types::v2::{Action, Condition, Event, Expiry, Get, Node, Path, Timestamp, V2Error, Write};

use super::{EPOCH, Fixture, timestamp_at_ms};

const RECORDINGS: [(&str, &str); 7] = [
    ("directories", include_str!("../../tests/golden/directories.story")),
    ("conditions", include_str!("../../tests/golden/conditions.story")),
    ("in_order", include_str!("../../tests/golden/in_order.story")),
    ("hidden", include_str!("../../tests/golden/hidden.story")),
    ("expiry", include_str!("../../tests/golden/expiry.story")),
    ("refresh", include_str!("../../tests/golden/refresh.story")),
    ("own", include_str!("../../tests/golden/own.txt")),
];

/// A request in a story.
enum Request {
    Get(Get),
    /// The first past event at or after this index that watchers would receive.
    Wait(u64),
    Write(Write),
}

/// The state while a story is replayed.
struct Replayer {
    fixture: Fixture,
    events: Vec<Event>,
    clock_ms: i64,
}

#[test]
fn responses_match_those_recorded_from_etcd() {
    let mut requests = 0;
    for (name, text) in RECORDINGS {
        let mut replayer = Replayer { fixture: Fixture::new(), events: Vec::new(), clock_ms: 0 };
        let mut actual = Vec::new();
        let mut expected = Vec::new();
        let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
        while let Some(line) = lines.next() {
            let mut answer = Vec::new();
            let is_request =
                |line: &&str| ["curl ", "sleep ", "restart"].iter().any(|verb| line.starts_with(verb));
            while lines.peek().is_some_and(|next| !is_request(next)) {
                answer.extend(lines.next().filter(|line| *line != "----").map(str::to_owned));
            }
            requests += usize::from(!answer.is_empty());
            actual.push((line, replayer.replay_line(line)));
            expected.push((line, answer));
        }
        for (actual, expected) in actual.iter().zip(&expected) {
            assert_eq!(actual, expected, "story {name}");
        }
    }
    assert!(requests >= 150, "the stories have only {requests} requests");
}

impl Replayer {
    fn replay_line(&mut self, line: &str) -> Vec<String> {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("sleep", seconds) => {
                let end_ms = self.clock_ms + seconds.parse::<i64>().expect("seconds") * 1000;
                while self.clock_ms < end_ms {
                    self.clock_ms += 500;
                    let write = Write::Expire { now: self.now(), nodes_max: u64::MAX };
                    self.events
                        .extend(self.fixture.apply(&write, self.now()).expect("expiry is never refused"));
                }
                Vec::new()
            }
            ("restart", _) => {
                self.fixture.restart();
                Vec::new()
            }
            (_, words) => self.execute_request(parse_curl_request(words, self.now())),
        }
    }

    fn execute_request(&mut self, request: Request) -> Vec<String> {
        let writes = matches!(request, Request::Write(_));
        let outcome = match request {
            Request::Get(get) => self.fixture.v2.get(&get, self.now()),
            Request::Wait(index) => {
                let event = self.events.iter().find(|event| event.index >= index && !event.refresh);
                Ok(event.expect("stories only wait for past events").clone())
            }
            Request::Write(write) => self.fixture.apply(&write, self.now()).map(|mut events| {
                assert_eq!(events.len(), 1, "one event");
                self.events.extend(events.first().cloned());
                events.remove(0)
            }),
        };
        let (status, body) = match &outcome {
            Ok(event) => (if writes { http_status(event) } else { 200 }, event_json(event)),
            Err(refusal) => error_json(refusal),
        };
        vec![format!("{status} index={}", self.fixture.v2.index()), body.to_string()]
    }

    fn now(&self) -> Timestamp {
        timestamp_at_ms(self.clock_ms)
    }
}

/// Parses a request like etcd's HTTP API, as far as the stories need it.
fn parse_curl_request(words: &str, now: Timestamp) -> Request {
    let mut words = words.split(' ');
    let (mut method, mut url, mut form) = ("GET", "", BTreeMap::new());
    while let Some(word) = words.next() {
        match word {
            "-X" => method = words.next().expect("a method"),
            "-d" => form.extend([words.next().and_then(|pair| pair.split_once('=')).expect("name=value")]),
            word => url = word.strip_prefix("$KEYS").expect("the URL of the keys"),
        }
    }
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').expect("name=value");
        form.entry(name).or_insert(value);
    }
    let path = Path::clean(&percent_decode_str(path).decode_utf8().expect("text"));
    let flag = |name: &str| form.get(name) == Some(&"true");
    let number = |name: &str| form.get(name).and_then(|text| text.parse::<u64>().ok());
    let value = form.get("value").map_or_default(|value| (*value).to_owned()).into();
    let condition = Condition {
        prev_value: form.get("prevValue").map(|value| (*value).to_owned().into()),
        prev_index: number("prevIndex").filter(|index| *index > 0),
    };
    let expiry = number("ttl").map_or(Expiry::Never, |ttl_s| Expiry::from_ttl(now, ttl_s));
    let (dir, refresh) = (flag("dir"), flag("refresh"));
    Request::Write(match (method, form.get("prevExist").copied()) {
        ("GET", _) => {
            return match number("waitIndex") {
                Some(index) => Request::Wait(index),
                None => Request::Get(Get { path, recursive: flag("recursive"), sorted: flag("sorted") }),
            };
        }
        ("POST", _) => Write::Create { path, value, dir, expiry, in_order: true },
        ("PUT", Some("false")) => Write::Create { path, value, dir, expiry, in_order: false },
        ("PUT", _) if !condition.is_empty() => {
            Write::CompareAndSwap { path, condition, value, expiry, refresh }
        }
        ("PUT", Some(_)) => Write::Update { path, value, expiry, refresh },
        ("PUT", None) => Write::Set { path, value, dir, expiry, refresh },
        ("DELETE", _) if !condition.is_empty() => Write::CompareAndDelete { path, condition },
        ("DELETE", _) => Write::Delete { path, dir, recursive: flag("recursive") },
        (method, _) => panic!("unsupported method {method}"),
    })
}

fn http_status(event: &Event) -> u16 {
    match event.action {
        Action::Create => 201,
        Action::Set if event.prev_node.is_none() => 201,
        _ => 200,
    }
}

fn event_json(event: &Event) -> Value {
    let mut body = Map::new();
    body.insert("action".to_owned(), event.action.as_str().into());
    body.insert("node".to_owned(), node_json(&event.node));
    body.extend(event.prev_node.as_ref().map(|node| ("prevNode".to_owned(), node_json(node))));
    Value::Object(body)
}

fn node_json(node: &Node) -> Value {
    let mut body = Map::new();
    let mut field =
        |name: &str, value: Option<Value>| body.extend(value.map(|value| (name.to_owned(), value)));
    field("key", Some(node.key.as_str()).filter(|key| !key.is_empty()).map(Into::into));
    field("value", node.value.as_ref().map(|value| String::from_utf8_lossy(value).into()));
    field("dir", node.dir.then_some(true.into()));
    field(
        "expiration",
        node.expiration.map(|at| {
            let seconds = i128::from(at.0) - i128::from(EPOCH.0);
            format!("T+{}", (seconds as f64 / 1e9).round()).into()
        }),
    );
    field("ttl", Some(node.ttl).filter(|ttl| *ttl != 0).map(Into::into));
    field("nodes", Some(&node.nodes).filter(|n| !n.is_empty()).map(|n| n.iter().map(node_json).collect()));
    field("modifiedIndex", Some(node.modified_index).filter(|index| *index != 0).map(Into::into));
    field("createdIndex", Some(node.created_index).filter(|index| *index != 0).map(Into::into));
    Value::Object(body)
}

fn error_json(refusal: &V2Error) -> (u16, Value) {
    let (status, message) = match refusal.code {
        100 => (404, "Key not found"),
        101 => (412, "Compare failed"),
        102 => (403, "Not a file"),
        104 => (400, "Not a directory"),
        105 => (412, "Key already exists"),
        107 => (400, "Root is read only"),
        108 => (403, "Directory not empty"),
        209 => (400, "Invalid field"),
        code => panic!("unsupported error code {code}"),
    };
    let mut body = json!({"errorCode": refusal.code, "message": message, "cause": refusal.cause, "index": refusal.index});
    if refusal.cause.is_empty() {
        body.as_object_mut().and_then(|body| body.shift_remove("cause"));
    }
    (status, body)
}
