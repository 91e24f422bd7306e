//! Runs the commands of the tutorial and of the recovery procedures, taken from the pages, against three real members.
//!
//! INVARIANT: every command in a code block of the pages below is run by a test, or skipped by one with a reason. A test
//! that ends with `finish("HEADING")` fails if it has left out a command of that section, and each section has such a test.

mod compose;
mod page;
mod recovery;
mod restore;
mod services;
mod shell;
mod site;
mod standby;

use std::time::Duration;

use anyhow::ensure;

const TUTORIAL: &str = "tutorial.md";
const RECOVERY: &str = "operations/failures.md";
const RARE_FAILURES: &str = "reference/recovery.md";

/// The sections whose commands run in the tests of other sections, or in the tests of the Helm chart.
const TESTED_ELSEWHERE: [&str; 3] =
    [site::CHECK, "Read the lost writes", "Force a new cluster in the Helm chart"];

/// The limit of every wait. Only a failing test reaches it.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The tutorial needs no such check, because one test runs it from top to bottom.
#[test]
fn every_recovery_procedure_has_a_test() -> anyhow::Result<()> {
    let tests = [include_str!("compose.rs"), include_str!("recovery.rs"), include_str!("restore.rs")];
    let steps = [page::read_steps(RECOVERY)?, page::read_steps(RARE_FAILURES)?].concat();
    for page::Step { heading, command, .. } in steps {
        let has_test = tests.iter().any(|source| source.contains(&format!(".finish({heading:?})")));
        let is_tested = has_test || TESTED_ELSEWHERE.contains(&heading.as_str());
        ensure!(is_tested, "no test runs `{command}` of {heading:?}");
    }
    Ok(())
}
