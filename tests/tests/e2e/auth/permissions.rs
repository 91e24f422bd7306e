//! The model of a user's permissions, and all possible keys.

use serde_json::{Value, json};

use crate::auth::user_client::base64_json_value;

/// A range as in requests.
#[derive(Clone, Debug)]
pub(crate) struct KeySpan {
    pub(crate) key: String,
    pub(crate) end: String,
}

impl KeySpan {
    pub(crate) fn contains(&self, key: &str) -> bool {
        match self.end.as_str() {
            "" => self.key == key,
            "\0" => self.key.as_str() <= key,
            end => self.key.as_str() <= key && key < end,
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({"key": base64_json_value(&self.key), "range_end": base64_json_value(&self.end)})
    }
}

#[derive(Clone, Debug)]
pub(crate) struct RangePermission {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
    pub(crate) span: KeySpan,
}

/// What the test knows about a user.
#[derive(Clone, Debug, Default)]
pub(crate) struct ModelUser {
    pub(crate) name: String,
    pub(crate) roles: Vec<String>,
    pub(crate) grants: Vec<RangePermission>,
}

/// At least one key from each interval between two range ends that the names above can form.
pub(crate) fn representative_keys() -> Vec<String> {
    let letters = ["a", "b", "c", "d"];
    let mut keys = vec!["\0".to_owned()];
    for first in letters {
        keys.extend([first.to_owned(), format!("{first}\0")]);
        keys.extend(
            letters.iter().flat_map(|second| [format!("{first}{second}"), format!("{first}{second}\0")]),
        );
    }
    keys
}

impl ModelUser {
    pub(crate) fn permits(&self, write: bool, key: &str) -> bool {
        let fits = |grant: &&RangePermission| if write { grant.writes } else { grant.reads };
        self.grants.iter().filter(fits).any(|grant| grant.span.contains(key))
    }

    pub(crate) fn permits_span(&self, write: bool, span: &KeySpan) -> bool {
        let inside =
            representative_keys().into_iter().filter(|key| !span.end.is_empty() && span.contains(key));
        self.permits(write, &span.key) && inside.into_iter().all(|key| self.permits(write, &key))
    }
}
