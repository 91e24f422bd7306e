//! Decides about the parts of a request that etcd would ignore, such as a misspelled field. They are refused, because the
//! request would do something else than it says. With `--lenient-requests` they are ignored, and logged once.
//!
//! The protocols find such parts, and pass each to [`Strictness::refuse`], unless [`clients`] lists it.
//!
//! INVARIANT: a request without such a part never gets here, so it takes no lock and allocates nothing.
//! INVARIANT: a text contains no key or value of the request. It has the name of a field or of an enum value only in the form of [`quoted`].

pub(crate) mod clients;
pub(crate) mod nearest;

use std::collections::HashSet;
use std::hash::{BuildHasher as _, Hash};

use api::Code;
use parking_lot::Mutex;
use tracing::warn;

use crate::status::RpcError;

/// The maximum number of different parts that are logged.
const LOGGED_PARTS_MAX: usize = 1000;
/// Longer names are cut in messages, and are near to no valid name.
const NAME_BYTES_MAX: usize = 48;

/// The error for a part of a request that would have no effect.
#[derive(Debug, PartialEq, Eq)]
pub struct IgnoredPartError(pub(crate) String);

impl From<IgnoredPartError> for RpcError {
    fn from(error: IgnoredPartError) -> Self {
        Self::new(Code::InvalidArgument, error.0)
    }
}

/// Refuses or logs the parts of requests that would have no effect.
#[derive(Debug, Default)]
pub struct Strictness {
    is_lenient: bool,
    /// The hashes of the parts that were logged.
    logged: Mutex<HashSet<u64>>,
}

impl Strictness {
    /// `is_lenient` is the value of `--lenient-requests`.
    pub fn new(is_lenient: bool) -> Self {
        Self { is_lenient, ..Self::default() }
    }

    /// Fails, unless the member is lenient. `part` tells it from other parts, and `problem` says what to correct.
    #[cold]
    pub(crate) fn refuse(
        &self,
        part: impl Hash,
        problem: impl FnOnce() -> String,
    ) -> Result<(), IgnoredPartError> {
        if !self.is_lenient {
            let advice = "if you cannot change the client, start the server with --lenient-requests";
            return Err(IgnoredPartError(format!("{}; {advice}", problem())));
        }
        if let Some(count) = self.remember(part) {
            let client = admission::Request::current().map(|request| request.client().to_string());
            warn!(client, problem = problem(), "without --lenient-requests, this request would be refused");
            if count == LOGGED_PARTS_MAX {
                warn!(
                    "no further requests that need --lenient-requests are logged until the member restarts"
                );
            }
        }
        Ok(())
    }

    /// The number of logged parts, if this one must be logged now.
    fn remember(&self, part: impl Hash) -> Option<usize> {
        let mut logged = self.logged.lock();
        let hash = logged.hasher().hash_one(part);
        (logged.len() < LOGGED_PARTS_MAX && logged.insert(hash)).then(|| logged.len())
    }

    /// Checks the query of a route that has no parameters.
    pub(crate) fn check_no_query(&self, query: Option<&str>) -> Result<(), IgnoredPartError> {
        for pair in query.unwrap_or_default().split_terminator('&').filter(|pair| !pair.is_empty()) {
            // Text without a value may be a token.
            let named = pair.split_once('=').filter(|(_, value)| value.bytes().any(|byte| byte != b'='));
            let name = named.map_or("...", |(name, _)| name);
            if !clients::is_sent(|part| matches!(part, clients::Part::Query(known) if *known == name)) {
                self.refuse(("query", cut(name.as_bytes())), || {
                    format!(
                        "kvorum: this route would ignore the parameter {} in its URL; send fields in the JSON body",
                        quoted(name.as_bytes())
                    )
                })?;
            }
        }
        Ok(())
    }
}

/// As much of a name as a message shows.
pub(crate) fn cut(name: &[u8]) -> &[u8] {
    name.get(..NAME_BYTES_MAX).unwrap_or(name)
}

/// A client's name for a message: short, in quotes, and in printable ASCII, which also reveals letters that only look right.
pub(crate) fn quoted(name: &[u8]) -> String {
    format!("'{}{}'", cut(name).escape_ascii(), if name.len() > NAME_BYTES_MAX { "..." } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lenient_member_describes_each_part_once_up_to_a_limit() {
        let (strictness, mut described) = (Strictness::new(true), 0);
        for part in (0..2 * LOGGED_PARTS_MAX).flat_map(|part| [part, part, 0]) {
            let is_new = part < LOGGED_PARTS_MAX && part == described;
            assert_eq!(strictness.remember(part).is_some(), is_new, "{part}");
            described += usize::from(is_new);
            assert_eq!(strictness.refuse(part, || unreachable!("it is not logged again")), Ok(()));
        }
        assert_eq!(strictness.logged.lock().len(), LOGGED_PARTS_MAX);
    }

    #[test]
    fn quoted_name_is_short_and_printable() {
        assert_eq!(quoted("k\u{435}y\n\x1b'".as_bytes()), r"'k\xd0\xb5y\n\x1b\''");
        assert_eq!(quoted(&vec![b'a'; 1 << 20]), format!("'{}...'", "a".repeat(NAME_BYTES_MAX)));
    }
}
