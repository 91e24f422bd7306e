//! Random tokens. Each member keeps their hashes in memory with their users, for as long as they are used.
//!
//! A member that applies a login late gives its token only the rest of the first TTL. That rests on the wall clocks of two members,
//! and the token may be in use elsewhere. So it then stays for a while as *unconfirmed*: it is not valid, but worth asking the peers.
//!
//! INVARIANT: there are at most [`TOKENS_MAX`] tokens; if there are more, the ones that expire first are removed.

mod listing;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use types::Identity;

pub use listing::{MergeError, TokenCursor};

/// Characters of a token before the index of the log entry that issued it, as in etcd.
pub const PREFIX_CHARS: usize = 16;

/// The maximum number of tokens in memory. A client whose token was removed requests a new one.
pub const TOKENS_MAX: usize = 262_144;

type TokenHash = [u8; 32];

/// The tokens in memory.
pub struct SimpleTokens {
    ttl: Duration,
    table: Mutex<TokenTable>,
}

#[derive(Default)]
struct TokenTable {
    tokens: BTreeMap<TokenHash, TokenEntry>,
    /// All tokens that have ended up to this auth revision are removed. Without one, nothing is listed or merged.
    auth_revision: Option<u64>,
    /// How often this member's clients have used a token.
    uses: u64,
    /// No token is unconfirmed from then on.
    unconfirmed_until: Option<Instant>,
}

struct TokenEntry {
    user: Box<str>,
    /// The auth revision at which the token was issued.
    revision: u64,
    expires: Instant,
    /// If this is after `expires`, the token is unconfirmed in between.
    kept_until: Instant,
    /// [`TokenTable::uses`] after its last use at this member.
    last_use: u64,
}

impl SimpleTokens {
    /// `ttl` is how long a token is valid after each use.
    pub fn new(ttl: Duration) -> Self {
        Self { ttl, table: Mutex::default() }
    }

    /// How long a token is valid after each use, in seconds.
    pub fn ttl_s(&self) -> i64 {
        i64::try_from(self.ttl.as_secs()).unwrap_or(i64::MAX / 2)
    }

    /// Adds a token that was just issued to `owner`.
    #[allow(clippy::needless_pass_by_value, reason = "a released signature")]
    pub fn insert(&self, token: String, owner: Identity, now: Instant) {
        self.insert_with_age(&token, owner, Duration::ZERO, now);
    }

    /// Adds a token that was issued `age` ago. It is valid for the rest of its TTL, and then unconfirmed until one TTL from now.
    pub fn insert_with_age(&self, token: &str, owner: Identity, age: Duration, now: Instant) {
        let kept_until = now + self.ttl;
        let entry = TokenEntry {
            user: owner.user.into(),
            revision: owner.revision,
            expires: now + self.ttl.saturating_sub(age),
            kept_until,
            last_use: 0,
        };
        let mut table = self.table.lock();
        if !age.is_zero() {
            table.unconfirmed_until = Some(kept_until);
        }
        table.insert(hash(token), entry, now);
    }

    /// The user and revision of a token. Extends the token's validity.
    pub fn owner_of(&self, token: &str, now: Instant) -> Option<Identity> {
        self.extend_if(token, now, |found| found.expires > now)
    }

    /// Counts as the first use of a token that this member is about to give to its client, even if the token is unconfirmed.
    pub fn record_login(&self, token: &str, now: Instant) {
        self.extend_if(token, now, |_| true);
    }

    fn extend_if(
        &self,
        token: &str,
        now: Instant,
        is_valid: impl FnOnce(&TokenEntry) -> bool,
    ) -> Option<Identity> {
        let hash = hash(token);
        let TokenTable { tokens, uses, .. } = &mut *self.table.lock();
        let found = tokens.get_mut(&hash)?;
        if !is_valid(found) {
            if found.kept_until <= now {
                tokens.remove(&hash);
            }
            return None;
        }
        *uses += 1;
        (found.expires, found.kept_until, found.last_use) = (now + self.ttl, now + self.ttl, *uses);
        Some(Identity { user: String::from(&*found.user), revision: found.revision })
    }

    /// Whether only the peers can tell that this token is still valid.
    pub fn is_unconfirmed(&self, token: &str, now: Instant) -> bool {
        let table = self.table.lock();
        // Each request asks this, so the hash is avoided while logins are applied in time.
        table.unconfirmed_until.is_some_and(|end| end > now)
            && table.tokens.get(&hash(token)).is_some_and(|found| found.is_unconfirmed(now))
    }

    /// Removes a token if it is unconfirmed, and returns whether it was.
    pub fn remove_unconfirmed(&self, token: &str, now: Instant) -> bool {
        let (hash, mut table) = (hash(token), self.table.lock());
        table.tokens.get(&hash).is_some_and(|found| found.is_unconfirmed(now))
            && table.tokens.remove(&hash).is_some()
    }

    /// Frees the memory of expired tokens. This visits all tokens.
    pub fn remove_expired(&self, now: Instant) {
        self.table.lock().tokens.retain(|_, token| token.kept_until > now);
    }

    /// Removes one token. Nothing is listed or merged until [`Self::set_auth_revision`].
    pub fn remove(&self, token: &str) {
        let (hash, mut table) = (hash(token), self.table.lock());
        table.auth_revision = None;
        table.tokens.remove(&hash);
    }

    /// Removes all tokens of these users. Nothing is listed or merged until [`Self::set_auth_revision`].
    pub fn remove_users(&self, users: &BTreeSet<&str>) {
        let mut table = self.table.lock();
        table.auth_revision = None;
        table.tokens.retain(|_, token| !users.contains(&*token.user));
    }

    /// Removes all tokens. Nothing is listed or merged until [`Self::set_auth_revision`].
    pub fn clear(&self) {
        let mut table = self.table.lock();
        table.auth_revision = None;
        table.tokens.clear();
    }

    /// Declares that all tokens which have ended up to this auth revision are removed. It is `None` without authentication.
    pub fn set_auth_revision(&self, revision: Option<u64>) {
        self.table.lock().auth_revision = revision;
    }

    /// See [`Self::set_auth_revision`].
    pub fn auth_revision(&self) -> Option<u64> {
        self.table.lock().auth_revision
    }
}

impl TokenEntry {
    fn is_unconfirmed(&self, now: Instant) -> bool {
        (self.expires..self.kept_until).contains(&now)
    }
}

impl TokenTable {
    /// A token that is already known keeps the later of its times.
    fn insert(&mut self, hash: TokenHash, entry: TokenEntry, now: Instant) {
        if let Some(known) = self.tokens.get_mut(&hash) {
            known.expires = known.expires.max(entry.expires);
            known.kept_until = known.kept_until.max(entry.kept_until);
            return;
        }
        if self.tokens.len() >= TOKENS_MAX {
            self.evict(now);
        }
        self.tokens.insert(hash, entry);
    }

    fn evict(&mut self, now: Instant) {
        self.tokens.retain(|_, token| token.expires > now);
        if self.tokens.len() < TOKENS_MAX {
            return;
        }
        let mut ends: Vec<Instant> = self.tokens.values().map(|token| token.expires).collect();
        let half = ends.len() / 2;
        let median = *ends.select_nth_unstable(half).1;
        self.tokens.retain(|_, token| token.expires > median);
    }
}

fn hash(token: &str) -> TokenHash {
    digest(&SHA256, token.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user_identity(user: &str) -> Identity {
        Identity { user: user.to_owned(), revision: 7 }
    }

    #[test]
    fn token_ttl_is_renewed_by_each_use() {
        let (tokens, began) = (SimpleTokens::new(Duration::from_secs(10)), Instant::now());
        let after = |seconds| began + Duration::from_secs(seconds);
        let owner = |token, now| tokens.owner_of(token, now);
        tokens.insert("a.1".into(), user_identity("alice"), began);
        tokens.insert("b.2".into(), user_identity("bob"), began);
        assert_eq!(owner("a.1", after(9)), Some(user_identity("alice")));
        assert_eq!(owner("a.1", after(18)), Some(user_identity("alice")));
        assert_eq!(owner("b.2", after(10)), None, "it has expired");
        assert_eq!(owner("b.2", after(1)), None, "it was removed");
        assert_eq!(owner("A.1", after(18)), None);
        tokens.insert("a.3".into(), user_identity("alice"), after(18));
        tokens.insert("b.4".into(), user_identity("bob"), after(18));
        tokens.remove_users(&["alice"].into());
        assert_eq!(owner("a.1", after(19)), None);
        assert_eq!(owner("a.3", after(19)), None);
        assert_eq!(owner("b.4", after(19)), Some(user_identity("bob")));
        tokens.clear();
        assert_eq!(owner("b.4", after(19)), None);
    }

    #[test]
    fn late_login_gets_only_the_rest_of_its_ttl() {
        let (tokens, began) = (SimpleTokens::new(Duration::from_secs(10)), Instant::now());
        let after = |seconds| began + Duration::from_secs(seconds);
        for (token, age) in [("used.1", 7), ("unused.2", 7), ("expired.3", 11), ("own.4", 11)] {
            tokens.insert_with_age(token, user_identity("u"), Duration::from_secs(age), began);
        }
        tokens.record_login("own.4", began);
        assert!(tokens.owner_of("used.1", after(2)).is_some());
        tokens.remove_expired(after(3));
        for (token, is_valid) in
            [("used.1", true), ("unused.2", false), ("expired.3", false), ("own.4", true)]
        {
            assert_eq!(tokens.owner_of(token, after(3)).is_some(), is_valid, "{token}");
            assert_eq!(tokens.is_unconfirmed(token, after(3)), !is_valid, "{token}");
        }
        assert!(!tokens.remove_unconfirmed("used.1", after(3)));
        assert_eq!([(); 2].map(|()| tokens.remove_unconfirmed("expired.3", after(3))), [true, false]);
        assert!(!tokens.is_unconfirmed("unused.2", after(10)));
    }

    #[test]
    fn expired_tokens_give_their_memory_back() {
        let (tokens, began) = (SimpleTokens::new(Duration::from_secs(10)), Instant::now());
        (0..1000).for_each(|number| tokens.insert(format!("t.{number}"), user_identity("u"), began));
        assert!(tokens.owner_of("t.7", began + Duration::from_secs(5)).is_some());
        tokens.remove_expired(began + Duration::from_secs(10));
        assert_eq!(tokens.table.lock().tokens.len(), 1);
        assert!(tokens.owner_of("t.7", began + Duration::from_secs(10)).is_some());
    }

    #[test]
    fn full_table_evicts_tokens_that_expire_first() {
        let (tokens, began) = (SimpleTokens::new(Duration::from_secs(1_000_000)), Instant::now());
        for number in 0..=TOKENS_MAX {
            tokens.insert(
                format!("t.{number}"),
                user_identity("u"),
                began + Duration::from_micros(number as u64),
            );
        }
        assert!(tokens.table.lock().tokens.len() <= TOKENS_MAX / 2 + 1);
        assert_eq!(tokens.owner_of("t.0", began), None);
        assert!(tokens.owner_of(&format!("t.{TOKENS_MAX}"), began).is_some());
    }
}
