//! A rolling hash of everything that was applied, which shows whether members have the same state.
//!
//! It is chained over every entry (index, term, bytes), the outcomes, and for every changed v3 key the version that was
//! replaced. So members that applied the same entries to the same state have the same fingerprint at the same index.
//! Each step is a bijection of the previous value: members that once differed also differ at every later index.
//!
//! Rows that were only read for a response are omitted, since only one member reads them.
//!
//! INVARIANT: the same history has the same fingerprint in every version of this program.

use std::collections::VecDeque;
use std::sync::Arc;

use command::{CommandError, Effect, Outcome, V2BridgeWriteResult};
use mvcc::Change;
use parking_lot::Mutex;
use types::v2auth::{ChangeResult, V2AuthError};
use types::{
    Alarm, AuthOpError, AuthOutcome, Index, LeaseId, MemberId, MemberRecord, MembershipError, OpReply,
    TxnReply, v2,
};

use crate::Entry;

/// The number of fingerprints that are kept in memory for comparison.
pub const FINGERPRINTS_MAX: usize = 65_536;

/// The fingerprint at an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// The initial value of a new cluster, from the ids of its initial members.
    pub(crate) fn from_members(members: &[MemberRecord]) -> Self {
        let mut ids: Vec<MemberId> = members.iter().map(|member| member.id).collect();
        ids.sort_unstable();
        let mut digest = FingerprintHasher(0);
        for id in ids {
            digest.add_number(id.0);
        }
        Self(digest.0)
    }

    /// A value that differs for each term.
    #[must_use]
    pub(crate) fn chain_term(self, term: types::Term) -> Self {
        let mut digest = FingerprintHasher(self.0);
        digest.add_number(term.0);
        Self(digest.0)
    }

    /// The value after the data was given to a new cluster with these members, skipping `bump_revision` revisions.
    #[must_use]
    pub(crate) fn chain_restore(self, members: &[MemberRecord], bump_revision: Option<u64>) -> Self {
        let mut digest = FingerprintHasher(self.0);
        digest.add_number(Self::from_members(members).0);
        digest.add_number(bump_revision.unwrap_or(0));
        Self(digest.0)
    }

    /// Begins the value after one more entry. All its outcomes must follow, and then its changes of v3 keys.
    pub(crate) fn begin_entry(self, entry: &Entry) -> FingerprintHasher {
        let mut digest = FingerprintHasher(self.0);
        digest.add_number(entry.index.0);
        digest.add_number(entry.term.0);
        digest.add_bytes(&entry.data);
        digest
    }
}

/// The latest fingerprints, for comparing members. The thread that applies entries writes them.
#[derive(Debug, Default)]
pub struct Fingerprints {
    // The last index, and the fingerprints up to it without a gap.
    ring: Mutex<(Index, VecDeque<Fingerprint>)>,
}

impl Fingerprints {
    /// The fingerprint at `index`; `None` if it is no longer kept, or not applied yet.
    pub fn at(&self, index: Index) -> Option<Fingerprint> {
        let ring = self.ring.lock();
        let back = usize::try_from(ring.0.0.checked_sub(index.0)?).ok()?;
        let at = ring.1.len().checked_sub(1)?.checked_sub(back)?;
        ring.1.get(at).copied()
    }

    /// The newest fingerprint, with its index.
    pub fn newest(&self) -> Option<(Index, Fingerprint)> {
        let ring = self.ring.lock();
        ring.1.back().map(|newest| (ring.0, *newest))
    }

    /// Deletes all fingerprints, and starts at `index`.
    pub(crate) fn reset(&self, index: Index, fingerprint: Fingerprint) {
        *self.ring.lock() = (index, VecDeque::from([fingerprint]));
    }

    /// Adds the fingerprints of the entries up to `last`.
    pub(crate) fn extend(&self, last: Index, fingerprints: &[Fingerprint]) {
        let mut ring = self.ring.lock();
        debug_assert_eq!(ring.0.0 + fingerprints.len() as u64, last.0, "no gaps");
        ring.0 = last;
        ring.1.extend(fingerprints);
        let excess = ring.1.len().saturating_sub(FINGERPRINTS_MAX);
        ring.1.drain(..excess);
    }
}

pub(crate) struct FingerprintHasher(u64);

impl FingerprintHasher {
    pub(crate) fn add_change(&mut self, change: &Change) {
        self.add_number(change.prev_revision().0);
        self.add_number(change.version());
    }

    pub(crate) fn finish(self) -> Fingerprint {
        Fingerprint(self.0)
    }

    /// For a given number, this is a bijection of the chain; for a given chain, it is one of the number.
    fn add_number(&mut self, number: u64) {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        const OFFSET: u64 = 0xd1b5_4a32_d192_ed03;
        let mut mixed = (self.0 ^ number).wrapping_add(OFFSET).wrapping_mul(ODD);
        mixed ^= mixed >> 32;
        mixed = mixed.wrapping_mul(ODD);
        self.0 = mixed ^ (mixed >> 29);
    }

    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        self.add_number((bytes.len() as u64) << 32 | u64::from(crc32c::crc32c(bytes)));
    }

    /// The record that the outcome reports must follow: see [`crate::Records`].
    pub(crate) fn add_outcome(&mut self, outcome: &Outcome) {
        self.add_number(outcome.revision.0);
        match &outcome.result {
            Ok(effect) => self.add_effect(effect),
            Err(refused) => self.add_number(0x100 + error_code(*refused)),
        }
    }

    fn add_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Put(_) => self.add_number(1),
            Effect::DeleteRange(reply) => {
                self.add_number(2);
                self.add_number(reply.deleted);
            }
            Effect::Txn(reply) => {
                self.add_number(3);
                self.add_txn_reply(reply);
            }
            Effect::Compact => self.add_number(4),
            Effect::V2(result) => {
                self.add_number(5);
                self.add_v2_result(result);
            }
            Effect::Bridged(V2BridgeWriteResult { prefix, result, granted, ended }) => {
                self.add_number(12);
                self.add_bytes(prefix);
                match result {
                    Ok(event) => self.add_v2_event(event),
                    Err(refusal) => self.add_v2_error(refusal),
                }
                if let Some(granted) = granted {
                    self.add_lease(granted.id, granted.born, granted.ttl);
                    self.add_number(granted.deadline.0 as u64);
                }
                for (id, born) in ended {
                    self.add_lease(*id, *born, 0);
                }
            }
            Effect::SetMember => self.add_number(6),
            Effect::Members(_) => self.add_number(7),
            Effect::Alarms(alarms) => {
                self.add_number(8);
                for alarm in alarms {
                    self.add_alarm(*alarm);
                }
            }
            Effect::Granted { id, ttl, born } => {
                self.add_number(9);
                self.add_lease(*id, *born, *ttl);
            }
            Effect::Revoked(leases) => {
                self.add_number(10);
                for (id, born) in leases {
                    self.add_lease(*id, *born, 0);
                }
            }
            Effect::Checkpointed(leases) => {
                self.add_number(11);
                for lease in leases {
                    self.add_lease(lease.id, lease.born, lease.remaining);
                }
            }
            Effect::Auth(done) => {
                self.add_number(21);
                self.add_auth_outcome(done);
            }
            Effect::V2Auth(result) => {
                self.add_number(20);
                self.add_v2_auth_result(result);
            }
        }
    }

    // The depth is limited, because that of transactions is.
    fn add_txn_reply(&mut self, reply: &TxnReply) {
        self.add_number((reply.responses.len() as u64) << 1 | u64::from(reply.succeeded));
        for response in &reply.responses {
            self.add_number(response.revision.0);
            match &response.reply {
                OpReply::Range(_) | OpReply::Put(_) => {}
                OpReply::Delete(reply) => self.add_number(reply.deleted),
                OpReply::Txn(reply) => self.add_txn_reply(reply),
            }
        }
    }

    fn add_v2_result(&mut self, result: &Result<Vec<Arc<v2::Event>>, v2::V2Error>) {
        match result {
            Ok(events) => {
                self.add_number(events.len() as u64);
                for event in events {
                    self.add_v2_event(event);
                }
            }
            Err(refusal) => self.add_v2_error(refusal),
        }
    }

    fn add_auth_outcome(&mut self, done: &AuthOutcome) {
        match done {
            AuthOutcome::Changed => self.add_number(1),
            AuthOutcome::Ended { user } => {
                self.add_number(2);
                self.add_bytes(user.as_bytes());
            }
            AuthOutcome::Disabled => self.add_number(3),
            AuthOutcome::LoggedOut { token } => {
                self.add_number(5);
                self.add_bytes(token.as_bytes());
            }
            AuthOutcome::Token { user, token, .. } => {
                self.add_number(4);
                self.add_bytes(user.as_bytes());
                self.add_bytes(token.as_bytes());
            }
        }
    }

    fn add_v2_auth_result(&mut self, result: &Result<ChangeResult, V2AuthError>) {
        match result {
            Ok(ChangeResult::User { user, created }) => {
                self.add_number(1 + u64::from(*created));
                self.add_bytes(user.name.as_bytes());
            }
            Ok(ChangeResult::Role(role)) => {
                self.add_number(3);
                self.add_bytes(role.name.as_bytes());
            }
            Ok(ChangeResult::Done) => self.add_number(4),
            Err(refusal) => {
                self.add_number(0x100);
                self.add_bytes(refusal.to_string().as_bytes());
            }
        }
    }

    fn add_v2_event(&mut self, event: &v2::Event) {
        self.add_number(event.index);
        self.add_bytes(event.action.as_str().as_bytes());
        self.add_v2_node(&event.node);
        event.prev_node.iter().for_each(|node| self.add_v2_node(node));
    }

    fn add_v2_error(&mut self, refusal: &v2::V2Error) {
        self.add_number(0x100 + u64::from(refusal.code));
        self.add_number(refusal.index);
    }

    // The remaining time is omitted, because it follows from the expiration time.
    fn add_v2_node(&mut self, node: &v2::Node) {
        self.add_bytes(node.key.as_bytes());
        self.add_bytes(node.value.as_deref().unwrap_or_default());
        self.add_number(u64::from(node.dir));
        self.add_number(node.expiration.map_or(0, |time| time.0 as u64));
        self.add_number(node.modified_index);
        self.add_number(node.created_index);
    }

    // Names are omitted: initial members found by DNS know each other by other names until the real ones are published.
    pub(crate) fn add_member(&mut self, member: &MemberRecord) {
        self.add_number(member.id.0);
        self.add_number(u64::from(member.learner));
        member.peer_urls.iter().for_each(|url| self.add_bytes(url.as_bytes()));
    }

    fn add_lease(&mut self, id: LeaseId, born: Index, seconds: i64) {
        self.add_number(id.0 as u64);
        self.add_number(born.0);
        self.add_number(seconds as u64);
    }

    fn add_alarm(&mut self, alarm: Alarm) {
        self.add_number(alarm.member.0);
        self.add_bytes(alarm.kind.to_string().as_bytes());
    }
}

fn error_code(refused: CommandError) -> u64 {
    match refused {
        CommandError::KeyNotFound => 1,
        CommandError::LeaseNotFound => 2,
        CommandError::Compacted => 3,
        CommandError::FutureRevision => 4,
        CommandError::NoSpace => 5,
        CommandError::LeaseExists => 6,
        CommandError::LeaseTtlTooLarge => 7,
        CommandError::TooManyLeases => 8,
        CommandError::Member(why) => match why {
            MembershipError::Exists => 16,
            MembershipError::Removed => 17,
            MembershipError::UrlExists => 18,
            MembershipError::NotFound => 19,
            MembershipError::NotLearner => 20,
            MembershipError::TooManyLearners => 21,
            MembershipError::LastVoter => 22,
        },
        CommandError::Auth(why) => match why {
            AuthOpError::RootUserMissing => 32,
            AuthOpError::RootRoleMissing => 33,
            AuthOpError::UserExists => 34,
            AuthOpError::UserEmpty => 35,
            AuthOpError::UserNotFound => 36,
            AuthOpError::RoleExists => 37,
            AuthOpError::RoleNotFound => 38,
            AuthOpError::RoleEmpty => 39,
            AuthOpError::RoleNotGranted => 40,
            AuthOpError::PermissionNotGranted => 41,
            AuthOpError::InvalidManagement => 42,
            AuthOpError::NotEnabled => 43,
            AuthOpError::Failed => 44,
            AuthOpError::OldRevision => 45,
            AuthOpError::Denied => 46,
            AuthOpError::TooMany => 47,
        },
    }
}

#[cfg(test)]
mod tests {
    use types::{PutReply, Revision, Term};

    use super::*;

    impl Fingerprint {
        fn chain_entry(self, entry: &Entry, outcomes: &[Outcome]) -> Self {
            let mut digest = self.begin_entry(entry);
            for outcome in outcomes {
                digest.add_outcome(outcome);
            }
            digest.finish()
        }
    }

    fn put_outcome(revision: u64) -> Outcome {
        let result = Ok(Effect::Put(PutReply::default()));
        Outcome { revision: Revision(revision), result, lacks_rows: false }
    }

    fn log_entry(index: u64, term: u64, data: &'static [u8]) -> Entry {
        Entry { index: Index(index), term: Term(term), data: data.into(), awaited: Vec::new() }
    }

    #[test]
    fn fingerprint_divergence_persists() {
        let start = Fingerprint(7);
        let good = start.chain_entry(&log_entry(9, 2, b"data"), &[put_outcome(4)]);
        let refused = Outcome { result: Err(CommandError::Compacted), ..put_outcome(4) };
        let others = [
            Fingerprint(8).chain_entry(&log_entry(9, 2, b"data"), &[put_outcome(4)]),
            start.chain_entry(&log_entry(10, 2, b"data"), &[put_outcome(4)]),
            start.chain_entry(&log_entry(9, 3, b"data"), &[put_outcome(4)]),
            start.chain_entry(&log_entry(9, 2, b"dat\0"), &[put_outcome(4)]),
            start.chain_entry(&log_entry(9, 2, b"data"), &[put_outcome(5)]),
            start.chain_entry(&log_entry(9, 2, b"data"), &[]),
            start.chain_entry(&log_entry(9, 2, b"data"), &[refused]),
        ];
        for other in others {
            assert_ne!(good, other);
            let mut chains = (good, other);
            for index in 10..1000 {
                let next =
                    |chain: Fingerprint| chain.chain_entry(&log_entry(index, 2, b""), &[put_outcome(index)]);
                chains = (next(chains.0), next(chains.1));
                assert_ne!(chains.0, chains.1, "equal again at {index}");
            }
        }
    }

    /// It is stored in files, and compared between versions.
    #[test]
    fn fingerprints_match_golden_values() {
        let member = |id| MemberRecord {
            id: MemberId(id),
            name: String::new(),
            peer_urls: vec![],
            client_urls: vec![],
            learner: false,
        };
        let start = Fingerprint::from_members(&[member(3), member(1)]);
        assert_eq!(start, Fingerprint::from_members(&[member(1), member(3)]));
        let next = start.chain_entry(&log_entry(2, 2, b"abc"), &[put_outcome(2)]);
        assert_eq!((start.0, next.0), (GOLDEN_START, GOLDEN_NEXT));
    }

    const GOLDEN_START: u64 = 0xec0f_017c_53c4_d77b;
    const GOLDEN_NEXT: u64 = 0x819e_cd00_067e_bd1b;

    #[test]
    fn ring_keeps_the_newest_fingerprints() {
        let fingerprints = Fingerprints::default();
        assert_eq!((fingerprints.newest(), fingerprints.at(Index(0))), (None, None));
        fingerprints.reset(Index(10), Fingerprint(10));
        let more: Vec<Fingerprint> = (11..=20).map(Fingerprint).collect();
        fingerprints.extend(Index(20), &more);
        let at = |index| fingerprints.at(Index(index)).map(|fingerprint| fingerprint.0);
        assert_eq!([at(9), at(10), at(15), at(20), at(21)], [None, Some(10), Some(15), Some(20), None]);
        let many: Vec<Fingerprint> = (21..=20 + FINGERPRINTS_MAX as u64).map(Fingerprint).collect();
        fingerprints.extend(Index(20 + FINGERPRINTS_MAX as u64), &many);
        let at = |index| fingerprints.at(Index(index)).map(|fingerprint| fingerprint.0);
        assert_eq!([at(20), at(21)], [None, Some(21)]);
        fingerprints.reset(Index(99), Fingerprint(1));
        assert_eq!(fingerprints.newest(), Some((Index(99), Fingerprint(1))));
        assert_eq!(fingerprints.at(Index(98)), None);
    }
}
