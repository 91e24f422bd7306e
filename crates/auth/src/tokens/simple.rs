//! Random tokens. Each member keeps them in memory with their users, for as long as they are used.
//!
//! INVARIANT: there are at most [`TOKENS_MAX`] tokens; if there are more, the ones that expire first are removed.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use types::Identity;

/// Characters of a token before the index of the log entry that issued it, as in etcd.
pub const PREFIX_CHARS: usize = 16;

/// The maximum number of tokens in memory. A client whose token was removed requests a new one.
pub const TOKENS_MAX: usize = 262_144;

/// The tokens in memory.
pub struct SimpleTokens {
    ttl: Duration,
    tokens: Mutex<HashMap<Box<str>, TokenEntry>>,
}

struct TokenEntry {
    user: Box<str>,
    /// The auth revision at which the token was issued.
    revision: u64,
    expires: Instant,
}

impl SimpleTokens {
    /// `ttl` is how long a token is valid after each use.
    pub fn new(ttl: Duration) -> Self {
        Self { ttl, tokens: Mutex::default() }
    }

    /// How long a token is valid after each use, in seconds.
    pub fn ttl_s(&self) -> i64 {
        i64::try_from(self.ttl.as_secs()).unwrap_or(i64::MAX / 2)
    }

    /// Adds a token that was issued to `owner`.
    pub fn insert(&self, token: String, owner: Identity, now: Instant) {
        let mut tokens = self.tokens.lock();
        if tokens.len() >= TOKENS_MAX {
            evict_tokens(&mut tokens, now);
        }
        let Identity { user, revision } = owner;
        tokens.insert(token.into(), TokenEntry { user: user.into(), revision, expires: now + self.ttl });
    }

    /// The user and revision of a token. Extends the token's validity.
    pub fn owner_of(&self, token: &str, now: Instant) -> Option<Identity> {
        let mut tokens = self.tokens.lock();
        let found = tokens.get_mut(token)?;
        if found.expires <= now {
            tokens.remove(token);
            return None;
        }
        found.expires = now + self.ttl;
        Some(Identity { user: String::from(&*found.user), revision: found.revision })
    }

    /// Frees the memory of expired tokens. This visits all tokens.
    pub fn remove_expired(&self, now: Instant) {
        let mut tokens = self.tokens.lock();
        tokens.retain(|_, token| token.expires > now);
        let spare = 2 * tokens.len();
        tokens.shrink_to(spare);
    }

    /// Removes all tokens of a user.
    pub fn remove_user(&self, user: &str) {
        self.tokens.lock().retain(|_, token| *token.user != *user);
    }

    /// Removes all tokens.
    pub fn clear(&self) {
        *self.tokens.lock() = HashMap::new();
    }
}

fn evict_tokens(tokens: &mut HashMap<Box<str>, TokenEntry>, now: Instant) {
    tokens.retain(|_, token| token.expires > now);
    if tokens.len() < TOKENS_MAX {
        return;
    }
    let mut ends: Vec<Instant> = tokens.values().map(|token| token.expires).collect();
    let half = ends.len() / 2;
    let (_, median, _) = ends.select_nth_unstable(half);
    let median = *median;
    tokens.retain(|_, token| token.expires > median);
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
        tokens.remove_user("alice");
        assert_eq!(owner("a.1", after(19)), None);
        assert_eq!(owner("a.3", after(19)), None);
        assert_eq!(owner("b.4", after(19)), Some(user_identity("bob")));
        tokens.clear();
        assert_eq!(owner("b.4", after(19)), None);
    }

    #[test]
    fn expired_tokens_give_their_memory_back() {
        let (tokens, began) = (SimpleTokens::new(Duration::from_secs(10)), Instant::now());
        (0..1000).for_each(|number| tokens.insert(format!("t.{number}"), user_identity("u"), began));
        assert!(tokens.owner_of("t.7", began + Duration::from_secs(5)).is_some());
        tokens.remove_expired(began + Duration::from_secs(10));
        assert!(tokens.tokens.lock().capacity() < 10);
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
        assert!(tokens.tokens.lock().len() <= TOKENS_MAX / 2 + 1);
        assert_eq!(tokens.owner_of("t.0", began), None);
        assert!(tokens.owner_of(&format!("t.{TOKENS_MAX}"), began).is_some());
    }
}
