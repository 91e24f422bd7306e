//! What a seed chooses: the member, and the groups of equal clients with their sizes.
//!
//! INVARIANT: the size of a step depends only on the seed, so that two programs can be compared.

use std::cell::Cell;
use std::fmt;

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

pub(super) const STEPS: usize = 8;
pub(super) const EVENTS_PER_STEP: usize = 3;
pub(super) const HISTORY_EVENTS: usize = 64;
pub(super) const HISTORY_EVENT_BYTES: usize = 6000;
const GROWTH_PER_STEP: f64 = 1.5;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Api {
    V2,
    Json,
    Grpc,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Idle,
    IdleAfterRead,
    IdleAfterWrite,
    PartialHead,
    PartialBody,
    /// A v2 wait, which is sent again after each event.
    Wait,
    /// In v2, a wait with `stream=true`.
    Watch,
    ResumingWatch,
    KeepAlive,
    Lock,
    Read,
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Store {
    Empty,
    FullOfV2,
    FullOfV3,
}

#[derive(Clone, Copy)]
pub(super) struct Group {
    pub(super) kind: Kind,
    pub(super) api: Api,
    pub(super) is_http2: bool,
    /// Whether its clients stop reading.
    pub(super) stalls: bool,
    /// The concurrent calls of a connection.
    pub(super) calls: usize,
    /// The watches of a call.
    pub(super) watches: usize,
    /// The size of a value, or of a partial head.
    pub(super) bytes: usize,
    connections_max: usize,
}

/// What fills the memory instead of a crowd.
#[derive(Clone, Copy, Debug)]
pub(super) enum SingleCause {
    /// A v3 list whose values have this percentage of the limit.
    List {
        api: Api,
        percent: usize,
    },
    Neighbour,
}

pub(super) struct Mix {
    pub(super) single_cause: Option<SingleCause>,
    pub(super) limit: usize,
    pub(super) store: Store,
    /// The writes that have filled the store. A program gets no more than its control, so that both have the same data.
    pub(super) fill_writes: Cell<usize>,
    pub(super) has_tls: bool,
    /// Whether the member is without a quorum when the writes of a step arrive.
    pub(super) loses_quorum: bool,
    /// The number of source addresses, each of which has a fair share.
    pub(super) addresses: usize,
    pub(super) event_bytes: usize,
    pub(super) groups: Vec<Group>,
}

fn pick<T: Copy>(rng: &mut Xoshiro256PlusPlus, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

impl Mix {
    pub(super) fn generate(seed: u64) -> Self {
        let rng = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut kinds = vec![Kind::Idle, Kind::IdleAfterRead, Kind::IdleAfterWrite, Kind::PartialHead];
        kinds.extend([Kind::PartialBody, Kind::Wait, Kind::Watch, Kind::KeepAlive, Kind::Lock]);
        kinds.extend([Kind::Watch, Kind::ResumingWatch, Kind::Read, Kind::Write].repeat(2));
        kinds.shuffle(rng);
        kinds.truncate(pick(rng, &[1, 1, 1, 2, 2, 2, 4, usize::MAX]));
        let mut mix = Self {
            single_cause: None,
            limit: pick(rng, &[128 << 20, 256 << 20]),
            store: pick(rng, &[Store::Empty, Store::Empty, Store::FullOfV2, Store::FullOfV3]),
            fill_writes: Cell::new(usize::MAX),
            has_tls: rng.random_ratio(1, 3),
            loses_quorum: rng.random_ratio(1, 2) && kinds.contains(&Kind::Write),
            addresses: pick(rng, &[1, 8, 200]),
            event_bytes: pick(rng, &[100, 1000, 30_000]),
            groups: Vec::new(),
        };
        mix.groups = kinds.iter().map(|kind| mix.generate_group(rng, *kind, kinds.len())).collect();
        let list =
            SingleCause::List { api: pick(rng, &[Api::Grpc, Api::Json]), percent: rng.random_range(60..100) };
        match seed % 10 {
            3 => mix.with_single_cause(list),
            7 => mix.with_single_cause(SingleCause::Neighbour),
            _ => mix,
        }
    }

    /// Its clients are idle watchers, which hold more than the smallest pool.
    fn with_single_cause(self, cause: SingleCause) -> Self {
        let (kind, api, bytes) = (Kind::Watch, Api::Grpc, 100);
        let groups = vec![Group {
            kind,
            api,
            is_http2: true,
            stalls: false,
            calls: 1,
            watches: 1,
            bytes,
            connections_max: 700,
        }];
        Self {
            single_cause: Some(cause),
            store: Store::Empty,
            loses_quorum: false,
            event_bytes: bytes,
            groups,
            ..self
        }
    }

    fn generate_group(&self, rng: &mut Xoshiro256PlusPlus, kind: Kind, groups: usize) -> Group {
        let api = match kind {
            Kind::Wait | Kind::PartialHead => Api::V2,
            Kind::ResumingWatch | Kind::Lock => pick(rng, &[Api::Json, Api::Grpc]),
            Kind::KeepAlive => pick(rng, &[Api::Json, Api::Grpc, Api::Grpc]),
            Kind::Watch => pick(rng, &[Api::V2, Api::Json, Api::Grpc, Api::Grpc]),
            _ => pick(rng, &[Api::V2, Api::Json, Api::Grpc]),
        };
        let is_http2 =
            api == Api::Grpc || (!matches!(kind, Kind::Wait | Kind::PartialHead) && rng.random_ratio(1, 5));
        let stalls = matches!(kind, Kind::Watch | Kind::ResumingWatch | Kind::Read) && rng.random_ratio(1, 3);
        let watches = if kind == Kind::Watch && api != Api::V2 { pick(rng, &[1, 1, 10, 500]) } else { 1 };
        let bytes = match kind {
            Kind::Idle | Kind::KeepAlive | Kind::Lock => 1,
            Kind::Wait | Kind::Watch | Kind::ResumingWatch => self.event_bytes,
            Kind::PartialHead => pick(rng, &[1000, 30_000, 100_000]),
            Kind::Read | Kind::Write => pick(rng, &[100, 3000, 30_000, 60_000, 200_000, 1_000_000]),
            _ => pick(rng, &[30_000, 60_000, 200_000, 1_000_000]),
        };
        let mut group = Group { kind, api, is_http2, stalls, calls: 1, watches, bytes, connections_max: 0 };
        // The last step has one call for this many bytes of the limit. That bounds the traffic, and so the time.
        let bytes_per_call = match kind {
            Kind::ResumingWatch => HISTORY_EVENTS * HISTORY_EVENT_BYTES / 4 + bytes,
            Kind::Watch | Kind::Wait => (2 * bytes * group.active_watches()).max(watches * 500).max(4000),
            Kind::Write | Kind::IdleAfterWrite | Kind::Lock => bytes.max(12_000),
            _ => (bytes / 2).max(4000),
        };
        let calls_max = (self.limit / bytes_per_call / groups.isqrt()).max(1);
        if is_http2 && !matches!(kind, Kind::Idle | Kind::IdleAfterRead | Kind::IdleAfterWrite) {
            group.calls = pick(rng, &[1, 10, 100, 1000]).min(calls_max.div_ceil(40));
        }
        group.connections_max = (calls_max / group.calls).min(self.limit / 26_000 / groups);
        group
    }
}

impl Group {
    /// The number of its connections in a step, counted from 1.
    pub(super) fn connections(&self, step: usize) -> usize {
        (self.connections_max as f64 / GROWTH_PER_STEP.powi((STEPS - step) as i32)).ceil() as usize
    }

    /// The number of a call's watches that get events.
    pub(super) fn active_watches(&self) -> usize {
        self.watches.min(3)
    }

    pub(super) fn is_watcher(&self) -> bool {
        matches!(self.kind, Kind::Wait | Kind::Watch | Kind::ResumingWatch)
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stalled = if self.stalls { "stalled " } else { "" };
        write!(f, "{stalled}{:?} {:?}/h{}", self.kind, self.api, 1 + u8::from(self.is_http2))
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tls = if self.has_tls { ", TLS" } else { "" };
        let quorum = if self.loses_quorum { ", loses its quorum" } else { "" };
        write!(f, "{} MiB, {:?}{tls}{quorum}, {} addresses", self.limit >> 20, self.store, self.addresses)?;
        self.single_cause.iter().try_for_each(|cause| write!(f, "; {cause:?}"))?;
        for group in &self.groups {
            write!(f, "; {group} up to {} connections", group.connections_max)?;
            let factors = [(group.calls, "calls"), (group.watches, "watches"), (group.bytes, "bytes")];
            for (count, unit) in factors.into_iter().filter(|(count, _)| *count > 1) {
                write!(f, " x {count} {unit}")?;
            }
        }
        Ok(())
    }
}
