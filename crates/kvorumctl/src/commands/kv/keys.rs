//! `keys stat`: the number of keys, their size and their number of writes, grouped by prefix.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::{Args, Subcommand};
use proto::mvccpb::KeyValue;
use serde_json::{Value, json};

use crate::commands::support::common::key_range;
use crate::commands::support::pages::RangePager;
use crate::commands::support::progress;
use crate::commands::support::signal::run_until_signal;
use crate::error::CliResult;
use crate::go;
use crate::output::{Fields, Output, Printable, Table};
use crate::session::Session;

/// The maximum number of groups. All further ones are counted together.
const GROUPS_MAX: usize = 100_000;
/// The name of the group for all further ones.
const OVERFLOW_GROUP: &[u8] = b"(others)";

/// Statistics about keys.
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Count keys, bytes and versions by prefix.
    Stat(StatCommand),
}

#[derive(Debug, Args)]
#[command(
    after_help = "Reads all keys once, in pages, at one revision.\n\nExamples:\n  kvorumctl keys stat\n  kvorumctl keys \
                  stat --prefix /registry/ --depth 2 --limit 20"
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
    /// Show only this many groups, the largest first; 0 means all.
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    limit: usize,
    /// Read the state at this revision; 0 means the latest.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION")]
    rev: i64,
}

/// The statistics of a group, or the total.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyGroupStats {
    keys: u64,
    key_bytes: u64,
    value_bytes: u64,
    /// The sum of the versions of its keys, that is, writes since their creation.
    versions: u64,
    leased: u64,
    newest_revision: i64,
}

struct KeyStats {
    revision: i64,
    all: KeyGroupStats,
    groups: Vec<(Vec<u8>, KeyGroupStats)>,
}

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
        let range = key_range(self.prefix.clone().into_bytes().into(), true, false);
        let mut pages = RangePager::new(&session.client, range, self.rev, session.timeout());
        let (mut groups, mut all) = (BTreeMap::<Vec<u8>, KeyGroupStats>::new(), KeyGroupStats::default());
        let bar = progress::counting_spinner("keys");
        while let Some(page) = pages.next().await? {
            bar.inc(page.len() as u64);
            for pair in &page {
                all.add(pair);
                let mut group = self.group_prefix(&pair.key);
                if groups.len() >= GROUPS_MAX && !groups.contains_key(group) {
                    group = OVERFLOW_GROUP;
                }
                match groups.get_mut(group) {
                    Some(count) => count.add(pair),
                    None => groups.entry(group.to_vec()).or_default().add(pair),
                }
            }
        }
        bar.finish_and_clear();
        let mut groups: Vec<_> = groups.into_iter().collect();
        if self.limit > 0 {
            groups.sort_by_key(|(_, count)| std::cmp::Reverse(count.key_bytes + count.value_bytes));
            groups.truncate(self.limit);
        }
        session.show(&KeyStats { revision: pages.revision, all, groups })
    }

    /// The first parts of a key, including the last separator if something follows it.
    fn group_prefix<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        let separator = self.separator.as_bytes();
        let mut end = self.prefix.len().min(key.len());
        for _ in 0..self.depth {
            let rest = key.get(end..).unwrap_or_default();
            // A separator right after the prefix belongs to the first part.
            let skipped = usize::from(rest.starts_with(separator)) * separator.len();
            let found = rest
                .get(skipped..)
                .unwrap_or_default()
                .windows(separator.len())
                .position(|part| part == separator);
            match found {
                Some(at) => end += skipped + at + separator.len(),
                None => return key,
            }
        }
        key.get(..end).unwrap_or(key)
    }
}

impl KeyGroupStats {
    fn add(&mut self, pair: &KeyValue) {
        self.keys += 1;
        self.key_bytes += pair.key.len() as u64;
        self.value_bytes += pair.value.len() as u64;
        self.versions += pair.version.unsigned_abs();
        self.leased += u64::from(pair.lease != 0);
        self.newest_revision = self.newest_revision.max(pair.mod_revision);
    }

    fn json(&self) -> Value {
        json!({
            "keys": self.keys,
            "keyBytes": self.key_bytes,
            "valueBytes": self.value_bytes,
            "versions": self.versions,
            "leased": self.leased,
            "newestRevision": self.newest_revision,
        })
    }

    fn table_row(&self) -> Vec<String> {
        let sizes = [self.key_bytes, self.value_bytes].map(go::format_size);
        let [keys, versions, leased] =
            [self.keys, self.versions, self.leased].map(|number| number.to_string());
        let [key_bytes, value_bytes] = sizes;
        vec![keys, key_bytes, value_bytes, versions, leased, self.newest_revision.to_string()]
    }
}

const TITLES: [&str; 7] = ["prefix", "keys", "key bytes", "value bytes", "versions", "leased", "newest rev"];

impl KeyStats {
    fn table_rows(&self, output: Output) -> Vec<Vec<String>> {
        let row =
            |name: String, count: &KeyGroupStats| std::iter::once(name).chain(count.table_row()).collect();
        let named =
            |name: &[u8]| String::from_utf8_lossy(&output.format_bytes(name)).escape_debug().to_string();
        let groups = self.groups.iter().map(|(name, count)| row(named(name), count));
        groups.chain([row("(all)".to_owned(), &self.all)]).collect()
    }
}

impl Printable for KeyStats {
    fn simple(&self, output: Output) -> Vec<u8> {
        let rows = self.table_rows(output);
        let titles = TITLES.map(str::to_owned).to_vec();
        let width = |at: usize| {
            let cells = rows.iter().chain([&titles]).filter_map(|row| row.get(at));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..TITLES.len()).map(width).collect();
        let mut text = String::new();
        for row in std::iter::once(&titles).chain(&rows) {
            for (at, (cell, width)) in row.iter().zip(&widths).enumerate() {
                let _ =
                    if at == 0 { write!(text, "{cell:<width$}") } else { write!(text, "  {cell:>width$}") };
            }
            text.push('\n');
        }
        text.into_bytes()
    }

    fn json(&self, output: Output) -> Value {
        json!({"revision": self.revision, "all": self.all.json(), "groups": self.json_lines(output)})
    }

    fn json_lines(&self, output: Output) -> Vec<Value> {
        let group = |(name, count): &(Vec<u8>, KeyGroupStats)| {
            let mut shown = json!({"prefix": String::from_utf8_lossy(&output.format_bytes(name))});
            if let (Value::Object(shown), Value::Object(count)) = (&mut shown, count.json()) {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn stat_command(prefix: &str, depth: usize) -> StatCommand {
        StatCommand { prefix: prefix.to_owned(), depth, separator: "/".to_owned(), limit: 0, rev: 0 }
    }

    #[test]
    fn keys_are_grouped_by_prefix_and_depth() {
        let check = |prefix: &str, depth: usize, key: &str, group: &str| {
            assert_eq!(
                stat_command(prefix, depth).group_prefix(key.as_bytes()),
                group.as_bytes(),
                "{prefix} {depth} {key}"
            );
        };
        check("", 1, "/registry/pods/a", "/registry/");
        check("", 2, "/registry/pods/a", "/registry/pods/");
        check("", 1, "a/b", "a/");
        check("", 1, "alone", "alone");
        check("", 0, "a/b", "");
        check("/registry/", 1, "/registry/pods/a", "/registry/pods/");
        check("/registry", 1, "/registry/pods/a", "/registry/pods/");
        check("/registry/pods/a", 1, "/registry/pods/a", "/registry/pods/a");
    }
}
