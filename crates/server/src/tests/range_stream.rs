//! Tests ranges that are answered in chunks.

use api::{ApiError, Caller, Consistency, KvApi as _, RangeStream};
use types::{KeyRange, KeyValue, RangeQuery, Revision, RevisionBounds, SortOrder, SortTarget};

use super::{Compact, TestDisks, put_request, single_member_config, static_key};
use crate::Member;

/// With values of this size, a chunk contains two pairs.
const VALUE_BYTES: usize = 300 << 10;

async fn member_with_keys() -> (TestDisks, std::sync::Arc<Member>) {
    let disks = TestDisks::new();
    let member = disks.start_member(&single_member_config()).await;
    for name in ["a", "b", "c", "d", "e"] {
        member.put(Caller::PUBLIC, put_request(name, vec![b'x'; VALUE_BYTES])).await.expect("written");
    }
    (disks, member)
}

async fn open_stream(member: &Member, query: RangeQuery) -> Result<Box<dyn RangeStream>, ApiError> {
    member.range_stream(Caller::PUBLIC, query, Consistency::Linearizable).await
}

/// The keys of each chunk, and the last chunk's `count` and `more`.
async fn read_chunks(member: &Member, query: RangeQuery) -> (Vec<String>, u64, bool) {
    let mut stream = open_stream(member, query).await.expect("begins");
    let (mut keys, mut last) = (Vec::new(), (0, false));
    while let Some(part) = stream.next().await.expect("a part") {
        assert_eq!(last, (0, false), "only the last part has a count");
        let name = |kv: &KeyValue| String::from_utf8_lossy(&kv.key).into_owned();
        keys.push(part.body.kvs.iter().map(name).collect::<String>());
        last = (part.body.count, part.body.more);
        assert_eq!(part.header.revision, Revision(6));
    }
    (keys, last.0, last.1)
}

#[tokio::test]
async fn range_stream_splits_into_chunks() {
    let (_disks, member) = member_with_keys().await;
    let all = RangeQuery::new(KeyRange::all());
    let of = |keys: &[&str]| keys.iter().map(|keys| (*keys).to_owned()).collect::<Vec<_>>();
    assert_eq!(read_chunks(&member, all.clone()).await, (of(&["ab", "cd", "e"]), 5, false));
    assert_eq!(
        read_chunks(&member, RangeQuery { limit: 3, ..all.clone() }).await,
        (of(&["ab", "c"]), 5, true)
    );
    assert_eq!(
        read_chunks(&member, RangeQuery { limit: 4, ..all.clone() }).await,
        (of(&["ab", "cd"]), 5, true)
    );
    let limited = RangeQuery { limit: 5, ..all.clone() };
    assert_eq!(read_chunks(&member, limited).await, (of(&["ab", "cd", "e"]), 5, false));
    let past = RangeQuery { at: Some(Revision(3)), ..all.clone() };
    assert_eq!(read_chunks(&member, past).await, (of(&["ab"]), 2, false));
    assert_eq!(
        read_chunks(&member, RangeQuery { keys_only: true, ..all.clone() }).await,
        (of(&["abcde"]), 5, false)
    );
    assert_eq!(read_chunks(&member, RangeQuery { count_only: true, ..all }).await, (of(&[""]), 5, false));
    let one = RangeQuery::new(KeyRange::single(static_key("c")));
    assert_eq!(read_chunks(&member, one).await, (of(&["c"]), 1, false));
    let none = RangeQuery::new(KeyRange::single(static_key("z")));
    assert_eq!(read_chunks(&member, none).await, (of(&[""]), 0, false));
}

#[tokio::test]
async fn range_stream_keeps_its_revision_until_compacted() {
    let (_disks, member) = member_with_keys().await;
    let mut stream = open_stream(&member, RangeQuery::new(KeyRange::all())).await.expect("begins");
    stream.next().await.expect("a part").expect("the first");
    let newest = member.put(Caller::PUBLIC, put_request("c", "new")).await.expect("written").header.revision;
    let part = stream.next().await.expect("a part").expect("the second");
    assert_eq!((part.body.kvs[0].mod_revision, part.header.revision), (Revision(4), Revision(6)));
    member
        .compact(Caller::PUBLIC, Compact { revision: newest.to_wire(), physical: false })
        .await
        .expect("compacted");
    assert_eq!(stream.next().await, Err(ApiError::Compacted));
}

#[tokio::test]
async fn range_stream_refuses_sorting_filters_and_future_revision() {
    let (_disks, member) = member_with_keys().await;
    let all = RangeQuery::new(KeyRange::all());
    let refused = async |query| open_stream(&member, query).await.err();
    let down = RangeQuery { order: SortOrder::Descend, ..all.clone() };
    assert_eq!(refused(down).await, Some(ApiError::StreamSorted));
    let by_value = RangeQuery { target: SortTarget::Value, order: types::SortOrder::Ascend, ..all.clone() };
    assert_eq!(refused(by_value).await, Some(ApiError::StreamSorted));
    let bounds = RevisionBounds { min: Some(Revision(3)), max: None };
    assert_eq!(
        refused(RangeQuery { mod_bounds: bounds, ..all.clone() }).await,
        Some(ApiError::StreamFiltered)
    );
    assert_eq!(refused(RangeQuery { at: Some(Revision(99)), ..all }).await, Some(ApiError::FutureRevision));
}
