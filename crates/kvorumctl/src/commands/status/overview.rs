//! `status`: one line for each member of the cluster.

use clap::Args;
use serde_json::{Value, json};

use crate::commands::status::topology::{self, MemberEndpoint, PeerState};
use crate::commands::support::metrics;
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::{Fields, Output, Printable, Table};
use crate::session::Session;

const TITLES: [&str; 7] = ["member", "id", "state", "endpoint", "size", "revision", "problem"];

#[derive(Debug, Args)]
#[command(
    after_help = "A member is down if the others have no connection to it, and unreachable if only this program has \
                  none. The exit status is 1 if one is down or reports a problem. `doctor` checks more."
)]
pub(crate) struct StatusArgs {}

/// The cells under [`TITLES`].
struct MemberRows(Vec<[String; 7]>);

impl StatusArgs {
    pub(crate) async fn run(session: &Session) -> CliResult {
        let (members, targets) = topology::locate_members(session).await?;
        let mut known = Vec::new();
        if targets.iter().any(|target| target.status.is_err()) {
            for target in targets.iter().filter(|target| target.status.is_ok()) {
                known.extend(
                    metrics::fetch_metrics(&session.client, &target.endpoint, session.timeout()).await,
                );
            }
        }
        let peer_state = |target: &MemberEndpoint| {
            PeerState::from_metrics(target.member.id, known.iter().map(|(metrics, _)| metrics))
        };
        let row = |target: &MemberEndpoint| {
            let (state, size, revision, problem) = match &target.status {
                Ok(status) => (
                    topology::raft_role_name(status),
                    go::format_size(status.db_size.unsigned_abs()),
                    status.header.unwrap_or_default().revision.to_string(),
                    status.errors.join(", "),
                ),
                Err(reason) => (peer_state(target).as_str(), String::new(), String::new(), reason.clone()),
            };
            let id = format!("{:x}", target.member.id);
            [target.name(), id, state.to_owned(), target.endpoint.to_string(), size, revision, problem]
        };
        let unstarted = members.iter().filter(|member| member.client_ur_ls.is_empty());
        let unstarted = unstarted
            .map(|member| ["", &format!("{:x}", member.id), "unstarted", "", "", "", ""].map(str::to_owned));
        session.show(&MemberRows(targets.iter().map(row).chain(unstarted).collect()))?;
        let is_unhealthy = |target: &MemberEndpoint| match &target.status {
            Ok(status) => status.leader == 0 || !status.errors.is_empty(),
            Err(_) => peer_state(target) == PeerState::Down,
        };
        if targets.iter().any(is_unhealthy) { Err(CliError::silent(exit::ERROR)) } else { Ok(()) }
    }
}

impl Printable for MemberRows {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let rows: Vec<_> =
            std::iter::once(TITLES.map(str::to_ascii_uppercase)).chain(self.0.iter().cloned()).collect();
        let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
        let line = |row: &[String; 7]| {
            let cells: Vec<String> =
                row.iter().enumerate().map(|(at, cell)| format!("{cell:<0$}", width(at))).collect();
            format!("{}\n", cells.join("  ").trim_end()).into_bytes()
        };
        rows.iter().flat_map(line).collect()
    }

    fn json(&self, output: Output) -> Value {
        self.json_lines(output).into()
    }

    fn json_lines(&self, _output: Output) -> Vec<Value> {
        self.0
            .iter()
            .map(|row| TITLES.into_iter().zip(row).map(|(title, cell)| (title, json!(cell))).collect())
            .collect()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        for row in &self.0 {
            TITLES.into_iter().zip(row).for_each(|(title, cell)| fields.push_quoted(title, cell.as_bytes()));
            fields.blank_line();
        }
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&TITLES);
        self.0.iter().for_each(|row| table.push_row(row.to_vec()));
        Some(table)
    }
}
