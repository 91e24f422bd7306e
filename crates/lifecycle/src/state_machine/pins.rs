//! Which key belongs to which member.
//!
//! A member believes only what it has fetched itself from a *recorded URL*, because nobody else can answer there. Recorded are the
//! peer URLs in its member list, and those in the list of a peer that has applied more. The URLs of `--initial-cluster` count too,
//! but give keys only to a member without a leader, because they may belong to members that were removed long ago.
//!
//! A key in such a status is *pinned*. A pin is only a cache: whenever a proof fails, a *lookup* asks all recorded URLs for a while.
//! It does not depend on who has caused it, so other callers can neither multiply it nor delay the lookup of a real member.
//!
//! INVARIANT: nothing that a caller sends chooses a URL or changes a pin.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use transport::PublicKey;
use types::{MemberId, MemberRecord};

use crate::MemberStatus;
use crate::decision::{Answer, Reply};

/// A lookup lasts so long after its last cause, which is longer than a member takes to repeat a refused request.
const LOOKUP_TIME: Duration = Duration::from_secs(5);
/// A member dials its peers less than this before its own port answers with its key.
const URGENT_TIME: Duration = Duration::from_millis(500);
/// A member may go without a proof for so long after its status has come without a key.
const KEYLESS_TIME: Duration = Duration::from_secs(10);
/// After this part of that time, its next request causes a lookup, so that none has to wait for one.
const KEYLESS_REFRESH: Duration = Duration::from_secs(4);
/// With more pins than this, those of former members are forgotten.
const PINS_MAX: usize = 64;

/// Tells whether the owner of a key has signed a request.
pub type Verifier<'a> = &'a dyn Fn(&PublicKey) -> bool;

/// The result of [`super::Running::authenticate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Authentication {
    /// Whether the request comes from the member that it names.
    pub is_accepted: bool,
    /// Whether the caller has to call [`super::Running::look_up`] now.
    pub needs_lookup: bool,
}

/// The result of [`super::Running::look_up`].
#[derive(Debug, Default)]
pub struct Lookup {
    /// The URLs to ask. If there are none, the lookup has ended.
    pub urls: BTreeSet<String>,
    /// Whether a request that was refused may be accepted now.
    pub has_new_keys: bool,
    /// Whether such a request may come from a process that is just taking over its port, so that the next answer should come soon.
    pub is_urgent: bool,
}

#[derive(Default)]
pub(super) struct Pins {
    pub(super) initial_urls: Vec<String>,
    /// When a request has last needed a lookup.
    wanted_at: Option<Instant>,
    /// When one was last refused.
    refused_at: Option<Instant>,
    /// When a request was last refused for which no key is pinned.
    unknown_at: Option<Instant>,
    /// When an announcement has last needed one. The URLs of former members are then asked too.
    pub(super) announced_at: Option<Instant>,
    /// When the status of each member has last come without a key.
    keyless_at: BTreeMap<MemberId, Instant>,
}

impl Pins {
    pub(super) fn authenticate(
        &mut self,
        now: Instant,
        keys: &BTreeMap<MemberId, PublicKey>,
        member: MemberId,
        proof: Option<Verifier<'_>>,
    ) -> Authentication {
        let (is_accepted, needs_lookup) = if let Some(is_signed_by) = proof {
            let is_proven = keys.get(&member).is_some_and(is_signed_by);
            if is_proven {
                self.keyless_at.remove(&member);
            }
            (is_proven, !is_proven)
        } else {
            let at = self.keyless_at.get(&member).copied();
            (is_recent(now, at, KEYLESS_TIME), !is_recent(now, at, KEYLESS_REFRESH))
        };
        if needs_lookup {
            self.wanted_at = Some(now);
        }
        if !is_accepted {
            self.refused_at = Some(now);
        }
        if proof.is_some() && !keys.contains_key(&member) {
            self.unknown_at = Some(now);
        }
        Authentication { is_accepted, needs_lookup }
    }

    /// Whether a caller that may be a member keeps calling, and no lookup has found its key.
    pub(super) fn refuses_unknown_caller(&self, now: Instant) -> bool {
        is_recent(now, self.unknown_at, LOOKUP_TIME)
    }

    /// Pins the keys in the answers. Also returns the answers that may confirm an announcement.
    pub(super) fn look_up<'a>(
        &mut self,
        now: Instant,
        keys: &mut BTreeMap<MemberId, PublicKey>,
        own: &MemberStatus,
        answers: &'a [Answer],
    ) -> (Lookup, Vec<&'a Answer>) {
        // A distant member may take longer than a lookup for its first answer.
        if self.wanted_at.is_some() && answers.iter().any(|answer| matches!(answer.reply, Reply::Pending)) {
            self.wanted_at = Some(now);
        }
        let is_announced = is_recent(now, self.announced_at, LOOKUP_TIME);
        if !is_announced && !is_recent(now, self.wanted_at, LOOKUP_TIME) {
            return Default::default();
        }
        let initial = self.initial_urls.iter().cloned();
        let mut urls = recorded_urls(own, initial.clone().filter(|_| !own.has_leader()), answers);
        let (peers, mut confirming) = (statuses_at(own, &urls, answers), Vec::new());
        if is_announced {
            urls = recorded_urls(own, initial.chain(other_urls(own, own.former_members())), answers);
            confirming = answers_at(own, &urls, answers);
        }
        let is_urgent = is_recent(now, self.refused_at, URGENT_TIME)
            && answers.iter().filter_map(Answer::status).any(|peer| !peer.is_started());
        (Lookup { urls, has_new_keys: self.pin(now, keys, own, peers), is_urgent }, confirming)
    }

    fn pin(
        &mut self,
        now: Instant,
        keys: &mut BTreeMap<MemberId, PublicKey>,
        own: &MemberStatus,
        mut peers: Vec<&MemberStatus>,
    ) -> bool {
        // A process that is still starting has not read its key.
        peers.retain(|peer| peer.is_started() && peer.member != own.member);
        // Another bootstrap has the same ids, and may answer at an address that a member has left. The last one wins.
        peers.sort_by_key(|peer| !own.conflicts_with(peer));
        let fetched: BTreeMap<_, _> = peers.iter().map(|peer| (peer.member, peer.key)).collect();
        self.keyless_at.retain(|_, at| now - *at < KEYLESS_TIME);
        let mut has_changed = false;
        for (member, key) in &fetched {
            has_changed |= if let Some(key) = key {
                self.keyless_at.remove(member);
                keys.insert(*member, *key) != Some(*key)
            } else {
                self.keyless_at.insert(*member, now).is_none()
            };
        }
        if keys.len() > PINS_MAX {
            keys.retain(|id, _| fetched.contains_key(id) || own.member_with_id(*id).is_some());
        }
        has_changed
    }
}

fn is_recent(now: Instant, at: Option<Instant>, time: Duration) -> bool {
    at.is_some_and(|at| now - at < time)
}

/// The peer URLs of those `members` that are not `own`.
pub(super) fn other_urls(own: &MemberStatus, members: &[MemberRecord]) -> impl Iterator<Item = String> {
    members.iter().filter(|member| member.id != own.member).flat_map(|member| member.peer_urls.clone())
}

/// The URLs of the other members, `further` ones, and those that the peers there list if they know more than this member.
fn recorded_urls(
    own: &MemberStatus,
    further: impl Iterator<Item = String>,
    answers: &[Answer],
) -> BTreeSet<String> {
    let mut urls = other_urls(own, &own.members).chain(further).collect();
    let ahead = statuses_at(own, &urls, answers).into_iter().filter(|peer| peer.applied > own.applied);
    urls.extend(ahead.flat_map(|peer| other_urls(own, &peer.members)));
    urls
}

/// The answers of the other processes of this cluster at `urls`.
fn answers_at<'a>(own: &MemberStatus, urls: &BTreeSet<String>, answers: &'a [Answer]) -> Vec<&'a Answer> {
    let is_peer = |peer: &MemberStatus| peer.cluster == own.cluster && peer.process != own.process;
    answers
        .iter()
        .filter(|answer| urls.contains(&answer.url) && answer.status().is_some_and(is_peer))
        .collect()
}

fn statuses_at<'a>(
    own: &MemberStatus,
    urls: &BTreeSet<String>,
    answers: &'a [Answer],
) -> Vec<&'a MemberStatus> {
    answers_at(own, urls, answers).into_iter().filter_map(Answer::status).collect()
}
