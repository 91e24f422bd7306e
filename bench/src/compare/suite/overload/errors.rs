//! Counts failed calls, and keeps the text of the first.

use std::error::Error as _;

use tonic::Status;

/// The failures of one kind of client.
#[derive(Default)]
pub(super) struct ErrorCount {
    pub(super) count: u64,
    pub(super) first: Option<String>,
}

impl ErrorCount {
    pub(super) fn record(&mut self, error: &anyhow::Error) {
        self.count += 1;
        self.first.get_or_insert_with(|| match error.downcast_ref::<Status>() {
            Some(status) if status.source().is_some() => {
                format!("{}: {}", status.message(), error.root_cause())
            }
            Some(status) => format!("{} (code {})", status.message(), i32::from(status.code())),
            None => format!("{error:#}"),
        });
    }
}
