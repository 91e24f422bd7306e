//! `doctor`: checks everything that a client can observe and reports problems.
//!
//! INVARIANT: the report contains no keys, values, passwords or tokens, and nothing is changed.

mod checks;
mod facts;

use std::fmt::Write as _;

use clap::Args;
use proto::etcdserverpb::Member;
use serde_json::{Value, json};

use crate::commands::status::reach::{self, Located, Place};
use crate::failure::{Done, Failure, exit};
use crate::output::{Fields, Output, Shown, Table, counted, wrapped};
use crate::session::Session;

use facts::Facts;

#[derive(Debug, Args)]
#[command(
    after_help = "Checks whether members answer and how fast, versions, the leader, alarms, disk latency, the network between members, \
                  clocks, quota, certificates, open files and the configuration. Reads no keys and changes nothing. The exit \
                  status is 1 if something is bad.\n\nExamples:\n  kvorumctl doctor\n  kvorumctl \
                  doctor -w json > doctor.json"
)]
pub(crate) struct Doctor {
    /// Check only --endpoints, not all members of the cluster.
    #[arg(long)]
    given_only: bool,
}

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Fine,
    Note,
    Warning,
    Bad,
}

/// A finding.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Finding {
    level: Level,
    /// The area, such as `disk` or `clock`.
    area: &'static str,
    /// The member, or empty if it concerns the whole cluster.
    member: String,
    text: String,
    hint: Option<String>,
}

/// The complete report.
struct Diagnosis {
    findings: Vec<Finding>,
    facts: Facts,
    /// The width for output in columns.
    columns: usize,
}

impl Doctor {
    pub(crate) async fn run(self, session: &Session) -> Done {
        let (facts, mut findings) = match reach::locate(session, self.given_only).await {
            Ok(Located::Members(members, places)) => {
                (Facts::gather(session, members, places).await, Vec::new())
            }
            Ok(Located::Proxy(endpoint, status)) => {
                let finding = Finding {
                    level: Level::Warning,
                    area: "members",
                    member: String::new(),
                    text: format!("{}: only what it forwards was checked", reach::proxy_text(&endpoint)),
                    hint: Some(reach::PROXY_HINT.to_owned()),
                };
                let place = Place { member: Member::default(), endpoint, status: Ok(*status) };
                (Facts::gather(session, Vec::new(), vec![place]).await, vec![finding])
            }
            Err(failure) => (Facts::local(session), vec![Finding::of(failure)]),
        };
        findings.extend(checks::judge(&facts, session));
        findings.sort_by(|one, next| next.level.cmp(&one.level).then_with(|| one.area.cmp(next.area)));
        let diagnosis = Diagnosis { findings, facts, columns: session.columns() };
        session.show(&diagnosis)?;
        match diagnosis.verdict() {
            Level::Bad => Err(Failure::silent(exit::ERROR)),
            _ => Ok(()),
        }
    }
}

impl Finding {
    /// Nothing is known about the cluster.
    fn of(failure: Failure) -> Self {
        let hint = failure.details.iter().find_map(|line| line.strip_prefix("hint: ")).map(str::to_owned);
        let causes = failure.details.into_iter().filter(|line| !line.starts_with("hint: "));
        let text = failure.text.into_iter().chain(causes).collect::<Vec<_>>().join("; ");
        Self {
            level: Level::Bad,
            area: "reach",
            member: String::new(),
            text: format!("cannot check the cluster: {text}"),
            hint,
        }
    }
}

impl Level {
    fn word(self) -> &'static str {
        match self {
            Self::Fine => "ok",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Bad => "bad",
        }
    }
}

impl Diagnosis {
    fn verdict(&self) -> Level {
        self.findings.iter().map(|finding| finding.level).max().unwrap_or(Level::Fine)
    }

    fn count(&self, level: Level) -> usize {
        self.findings.iter().filter(|finding| finding.level == level).count()
    }
}

impl Shown for Diagnosis {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let mut text = String::new();
        for Finding { level, area, member, text: what, hint } in &self.findings {
            let member = if member.is_empty() { String::new() } else { format!("{member}: ") };
            let begin = format!("{:<8} {area:<9} ", level.word());
            text += &wrapped(&begin, &format!("{member}{what}"), self.columns);
            if let Some(hint) = hint.as_ref().filter(|_| *level > Level::Note) {
                text += &wrapped(&" ".repeat(begin.len()), &format!("hint: {hint}"), self.columns);
            }
        }
        let _ = writeln!(
            text,
            "\n{} bad, {}, {} fine",
            self.count(Level::Bad),
            counted(self.count(Level::Warning) as u64, "warning"),
            self.count(Level::Fine) + self.count(Level::Note)
        );
        text.into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let finding = |finding: &Finding| {
            json!({
                "level": finding.level.word(),
                "area": finding.area,
                "member": finding.member,
                "text": finding.text,
                "hint": finding.hint,
            })
        };
        json!({
            "verdict": self.verdict().word(),
            "findings": self.findings.iter().map(finding).collect::<Value>(),
            "members": self.facts.json(),
        })
    }

    fn lines(&self, output: Output) -> Vec<Value> {
        self.json(output)["findings"].as_array().cloned().unwrap_or_default()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.quoted("Verdict", self.verdict().word().as_bytes());
        for finding in &self.findings {
            fields.gap();
            fields.quoted("Level", finding.level.word().as_bytes());
            fields.quoted("Area", finding.area.as_bytes());
            fields.quoted("Member", finding.member.as_bytes());
            fields.quoted("Text", finding.text.as_bytes());
        }
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&["level", "area", "member", "finding"]);
        for finding in &self.findings {
            let level = finding.level.word().to_owned();
            table.row(vec![level, finding.area.to_owned(), finding.member.clone(), finding.text.clone()]);
        }
        Some(table)
    }
}
