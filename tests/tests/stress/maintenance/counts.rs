//! Compares what an application has reported with what the cluster has stored.

use std::collections::HashSet;

use super::application::Application;
use super::operator::Operator;

pub(super) const WATCHES: [&str; 2] = ["quiet", "busy"];

/// The value of the last event for each watch. A watch that does not deliver it is lost.
pub(super) const LAST_VALUE: &str = "last";

/// What must not happen to an application.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Violations {
    lost_logins: usize,
    lost_leases: usize,
    lost_locks: usize,
    lost_watches: usize,
    missed_events: usize,
    /// Events that were repeated, were out of order, or belong to no write.
    extra_events: usize,
    lost_writes: usize,
    repeated_writes: usize,
}

impl Violations {
    pub(super) fn count(application: &Application, operator: &Operator) -> anyhow::Result<Self> {
        let executed = |name: &str| operator.executed_writes(application.api, &application.key(name));
        let mut violations = Self {
            lost_logins: application.reported("login-lost").len(),
            lost_leases: executed("lease")?.is_empty().into(),
            lost_locks: executed("lock")?.is_empty().into(),
            ..Self::default()
        };
        violations.count_writes(&executed("busy")?, &application.reported("written"));
        for watch in WATCHES {
            violations.count_events(&executed(watch)?, &application.reported(watch));
        }
        Ok(violations)
    }

    fn count_writes(&mut self, executed: &[String], acknowledged: &[String]) {
        let distinct: HashSet<_> = executed.iter().collect();
        self.repeated_writes += executed.len() - distinct.len();
        self.lost_writes += acknowledged.iter().filter(|value| !distinct.contains(value)).count();
    }

    /// The events after the end of a lost watch do not count as missed.
    fn count_events(&mut self, mut executed: &[String], delivered: &[String]) {
        for value in delivered {
            if let Some(skipped) = executed.iter().position(|expected| expected == value) {
                self.missed_events += skipped;
                executed = &executed[skipped + 1..];
            } else {
                self.extra_events += 1;
            }
        }
        self.lost_watches += usize::from(!executed.is_empty());
    }
}

#[test]
fn wrong_events_and_writes_are_counted() {
    let values = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
    let mut found = Violations::default();
    found.count_writes(&values("123"), &values("13"));
    found.count_events(&values("123"), &values("123"));
    assert_eq!(found, Violations::default());
    found.count_writes(&values("1113"), &values("123"));
    assert_eq!((found.repeated_writes, found.lost_writes), (2, 1));
    found.count_events(&values("12345"), &values("144"));
    assert_eq!((found.missed_events, found.extra_events, found.lost_watches), (2, 1, 1));
}
