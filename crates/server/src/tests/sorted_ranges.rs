//! Tests that a sort target sorts all keys before the limit applies, although the range has no sort order.

use types::{RangeReply, RevisionBounds, SortTarget, TxnReply};

use super::*;

fn summary(reply: &RangeReply) -> (String, bool, u64) {
    (reply.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key)).collect(), reply.more, reply.count)
}

fn first_range(reply: &TxnReply) -> &RangeReply {
    match &reply.responses[0].reply {
        OpReply::Range(range) => range,
        OpReply::Txn(nested) => first_range(nested),
        other => panic!("{other:?} is no range"),
    }
}

#[tokio::test]
async fn sort_target_without_an_order_sorts_all_keys_before_the_limit() {
    let member = TestDisks::new().start_member(&single_member_config()).await;
    // By each target, the order is the reverse of that of the keys.
    for (writes, name) in (1..).zip(["f", "e", "d", "c", "b", "a"]) {
        for _ in 0..writes {
            member.put(Caller::PUBLIC, put_request(name, vec![writes; 300 << 10])).await.expect("written");
        }
    }
    let txn = |op| Txn { compare: Vec::new(), success: vec![op], failure: Vec::new() };
    let without_first = RevisionBounds { min: Some(Revision(3)), max: None };
    for target in [SortTarget::Create, SortTarget::Mod, SortTarget::Version, SortTarget::Value] {
        let all = RangeQuery { target, ..RangeQuery::new(KeyRange::all()) };
        for (query, keys, more) in [
            (RangeQuery { limit: 3, ..all.clone() }, "fed", true),
            (RangeQuery { limit: 1, keys_only: true, ..all.clone() }, "f", true),
            (RangeQuery { limit: 6, ..all.clone() }, "fedcba", false),
            (RangeQuery { limit: 2, mod_bounds: without_first, ..all.clone() }, "ed", true),
            (RangeQuery { limit: 5, create_bounds: without_first, ..all.clone() }, "edcba", false),
        ] {
            let expected = (keys.to_owned(), more, 6);
            let reply = member
                .range(Caller::PUBLIC, query.clone(), Consistency::Linearizable)
                .await
                .expect("read")
                .body;
            assert_eq!(summary(&reply), expected, "{query:?}");
            assert!(reply.kvs.iter().all(|kv| kv.value.is_empty() == query.keys_only), "{query:?}");
            let read_only = txn(TxnOp::Range(query.clone()));
            for txn in [txn(TxnOp::Txn(read_only.clone())), read_only] {
                let reply = member.txn(Caller::PUBLIC, txn, false).await.expect("executed").body;
                assert_eq!(summary(first_range(&reply)), expected, "{query:?} in a transaction");
            }
            if query.mod_bounds.is_bounded() || query.create_bounds.is_bounded() {
                continue;
            }
            let mut stream =
                member.range_stream(Caller::PUBLIC, query, Consistency::Linearizable).await.expect("begins");
            let mut joined = RangeReply::default();
            while let Some(part) = stream.next().await.expect("a part") {
                assert!(part.body.kvs.len() <= 2 && joined.count == 0, "only the last part has a count");
                joined.kvs.extend(part.body.kvs);
                (joined.more, joined.count) = (part.body.more, part.body.count);
            }
            assert_eq!(joined, reply);
        }
    }
}
