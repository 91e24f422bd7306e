//! `history`: lists the versions of a key that are not compacted, oldest first, up to the revision at which the command began.
//!
//! A member reads them from the key's own rows. etcd and older members have no such call, so there a watch replays them.

mod replay;

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use client::Code;
use prost::Message as _;
use proto::kvorumpb::{KeyVersionsRequest, KeyVersionsResponse};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use serde_json::Value;

use super::watch::event_type;
use crate::commands::support::common;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Output, Printable, Table, eprint_line, line_text, message_to_json};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "Each line has a revision, PUT with the value or DELETE, and the lease if there is one. The oldest version comes \
                  first. The key need not exist now.\n\nExamples:\n  kvorumctl history config/mail\n  \
                  kvorumctl history config/mail -w table"
)]
pub(crate) struct HistoryArgs {
    /// The key.
    // The id `key` belongs to the global flag --key.
    #[arg(id = "history_key", value_name = "KEY")]
    key: OsString,
}

/// The versions that were found. They are printed at once if the format allows that.
struct VersionList<'a> {
    session: &'a Session,
    /// Its header has the revision at which the list ends.
    unprinted: KeyVersionsResponse,
    is_empty: bool,
}

impl HistoryArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let key = common::arg_bytes(self.key);
        let mut list = VersionList { session, unprinted: KeyVersionsResponse::default(), is_empty: true };
        let request = KeyVersionsRequest { key: key.clone(), start_revision: 0 };
        match session.client.call(request, session.timeout()).await {
            Err(error) if error.code() == Some(Code::Unimplemented) => {
                replay::replay_versions(&key, &mut list).await?;
            }
            first => list.add_pages(&key, first?).await?,
        }
        session.show(&list.unprinted)?;
        let (name, compacted) = (line_text(&key), list.unprinted.compact_revision);
        eprint_line(&match (list.is_empty, compacted > 0) {
            (true, true) => format!(
                "note: {name} has no versions since revision {compacted}, and the history before that is compacted"
            ),
            (true, false) => format!("note: {name} has no versions, and nothing is compacted"),
            (false, true) => format!(
                "note: the history before revision {compacted} is compacted, so older versions may be missing"
            ),
            (false, false) => "note: nothing is compacted, so these are all versions".to_owned(),
        });
        Ok(())
    }
}

impl VersionList<'_> {
    /// Adds the first page, and reads the others.
    async fn add_pages(&mut self, key: &Bytes, mut page: KeyVersionsResponse) -> CliResult {
        (self.unprinted.header, self.unprinted.compact_revision) = (page.header, page.compact_revision);
        loop {
            self.add(page.events)?;
            if page.next_revision == 0 || page.next_revision > self.last_revision() {
                return Ok(());
            }
            let request = KeyVersionsRequest { key: key.clone(), start_revision: page.next_revision };
            page = self.session.call(request).await.map_err(incomplete)?;
        }
    }

    fn last_revision(&self) -> i64 {
        self.unprinted.header.map_or(0, |header| header.revision)
    }

    fn add(&mut self, mut events: Vec<Event>) -> CliResult {
        events.retain(|event| revision_of(event) <= self.last_revision());
        self.is_empty &= events.is_empty();
        if self.session.output.prints_in_parts() {
            return self.session.show(&KeyVersionsResponse { events, ..KeyVersionsResponse::default() });
        }
        self.unprinted.events.append(&mut events);
        Ok(())
    }
}

fn incomplete(error: CliError) -> CliError {
    error.wrap_message("the list is incomplete, so run the command again: {}")
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |pair| pair.mod_revision)
}

/// What an event has written, unless it is a deletion.
fn written_pair(event: &Event) -> Option<&KeyValue> {
    event.kv.as_ref().filter(|_| event.r#type() == EventType::Put)
}

impl Printable for KeyVersionsResponse {
    fn simple(&self, output: Output) -> Vec<u8> {
        let line = |event: &Event| {
            let mut words = vec![revision_of(event).to_string(), event_type(event).to_owned()];
            if let Some(pair) = written_pair(event) {
                words.push(if output.hex { output.format_text(&pair.value) } else { go::quote(&pair.value) });
                words.extend((pair.lease != 0).then(|| format!("lease={:x}", pair.lease)));
            }
            (words.join(" ") + "\n").into_bytes()
        };
        self.events.iter().flat_map(line).collect()
    }

    fn json(&self, _output: Output) -> Value {
        message_to_json("kvorumpb.KeyVersionsResponse", self)
    }

    fn json_lines(&self, _output: Output) -> Vec<Value> {
        self.events.iter().map(|event| message_to_json("mvccpb.Event", event)).collect()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        for event in &self.events {
            fields.push_value("Type", event_type(event));
            event.kv.iter().for_each(|pair| fields.push_key_value("", pair));
        }
        // The parts before the last one have no header.
        if self.header.is_some() {
            fields.push_header(self.header.as_ref());
            fields.push_value("CompactRevision", self.compact_revision);
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self, output: Output) -> Option<Table> {
        let mut table = Table::new(&["revision", "event", "version", "value", "lease"]);
        for event in &self.events {
            let pair = written_pair(event);
            table.push_row(vec![
                revision_of(event).to_string(),
                event_type(event).to_owned(),
                pair.map_or_default(|pair| pair.version.to_string()),
                pair.map_or_default(|pair| output.format_text(&pair.value)),
                pair.filter(|pair| pair.lease != 0).map_or_default(|pair| format!("{:x}", pair.lease)),
            ]);
        }
        Some(table)
    }
}
