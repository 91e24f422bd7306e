//! Tests what reads and writes reserve for their responses.

use admission::{Config, Request, Scheduler};
use api::{Caller, Consistency, KvApi as _, StatusApi as _};
use types::{DeleteRange, Key, KeyRange, Put, RangeQuery, SortOrder};

use super::{TestDisks, put_request, single_member_config};

const KEYS: usize = 300;
const VALUE_BYTES: usize = 10_000;

/// Runs a call as a request, and returns what it has left reserved.
async fn run_as_request<T>(call: impl Future<Output = T>) -> (T, usize) {
    let request = Request::new(
        Scheduler::new(Config::default(), &telemetry::Registry::new()).open_memory_account(None),
    );
    let result = request.clone().scope(call).await;
    (result, request.take_reservation().map_or(0, |permit| permit.amount()))
}

#[tokio::test]
async fn reservation_covers_response_despite_wrong_estimate() {
    let disks = TestDisks::new();
    let member = disks.start_member(&single_member_config()).await;
    // The last third is empty.
    for number in 0..KEYS * 3 / 2 {
        let key = Key::new(format!("{number:03}").into()).expect("not empty");
        let value = vec![7; if number < KEYS { VALUE_BYTES } else { 0 }];
        member.put(Caller::PUBLIC, Put { key, ..put_request("-", value) }).await.expect("written");
    }
    let (all, bytes) = (RangeQuery::new(KeyRange::all()), KEYS * VALUE_BYTES);
    let read = async |query: RangeQuery| {
        let (reply, reserved) =
            run_as_request(member.range(Caller::PUBLIC, query, Consistency::Linearizable)).await;
        (reply.expect("read").body.kvs.iter().map(|kv| kv.value.len()).sum::<usize>(), reserved)
    };
    let covers = |(read, reserved): (usize, usize), expected: usize, factor: usize| {
        assert_eq!(read, expected);
        assert!((read..read * factor).contains(&reserved), "{reserved} bytes for {read}");
    };
    covers(read(all.clone()).await, bytes, 2);
    covers(read(RangeQuery { limit: 100, ..all.clone() }).await, bytes / 3, 2);
    assert_eq!(read(RangeQuery { limit: 10, order: SortOrder::Descend, ..all.clone() }).await, (0, 0));
    assert_eq!(read(RangeQuery { count_only: true, ..all.clone() }).await, (0, 0));

    let before = member.header().revision;
    let (deleted, reserved) = run_as_request(
        member.delete_range(Caller::PUBLIC, DeleteRange { range: KeyRange::all(), prev_kv: true }),
    )
    .await;
    covers(
        (deleted.expect("deleted").body.prev_kvs.iter().map(|kv| kv.value.len()).sum(), reserved),
        bytes,
        2,
    );
    // Now the index has nothing to go by.
    covers(read(RangeQuery { at: Some(before), ..all }).await, bytes, 4);
}
