//! The output format `fields`: a name and a value per line.

use std::fmt::{Display, Write as _};

use proto::etcdserverpb::ResponseHeader;
use proto::mvccpb::KeyValue;

use crate::go;

/// A text in this format.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    decimal: String,
    /// The same for `--hex`, which only changes IDs.
    hex: String,
}

impl Fields {
    /// Starts with the fields of the response header.
    pub(crate) fn from_header(header: Option<&ResponseHeader>) -> Self {
        let mut fields = Self::default();
        fields.header(header);
        fields
    }

    pub(crate) fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.member_id("ClusterID", header.cluster_id);
        self.member_id("MemberID", header.member_id);
        self.value("Revision", header.revision);
        self.value("RaftTerm", header.raft_term);
    }

    /// Adds a value without quotes.
    pub(crate) fn value(&mut self, name: &str, value: impl Display) {
        self.push_line(name, &value, &value);
    }

    /// Adds the ID of a member or a cluster.
    pub(crate) fn member_id(&mut self, name: &str, id: u64) {
        self.push_line(name, id, format_args!("{id:x}"));
    }

    /// Adds the ID of a lease.
    pub(crate) fn lease_id(&mut self, name: &str, id: i64) {
        self.push_line(name, id, format_args!("{id:016x}"));
    }

    fn push_line(&mut self, name: &str, decimal: impl Display, hex: impl Display) {
        let _ = writeln!(self.decimal, "\"{name}\" : {decimal}");
        let _ = writeln!(self.hex, "\"{name}\" : {hex}");
    }

    /// Adds bytes in quotes.
    pub(crate) fn quoted(&mut self, name: &str, bytes: &[u8]) {
        self.value(name, go::quoted(bytes));
    }

    /// Adds texts in quotes, on one line.
    pub(crate) fn list(&mut self, name: &str, values: &[String]) {
        let words = values.iter().map(|value| go::quoted(value.as_bytes()));
        let line = std::iter::once(format!("\"{name}\" :")).chain(words).collect::<Vec<_>>().join(" ");
        self.decimal.push_str(&line);
        self.hex.push_str(&line);
        self.blank_line();
    }

    /// Adds all fields of a key; `prefix` is prepended to their names.
    pub(crate) fn key_value(&mut self, prefix: &str, pair: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &pair.key);
        self.value(&format!("{prefix}CreateRevision"), pair.create_revision);
        self.value(&format!("{prefix}ModRevision"), pair.mod_revision);
        self.value(&format!("{prefix}Version"), pair.version);
        self.quoted(&format!("{prefix}Value"), &pair.value);
        self.lease_id(&format!("{prefix}Lease"), pair.lease);
    }

    /// Adds an empty line.
    pub(crate) fn blank_line(&mut self) {
        self.decimal.push('\n');
        self.hex.push('\n');
    }

    /// Appends other fields.
    pub(crate) fn append(&mut self, other: &Self) {
        self.decimal.push_str(&other.decimal);
        self.hex.push_str(&other.hex);
    }

    pub(crate) fn into_text(self, hex: bool) -> String {
        if hex { self.hex } else { self.decimal }
    }
}
