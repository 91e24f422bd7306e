//! Divides a batch of operations that exceeds the limits of a member.

use std::ops::Range;

use client::ClientError;

/// The parts of a batch that are still to be sent, the next one last. A member with lower limits gets smaller parts.
pub(crate) struct Parts(pub(crate) Vec<Range<usize>>);

impl Parts {
    pub(crate) fn of<T>(batch: &[T]) -> Self {
        Self(Some(0..batch.len()).into_iter().filter(|all| !all.is_empty()).collect())
    }

    pub(crate) fn split(&mut self, part: Range<usize>) {
        let middle = part.start.midpoint(part.end);
        self.0.extend([middle..part.end, part.start..middle]);
    }
}

/// Whether a request or its response has exceeded a limit. Nothing was written then.
pub(crate) fn is_too_large(error: &ClientError) -> bool {
    let ClientError::Refused(status) = error else { return false };
    ["too many operations", "too large", "larger than max"]
        .iter()
        .any(|words| status.message().contains(words))
}
