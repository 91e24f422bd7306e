//! The report of a migration.

use serde_json::{Value, json};

use super::copy::KeyDiff;
use super::source::V2Tree;
use crate::output::{Fields, Output, Printable};

/// The report.
#[derive(Debug)]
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
    pub(crate) verified: usize,
    /// Paths whose values are not valid UTF-8, which v2's JSON cannot represent.
    pub(crate) non_utf8: Vec<String>,
}

impl MigrationReport {
    pub(crate) fn new(tree: &V2Tree, prefix: &str, diff: &KeyDiff<'_>) -> Self {
        let (files, directories, with_ttl) = tree.count_nodes();
        Self {
            dry_run: false,
            files,
            directories,
            with_ttl,
            index: tree.index,
            index_after: tree.index,
            prefix: prefix.to_owned(),
            created: diff.missing.len(),
            overwritten: diff.conflicting.len(),
            same: diff.same,
            revision: 0,
            verified: 0,
            non_utf8: tree.non_utf8_paths(),
        }
    }
}

impl Printable for MigrationReport {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let Self { files, directories, with_ttl, index, prefix, created, overwritten, same, .. } = self;
        let mut lines = vec![format!(
            "read {files} files and {directories} directories, {with_ttl} with a time to live, at index {index}"
        )];
        if self.dry_run {
            lines.push(format!(
                "would create {created} keys below {prefix}; {overwritten} exist with other values, {same} \
                 are already the same"
            ));
        } else {
            lines.push(format!(
                "created {created} keys below {prefix}, overwrote {overwritten}, {same} were already the same"
            ));
            lines.push(format!("verified {} keys", self.verified));
        }
        if self.index_after != self.index {
            lines.push(format!(
                "the source changed meanwhile and is now at index {}: run it again to copy the changes",
                self.index_after
            ));
        }
        for path in &self.non_utf8 {
            lines.push(format!("not copied exactly, because its value is not text: {path}"));
        }
        lines.join("\n").into_bytes().into_iter().chain([b'\n']).collect()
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
            "verified": self.verified,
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
        fields.push_value("Verified", self.verified);
        fields.push_value("NotText", self.non_utf8.len());
        fields
    }
}
