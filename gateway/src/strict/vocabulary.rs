//! Tells a name that its sender expects to have an effect from one that a library adds for itself.
//!
//! Whoever writes `ttl` into a put, or `prefix` into a range, has taken that name from another call or from etcdctl. So a name
//! counts as meant if the API or etcdctl uses it for the same subject, or if it consists only of the words of such names.
//!
//! INVARIANT: the cost does not grow with the length of the name.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use prost_reflect::MessageDescriptor;

use super::NAME_BYTES_MAX;
use super::nearest::letters;
use crate::descriptors::POOL;

/// What a call is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// Keys, with their watches, leases and locks.
    Keys,
    /// Users and roles.
    Users,
    /// Members, and their maintenance.
    Members,
    /// A call without parameters. Nothing in its body could select anything.
    Nothing,
}

/// A longer name also counts with one wrong letter.
const SHORT_LETTERS_MAX: usize = 5;

/// A name for keys that begins with one of these words is a condition or a lifetime, however it goes on.
const LEADING_WORDS: [&str; 5] = ["if", "prev", "previous", "ttl", "lease"];
/// So is one that ends with one of these, such as `oldValue` or `expectedIndex`.
const TRAILING_WORDS: [&str; 7] = ["value", "index", "revision", "exist", "exists", "ttl", "lease"];
/// So many names of one request are compared with a vocabulary. Any further one counts as meant.
pub(crate) const LOOKUPS_MAX: usize = 64;

/// The names of one subject.
struct Vocabulary {
    /// Without case and separators.
    names: BTreeSet<String>,
    words: BTreeSet<String>,
}

impl Subject {
    const ALL: [Self; 4] = [Self::Keys, Self::Users, Self::Members, Self::Nothing];

    /// The subject of a message of v3.
    pub(crate) fn of(message: &MessageDescriptor) -> Self {
        if message.fields().len() == 0 {
            return Self::Nothing;
        }
        let is_of = |subject: &Self| subject.files().contains(&message.parent_file().name());
        Self::ALL.into_iter().find(is_of).unwrap_or(Self::Keys)
    }

    /// The files whose requests have its names in v3.
    fn files(self) -> &'static [&'static str] {
        match self {
            Self::Keys => &["kv.proto", "watch.proto", "lease.proto"],
            Self::Users => &["auth.proto", "authpb.proto"],
            Self::Members => &["cluster.proto", "maintenance.proto"],
            Self::Nothing => &[],
        }
    }

    /// Its names in v2, in responses and in etcd's client, and the flags of etcdctl that stand for no field of the same name.
    fn other_names(self) -> &'static str {
        match self {
            Self::Keys => {
                "prevExist prevValue prevIndex dir refresh recursive noValueOnSuccess quorum sorted wait waitIndex stream after \
                 descending hidden prefix from-key rev consistency order sort-by print-value-only range once listen \
                 swap-with-value swap-with-index with-value with-index in-order forever after-index if then else \
                 modifiedIndex createdIndex expiration expire prevNode grantedTTL timeToLive append"
            }
            Self::Users => {
                "enabled roles grant revoke permissions kv read write readwrite path prefix from-key new-user-password detail"
            }
            Self::Members => "learner consistency rev",
            Self::Nothing => "",
        }
    }

    /// Whether `name` resembles one of its names.
    pub(crate) fn has_name_like(self, name: &[u8]) -> bool {
        static VOCABULARIES: LazyLock<[Vocabulary; 4]> = LazyLock::new(|| Subject::ALL.map(Vocabulary::new));
        if name.len() > NAME_BYTES_MAX {
            return false;
        }
        let Vocabulary { names, words } = &VOCABULARIES[self as usize];
        let (asked, asked_words) = (letters(name).collect::<String>(), split_words(name));
        let is_near = |known: &String| {
            known.len() > SHORT_LETTERS_MAX
                && known.len().abs_diff(asked.len()) <= 1
                && strsim::osa_distance(known, &asked) <= 1
        };
        let is_among =
            |word: Option<&String>, list: &[&str]| word.is_some_and(|word| list.contains(&word.as_str()));
        names.contains(&asked)
            || (self == Self::Keys
                && (is_among(asked_words.first(), &LEADING_WORDS)
                    || is_among(asked_words.last(), &TRAILING_WORDS)))
            || (!asked_words.is_empty() && asked_words.iter().all(|word| words.contains(word)))
            || names.iter().any(is_near)
    }
}

impl Vocabulary {
    fn new(subject: Subject) -> Self {
        /// The messages that occur in requests, apart from the requests themselves.
        const PARTS: [&str; 4] = ["RequestOp", "Compare", "Permission", "UserAddOptions"];
        let requests = POOL.all_messages().filter(|message| {
            (message.name().ends_with("Request") || PARTS.contains(&message.name()))
                && subject.files().contains(&message.parent_file().name())
        });
        // Commands of every subject have these flags.
        let mut all: Vec<String> = subject
            .other_names()
            .split_whitespace()
            .chain(["cluster", "dry-run"])
            .map(str::to_owned)
            .collect();
        for message in requests {
            all.extend(message.fields().map(|field| field.name().to_owned()));
        }
        // Every call is a request, so `request_id` says nothing about this one.
        let words = all.iter().flat_map(|name| split_words(name.as_bytes())).filter(|word| word != "request");
        Self {
            words: words.chain(["is".to_owned()]).collect(),
            names: all.iter().map(|name| letters(name.as_bytes()).collect()).collect(),
        }
    }
}

/// The words of `lease_id`, `lease-id` or `leaseID`, in lower case.
fn split_words(name: &[u8]) -> Vec<String> {
    let parts = name.split(|byte| matches!(byte, b'_' | b'-' | b' '));
    let words = parts
        .flat_map(|part| part.chunk_by(|one, next| !(one.is_ascii_lowercase() && next.is_ascii_uppercase())));
    words.map(|word| letters(word).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_other_calls_and_of_etcdctl_count_and_those_of_libraries_do_not() {
        for (subject, meant, own) in [
            (
                Subject::Keys,
                "ttl prefix prefx rev from_key fromkey lease_id leaseID withPrefix end prevExists recursive modRevision \
                 modifiedIndex expires prevVal ttl_seconds if_not_exists isPrefix dry_run previousValue previous_state oldValue \
                 expectedIndex mustExist key_ttl time_to_live append",
                "retry_auth php-etcd-client filler request_id trace_id api_key session timeout comment consistent _ name client_version",
            ),
            (
                Subject::Users,
                "roles password prefix permType type no-password",
                "retry_auth lease client_name",
            ),
            (Subject::Members, "learner isLearner peer-urls cluster", "name clientURLs"),
            (Subject::Nothing, "cluster", "name password key"),
        ] {
            for (names, expected) in [(meant, true), (own, false)] {
                for name in names.split(' ') {
                    assert_eq!(subject.has_name_like(name.as_bytes()), expected, "{name} in {subject:?}");
                }
            }
        }
    }
}
