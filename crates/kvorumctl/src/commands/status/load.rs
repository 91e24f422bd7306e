//! The part of `top` that shows who causes the load: the queues in which requests wait, and the heaviest clients and
//! prefixes of all members together.
//!
//! INVARIANT: user names and keys reach the terminal only quoted, and at the end of a line.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use client::ClientError;
use proto::kvorumpb::client_usage::Kind;
use proto::kvorumpb::{Usage, UsageRequest, UsageResponse};
use serde_json::{Value, json};

use crate::commands::status::topology;
use crate::commands::support::metrics::{Metrics, format_seconds};
use crate::go;
use crate::output::Fields;
use crate::session::Session;

/// The number of clients, and of prefixes, in the text. JSON has all.
const ROWS_SHOWN: usize = 5;
/// Longer names are cut in the text.
const NAME_CHARS_MAX: usize = 48;
/// gRPC's status codes.
const PERMISSION_DENIED: i32 = 7;
const UNIMPLEMENTED: i32 = 12;

/// What a member has answered when it was asked for its usage.
pub(super) type UsageRpcResult = Result<UsageResponse, ClientError>;

/// Asks one member. The credentials are sent for v2 only if that member needs them.
pub(super) fn fetch_usage(
    session: &Session,
    endpoint: &client::Endpoint,
) -> impl Future<Output = UsageRpcResult> + use<> {
    let (client, credentials, timeout) =
        (session.client.for_endpoint(endpoint), session.credentials.clone(), session.timeout());
    async move {
        let usage = client.call(UsageRequest::default(), timeout).await?;
        let Some(user) = credentials.filter(|_| usage.v2_hidden) else { return Ok(usage) };
        client
            .call(UsageRequest { v2_user: user.name.into(), v2_password: user.password.into() }, timeout)
            .await
    }
}

/// A queue in which requests wait, or have waited since the last update.
#[derive(Debug)]
struct QueueStats {
    member: String,
    name: String,
    waiting: f64,
    oldest_seconds: f64,
    waits_per_second: f64,
    used_percent: f64,
}

/// The counts of [`Usage`] per second, with times in seconds.
#[derive(Clone, Copy, Debug, Default)]
struct UsageRates {
    requests: f64,
    received_bytes: f64,
    sent_bytes: f64,
    reading: f64,
    waiting: f64,
    weight: f64,
}

/// A client or a prefix: its kind and its name.
type ClientOrPrefix = (&'static str, Vec<u8>);

/// The load of all members that were added.
#[derive(Debug, Default)]
pub(super) struct ClusterLoad {
    queues: Vec<QueueStats>,
    clients: BTreeMap<ClientOrPrefix, UsageRates>,
    prefixes: BTreeMap<ClientOrPrefix, UsageRates>,
    /// What is missing and why, with the members that it concerns.
    missing_data_notes: BTreeMap<String, Vec<String>>,
}

impl ClusterLoad {
    /// Adds a member's queues, from its metrics and from their growth `within` some time.
    pub(super) fn add_queue_stats(
        &mut self,
        member: &str,
        now: &Metrics,
        growth: &Metrics,
        within: Duration,
    ) {
        for (labels, waiting) in now.values_with_labels("kvorum_queue_length") {
            let of =
                |metrics: &Metrics, name: &str| metrics.sum(&format!("{name}{{{labels}}}")).unwrap_or(0.0);
            let waits = of(growth, "kvorum_queue_wait_seconds_count");
            if waiting + waits > 0.0 {
                self.queues.push(QueueStats {
                    member: member.to_owned(),
                    name: labels.split('"').nth(1).unwrap_or_default().to_owned(),
                    waiting,
                    oldest_seconds: of(now, "kvorum_queue_oldest_seconds"),
                    waits_per_second: waits / within.as_secs_f64().max(0.001),
                    used_percent: 100.0 * of(now, "kvorum_queue_used")
                        / of(now, "kvorum_queue_capacity").max(1.0),
                });
            }
        }
    }

    /// Adds a member's clients and prefixes.
    pub(super) fn add_member_usage(&mut self, member: &str, reply: &UsageRpcResult) {
        let mut note =
            |text: String| self.missing_data_notes.entry(text).or_default().push(member.to_owned());
        let usage = match reply {
            Ok(usage) => usage,
            Err(error) => {
                let reason = match error.code().map(i32::from) {
                    Some(PERMISSION_DENIED) if error.to_string().starts_with("etcdserver:") => {
                        "only root may see them".to_owned()
                    }
                    Some(UNIMPLEMENTED) => "etcd and Kvorum before 0.3.0 do not count them".to_owned(),
                    _ => topology::endpoint_failure_reason(error),
                };
                return note(format!("clients and prefixes are not shown: {reason}"));
            }
        };
        if usage.v2_hidden {
            note("the users and prefixes of v2 are not shown: --user must name a root of v2".to_owned());
        }
        let period = Duration::from_micros(usage.period_micros);
        for client in &usage.clients {
            let kind = match client.kind() {
                Kind::Address => "address",
                Kind::User => "user",
                Kind::V2User => "v2 user",
                Kind::Local => "local",
            };
            self.clients.entry((kind, client.name.clone().into())).or_default().add(client.usage, period);
        }
        for prefix in &usage.prefixes {
            let kind = if prefix.v2 { "v2" } else { "v3" };
            self.prefixes.entry((kind, prefix.prefix.to_vec())).or_default().add(prefix.usage, period);
        }
    }

    pub(super) fn write_tables(&self, text: &mut String) {
        if !self.queues.is_empty() {
            let _ =
                writeln!(text, "\n{:>8} {:>8} {:>8} {:>8}  queue", "waiting", "oldest", "waits/s", "used");
        }
        for QueueStats { member, name, waiting, oldest_seconds, waits_per_second, used_percent } in
            &self.queues
        {
            let oldest = if *waiting > 0.0 {
                format_seconds(*oldest_seconds).replace(' ', "")
            } else {
                "-".to_owned()
            };
            let _ = writeln!(
                text,
                "{waiting:>8.0} {oldest:>8} {waits_per_second:>8.1} {used_percent:>7.0}%  {name} of {member}"
            );
        }
        for (title, rows) in [("client", &self.clients), ("prefix", &self.prefixes)] {
            if !rows.is_empty() {
                text.push('\n');
                write_row(text, ["req/s", "in/s", "out/s", "reading", "waiting"].map(str::to_owned), title);
            }
            for (subject, rates) in sort_by_weight(rows).into_iter().take(ROWS_SHOWN) {
                write_row(text, rates.table_cells(), &client_or_prefix_label(subject));
            }
        }
        for note in self.missing_data_notes() {
            let _ = writeln!(text, "{note}");
        }
    }

    fn missing_data_notes(&self) -> impl Iterator<Item = String> {
        self.missing_data_notes.iter().map(|(note, members)| format!("{}: {note}", members.join(", ")))
    }

    /// Adds its fields to the object of `top`.
    pub(super) fn append_to_json(&self, top: &mut Value) {
        let queue = |queue: &QueueStats| {
            json!({
                "member": queue.member,
                "queue": queue.name,
                "waiting": queue.waiting,
                "oldestSeconds": queue.oldest_seconds,
                "waitsPerSecond": queue.waits_per_second,
                "usedPercent": queue.used_percent,
            })
        };
        let client = |((kind, name), rates): (&ClientOrPrefix, &UsageRates)| {
            rates.json(json!({"kind": kind, "name": String::from_utf8_lossy(name)}))
        };
        // Quoted, because a key need not be UTF-8.
        let prefix = |((api, key), rates): (&ClientOrPrefix, &UsageRates)| {
            rates.json(json!({"api": api, "prefix": go::quote(key)}))
        };
        top["queues"] = self.queues.iter().map(queue).collect();
        top["clients"] = sort_by_weight(&self.clients).into_iter().map(client).collect();
        top["prefixes"] = sort_by_weight(&self.prefixes).into_iter().map(prefix).collect();
        top["notes"] = self.missing_data_notes().collect();
    }

    pub(super) fn append_to_fields(&self, fields: &mut Fields) {
        for queue in &self.queues {
            fields.blank_line();
            fields.push_quoted("Queue", queue.name.as_bytes());
            fields.push_quoted("QueueMember", queue.member.as_bytes());
            fields.push_value("Waiting", queue.waiting);
        }
        for (title, rows) in [("Client", &self.clients), ("Prefix", &self.prefixes)] {
            for ((kind, name), rates) in sort_by_weight(rows) {
                fields.blank_line();
                fields.push_quoted(title, name);
                fields.push_quoted("Kind", kind.as_bytes());
                fields.push_value("RequestsPerSecond", rates.requests);
                fields.push_value("ReceivedBytesPerSecond", rates.received_bytes);
                fields.push_value("SentBytesPerSecond", rates.sent_bytes);
            }
        }
    }
}

impl UsageRates {
    fn add(&mut self, usage: Option<Usage>, period: Duration) {
        let usage = usage.unwrap_or_default();
        let rate = |count: u64| count as f64 / period.as_secs_f64().max(1.0);
        self.requests += rate(usage.requests);
        self.received_bytes += rate(usage.received_bytes);
        self.sent_bytes += rate(usage.sent_bytes);
        self.reading += rate(usage.read_micros) / 1e6;
        self.waiting += rate(usage.wait_micros) / 1e6;
        self.weight += rate(usage.weight);
    }

    fn table_cells(&self) -> [String; 5] {
        let size = |bytes: f64| go::format_size(bytes as u64).replace(' ', "");
        [
            format!("{:.1}", self.requests),
            size(self.received_bytes),
            size(self.sent_bytes),
            format!("{:.2}", self.reading),
            format!("{:.2}", self.waiting),
        ]
    }

    fn json(&self, mut row: Value) -> Value {
        row["requestsPerSecond"] = self.requests.into();
        row["receivedBytesPerSecond"] = self.received_bytes.into();
        row["sentBytesPerSecond"] = self.sent_bytes.into();
        row["reading"] = self.reading.into();
        row["waiting"] = self.waiting.into();
        row
    }
}

fn sort_by_weight(rows: &BTreeMap<ClientOrPrefix, UsageRates>) -> Vec<(&ClientOrPrefix, &UsageRates)> {
    let mut rows: Vec<_> = rows.iter().collect();
    rows.sort_by(|(_, one), (_, other)| other.weight.total_cmp(&one.weight));
    rows
}

fn write_row(text: &mut String, cells: [String; 5], name: &str) {
    for cell in cells {
        let _ = write!(text, "{cell:>8} ");
    }
    let _ = writeln!(text, " {name}");
}

/// One line of printable text.
fn client_or_prefix_label((kind, name): &ClientOrPrefix) -> String {
    // `quoted` keeps the characters that are invisible, or reverse the text.
    let visible =
        |char: char| if char.is_ascii() { char.to_string() } else { char.escape_debug().to_string() };
    let quoted: String = go::quote(name).chars().map(visible).collect();
    let label = match *kind {
        "address" => quoted.trim_matches('"').to_owned(),
        "local" => "local".to_owned(),
        "v3" => quoted,
        _ => format!("{kind} {quoted}"),
    };
    match label.char_indices().nth(NAME_CHARS_MAX) {
        Some((end, _)) => format!("{}~", &label[..end]),
        None => label,
    }
}

#[cfg(test)]
mod tests {
    use proto::kvorumpb::ClientUsage;

    use super::*;

    #[test]
    fn client_rates_are_summed_across_members() {
        let reply = |seconds: u64, rows: &[(&str, u64)]| {
            let client = |&(name, count): &(&str, u64)| ClientUsage {
                kind: Kind::User.into(),
                name: name.to_owned(),
                usage: Some(Usage { requests: count, weight: count, ..Usage::default() }),
            };
            let clients = rows.iter().map(client).collect();
            Ok(UsageResponse { period_micros: seconds * 1_000_000, clients, ..UsageResponse::default() })
        };
        let mut load = ClusterLoad::default();
        load.add_member_usage("m1", &reply(30, &[("ana", 90), ("bob", 60)]));
        load.add_member_usage("m2", &reply(60, &[("bob", 120)]));
        let rows: Vec<_> = sort_by_weight(&load.clients)
            .iter()
            .map(|(who, rates)| format!("{} {}", client_or_prefix_label(who), rates.requests))
            .collect();
        assert_eq!(rows, [r#"user "bob" 4"#, r#"user "ana" 3"#]);
    }

    #[test]
    fn labels_are_escaped_and_truncated() {
        let name = b"\x1b[2J\n\xff\xc2\x9b\xe2\x80\xae\xc3\xa4".to_vec();
        assert_eq!(client_or_prefix_label(&("v2", name)), r#"v2 "\x1b[2J\n\xff\u009b\u{202e}ä""#);
        assert_eq!(
            client_or_prefix_label(&("v3", "ä".repeat(500).into())).chars().count(),
            NAME_CHARS_MAX + 1
        );
    }
}
