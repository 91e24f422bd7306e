//! Prints the result of each check when it is known, and the verdict at the end. Progress goes to stderr.

use std::io::{self, Write};
use std::process::ExitCode;

const NOT_READY: u8 = 1;
/// The exit status of a rehearsal that could not check everything.
pub const INCOMPLETE: u8 = 2;

/// What no rehearsal can check.
const NOT_CHECKED_TEXT: &str = "Not checked: v2 data and etcd's log, which are not in a snapshot; leases and users, which are \
    converted but\nnot in etcd's hash; and the other machines: rehearse on each of them.\n";

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckOutcome {
    /// It found nothing against the swap.
    Passed,
    /// It does not affect the verdict.
    Warning,
    /// The check could not be made.
    Unchecked,
    /// The swap would not work.
    Failed,
}

/// The results so far.
#[derive(Debug, Default)]
pub struct CheckReport {
    checks: Vec<(CheckOutcome, &'static str)>,
}

impl CheckReport {
    /// Prints the result of a check, and counts it for the verdict.
    pub fn add(&mut self, outcome: CheckOutcome, check: &'static str, text: &str) {
        let word = match outcome {
            CheckOutcome::Passed => "ok",
            CheckOutcome::Warning => "warning",
            CheckOutcome::Unchecked => "UNCHECKED",
            CheckOutcome::Failed => "FAILED",
        };
        // Names and errors come from other machines, and must not control the terminal.
        let text = text.replace(char::is_control, " ");
        write_ignoring_errors(&mut io::stdout(), &format!("{word:<10}{check:<13}{text}\n"));
        if !self.checks.contains(&(outcome, check)) {
            self.checks.push((outcome, check));
        }
    }

    /// Prints `details`, if the rehearsal has reached its end, and the verdict.
    pub fn finish(self, details: Option<&str>) -> ExitCode {
        let list = |wanted| {
            let checks = self.checks.iter().filter(|(outcome, _)| *outcome == wanted);
            checks.map(|(_, check)| *check).collect::<Vec<_>>().join(", ")
        };
        let (failed, unchecked) = (list(CheckOutcome::Failed), list(CheckOutcome::Unchecked));
        let (status, verdict) = match (failed.as_str(), unchecked.as_str()) {
            ("", "") => (0, "READY. This member can be swapped.".to_owned()),
            ("", _) => (
                INCOMPLETE,
                format!("INCOMPLETE. Nothing has failed, but these could not be checked: {unchecked}."),
            ),
            (_, "") => (NOT_READY, format!("NOT READY. These have failed: {failed}.")),
            _ => (
                NOT_READY,
                format!("NOT READY. These have failed: {failed}. These could not be checked: {unchecked}."),
            ),
        };
        let details = details.map_or_default(|details| format!("\n{details}\n{NOT_CHECKED_TEXT}"));
        write_ignoring_errors(&mut io::stdout(), &format!("{details}\nVerdict: {verdict}\n"));
        ExitCode::from(status)
    }
}

pub(crate) fn print_progress(text: &str) {
    write_ignoring_errors(&mut io::stderr(), &format!("...       {text}\n"));
}

/// A closed pipe does not end the rehearsal, which must still clean up.
fn write_ignoring_errors(to: &mut impl Write, text: &str) {
    drop(to.write_all(text.as_bytes()).and_then(|()| to.flush()));
}

/// A size for people.
pub(crate) fn format_size(bytes: u64) -> String {
    let (unit, shift) = match bytes.checked_ilog2() {
        Some(30..) => ("GiB", 30),
        Some(20..) => ("MiB", 20),
        _ => ("KiB", 10),
    };
    format!("{:.1} {unit}", bytes as f64 / f64::from(1_u32 << shift))
}
