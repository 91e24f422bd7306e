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
        fields.push_header(header);
        fields
    }

    pub(crate) fn push_header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.push_member_id("ClusterID", header.cluster_id);
        self.push_member_id("MemberID", header.member_id);
        self.push_value("Revision", header.revision);
        self.push_value("RaftTerm", header.raft_term);
    }

    /// Adds a value without quotes.
    pub(crate) fn push_value(&mut self, name: &str, value: impl Display) {
        self.push_line(name, &value, &value);
    }

    /// Adds the ID of a member or a cluster.
    pub(crate) fn push_member_id(&mut self, name: &str, id: u64) {
        self.push_line(name, id, format_args!("{id:x}"));
    }

    /// Adds the ID of a lease.
    pub(crate) fn push_lease_id(&mut self, name: &str, id: i64) {
        self.push_line(name, id, format_args!("{id:016x}"));
    }

    fn push_line(&mut self, name: &str, decimal: impl Display, hex: impl Display) {
        let _ = writeln!(self.decimal, "\"{name}\" : {decimal}");
        let _ = writeln!(self.hex, "\"{name}\" : {hex}");
    }

    /// Adds bytes in quotes.
    pub(crate) fn push_quoted(&mut self, name: &str, bytes: &[u8]) {
        self.push_value(name, go::quote(bytes));
    }

    /// Adds texts in quotes, on one line.
    pub(crate) fn push_list(&mut self, name: &str, values: &[String]) {
        let words = values.iter().map(|value| go::quote(value.as_bytes()));
        let line = std::iter::once(format!("\"{name}\" :")).chain(words).collect::<Vec<_>>().join(" ");
        self.decimal.push_str(&line);
        self.hex.push_str(&line);
        self.blank_line();
    }

    /// Adds all fields of a key; `prefix` is prepended to their names.
    pub(crate) fn push_key_value(&mut self, prefix: &str, pair: &KeyValue) {
        self.push_quoted(&format!("{prefix}Key"), &pair.key);
        self.push_value(&format!("{prefix}CreateRevision"), pair.create_revision);
        self.push_value(&format!("{prefix}ModRevision"), pair.mod_revision);
        self.push_value(&format!("{prefix}Version"), pair.version);
        self.push_quoted(&format!("{prefix}Value"), &pair.value);
        self.push_lease_id(&format!("{prefix}Lease"), pair.lease);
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
