//! The requests of each workload, and checks for their responses.
//!
//! Values are parts of a pool, which is random or compresses to half. Requests are created per client
//! number. This module does not use sockets, and time only for the timestamp in a value.

use std::fmt::Write as _;
use std::sync::LazyLock;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::values::value_pool;
use crate::wire::{grpc, protobuf as pb};

/// etcd's default limit of operations per transaction.
pub(crate) const TXN_OPS: u64 = 128;
/// Number of keys in the response to a [`LoadKind::Page`] or [`LoadKind::JsonPage`].
const PAGE_KEYS: u64 = 500;
/// A prime above any number of keys, so that its multiples reach each key once.
const SCATTER_STEP: u64 = 2_654_435_761;
/// Values start at random positions in a pool of this size, which is much larger than a block of any store.
const POOL_BYTES: usize = 4 << 20;

/// Monotonic time in nanoseconds since an arbitrary moment of this process.
pub(crate) fn monotonic_ns() -> u64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed().as_nanos() as u64
}

/// The kinds of workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadKind {
    /// Puts a random key over gRPC.
    Put,
    /// The same with the time of the request at the beginning of the value: see [`monotonic_ns`].
    StampedPut,
    /// Linearizable read of one existing key.
    Get,
    /// Serializable read of one existing key.
    GetSerializable,
    /// Linearizable read of `keys` existing keys in one response.
    Range,
    /// Linearizable read of 500 consecutive keys, from a random one of `keys` existing keys.
    Page,
    /// A transaction that puts the client's own key if its version matches, and reads it otherwise.
    Cas,
    /// A put through the JSON API.
    JsonPut,
    /// A linearizable read of one existing key through the JSON API.
    JsonRange,
    /// The same as `Page` through the JSON API.
    JsonPage,
    /// A v2 PUT of one existing key with a TTL and `prevExist`.
    V2PutTtl,
    /// A recursive v2 GET of a directory with `keys` keys.
    V2List,
    /// A v2 PUT of one key.
    V2Put,
    /// A v2 GET of one existing key.
    V2Get,
    /// A v2 PUT of the client's own key with `prevIndex`.
    V2Cas,
    /// A v2 POST that creates an in-order key.
    V2Post,
    /// Writes `keys` keys in order, with up to 128 per transaction.
    Fill,
    /// Writes `keys` keys in order, with one put each.
    FillEach,
    /// The same for v2.
    V2Fill,
    /// Like [`Self::FillEach`] in scattered order, which spreads neighbouring keys over many files.
    FillScattered,
    /// Like [`Self::Page`], of keys that were written in that way.
    ScatteredPage,
}

impl LoadKind {
    /// All workloads with their names on the command line.
    pub(crate) const ALL: [(&'static str, Self); 21] = [
        ("put", Self::Put),
        ("put-stamped", Self::StampedPut),
        ("get", Self::Get),
        ("get-serializable", Self::GetSerializable),
        ("range", Self::Range),
        ("range-500", Self::Page),
        ("cas", Self::Cas),
        ("json-put", Self::JsonPut),
        ("json-range", Self::JsonRange),
        ("json-range-500", Self::JsonPage),
        ("v2-put-ttl", Self::V2PutTtl),
        ("v2-list", Self::V2List),
        ("v2-put", Self::V2Put),
        ("v2-get", Self::V2Get),
        ("v2-cas", Self::V2Cas),
        ("v2-post", Self::V2Post),
        ("fill", Self::Fill),
        ("fill-each", Self::FillEach),
        ("v2-fill", Self::V2Fill),
        ("fill-scattered", Self::FillScattered),
        ("range-500-scattered", Self::ScatteredPage),
    ];

    /// The workload with this name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind)
    }

    /// The name of this workload.
    pub(crate) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, known)| *known == self).map_or("", |(name, _)| name)
    }

    /// The gRPC method; `None` for workloads over HTTP/1.1.
    pub(crate) fn grpc_method(self) -> Option<&'static str> {
        match self {
            Self::Put | Self::StampedPut | Self::FillEach | Self::FillScattered => {
                Some("/etcdserverpb.KV/Put")
            }
            Self::Get | Self::GetSerializable | Self::Range | Self::Page | Self::ScatteredPage => {
                Some("/etcdserverpb.KV/Range")
            }
            Self::Cas | Self::Fill => Some("/etcdserverpb.KV/Txn"),
            Self::JsonPut
            | Self::JsonRange
            | Self::JsonPage
            | Self::V2PutTtl
            | Self::V2List
            | Self::V2Put
            | Self::V2Get
            | Self::V2Cas
            | Self::V2Post
            | Self::V2Fill => None,
        }
    }

    /// Whether the workload ends when all keys are written.
    pub(crate) fn is_prefill(self) -> bool {
        matches!(self, Self::Fill | Self::FillEach | Self::FillScattered | Self::V2Fill)
    }

    /// The workload that must write its data first.
    pub(crate) fn required_prefill(self) -> Option<Self> {
        match self {
            Self::Get
            | Self::GetSerializable
            | Self::Range
            | Self::Page
            | Self::JsonRange
            | Self::JsonPage => Some(Self::Fill),
            Self::ScatteredPage => Some(Self::FillScattered),
            Self::V2Get | Self::V2PutTtl | Self::V2List => Some(Self::V2Fill),
            _ => None,
        }
    }
}

/// The settings of a workload.
#[derive(Clone, Debug)]
pub(crate) struct WorkloadSpec {
    /// The kind of workload.
    pub(crate) kind: LoadKind,
    /// Number of keys.
    pub(crate) keys: u64,
    /// Size of each key in bytes: one letter and digits.
    pub(crate) key_bytes: usize,
    /// Size of each value in bytes.
    pub(crate) value_bytes: usize,
    /// Whether values compress to half; otherwise they are random.
    pub(crate) compressible: bool,
    /// Number of concurrent clients.
    pub(crate) clients: usize,
    /// The seed of the random numbers.
    pub(crate) seed: u64,
    /// `host:port` of each server. HTTP/1.1 requests always contain the first one.
    pub(crate) endpoints: Vec<String>,
}

impl WorkloadSpec {
    /// The puts in a transaction of a [`LoadKind::Fill`]: what fits into the 64 KiB that the generator can send at once.
    pub(crate) fn fill_txn_puts(&self) -> u64 {
        (u64::from(u16::MAX) / (self.value_bytes + self.key_bytes + 32) as u64).clamp(1, TXN_OPS)
    }

    fn keys_per_page(&self) -> u64 {
        PAGE_KEYS.min(self.keys)
    }
}

/// SplitMix64: fast, and good enough to choose keys.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    /// A number from zero to `end`, exclusive.
    pub(crate) fn next_below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(mixed ^ (mixed >> 31)) * u128::from(end)) >> 64) as u64
    }
}

/// The state of a client between its calls.
#[derive(Clone, Default)]
struct ClientState {
    /// Number of operations in the current call.
    operations: u64,
    /// The expected version of its own key, or its v2 index.
    version: u64,
    /// Whether that version comes from a response.
    knows_version: bool,
}

/// A running workload.
pub(crate) struct Workload {
    spec: WorkloadSpec,
    rng: Rng,
    pool: Vec<u8>,
    clients: Vec<ClientState>,
    next_key: u64,
    key: Vec<u8>,
    text: String,
    part: Vec<u8>,
}

impl Workload {
    /// Creates the pool of values, which takes some milliseconds.
    pub(crate) fn new(spec: WorkloadSpec) -> Self {
        let mut rng = Rng(spec.seed);
        let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let mut pool = value_pool(&mut rng, POOL_BYTES + spec.value_bytes * 2, spec.compressible);
        if spec.kind.grpc_method().is_none() {
            for byte in &mut pool {
                *byte = alphabet[*byte as usize % 64];
            }
        }
        let clients = vec![ClientState::default(); spec.clients];
        Self { spec, rng, pool, clients, next_key: 0, key: Vec::new(), text: String::new(), part: Vec::new() }
    }

    /// Replaces `out` by the next request of `client`: a protobuf message, or the text of an HTTP request.
    ///
    /// Returns the number of operations in it; zero if there are no more requests.
    pub(crate) fn encode_next_request(&mut self, client: usize, out: &mut Vec<u8>) -> u64 {
        out.clear();
        let mut operations = 1;
        match self.spec.kind {
            LoadKind::Put => {
                let at = self.rng.next_below(self.spec.keys);
                self.encode_put(at, out);
            }
            LoadKind::StampedPut => {
                let at = self.rng.next_below(self.spec.keys);
                self.encode_put(at, out);
                // The value is the last field, so its position is calculated from the end.
                let value = out.len() - self.spec.value_bytes;
                if let Some(head) = out[value..].first_chunk_mut() {
                    *head = monotonic_ns().to_be_bytes();
                }
            }
            LoadKind::Get | LoadKind::GetSerializable => {
                let at = self.rng.next_below(self.spec.keys);
                self.format_key(b'k', at);
                pb::put_bytes_field(out, 1, &self.key);
                if self.spec.kind == LoadKind::GetSerializable {
                    pb::put_varint_field(out, 7, 1);
                }
            }
            LoadKind::Range => {
                pb::put_bytes_field(out, 1, b"k");
                pb::put_bytes_field(out, 2, b"l");
                pb::put_varint_field(out, 3, self.spec.keys);
            }
            LoadKind::Page | LoadKind::ScatteredPage => {
                let (first, end) = self.random_page_range();
                pb::put_bytes_field(out, 1, &first);
                pb::put_bytes_field(out, 2, &end);
            }
            LoadKind::JsonPage => {
                let (first, end) = self.random_page_range();
                let (first, end) = (BASE64.encode(first), BASE64.encode(end));
                let head = format!("POST /v3/kv/range HTTP/1.1\r\nHost: {}\r\n", self.host());
                out.extend_from_slice(head.as_bytes());
                let body = format!(r#"{{"key":"{first}","range_end":"{end}"}}"#);
                append_http_body(out, "application/json", body.as_bytes());
            }
            LoadKind::V2List => {
                let head =
                    format!("GET /v2/keys/bench?recursive=true HTTP/1.1\r\nHost: {}\r\n\r\n", self.host());
                out.extend_from_slice(head.as_bytes());
            }
            LoadKind::Cas => self.encode_cas(client, out),
            LoadKind::Fill => {
                operations = self.spec.fill_txn_puts().min(self.spec.keys - self.next_key);
                for _ in 0..operations {
                    let mut put = std::mem::take(&mut self.part);
                    put.clear();
                    self.encode_put(self.next_key, &mut put);
                    append_txn_op(out, 2, 2, &put);
                    self.part = put;
                    self.next_key += 1;
                }
            }
            LoadKind::FillEach | LoadKind::FillScattered => {
                operations = (self.spec.keys - self.next_key).min(1);
                let step = if self.spec.kind == LoadKind::FillScattered { SCATTER_STEP } else { 1 };
                self.encode_put(self.next_key * step % self.spec.keys, out);
                self.next_key += operations;
            }
            LoadKind::JsonPut | LoadKind::JsonRange => {
                let at = self.rng.next_below(self.spec.keys);
                self.encode_json_request(at, out);
            }
            LoadKind::V2Put | LoadKind::V2PutTtl | LoadKind::V2Get => {
                let at = self.rng.next_below(self.spec.keys);
                self.encode_v2_request(at, out);
            }
            LoadKind::V2Cas => self.encode_v2_cas(client, out),
            LoadKind::V2Post => self.encode_v2_form("POST /v2/keys/bench-queue", out),
            LoadKind::V2Fill => {
                operations = (self.spec.keys - self.next_key).min(1);
                self.encode_v2_request(self.next_key, out);
                self.next_key += operations;
            }
        }
        self.clients[client].operations = operations;
        operations
    }

    /// Checks a successful response to the last request of `client`.
    ///
    /// Returns the number of operations, or an error.
    pub(crate) fn check_response(
        &mut self,
        client: usize,
        body: &[u8],
        body_bytes: usize,
    ) -> Result<u64, &'static str> {
        let pair = self.spec.key_bytes + self.spec.value_bytes;
        let expected = match self.spec.kind {
            LoadKind::Get | LoadKind::GetSerializable | LoadKind::JsonRange | LoadKind::V2Get => pair,
            LoadKind::Range | LoadKind::V2List => pair * self.spec.keys as usize,
            LoadKind::Page | LoadKind::ScatteredPage | LoadKind::JsonPage => {
                pair * self.spec.keys_per_page() as usize
            }
            _ => 0,
        };
        if body_bytes < expected {
            return Err("the response is too short for the requested keys");
        }
        let state = &mut self.clients[client];
        if self.spec.kind == LoadKind::V2Cas {
            // The node comes before the previous node.
            state.version =
                parse_number_after(body, b"\"modifiedIndex\":").ok_or("the response has no index")?;
            return Ok(state.operations);
        }
        if matches!(self.spec.kind, LoadKind::Cas | LoadKind::Fill) {
            let message = grpc::strip_length_prefix(body).ok_or("the response is not one gRPC message")?;
            let knew = std::mem::replace(&mut state.knows_version, true);
            if pb::varint_field(message, 2) != u64::from(true) {
                state.version = parse_key_version(message);
                // The key may exist from an earlier run, so the first call only reads its version.
                return if knew { Err("the transaction's comparison was false") } else { Ok(0) };
            }
        }
        state.version += 1;
        Ok(state.operations)
    }

    fn format_key(&mut self, letter: u8, mut number: u64) {
        self.key.clear();
        self.key.resize(self.spec.key_bytes, b'0');
        self.key[0] = letter;
        for digit in self.key.iter_mut().skip(1).rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
    }

    /// The first key and the end of a random page.
    fn random_page_range(&mut self) -> (Vec<u8>, Vec<u8>) {
        let count = self.spec.keys_per_page();
        let at = self.rng.next_below(self.spec.keys - count + 1);
        self.format_key(b'k', at);
        let first = self.key.clone();
        // The key after the last one may not fit into the digits.
        self.format_key(b'k', at + count - 1);
        (first, [&self.key[..], b"\0"].concat())
    }

    fn host(&self) -> &str {
        self.spec.endpoints.first().map_or("localhost", String::as_str)
    }

    fn random_value(&mut self) -> &[u8] {
        let at = self.rng.next_below(POOL_BYTES as u64) as usize;
        &self.pool[at..at + self.spec.value_bytes]
    }

    fn encode_put(&mut self, number: u64, out: &mut Vec<u8>) {
        self.format_key(b'k', number);
        pb::put_bytes_field(out, 1, &self.key);
        pb::put_bytes_field(out, 2, self.random_value());
    }

    fn encode_cas(&mut self, client: usize, out: &mut Vec<u8>) {
        let version = self.clients[client].version;
        self.format_key(b'c', client as u64);
        let mut part = std::mem::take(&mut self.part);
        part.clear();
        // Result EQUAL and target VERSION are both zero, so they are omitted.
        pb::put_bytes_field(&mut part, 3, &self.key);
        pb::put_varint_field(&mut part, 4, version);
        pb::put_bytes_field(out, 1, &part);
        part.clear();
        pb::put_bytes_field(&mut part, 1, &self.key);
        let get = part.clone();
        pb::put_bytes_field(&mut part, 2, self.random_value());
        append_txn_op(out, 2, 2, &part);
        append_txn_op(out, 3, 1, &get);
        self.part = part;
    }

    fn encode_json_request(&mut self, number: u64, out: &mut Vec<u8>) {
        self.format_key(b'k', number);
        self.text.clear();
        self.text.push_str("{\"key\":\"");
        BASE64.encode_string(&self.key, &mut self.text);
        let path = if self.spec.kind == LoadKind::JsonPut {
            self.text.push_str("\",\"value\":\"");
            let at = self.rng.next_below(POOL_BYTES as u64) as usize;
            let letters = &self.pool[at..at + self.spec.value_bytes / 3 * 4];
            // The pool uses the URL-safe alphabet, which the JSON API does not have to support.
            self.text.extend(letters.iter().map(|&letter| match letter {
                b'-' => '+',
                b'_' => '/',
                other => char::from(other),
            }));
            self.text.push_str(["", "AA==", "AAA="][self.spec.value_bytes % 3]);
            "put"
        } else {
            "range"
        };
        self.text.push_str("\"}");
        let head = format_args!("POST /v3/kv/{path} HTTP/1.1\r\nHost: {}\r\n", self.host()).to_string();
        out.extend_from_slice(head.as_bytes());
        append_http_body(out, "application/json", self.text.as_bytes());
    }

    fn encode_v2_request(&mut self, number: u64, out: &mut Vec<u8>) {
        self.format_key(b'k', number);
        let key = String::from_utf8_lossy(&self.key);
        if self.spec.kind == LoadKind::V2Get {
            let head = format!("GET /v2/keys/bench/{key} HTTP/1.1\r\nHost: {}\r\n\r\n", self.host());
            out.extend_from_slice(head.as_bytes());
        } else {
            let query = if self.spec.kind == LoadKind::V2PutTtl { "?ttl=600&prevExist=true" } else { "" };
            let line = format!("PUT /v2/keys/bench/{key}{query}");
            self.encode_v2_form(&line, out);
        }
    }

    fn encode_v2_cas(&mut self, client: usize, out: &mut Vec<u8>) {
        let line = match self.clients[client].version {
            0 => format!("PUT /v2/keys/bench-cas/{client}"),
            index => format!("PUT /v2/keys/bench-cas/{client}?prevIndex={index}"),
        };
        self.encode_v2_form(&line, out);
    }

    /// A request with the value in a form.
    fn encode_v2_form(&mut self, line: &str, out: &mut Vec<u8>) {
        out.extend_from_slice(line.as_bytes());
        out.extend_from_slice(b" HTTP/1.1\r\nHost: ");
        out.extend_from_slice(self.host().as_bytes());
        out.extend_from_slice(b"\r\n");
        let mut form = std::mem::take(&mut self.part);
        form.clear();
        form.extend_from_slice(b"value=");
        form.extend_from_slice(self.random_value());
        append_http_body(out, "application/x-www-form-urlencoded", &form);
        self.part = form;
    }
}

/// The number after the first occurrence of `name`.
fn parse_number_after(text: &[u8], name: &[u8]) -> Option<u64> {
    let at = text.windows(name.len()).position(|window| window == name)? + name.len();
    let rest = text.get(at..)?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    str::from_utf8(rest.get(..digits)?).ok()?.parse().ok()
}

/// Appends an operation to a transaction. `branch` is the field number in the request, `kind` that of the operation.
fn append_txn_op(out: &mut Vec<u8>, branch: u32, kind: u32, request: &[u8]) {
    let mut len = Vec::with_capacity(8);
    pb::put_varint(&mut len, request.len() as u64);
    pb::put_varint(out, (u64::from(branch) << 3) | 2);
    pb::put_varint(out, (1 + len.len() + request.len()) as u64);
    pb::put_bytes_field(out, kind, request);
}

/// The version in the response to a transaction that only read one key; zero if it does not exist.
fn parse_key_version(response: &[u8]) -> u64 {
    let range = pb::length_delimited_fields(response, 3)
        .next()
        .and_then(|operation| pb::length_delimited_fields(operation, 1).next());
    let pair = range.and_then(|range| pb::length_delimited_fields(range, 2).next());
    pair.map_or(0, |pair| pb::varint_field(pair, 4))
}

fn append_http_body(out: &mut Vec<u8>, kind: &str, body: &[u8]) {
    let mut head = String::with_capacity(80);
    // Writing to a String cannot fail.
    let _ = write!(head, "Content-Type: {kind}\r\nContent-Length: {}\r\n\r\n", body.len());
    out.extend_from_slice(head.as_bytes());
    out.extend_from_slice(body);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::protobuf::{length_delimited_fields, varint_field};

    fn new_workload(kind: LoadKind, keys: u64) -> Workload {
        let endpoints = vec!["127.0.0.1:1".to_owned()];
        Workload::new(WorkloadSpec {
            kind,
            keys,
            key_bytes: 8,
            value_bytes: 256,
            compressible: false,
            clients: 2,
            seed: 1,
            endpoints,
        })
    }

    /// The response to a transaction. If it did not succeed, it has read its key with this `version`.
    fn txn_response(succeeded: bool, version: u64) -> Vec<u8> {
        let wrap = |field, inner: &[u8]| {
            let mut out = Vec::new();
            pb::put_bytes_field(&mut out, field, inner);
            out
        };
        let mut message = wrap(1, b"");
        if succeeded {
            pb::put_varint_field(&mut message, 2, 1);
        } else {
            let mut pair = wrap(1, b"key");
            pb::put_varint_field(&mut pair, 4, version);
            message.extend_from_slice(&wrap(3, &wrap(1, &wrap(2, &pair))));
        }
        let mut body = grpc::message_prefix(message.len() as u32).to_vec();
        body.extend_from_slice(&message);
        body
    }

    #[test]
    fn fill_writes_every_key_once_and_ends() {
        let mut fill = new_workload(LoadKind::Fill, 300);
        let (mut out, mut keys, mut sizes) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            let operations = fill.encode_next_request(0, &mut out);
            if operations == 0 {
                break;
            }
            sizes.push(operations);
            for operation in length_delimited_fields(&out, 2) {
                let put = length_delimited_fields(operation, 2).next().expect("a put");
                let [key, value] =
                    [1, 2].map(|field| length_delimited_fields(put, field).next().expect("both are there"));
                assert_eq!((key.len(), value.len()), (8, 256));
                keys.push(key.to_vec());
            }
        }
        assert_eq!(sizes, [128, 128, 44]);
        assert_eq!((keys.len(), &keys[299][..]), (300, &b"k0000299"[..]));
        keys.dedup();
        assert_eq!(keys.len(), 300);
    }

    #[test]
    fn page_request_covers_500_existing_keys() {
        let (mut page, mut out) = (new_workload(LoadKind::Page, 501), Vec::new());
        let mut bounds = std::collections::BTreeSet::new();
        for _ in 0..50 {
            page.encode_next_request(0, &mut out);
            bounds.insert(
                [1, 2]
                    .map(|field| length_delimited_fields(&out, field).next().expect("a bound").to_vec())
                    .concat(),
            );
        }
        assert_eq!(Vec::from_iter(bounds), [b"k0000000k0000499\0", b"k0000001k0000500\0"]);
        assert!(page.check_response(0, b"", 499 * 264).is_err());
    }

    #[test]
    fn cas_reads_version_once_then_tracks_it() {
        let mut cas = new_workload(LoadKind::Cas, 1);
        let compared = |cas: &mut Workload| {
            let mut out = Vec::new();
            cas.encode_next_request(1, &mut out);
            let compare = length_delimited_fields(&out, 1).next().expect("one comparison").to_vec();
            assert_eq!(length_delimited_fields(&compare, 3).next(), Some(&b"c0000001"[..]));
            varint_field(&compare, 4)
        };
        assert_eq!(compared(&mut cas), 0);
        assert_eq!(cas.check_response(1, &txn_response(false, 7), 0), Ok(0), "left over from an earlier run");
        assert_eq!(compared(&mut cas), 7);
        assert_eq!(cas.check_response(1, &txn_response(true, 0), 0), Ok(1));
        assert_eq!(compared(&mut cas), 8);
        assert!(
            cas.check_response(1, &txn_response(false, 10), 0).is_err(),
            "a concurrent write is not detected"
        );
        assert_eq!(compared(&mut cas), 10);
    }

    #[test]
    fn v2_cas_tracks_modified_index() {
        let mut cas = new_workload(LoadKind::V2Cas, 1);
        let line = |cas: &mut Workload| {
            let mut out = Vec::new();
            cas.encode_next_request(1, &mut out);
            String::from_utf8_lossy(&out).lines().next().unwrap_or_default().to_owned()
        };
        assert_eq!(line(&mut cas), "PUT /v2/keys/bench-cas/1 HTTP/1.1");
        let body = br#"{"node":{"modifiedIndex":17,"createdIndex":4},"prevNode":{"modifiedIndex":9}}"#;
        assert_eq!(cas.check_response(1, body, body.len()), Ok(1));
        assert_eq!(line(&mut cas), "PUT /v2/keys/bench-cas/1?prevIndex=17 HTTP/1.1");
        assert!(cas.check_response(1, b"{}", 2).is_err());
    }

    #[test]
    fn get_response_without_key_is_an_error() {
        let mut get = new_workload(LoadKind::Get, 10);
        get.encode_next_request(0, &mut Vec::new());
        assert!(get.check_response(0, b"", 40).is_err());
        assert_eq!(get.check_response(0, b"", 264), Ok(1));
    }

    #[test]
    fn json_put_has_correct_length_and_value_size() {
        let mut out = Vec::new();
        new_workload(LoadKind::JsonPut, 10).encode_next_request(0, &mut out);
        let text = String::from_utf8(out).expect("text");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head");
        assert!(head.contains(&format!("Content-Length: {}", body.len())));
        let json: serde_json::Value = serde_json::from_str(body).expect("json");
        let value = BASE64.decode(json["value"].as_str().expect("a string")).expect("canonical base64");
        assert_eq!(value.len(), 256);
    }
}
