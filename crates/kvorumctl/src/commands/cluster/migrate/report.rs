//! The report of a migration.

use bytes::Bytes;
use serde_json::{Value, json};

use super::copy::KeyDiff;
use crate::commands::support::v2_client::tree::V2Tree;
use crate::output::{Fields, Output, Printable, line_text};

/// The report.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct MigrationReport {
    pub(crate) dry_run: bool,
    pub(crate) files: usize,
    pub(crate) directories: usize,
    pub(crate) with_ttl: usize,
    /// The index of the source when it was read, and after the copy.
    pub(crate) index: u64,
    pub(crate) index_after: u64,
    pub(crate) prefix: String,
    pub(crate) created: usize,
    pub(crate) overwritten: usize,
    pub(crate) same: usize,
    /// The revision of the last transaction; 0 if nothing was written.
    pub(crate) revision: i64,
    pub(crate) deleted: usize,
    /// The keys that were read back with their copied values.
    pub(crate) compared: usize,
    /// The keys that stay in the copy, although the source lacks them.
    pub(crate) extra: usize,
    /// Whether the user wants those to stay.
    pub(crate) keeps_extra: bool,
    /// The keys that have expired at the destination during the copy.
    pub(crate) expired: Vec<Bytes>,
    pub(crate) includes_hidden: bool,
    /// Whether the source had other nodes or values after the copy.
    pub(crate) source_changed: bool,
    /// Paths whose values are not valid UTF-8, which v2's JSON cannot represent.
    pub(crate) non_utf8: Vec<String>,
}

impl MigrationReport {
    pub(crate) fn new(tree: &V2Tree, prefix: &str, diff: &KeyDiff<'_>, deletes: bool) -> Self {
        let deleted = if deletes { diff.extra.len() } else { 0 };
        let directories = tree.nodes.iter().filter(|node| node.is_dir).count();
        Self {
            dry_run: false,
            files: tree.nodes.len() - directories,
            directories,
            with_ttl: tree.nodes.iter().filter(|node| node.expiration.is_some()).count(),
            index: tree.index,
            index_after: tree.index,
            prefix: prefix.to_owned(),
            created: diff.missing.len(),
            overwritten: diff.conflicting.len(),
            same: diff.same,
            revision: 0,
            deleted,
            compared: 0,
            extra: diff.extra.len() - deleted,
            keeps_extra: false,
            expired: Vec::new(),
            includes_hidden: tree.includes_hidden,
            source_changed: false,
            non_utf8: tree.non_utf8_paths(),
        }
    }

    /// The number of keys, if the copy is known to equal the source.
    fn verified(&self) -> Option<usize> {
        (self.has_all_nodes() && self.extra == 0 && !self.dry_run).then_some(self.compared)
    }

    /// Whether each node of the source is known to be in the copy, with its value.
    fn has_all_nodes(&self) -> bool {
        self.includes_hidden && !self.source_changed && self.expired.is_empty() && self.non_utf8.is_empty()
    }
}

impl Printable for MigrationReport {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let Self { files, directories, with_ttl, index, prefix, created, overwritten, same, .. } = self;
        let Self { deleted, extra, .. } = *self;
        let mut lines = vec![format!(
            "read {files} files and {directories} directories, {with_ttl} with a time to live, at index {index}"
        )];
        if self.dry_run {
            lines.push(format!(
                "would create {created} keys below {prefix}; {overwritten} exist with other values, {same} \
                 are already the same"
            ));
            lines.extend((deleted > 0).then(|| format!("would delete {deleted} keys that the source lacks")));
            lines.extend((extra > 0).then(|| format!("{extra} keys that the source lacks would stay")));
        } else {
            lines.push(format!(
                "created {created} keys below {prefix}, overwrote {overwritten}, {same} were already the same"
            ));
            lines.extend((deleted > 0).then(|| format!("deleted {deleted} keys that the source lacks")));
            let has_kept = self.keeps_extra && extra > 0;
            lines.extend(has_kept.then(|| format!("kept {extra} keys that the source lacks")));
            lines.push(match self.verified() {
                Some(count) => format!("verified {count} keys"),
                None if has_kept && self.has_all_nodes() => {
                    format!("read back {} keys: the copy has every node of the source", self.compared)
                }
                None => {
                    format!("read back {} keys, but the copy is not known to equal the source", self.compared)
                }
            });
        }
        if !self.includes_hidden {
            lines.push(
                "the source cannot list hidden nodes (_NAME), so they were left out: name each with --path, or first move the \
                 source to Kvorum 0.10.0 or later"
                    .to_owned(),
            );
        }
        if self.source_changed {
            lines.push(format!(
                "the source changed meanwhile and is now at index {}: run it again to copy the changes",
                self.index_after
            ));
        }
        if !self.expired.is_empty() {
            lines.push(format!(
                "{} keys have expired during the copy, and the source still has them if a client refreshes their TTL: stop such \
                 clients, and run it again",
                self.expired.len()
            ));
            lines.extend(super::list_keys("expired", self.expired.iter()));
        }
        for path in &self.non_utf8 {
            lines.push(format!(
                "not copied exactly, because its value is not text: {}",
                line_text(path.as_bytes())
            ));
        }
        lines.join("\n").into_bytes().into_iter().chain(*b"\n").collect()
    }

    fn json(&self, _output: Output) -> Value {
        json!({
            "dry_run": self.dry_run,
            "files": self.files,
            "directories": self.directories,
            "with_ttl": self.with_ttl,
            "index": self.index,
            "index_after": self.index_after,
            "prefix": self.prefix,
            "created": self.created,
            "overwritten": self.overwritten,
            "same": self.same,
            "revision": self.revision,
            "deleted": self.deleted,
            "extra": self.extra,
            "expired": self.expired.len(),
            "compared": self.compared,
            "verified": self.verified().unwrap_or(0),
            "includes_hidden": self.includes_hidden,
            "source_changed": self.source_changed,
            "not_text": self.non_utf8,
        })
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("DryRun", self.dry_run);
        fields.push_value("Files", self.files);
        fields.push_value("Directories", self.directories);
        fields.push_value("WithTTL", self.with_ttl);
        fields.push_value("Index", self.index);
        fields.push_value("IndexAfter", self.index_after);
        fields.push_quoted("Prefix", self.prefix.as_bytes());
        fields.push_value("Created", self.created);
        fields.push_value("Overwritten", self.overwritten);
        fields.push_value("Same", self.same);
        fields.push_value("Revision", self.revision);
        fields.push_value("Deleted", self.deleted);
        fields.push_value("Extra", self.extra);
        fields.push_value("Expired", self.expired.len());
        fields.push_value("Compared", self.compared);
        fields.push_value("Verified", self.verified().unwrap_or(0));
        fields.push_value("IncludesHidden", self.includes_hidden);
        fields.push_value("SourceChanged", self.source_changed);
        fields.push_value("NotText", self.non_utf8.len());
        fields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_that_lacks_an_expired_key_is_not_verified() {
        let mut report = MigrationReport { includes_hidden: true, compared: 2, ..MigrationReport::default() };
        assert_eq!(report.verified(), Some(2));
        report.expired.push("lock".into());
        assert_eq!(report.verified(), None);
    }
}
