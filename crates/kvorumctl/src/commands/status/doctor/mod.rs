//! `doctor`: checks everything that a client can observe and reports problems.
//!
//! INVARIANT: the report contains no keys, values, passwords or tokens, and nothing is changed.
//! INVARIANT: a line that stands for all members is `ok` only if all of them were checked.

mod alarms;
mod checklist;
mod checks;
mod differences;
mod facts;
mod memory;
mod sites;
mod summary;

use std::fmt::Write as _;

use clap::Args;
use proto::etcdserverpb::Member;
use serde_json::{Value, json};

use crate::commands::status::topology::{self, MemberEndpoint, Topology};
use crate::error::{CliError, CliResult, exit};
use crate::output::{Fields, Output, Printable, Table, pluralize, wrap_words};
use crate::session::Session;

use facts::ClusterFacts;

#[derive(Debug, Args)]
#[command(
    after_help = "It checks whether members answer and how fast, versions, the leader, alarms, disk latency, the network \
                  between members, clocks, the quota, compaction, backups, authentication, certificates, memory and open files. \
                  docs/operations/checklist.md explains the checks for production. It reads no keys and changes \
                  nothing. The exit status is 1 if a finding is bad; warnings and notes leave it at 0.\n\n\
                  Examples:\n  kvorumctl doctor\n  kvorumctl doctor --all\n  kvorumctl doctor -w json > doctor.json"
)]
pub(crate) struct DoctorArgs {
    /// Check only --endpoints, not all members of the cluster.
    #[arg(long)]
    given_only: bool,
    /// Show a line for each member also where a check is fine. Other formats than `-w simple` always do.
    #[arg(long)]
    all: bool,
}

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Fine,
    Note,
    Warning,
    Bad,
}

/// A finding.
#[derive(Clone, Debug, PartialEq)]
struct Finding {
    level: Severity,
    /// The area, such as `disk` or `clock`.
    area: &'static str,
    /// The member, or empty if it concerns the whole cluster.
    member: String,
    text: String,
    hint: Option<String>,
    /// Orders the findings of one check: the higher it is, the closer the member is to a warning.
    measure: f64,
}

/// The complete report.
struct Diagnosis {
    findings: Vec<Finding>,
    facts: ClusterFacts,
    /// The width for output in columns.
    columns: usize,
    /// Whether the text has a line for each fine finding.
    shows_all: bool,
}

impl DoctorArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let (facts, mut findings) = match topology::discover_topology(session, self.given_only, None).await {
            Ok(Topology::Members(members, targets)) => {
                (ClusterFacts::gather(session, members, targets).await, Vec::new())
            }
            Ok(Topology::Proxy(endpoint, status)) => {
                let text =
                    format!("{}: only what it forwards was checked", topology::grpc_proxy_message(&endpoint));
                let finding =
                    Finding::of_cluster(Severity::Warning, "members", text, Some(topology::PROXY_HINT));
                let target = MemberEndpoint { member: Member::default(), endpoint, status: Ok(*status) };
                (ClusterFacts::gather(session, Vec::new(), vec![target]).await, vec![finding])
            }
            Err(failure) => (ClusterFacts::from_local_files(session), vec![Finding::from_error(failure)]),
        };
        findings.extend(checks::run_checks(&facts, session));
        findings.sort_by(|one, next| next.level.cmp(&one.level).then_with(|| one.area.cmp(next.area)));
        let diagnosis = Diagnosis { findings, facts, columns: session.terminal_width(), shows_all: self.all };
        session.show(&diagnosis)?;
        match diagnosis.verdict() {
            Severity::Bad => Err(CliError::silent(exit::ERROR)),
            _ => Ok(()),
        }
    }
}

impl Finding {
    /// A finding that concerns no single member.
    fn of_cluster(level: Severity, area: &'static str, text: String, hint: Option<&str>) -> Self {
        Self { level, area, member: String::new(), text, hint: hint.map(str::to_owned), measure: 0.0 }
    }

    /// Turns a fine finding that stands for all members into a note, unless all of them were checked.
    fn note_unchecked(&mut self, facts: &ClusterFacts) {
        let unchecked = facts.unchecked_members(self.area);
        if self.level == Severity::Fine && !unchecked.is_empty() {
            self.level = Severity::Note;
            self.text = format!("{}; not checked: {}", self.text, unchecked.join(", "));
        }
    }

    /// The finding for a cluster that could not be reached.
    fn from_error(failure: CliError) -> Self {
        let hint = failure.details.iter().find_map(|line| line.strip_prefix("hint: ")).map(str::to_owned);
        let causes = failure.details.into_iter().filter(|line| !line.starts_with("hint: "));
        let text = failure.text.into_iter().chain(causes).collect::<Vec<_>>().join("; ");
        Self::of_cluster(Severity::Bad, "reach", format!("cannot check the cluster: {text}"), hint.as_deref())
    }
}

impl Severity {
    fn as_str(self) -> &'static str {
        match self {
            Self::Fine => "ok",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Bad => "bad",
        }
    }
}

impl Diagnosis {
    fn verdict(&self) -> Severity {
        self.findings.iter().map(|finding| finding.level).max().unwrap_or(Severity::Fine)
    }
}

impl Printable for Diagnosis {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let mut text = String::new();
        let shown = if self.shows_all {
            self.findings.clone()
        } else {
            summary::merge_fine_findings(&self.findings, &self.facts)
        };
        let count = |level| shown.iter().filter(|finding| finding.level == level).count();
        for Finding { level, area, member, text: what, hint, .. } in &shown {
            let member = if member.is_empty() { String::new() } else { format!("{member}: ") };
            let begin = format!("{:<8} {area:<10} ", level.as_str());
            text += &wrap_words(&begin, &format!("{member}{what}"), self.columns);
            if let Some(hint) = hint.as_ref().filter(|_| *level > Severity::Note) {
                text += &wrap_words(&" ".repeat(begin.len()), &format!("hint: {hint}"), self.columns);
            }
        }
        let _ = writeln!(
            text,
            "\n{} bad, {}, {} fine",
            count(Severity::Bad),
            pluralize(count(Severity::Warning) as u64, "warning"),
            count(Severity::Fine) + count(Severity::Note)
        );
        text.into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let finding = |finding: &Finding| {
            json!({
                "level": finding.level.as_str(),
                "area": finding.area,
                "member": finding.member,
                "text": finding.text,
                "hint": finding.hint,
            })
        };
        json!({
            "verdict": self.verdict().as_str(),
            "findings": self.findings.iter().map(finding).collect::<Value>(),
            "members": self.facts.json(),
        })
    }

    fn json_lines(&self, output: Output) -> Vec<Value> {
        self.json(output)["findings"].as_array().cloned().unwrap_or_default()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_quoted("Verdict", self.verdict().as_str().as_bytes());
        for finding in &self.findings {
            fields.blank_line();
            fields.push_quoted("Level", finding.level.as_str().as_bytes());
            fields.push_quoted("Area", finding.area.as_bytes());
            fields.push_quoted("Member", finding.member.as_bytes());
            fields.push_quoted("Text", finding.text.as_bytes());
        }
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&["level", "area", "member", "finding"]);
        for finding in &self.findings {
            let level = finding.level.as_str().to_owned();
            table.push_row(vec![
                level,
                finding.area.to_owned(),
                finding.member.clone(),
                finding.text.clone(),
            ]);
        }
        Some(table)
    }
}
