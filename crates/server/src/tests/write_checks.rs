//! Tests which error a write gets, for each kind of write and each condition of the member.
//!
//! A full disk and a deletion that does not fit need a real file system, so the end-to-end tests cover them.

use api::{AlarmAction, AuthRequest, Caller, V2Caller};
use types::v2_access::{Principal, V2Author};
use types::{Alarm, AlarmKind, DeleteRange, Secret};

use super::*;

/// A key of this length needs ten times as much memory, and each further one adds that again.
const LONG_KEY_BYTES: usize = 10_000;
const REQUEST_BYTES_MAX: usize = 50_000;

/// The writes of a row run from left to right.
const V3_TABLE: &str = "
    -                   | empty   put     new     long    large   txn     lease   delete  alarm
    healthy             | ok      ok      ok      ok      large   ok      ok      ok      ok
    corrupt             | corrupt corrupt corrupt corrupt corrupt corrupt corrupt corrupt ok
    quota               | space   space   space   space   space   space   space   ok      ok
    alarm               | space   space   space   space   large   space   space   ok      ok
    full                | ok      ok      growth  growth  large   growth  growth  ok      ok
    tight               | ok      ok      ok      key     large   ok      ok      ok      ok
    anonymous           | user    user    user    user    user    user    user    user    user
    token               | token   token   token   token   token   token   token   token   token
    corrupt quota       | corrupt corrupt corrupt corrupt corrupt corrupt corrupt corrupt ok
    corrupt token       | corrupt corrupt corrupt corrupt corrupt corrupt corrupt corrupt token
    quota token         | token   token   token   token   token   token   token   token   token
    quota anonymous     | space   space   space   space   space   space   space   user    user
    quota full          | space   space   space   space   space   space   space   ok      ok
    full anonymous      | user    user    user    user    user    user    user    user    user
";

/// v2 has its own budget, and its writes are by root. Through the bridge, it shares the quota of v3.
const V2_TABLE: &str = "
    -                    | v2-same v2-new  v2-long v2-large v2-refresh v2-delete
    healthy              | ok      ok      ok      large    ok         ok
    corrupt              | corrupt corrupt corrupt corrupt  corrupt    corrupt
    quota                | ok      space   space   space    ok         ok
    alarm                | ok      ok      ok      large    ok         ok
    full                 | ok      growth  growth  large    ok         ok
    tight                | ok      ok      key     large    ok         ok
    token                | ok      ok      ok      large    ok         ok
    corrupt quota        | corrupt corrupt corrupt corrupt  corrupt    corrupt
    quota full           | ok      space   space   space    ok         ok
    bridge               | ok      ok      ok      large    ok         ok
    bridge corrupt       | corrupt corrupt corrupt corrupt  corrupt    corrupt
    bridge quota         | space   space   space   space    space      ok
    bridge alarm         | space   space   space   large    space      ok
    bridge full          | ok      growth  growth  large    growth     ok
    bridge tight         | ok      ok      key     large    ok         ok
    bridge corrupt quota | corrupt corrupt corrupt corrupt  corrupt    corrupt
";

/// Starts a member that has the key `old` in both keyspaces, and is in all these `conditions`.
async fn member_in(conditions: &[&str]) -> (Arc<Member>, Caller) {
    let has = |condition| conditions.contains(&condition);
    let config = |quota_bytes| {
        let mut config = single_member_config();
        config.storage.quota_backend_bytes = quota_bytes;
        config.api.limits.request_bytes_max = REQUEST_BYTES_MAX;
        config.api.v2_bridge_prefix = has("bridge").then(|| "/v2".to_owned());
        config
    };
    let disks = TestDisks::new();
    let member = disks.start_member(&config(None)).await;
    member
        .v2_write(&V2Writer::default(), v2_set("/old", Expiry::Never), V2Ttl::Never)
        .await
        .expect("written");
    member.put(Caller::PUBLIC, put_request("old", "v")).await.expect("written");
    member.stop();
    drop(member);

    let mut config = config(has("quota").then_some(1));
    // Then no task replaces the capacity that this test sets.
    config.memory.refuse_growth = false;
    let member = disks.start_member(&config).await;
    if has("quota") {
        let began = Instant::now();
        while !member.node.is_full() || !has("bridge") && !member.node.quota.is_v2_full() {
            assert!(began.elapsed() < Duration::from_mins(1), "the sizes are never measured");
            // Reason to sleep: the pause between two checks of the condition.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    let needs_auth = has("anonymous") || has("token");
    if needs_auth {
        let add = AuthRequest::UserAdd { name: "root".into(), password: Some(Secret::new("password")) };
        let grant = AuthRequest::UserGrantRole { user: "root".into(), role: "root".into() };
        for request in [add, grant, AuthRequest::Enable] {
            member.auth(Caller::PUBLIC, request, None).await.expect("legal");
        }
    }
    let root = Caller { peer_name: Some("root".into()), ..Caller::default() };
    for (condition, kind) in [("alarm", AlarmKind::NoSpace), ("corrupt", AlarmKind::Corrupt)] {
        if has(condition) {
            member.alarm(&root, AlarmAction::Raise(Alarm { member: MEMBER, kind })).await.expect("raised");
        }
    }
    if has("full") {
        member.node.memory.set_smallest_voter(Some((0, MEMBER)));
    } else if has("tight") {
        leave_memory(&member, 5 * LONG_KEY_BYTES);
    }
    (member, Caller { token: has("token").then(|| Secret::new("abc.1")), ..Caller::default() })
}

fn leave_memory(member: &Member, bytes: usize) {
    let memory = &member.node.memory;
    memory.set_smallest_voter(Some((memory.resident_bytes() + bytes, MEMBER)));
}

fn put_of_long_key(bytes: usize) -> Put {
    Put { key: Key::new(vec![b'k'; bytes].into()).expect("not empty"), ..put_request("-", "v") }
}

async fn run_write(member: &Arc<Member>, caller: &Caller, name: &str) -> &'static str {
    let author = V2Author { principal: Principal::Certificate("root".into()), ..V2Author::default() };
    let root = V2Writer { author, caller: V2Caller::Certificate("root".into()) };
    let v2_write = async |write, ttl| {
        member.v2_write(&root, write, ttl).await.map(|reply| drop(reply.result.expect("valid in this tree")))
    };
    let set = |path: &str, value: Vec<u8>, refresh| Write::Set {
        path: v2::Path::clean(path),
        value: value.into(),
        dir: false,
        expiry: Expiry::Never,
        refresh,
    };
    let large = vec![0; REQUEST_BYTES_MAX];
    error_name(match name {
        "empty" => member.put(caller, put_request("old", "")).await.map(drop),
        "put" => member.put(caller, put_request("old", "longer")).await.map(drop),
        "new" => member.put(caller, put_request("new", "v")).await.map(drop),
        "long" => member.put(caller, put_of_long_key(LONG_KEY_BYTES)).await.map(drop),
        "large" => member.put(caller, put_request("large", large)).await.map(drop),
        "txn" => {
            // The put is in a branch that is not taken.
            let inner = Txn { success: vec![TxnOp::Put(put_request("nested", "v"))], ..Txn::default() };
            member
                .txn(caller, Txn { failure: vec![TxnOp::Txn(inner)], ..Txn::default() }, false)
                .await
                .map(drop)
        }
        "lease" => member.lease_grant(caller, LeaseId(7), 600).await.map(drop),
        "delete" => {
            member.delete_range(caller, DeleteRange { range: KeyRange::all(), prev_kv: true }).await.map(drop)
        }
        "alarm" => {
            let absent = Alarm { member: MemberId(1), kind: AlarmKind::NoSpace };
            member.alarm(caller, AlarmAction::Lower(absent)).await.map(drop)
        }
        "v2-same" => v2_write(v2_set("/old", Expiry::Never), V2Ttl::Never).await,
        "v2-new" => v2_write(v2_set("/new", Expiry::Never), V2Ttl::Never).await,
        "v2-long" => v2_write(v2_set(&"k".repeat(LONG_KEY_BYTES), Expiry::Never), V2Ttl::Never).await,
        "v2-large" => v2_write(set("/large", large, false), V2Ttl::Never).await,
        "v2-refresh" => v2_write(set("/old", Vec::new(), true), V2Ttl::Seconds(600)).await,
        "v2-delete" => {
            let delete = Write::Delete { path: v2::Path::clean("/old"), dir: false, recursive: false };
            v2_write(delete, V2Ttl::Never).await
        }
        _ => panic!("the table has the unknown column {name}"),
    })
}

fn error_name(result: Result<(), ApiError>) -> &'static str {
    match result {
        Ok(()) => "ok",
        Err(ApiError::Corrupt) => "corrupt",
        Err(ApiError::NoSpace) => "space",
        Err(ApiError::InvalidAuthToken) => "token",
        Err(ApiError::UserEmpty) => "user",
        Err(ApiError::RequestTooLarge) => "large",
        Err(ApiError::NoMemory(text)) if text.contains("for more keys: ") => "growth",
        Err(ApiError::NoMemory(text)) if text.contains("for more keys of ") => "key",
        Err(error) => panic!("no table expects this error: {error}"),
    }
}

async fn check_table(table: &'static str) {
    let mut rows = table.trim().lines().map(|line| {
        let sides = line.split_once('|').expect("two sides");
        <[&str; 2]>::from(sides).map(|side| side.split_whitespace().collect::<Vec<_>>())
    });
    let [_, writes] = rows.next().expect("a heading");
    let mut wrong = Vec::new();
    for [conditions, errors] in rows {
        assert_eq!(errors.len(), writes.len(), "{conditions:?}");
        let (member, caller) = member_in(&conditions).await;
        for (write, expected) in writes.iter().zip(errors) {
            let found = run_write(&member, &caller, write).await;
            if found != expected {
                wrong.push(format!("{conditions:?}, {write}: {found} instead of {expected}"));
            }
        }
        member.stop();
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn v3_write_gets_the_error_of_the_first_check_that_fails() {
    check_table(V3_TABLE).await;
}

#[tokio::test]
async fn v2_write_gets_the_error_of_the_first_check_that_fails() {
    check_table(V2_TABLE).await;
}

#[tokio::test]
async fn only_long_keys_that_are_proposed_count_against_later_ones() {
    let (member, _) = member_in(&[]).await;
    leave_memory(&member, 19 * LONG_KEY_BYTES);
    let put = async |put| error_name(member.put(Caller::PUBLIC, put).await.map(drop));
    assert_eq!(put(put_of_long_key(4 * LONG_KEY_BYTES)).await, "key");
    let large = Put { value: vec![0; REQUEST_BYTES_MAX].into(), ..put_of_long_key(LONG_KEY_BYTES) };
    let results = [
        put(large).await,
        put(put_of_long_key(LONG_KEY_BYTES)).await,
        put(put_of_long_key(LONG_KEY_BYTES + 1)).await,
    ];
    assert_eq!(results, ["large", "ok", "key"]);
}
