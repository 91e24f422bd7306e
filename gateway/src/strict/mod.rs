//! Decides about the parts of a request that etcd would ignore, such as a misspelled field.
//!
//! A part is refused only if the request might do something else without it than its sender meant. Any other part is ignored.
//! The protocols find such parts, decide by rules such as those of [`vocabulary`], and pass each to [`Strictness::refuse`] or to
//! [`Strictness::ignore`]. With `--lenient-requests`, nothing is refused. The operator sees all three cases in the [`report`].
//!
//! INVARIANT: a request without such a part never gets here, so it takes no lock and allocates nothing.
//! INVARIANT: a text contains no key or value of the request. It has the name of a field or of an enum value only in the form of [`quoted`].

pub(crate) mod clients;
pub(crate) mod nearest;
mod report;
pub(crate) mod vocabulary;

use std::hash::Hash;

use api::Code;
use telemetry::Registry;

pub(crate) use self::report::PartKind;
use self::report::{Outcome, PartReport};
use self::vocabulary::{LOOKUPS_MAX, Subject};
use crate::status::RpcError;

/// Longer names are cut in messages, and are near to no valid name.
const NAME_BYTES_MAX: usize = 48;

/// The error for a part of a request that would have no effect.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct IgnoredPartError(pub(crate) String);

impl From<IgnoredPartError> for RpcError {
    fn from(error: IgnoredPartError) -> Self {
        Self::new(Code::InvalidArgument, error.0)
    }
}

/// Refuses or ignores the parts of requests that would have no effect, and reports them with the client of the current request.
pub(crate) struct Strictness {
    is_lenient: bool,
    report: PartReport,
}

impl Strictness {
    /// `is_lenient` is the value of `--lenient-requests`.
    pub(crate) fn new(is_lenient: bool, registry: &Registry) -> Self {
        Self { is_lenient, report: PartReport::new(registry) }
    }

    /// Fails, unless the member is lenient. `part` tells it from other parts of its kind, and `problem` says what to correct.
    #[cold]
    pub(crate) fn refuse(
        &self,
        kind: PartKind,
        part: impl Hash,
        problem: impl FnOnce() -> String,
    ) -> Result<(), IgnoredPartError> {
        if self.is_lenient {
            self.report.record(Outcome::Lenient, kind, part, problem);
            return Ok(());
        }
        let problem = problem();
        self.report.record(Outcome::Refused, kind, part, || problem.clone());
        let advice = "if you cannot change the client, start the server with --lenient-requests";
        Err(IgnoredPartError(format!("{problem}; {advice}")))
    }

    /// Reports a part that is no reason to refuse its request. `description` names it for the operator.
    #[cold]
    pub(crate) fn ignore(&self, kind: PartKind, part: impl Hash, description: impl FnOnce() -> String) {
        self.report.record(Outcome::Ignored, kind, part, description);
    }

    /// Checks the query of a route that has no parameters. `is_field` tells whether a name resembles a field of its body.
    pub(crate) fn check_no_query(
        &self,
        query: Option<&str>,
        subject: Subject,
        is_field: impl Fn(&[u8]) -> bool,
    ) -> Result<(), IgnoredPartError> {
        let mut is_first = true;
        for (index, pair) in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).enumerate()
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let is_sent =
                clients::is_sent(|part| matches!(part, clients::Part::Query(known) if *known == name));
            let name = name.as_bytes();
            if !is_sent && (index >= LOOKUPS_MAX || is_field(name) || subject.has_name_like(name)) {
                self.refuse(PartKind::Parameter, cut(name), || {
                    format!(
                        "kvorum: this route would ignore the parameter {} in its URL; send fields in the JSON body",
                        quoted(name)
                    )
                })?;
            } else if std::mem::take(&mut is_first) {
                self.ignore_parameter(name, value.as_bytes());
            }
        }
        Ok(())
    }

    /// Like [`Self::ignore`], for a parameter of a URL or a form.
    pub(crate) fn ignore_parameter(&self, name: &[u8], value: &[u8]) {
        let name = if is_named_parameter(name, value) { name } else { b"..." };
        self.ignore(PartKind::Parameter, cut(name), || format!("the parameter {}", quoted(name)));
    }
}

/// Whether a pair looks like a parameter. Other text may be a value or a token, which must stay out of the log.
pub(crate) fn is_named_parameter(name: &[u8], value: &[u8]) -> bool {
    let is_word = name.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.'));
    // Base64 ends in `=`.
    is_word && !name.is_empty() && value.iter().any(|byte| *byte != b'=')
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
    fn quoted_name_is_short_and_printable() {
        assert_eq!(quoted("k\u{435}y\n\x1b'".as_bytes()), r"'k\xd0\xb5y\n\x1b\''");
        assert_eq!(quoted(&vec![b'a'; 1 << 20]), format!("'{}...'", "a".repeat(NAME_BYTES_MAX)));
    }
}
