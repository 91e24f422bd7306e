//! Lists the hashes of simple tokens for another member, and merges such lists. docs/FORMATS.md has the encoding.
//!
//! A member reads a peer's table in passes, each of one or more pages. The first pass has all tokens, and so has the first one
//! after a restart of the peer. Any other has those that the peer's own clients have used since the pass before began.
//!
//! INVARIANT: a page is merged only at the auth revision at which it was listed, so no token returns that has ended.
//! INVARIANT: merging never makes a token's last use seem later than it was, so members cannot keep it alive among themselves.

use std::ops::Bound;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf as _, BufMut as _};

use super::{SimpleTokens, TokenEntry, TokenHash};

/// A page ends after it has visited this many tokens, because requests wait for the table meanwhile,
const PAGE_TOKENS_MAX: usize = 2048;
/// or when it has this many bytes.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// A moment in the life of a peer's table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct TablePosition {
    process: u64,
    uses: u64,
}

/// How far a member has read the table of one peer.
#[derive(Clone, Debug, Default)]
pub struct TokenCursor {
    /// When the last complete pass began.
    since: TablePosition,
    /// When the current pass began, and the last hash that it has visited.
    pass: Option<(TablePosition, TokenHash)>,
}

impl TokenCursor {
    /// The query string that asks for the next page.
    pub fn query(&self) -> String {
        let after = self.pass.map_or_default(|(_, after)| URL_SAFE_NO_PAD.encode(after));
        format!("process={}&uses={}&after={after}", self.since.process, self.since.uses)
    }

    /// Whether the current pass has further pages.
    pub fn has_more(&self) -> bool {
        self.pass.is_some()
    }
}

/// Why a page was not merged. The cursor stays where it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeError {
    /// One of the two members has not applied a change of users or roles yet.
    OtherRevision,
    /// The bytes are not a page.
    Malformed,
}

impl SimpleTokens {
    /// The page for a [`TokenCursor::query`]; `None` if that is not valid. `process` must differ after each start, and not be 0.
    pub fn list(&self, process: u64, query: &str, now: Instant) -> Option<Vec<u8>> {
        let (since, after) = parse_query(query)?;
        let table = self.table.lock();
        let position = TablePosition { process, uses: table.uses };
        let (mut entries, mut last) = (Vec::new(), None);
        if table.auth_revision.is_some() && position != since {
            for (visited, (hash, token)) in (1..).zip(table.tokens.range((after, Bound::Unbounded))) {
                if token.expires > now && (since.process != process || token.last_use > since.uses) {
                    let idle = self.ttl.saturating_sub(token.expires - now);
                    entries.put_slice(hash);
                    entries.put_u64(token.revision);
                    entries.put_u64(idle.as_nanos().div_ceil(1_000_000) as u64);
                    entries.put_u32(token.user.len() as u32);
                    entries.put_slice(token.user.as_bytes());
                }
                if visited == PAGE_TOKENS_MAX || entries.len() >= PAGE_BYTES_MAX {
                    last = Some(*hash);
                    break;
                }
            }
        }
        let mut page = [table.auth_revision.unwrap_or(0), process, table.uses].map(u64::to_be_bytes).concat();
        page.put_u8(last.is_some().into());
        page.put_slice(&last.unwrap_or_default());
        page.put_slice(&entries);
        Some(page)
    }

    /// Adds the tokens of a page that was requested at the time `asked`, and advances the cursor.
    pub fn merge(&self, cursor: &mut TokenCursor, page: &[u8], asked: Instant) -> Result<(), MergeError> {
        let page = TokenPage::decode(page, self.ttl, asked).ok_or(MergeError::Malformed)?;
        let mut table = self.table.lock();
        if table.auth_revision != Some(page.auth_revision) {
            return Err(MergeError::OtherRevision);
        }
        for (hash, token) in page.tokens {
            table.insert(hash, token, asked);
        }
        let began = cursor.pass.map_or(page.position, |(began, _)| began);
        cursor.pass = page.last.map(|last| (began, last));
        if cursor.pass.is_none() {
            cursor.since = began;
        }
        Ok(())
    }
}

fn parse_query(query: &str) -> Option<(TablePosition, Bound<TokenHash>)> {
    let value = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    let since =
        TablePosition { process: value("process")?.parse().ok()?, uses: value("uses")?.parse().ok()? };
    let after = match value("after")? {
        "" => Bound::Unbounded,
        hash => Bound::Excluded(URL_SAFE_NO_PAD.decode(hash).ok()?.try_into().ok()?),
    };
    Some((since, after))
}

struct TokenPage {
    auth_revision: u64,
    position: TablePosition,
    /// The next page begins after this hash.
    last: Option<TokenHash>,
    tokens: Vec<(TokenHash, TokenEntry)>,
}

impl TokenPage {
    fn decode(mut bytes: &[u8], ttl: Duration, asked: Instant) -> Option<Self> {
        let take_hash =
            |bytes: &mut &[u8]| TokenHash::try_from(bytes.split_off(..size_of::<TokenHash>())?).ok();
        let auth_revision = bytes.try_get_u64().ok()?;
        let position = TablePosition { process: bytes.try_get_u64().ok()?, uses: bytes.try_get_u64().ok()? };
        let last = (bytes.try_get_u8().ok()? != 0).then_some(take_hash(&mut bytes)?);
        let mut tokens = Vec::new();
        while !bytes.is_empty() {
            let (hash, revision) = (take_hash(&mut bytes)?, bytes.try_get_u64().ok()?);
            let expires = asked + ttl.saturating_sub(Duration::from_millis(bytes.try_get_u64().ok()?));
            let length = bytes.try_get_u32().ok()? as usize;
            let user = std::str::from_utf8(bytes.split_off(..length)?).ok()?.into();
            tokens.push((hash, TokenEntry { user, revision, expires, kept_until: expires, last_use: 0 }));
        }
        Some(Self { auth_revision, position, last, tokens })
    }
}

#[cfg(test)]
mod tests {
    use types::Identity;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const EMPTY_PAGE_BYTES: usize = 57;

    fn alice() -> Identity {
        Identity { user: "alice".to_owned(), revision: 7 }
    }

    fn tables<const COUNT: usize>() -> ([SimpleTokens; COUNT], Instant) {
        let tables = [(); COUNT].map(|()| SimpleTokens::new(10 * SECOND));
        for table in &tables {
            table.set_auth_revision(Some(7));
        }
        (tables, Instant::now())
    }

    /// Runs one pass, and returns the sizes of its pages.
    fn fetch(from: &SimpleTokens, to: &SimpleTokens, cursor: &mut TokenCursor, now: Instant) -> Vec<usize> {
        let mut sizes = Vec::new();
        while sizes.is_empty() || cursor.has_more() {
            let page = from.list(1, &cursor.query(), now).expect("a valid query");
            to.merge(cursor, &page, now).expect("merged");
            sizes.push(page.len());
        }
        sizes
    }

    fn fetch_all(from: &SimpleTokens, to: &SimpleTokens, now: Instant) {
        fetch(from, to, &mut TokenCursor::default(), now);
    }

    #[test]
    fn first_pass_has_all_tokens_in_small_pages_and_later_ones_only_the_used() {
        let (([one, other], now), mut cursor) = (tables(), TokenCursor::default());
        (0..100_000).for_each(|number| one.insert(format!("t.{number}"), alice(), now));
        assert!(fetch(&one, &other, &mut cursor, now).iter().all(|bytes| *bytes <= PAGE_BYTES_MAX));
        assert_eq!(other.table.lock().tokens.len(), 100_000);
        assert_eq!(fetch(&one, &other, &mut cursor, now), [EMPTY_PAGE_BYTES]);
        assert!(one.owner_of("t.5", now + 8 * SECOND).is_some());
        let sizes = fetch(&one, &other, &mut cursor, now + 9 * SECOND);
        assert_eq!(sizes.iter().filter(|bytes| **bytes > EMPTY_PAGE_BYTES).count(), 1);
        assert_eq!(other.owner_of("t.5", now + 17 * SECOND), Some(alice()));
        assert_eq!(other.owner_of("t.6", now + 17 * SECOND), None);
        let after_restart = one.list(2, &cursor.query(), now).expect("a valid query");
        assert!(after_restart.len() > PAGE_TOKENS_MAX * size_of::<TokenHash>());
    }

    #[test]
    fn fetching_is_not_a_use() {
        let ([one, other], now) = tables();
        one.insert("t.1".into(), alice(), now);
        for second in 0..10 {
            fetch_all(&one, &other, now + second * SECOND);
            fetch_all(&other, &one, now + second * SECOND);
        }
        assert_eq!([one, other].map(|table| table.owner_of("t.1", now + 10 * SECOND)), [None, None]);
    }

    #[test]
    fn page_from_before_the_end_of_a_token_is_refused() {
        for end in [SimpleTokens::clear as fn(&SimpleTokens), |table| table.remove_users(&["alice"].into())] {
            let (([one, other], now), mut cursor) = (tables(), TokenCursor::default());
            one.insert("t.1".into(), alice(), now);
            let page = one.list(1, &cursor.query(), now).expect("a valid query");
            end(&other);
            assert_eq!(other.merge(&mut cursor, &page, now), Err(MergeError::OtherRevision));
            other.set_auth_revision(Some(8));
            assert_eq!(other.merge(&mut cursor, &page, now), Err(MergeError::OtherRevision));
            assert_eq!(other.owner_of("t.1", now), None);
        }
    }

    #[test]
    fn old_token_from_the_log_is_valid_only_after_a_peer_has_listed_it() {
        let ([replayed, running, new], now) = tables();
        for token in ["expired.1", "used.2"] {
            replayed.insert_with_age(token, alice(), 10 * SECOND, now);
            assert!(replayed.owner_of(token, now).is_none());
        }
        replayed.insert_with_age("recent.3", alice(), 9 * SECOND, now);
        running.insert("used.2".into(), alice(), now);
        fetch_all(&running, &replayed, now);
        fetch_all(&replayed, &new, now);
        for table in [replayed, new] {
            let known = ["expired.1", "used.2", "recent.3"].map(|token| table.owner_of(token, now).is_some());
            assert_eq!(known, [false, true, true]);
        }
    }

    #[test]
    fn page_shows_no_token_and_malformed_input_is_refused() {
        let (([one, other], now), mut cursor) = (tables(), TokenCursor::default());
        one.insert("secret.1".into(), alice(), now);
        let page = one.list(1, &cursor.query(), now).expect("a valid query");
        assert!(!String::from_utf8_lossy(&page).contains("secret"));
        for length in (0..page.len()).filter(|length| *length != EMPTY_PAGE_BYTES) {
            assert_eq!(other.merge(&mut cursor, &page[..length], now), Err(MergeError::Malformed));
        }
        for query in ["", "process=x&uses=0&after=", "process=1&uses=0&after=AAAA"] {
            assert_eq!(one.list(1, query, now), None);
        }
    }
}
