//! The loads: their data, and what their noisy clients and the quiet client send.

use anyhow::Result;
use bytes::Bytes;
use proto::etcdserverpb::TxnRequest;

use crate::compare::suite::client::{Client, prefix_range, put_op};
use crate::wire::{grpc, protobuf};
use crate::workload::Rng;

const KEY_PREFIX: &str = "/registry/events";
/// Size of the values of the quiet client, unless a load says otherwise.
pub(super) const SMALL_BYTES: usize = 256;
const LARGE_PUT_BYTES: usize = 1 << 20;
/// etcd keeps recent log entries in memory whatever their size, so the writers of a long run must stop.
const LARGE_PUTS_MAX: u64 = 20;
const SORTED_LIMIT: u64 = 10;
/// A transaction of the fill stays within the servers' default limits.
const FILL_BYTES: usize = 1_000_000;
const FILL_PUTS: usize = 128;

/// What a noisy client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoisyRequestKind {
    /// A linearizable range of all keys without a limit.
    List,
    /// The same, but the client pauses before it reads the response.
    PausedList,
    /// A range of the newest keys, for which the server sorts all.
    SortedList,
    /// A RangeStream of all keys.
    RangeStream,
    /// A put of a large value to the client's own key.
    LargePut,
}

/// One line of the result.
pub(super) struct OverloadScenario {
    /// Its name on the command line.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) members: usize,
    /// Number of keys that are written before.
    pub(super) keys: usize,
    /// Size of their values.
    pub(super) value_bytes: usize,
    pub(super) call: NoisyRequestKind,
    /// Number of noisy clients, each with one call at a time.
    pub(super) clients: usize,
    /// Whether they share one connection, which then also carries a watch.
    pub(super) shared: bool,
    /// Size of the value that the quiet client reads.
    pub(super) quiet_get_bytes: usize,
    /// Size of the value that the quiet client writes, and gets back as `prev_kv`.
    pub(super) quiet_put_bytes: usize,
}

const LISTS: OverloadScenario = OverloadScenario {
    name: "lists",
    title: "40 clients list 20 MB each",
    members: 1,
    keys: 2000,
    value_bytes: 10_000,
    call: NoisyRequestKind::List,
    clients: 40,
    shared: false,
    quiet_get_bytes: SMALL_BYTES,
    quiet_put_bytes: SMALL_BYTES,
};

pub(super) const LOADS: [OverloadScenario; 7] = [
    OverloadScenario {
        name: "events",
        title: "30 lists of 15,000 events on one connection",
        keys: 15_000,
        value_bytes: 1200,
        clients: 30,
        shared: true,
        ..LISTS
    },
    LISTS,
    OverloadScenario {
        name: "huge-list",
        title: "one list of 240 MB; quiet gets of 20 kB",
        keys: 240,
        value_bytes: 1_000_000,
        clients: 1,
        quiet_get_bytes: 20_000,
        ..LISTS
    },
    OverloadScenario {
        name: "writers",
        title: "100 writers of 1 MiB, three members",
        members: 3,
        keys: 0,
        call: NoisyRequestKind::LargePut,
        clients: 100,
        ..LISTS
    },
    OverloadScenario {
        name: "paused",
        title: "2 paused readers of 240 MB; quiet puts of 100 kB",
        keys: 240,
        value_bytes: 1_000_000,
        call: NoisyRequestKind::PausedList,
        clients: 2,
        quiet_put_bytes: 100_000,
        ..LISTS
    },
    OverloadScenario {
        name: "sorted",
        title: "200 sorted lists of 10,000 keys",
        keys: 10_000,
        value_bytes: SMALL_BYTES,
        call: NoisyRequestKind::SortedList,
        clients: 200,
        ..LISTS
    },
    OverloadScenario {
        name: "range-streams",
        title: "400 RangeStreams of 2 MB on one connection",
        keys: 200,
        call: NoisyRequestKind::RangeStream,
        clients: 400,
        shared: true,
        ..LISTS
    },
];

/// The encoded request of a noisy client.
pub(super) struct EncodedRequest {
    /// The gRPC method.
    pub(super) path: &'static str,
    /// The message with its gRPC prefix.
    pub(super) body: Bytes,
    /// A shorter response is incomplete.
    pub(super) response_bytes_min: usize,
    /// How often a client may be served.
    pub(super) served_max: u64,
}

impl OverloadScenario {
    /// The size of all values that are written before.
    pub(super) fn data_bytes(&self) -> usize {
        self.keys * self.value_bytes
    }

    /// Writes the keys.
    pub(super) async fn prefill_keys(&self, client: &Client) -> Result<()> {
        let batch = (FILL_BYTES / self.value_bytes).clamp(1, FILL_PUTS);
        let values = random_bytes(batch * self.value_bytes);
        for first in (0..self.keys).step_by(batch) {
            let put = |number| {
                let at = (number - first) * self.value_bytes;
                put_op(numbered_key(number).into(), values.slice(at..at + self.value_bytes), 0)
            };
            let success = (first..self.keys.min(first + batch)).map(put).collect();
            client.kv_client().txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        }
        Ok(())
    }

    /// The request of each noisy client.
    pub(super) fn client_requests(&self) -> impl Iterator<Item = EncodedRequest> {
        let value = random_bytes(LARGE_PUT_BYTES);
        (0..self.clients).map(move |client| self.encode_request(client, &value))
    }

    fn encode_request(&self, client: usize, value: &[u8]) -> EncodedRequest {
        const RANGE: &str = "/etcdserverpb.KV/Range";
        let (start, end) = prefix_range(KEY_PREFIX);
        let mut message = Vec::new();
        if self.call == NoisyRequestKind::LargePut {
            protobuf::put_bytes_field(&mut message, 1, numbered_key(client).as_bytes());
            protobuf::put_bytes_field(&mut message, 2, value);
        } else {
            protobuf::put_bytes_field(&mut message, 1, &start);
            protobuf::put_bytes_field(&mut message, 2, &end);
        }
        let (path, response_bytes_min, served_max) = match self.call {
            NoisyRequestKind::List | NoisyRequestKind::PausedList => (RANGE, self.data_bytes(), u64::MAX),
            NoisyRequestKind::RangeStream => ("/etcdserverpb.KV/RangeStream", self.data_bytes(), u64::MAX),
            NoisyRequestKind::LargePut => ("/etcdserverpb.KV/Put", grpc::PREFIX_BYTES, LARGE_PUTS_MAX),
            NoisyRequestKind::SortedList => {
                // The fields are limit, sort_order = DESCEND and sort_target = MOD.
                for (field, number) in [(3, SORTED_LIMIT), (5, 2), (6, 3)] {
                    protobuf::put_varint_field(&mut message, field, number);
                }
                (RANGE, SORTED_LIMIT as usize * self.value_bytes, u64::MAX)
            }
        };
        let body = [&grpc::message_prefix(message.len() as u32)[..], &message].concat().into();
        EncodedRequest { path, body, response_bytes_min, served_max }
    }
}

fn numbered_key(number: usize) -> String {
    format!("{KEY_PREFIX}/default/checkout-service-7d9f8c6b54.{number:016x}")
}

/// Bytes that no store can compress.
pub(super) fn random_bytes(len: usize) -> Bytes {
    let mut random = Rng(1);
    let words = std::iter::repeat_with(|| random.next_below(u64::MAX).to_le_bytes());
    words.flatten().take(len).collect()
}
