//! Builds a cycle from a seed: its API, its user, its requests, and what runs beside them.
//!
//! INVARIANT: a round leaves the keys, values, leases, users and roles as they were, once its short TTLs have ended.

use std::fmt;

use tests::json::base64;

use super::draft::Draft;
use super::request::Request;
use super::{administration, v2, v3};

/// The first value of `$round`. All have the same length, so that requests do not grow.
pub(super) const FIRST_ROUND: u64 = 100_000_000;
pub(super) const MEMORY_LIMIT_MIB: u64 = 128;
/// The allocator returns freed memory at once, as in a small container.
pub(super) const ENVIRONMENT: [(&str, &str); 1] = [("MIMALLOC_PURGE_DELAY", "0")];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Api {
    V2,
    Bridged,
    V3,
}

pub(super) struct Cycle {
    api: Api,
    /// Who sends the requests, if authentication is enabled.
    pub(super) user: Option<&'static str>,
    /// The length of `$value`.
    pub(super) value_bytes: usize,
    /// One round.
    pub(super) requests: Vec<Request>,
    /// Streams that stay open, and are read.
    pub(super) watches: Vec<Request>,
    /// The number of rounds between two compactions.
    pub(super) compaction_interval: Option<u64>,
    /// Whether the member is also killed before the flush, so that it replays the rounds from its WAL.
    pub(super) is_replayed: bool,
}

impl Cycle {
    pub(super) fn generate(seed: u64) -> Self {
        let mut draft = Draft::new(seed);
        let api = [Api::V2, Api::Bridged, Api::V3][(seed % 3) as usize];
        let has_watches = draft.one_in(2);
        let mut watches = Vec::new();
        if api != Api::V3 {
            v2::generate(&mut draft, has_watches);
            watches.extend(has_watches.then(v2::stream));
        }
        if api == Api::V3 || api == Api::Bridged && draft.one_in(3) {
            v3::generate(&mut draft, has_watches);
        }
        if api != Api::V2 && has_watches {
            watches.push(v3::stream(&mut draft));
        }
        let user = draft.pick(&[None, None, Some("root"), Some(administration::USER)]);
        if draft.one_in(4) {
            match api {
                Api::V2 | Api::Bridged => administration::generate_v2(&mut draft, user),
                Api::V3 => administration::generate_v3(&mut draft, user),
            }
        }
        Self {
            api,
            user,
            value_bytes: draft.pick(&[1, 16, 100, 600]),
            watches,
            compaction_interval: draft.pick(&[None, None, Some(2), Some(25)]).filter(|_| api != Api::V2),
            is_replayed: draft.one_in(4),
            requests: draft.requests,
        }
    }

    /// The member's flags. The limit gives it smaller caches than `--database-memory` accepts.
    pub(super) fn flags(&self) -> Vec<String> {
        let mut flags = vec![format!("--memory-limit={MEMORY_LIMIT_MIB}MiB"), "--bcrypt-cost=4".to_owned()];
        flags.extend((self.api == Api::Bridged).then(|| "--v2-bridge-prefix=/".to_owned()));
        flags
    }

    /// Creates the data and the users that stay.
    pub(super) fn setup(&self) -> Vec<Request> {
        let mut requests = v3::setup();
        requests.push(v2::setup());
        if self.user.is_some() {
            requests.extend(administration::enable_authentication());
        }
        requests
    }

    /// Sets the variables with the tokens of v3, which a restart ends.
    pub(super) fn login(&self) -> Vec<Request> {
        let Some(user) = self.user else { return Vec::new() };
        let login = |name, variable| administration::authenticate(name).capturing("token", variable);
        vec![login("root", "rootToken"), login(user, "userToken")]
    }

    /// The variables with the credentials of v2.
    pub(super) fn credentials(&self) -> Vec<(String, String)> {
        let Some(user) = self.user else { return Vec::new() };
        let basic = |name| format!("Basic {}", base64(&format!("{name}:{}", administration::PASSWORD)));
        vec![("rootBasic".to_owned(), basic("root")), ("userBasic".to_owned(), basic(user))]
    }
}

impl fmt::Display for Cycle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let api = match self.api {
            Api::V2 => "v2",
            Api::Bridged => "bridged",
            Api::V3 => "v3",
        };
        let parts = [
            Some(format!("{} {api} requests, values of {} B", self.requests.len(), self.value_bytes)),
            self.user.map(|user| format!("as {user}")),
            (!self.watches.is_empty()).then(|| "watched".to_owned()),
            self.compaction_interval.map(|rounds| format!("compacted every {rounds} rounds")),
            self.is_replayed.then(|| "replayed".to_owned()),
        ];
        formatter.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}
