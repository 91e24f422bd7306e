//! `keys stat`: the number of keys, their size, their history and their number of writes, grouped by prefix; and the
//! largest directories of v2.

use std::cmp::Reverse;
use std::fmt::Write as _;

use bytes::Bytes;
use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use proto::kvorumpb::{self as pb, PrefixStatsRequest};
use serde_json::{Value, json};
use types::{KeyGroups, KeyStats, PrefixStatsQuery, Revision};

use crate::commands::support::common::key_range;
use crate::commands::support::pages::RangePager;
use crate::commands::support::progress;
use crate::commands::support::signal::run_until_signal;
use crate::commands::support::v2_stats::V2Stats;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Format, Output, Printable, Table, eprint_line, print_line};
use crate::session::Session;

/// The number of groups that people see by default.
const GROUPS_SHOWN: usize = 30;
/// The maximum number of groups.
const GROUPS_MAX: usize = 100_000;
/// The name of the group that sums up those beyond these numbers.
const OVERFLOW_GROUP: &str = "(others)";

/// Statistics about keys.
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Count keys, bytes and versions by prefix.
    Stat(StatCommand),
}

#[derive(Debug, Args)]
#[command(
    after_help = "The member computes the sizes, all at the same revision. Sizes are before compression. The history is what a \
                  compaction would remove: old versions and deleted keys.\n\n\
                  If v2 has keys, a second table shows its largest directories, including hidden ones. --rev leaves it out.\n\n\
                  Examples:\n  kvorumctl keys stat\n  \
                  kvorumctl keys stat --prefix /registry/ --depth 2 --limit 20"
)]
pub(crate) struct StatCommand {
    /// Only count keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    prefix: String,
    /// Group keys by this many parts after the prefix; 0 makes one group.
    #[arg(long, default_value_t = 1, value_name = "PARTS")]
    depth: usize,
    /// Separator between the parts of a key.
    #[arg(long, default_value = "/", value_parser = clap::builder::NonEmptyStringValueParser::new(), value_name = "TEXT")]
    separator: String,
    /// Show only this many groups, the largest first; 0 means all. Default: 30 as text or a table, otherwise all.
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Read the state at this revision; 0 means the latest.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION")]
    rev: i64,
    /// User for reading v2, if it has its own users. Default: that of --user. Hidden keys need a root.
    #[arg(long, value_name = "NAME:PASSWORD")]
    v2_user: Option<String>,
}

struct Report {
    revision: i64,
    has_history: bool,
    all: KeyStats,
    groups: Vec<(Bytes, KeyStats)>,
    v2: Option<V2Report>,
}

/// The answer of `/v2/stats/sizes`.
struct V2Report(Value);

impl KeysCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Stat(verb) => {
                let on_signal =
                    || "keys stat stopped: not all keys were read, so there is no result".to_owned();
                run_until_signal(verb.run(session), on_signal).await
            }
        }
    }
}

impl StatCommand {
    async fn run(self, session: &Session) -> CliResult {
        let is_for_people = matches!(session.output.format, Format::Simple | Format::Table);
        let given = self.limit.filter(|limit| *limit > 0);
        let query = PrefixStatsQuery {
            limit: if is_for_people && self.limit.is_none() {
                GROUPS_SHOWN
            } else {
                given.unwrap_or(GROUPS_MAX)
            },
            prefix: self.prefix.into(),
            separator: self.separator.into(),
            depth: self.depth,
            ..PrefixStatsQuery::default()
        };
        let bar = progress::counting_spinner("keys");
        let counted = ask_member(session, &query, self.rev, &bar).await?;
        let has_history = counted.is_some();
        let (revision, groups) = match counted {
            Some(counted) => counted,
            None => read_keys(session, &query, self.rev, &bar).await?,
        };
        bar.finish_and_clear();
        let (groups, mut others) = groups.finish();
        let mut groups: Vec<_> = groups.into_iter().map(|group| (group.name, group.stats)).collect();
        if given.is_some() || query.limit == GROUPS_SHOWN || groups.len() > query.limit {
            groups.sort_by_key(|(_, stats)| Reverse(stats.total_bytes()));
        }
        groups.drain(query.limit.min(groups.len())..).for_each(|(_, stats)| others.add(&stats));
        let mut all = others;
        for (_, stats) in &groups {
            all.add(stats);
        }
        if given.is_none() && others != KeyStats::default() {
            groups.push((OVERFLOW_GROUP.into(), others));
        }
        let mut stats = V2Stats::new(session, self.v2_user.as_deref());
        // v2 has no revisions.
        let v2 = if self.rev > 0 { None } else { V2Report::fetch(&mut stats, &query).await };
        let report = Report { revision, has_history, all, groups, v2 };
        session.show(&report)?;
        match (&report.v2, session.output.format) {
            (Some(v2), Format::Simple | Format::Table) => print_line("").and_then(|()| session.show(v2))?,
            // Scripts take each of their records for v3's.
            (Some(_), Format::JsonLines | Format::Fields) => {
                eprint_line("note: v2 keys are left out of this format; use -w json");
            }
            _ => {}
        }
        if let Some(note) = &stats.note {
            eprint_line(note);
        }
        Ok(())
    }
}

/// The revision and the groups, as the member computes them; `None` if it does not have that call.
pub(crate) async fn ask_member(
    session: &Session,
    query: &PrefixStatsQuery,
    revision: i64,
    bar: &ProgressBar,
) -> Result<Option<(i64, KeyGroups)>, CliError> {
    let mut groups = KeyGroups::new(query.limit);
    let mut request = PrefixStatsRequest {
        prefix: query.prefix.clone(),
        separator: query.separator.clone(),
        depth: query.depth as u64,
        limit: query.limit as u64,
        revision,
        ..Default::default()
    };
    loop {
        let page = match session.client.call(request.clone(), session.timeout()).await {
            Err(error) if error.code() == Some(client::Code::Unimplemented) => return Ok(None),
            page => page?,
        };
        let count = |stats: Option<pb::KeyStats>| {
            let stats = stats_from_proto(&stats.unwrap_or_default());
            bar.inc(stats.keys);
            stats
        };
        for group in page.groups {
            groups.add_group(&group.name, group.is_key, &count(group.stats));
        }
        groups.add_omitted(&count(page.omitted));
        if page.continuation.is_empty() {
            return Ok(Some((page.revision, groups)));
        }
        (request.revision, request.continuation) = (page.revision, page.continuation);
    }
}

/// Like [`ask_member`], from the keys themselves, which every server returns. They do not show the history.
async fn read_keys(
    session: &Session,
    query: &PrefixStatsQuery,
    revision: i64,
    bar: &ProgressBar,
) -> Result<(i64, KeyGroups), CliError> {
    bar.suspend(|| eprint_line("note: this endpoint does not compute sizes, so all keys are read, and the history is not counted"));
    let mut groups = KeyGroups::new(query.limit);
    let range = key_range(query.prefix.clone(), true, false);
    let mut pages = RangePager::new(&session.client, range, revision, session.timeout());
    while let Some(page) = pages.next().await? {
        bar.inc(page.len() as u64);
        for pair in &page {
            let (version, modified) =
                (pair.version.unsigned_abs(), Revision(pair.mod_revision.unsigned_abs()));
            let stats = KeyStats::of_key(&pair.key, &pair.value, version, pair.lease != 0, modified);
            groups.add_key(query, &pair.key, &stats);
        }
    }
    Ok((pages.revision, groups))
}

fn stats_from_proto(from: &pb::KeyStats) -> KeyStats {
    KeyStats {
        keys: from.keys,
        key_bytes: from.key_bytes,
        value_bytes: from.value_bytes,
        versions: from.versions,
        leased: from.leased,
        newest_revision: from.newest_revision,
        history_bytes: from.history_bytes,
    }
}

fn stats_json(stats: &KeyStats, has_history: bool) -> Value {
    json!({
        "keys": stats.keys,
        "keyBytes": stats.key_bytes,
        "valueBytes": stats.value_bytes,
        "versions": stats.versions,
        "leased": stats.leased,
        "newestRevision": stats.newest_revision,
        "historyBytes": has_history.then_some(stats.history_bytes),
    })
}

const TITLES: [&str; 8] =
    ["prefix", "keys", "key bytes", "value bytes", "versions", "leased", "newest rev", "history bytes"];

impl Report {
    fn table_rows(&self, output: Output) -> Vec<Vec<String>> {
        let row = |name: String, stats: &KeyStats| {
            vec![
                name,
                stats.keys.to_string(),
                go::format_size(stats.key_bytes),
                go::format_size(stats.value_bytes),
                stats.versions.to_string(),
                stats.leased.to_string(),
                stats.newest_revision.to_string(),
                if self.has_history { go::format_size(stats.history_bytes) } else { "unknown".to_owned() },
            ]
        };
        let named =
            |name: &[u8]| String::from_utf8_lossy(&output.format_bytes(name)).escape_debug().to_string();
        let groups = self.groups.iter().map(|(name, stats)| row(named(name), stats));
        groups.chain([row("(all)".to_owned(), &self.all)]).collect()
    }
}

impl Printable for Report {
    fn simple(&self, output: Output) -> Vec<u8> {
        aligned_columns(&TITLES, &self.table_rows(output))
    }

    fn json(&self, output: Output) -> Value {
        let all = stats_json(&self.all, self.has_history);
        let mut report = json!({"revision": self.revision, "all": all, "groups": self.json_lines(output)});
        if let Some(v2) = &self.v2 {
            report["v2"] = v2.json(output);
        }
        report
    }

    fn json_lines(&self, output: Output) -> Vec<Value> {
        let group = |(name, count): &(Bytes, KeyStats)| {
            let mut shown = json!({"prefix": String::from_utf8_lossy(&output.format_bytes(name))});
            if let (Value::Object(shown), Value::Object(count)) =
                (&mut shown, stats_json(count, self.has_history))
            {
                shown.extend(count);
            }
            shown
        };
        self.groups.iter().map(group).collect()
    }

    fn fields(&self, output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("Revision", self.revision);
        for row in self.table_rows(output) {
            fields.blank_line();
            for (title, cell) in TITLES.iter().zip(row) {
                fields.push_quoted(title, cell.as_bytes());
            }
        }
        fields
    }

    fn table(&self, output: Output) -> Option<Table> {
        let mut table = Table::new(&TITLES);
        self.table_rows(output).into_iter().for_each(|row| table.push_row(row));
        Some(table)
    }
}

const V2_TITLES: [&str; 5] = ["v2 directory", "keys", "key bytes", "value bytes", "directories"];

impl V2Report {
    /// `None` if there is nothing to show.
    async fn fetch(stats: &mut V2Stats, query: &PrefixStatsQuery) -> Option<Self> {
        let prefix = percent_encode(&query.prefix, NON_ALPHANUMERIC);
        let route = format!("sizes?prefix={prefix}&depth={}&limit={}", query.depth, query.limit);
        stats.fetch(&route).await.filter(|sizes| sizes["all"]["keyBytes"] != 0).map(Self)
    }

    fn table_rows(&self) -> Vec<Vec<String>> {
        let row = |name: &str, size: &Value| {
            let bytes = |field: &str| go::format_size(size[field].as_u64().unwrap_or(0));
            let name = name.escape_debug().to_string();
            vec![
                name,
                size["keys"].to_string(),
                bytes("keyBytes"),
                bytes("valueBytes"),
                size["directories"].to_string(),
            ]
        };
        let groups = self.0["groups"].as_array().into_iter().flatten();
        let groups = groups.map(|group| row(group["prefix"].as_str().unwrap_or_default(), group));
        groups.chain([row("(all of v2)", &self.0["all"])]).collect()
    }
}

impl Printable for V2Report {
    fn simple(&self, _output: Output) -> Vec<u8> {
        aligned_columns(&V2_TITLES, &self.table_rows())
    }

    fn json(&self, _output: Output) -> Value {
        self.0.clone()
    }

    fn fields(&self, _output: Output) -> Fields {
        Fields::default()
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&V2_TITLES);
        self.table_rows().into_iter().for_each(|row| table.push_row(row));
        Some(table)
    }
}

fn aligned_columns(titles: &[&str], rows: &[Vec<String>]) -> Vec<u8> {
    let titles = titles.iter().map(ToString::to_string).collect::<Vec<_>>();
    let width = |at: usize| {
        let cells = rows.iter().chain([&titles]).filter_map(|row| row.get(at));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..titles.len()).map(width).collect();
    let mut text = String::new();
    for row in std::iter::once(&titles).chain(rows) {
        for (at, (cell, width)) in row.iter().zip(&widths).enumerate() {
            let _ = if at == 0 { write!(text, "{cell:<width$}") } else { write!(text, "  {cell:>width$}") };
        }
        text.push('\n');
    }
    text.into_bytes()
}
