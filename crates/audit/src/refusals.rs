//! Limits the lines of calls that were not executed. Anybody can cause those, and would otherwise rotate the lines of real
//! changes away. Beyond the limit, such calls are counted.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use crate::json::{push_name, push_string};

/// How often the counts are written, and the allowance grows.
pub(crate) const SUMMARY_INTERVAL: Duration = Duration::from_secs(1);
/// The bytes of lines that may be written at once, and in each interval after that.
const BURST_BYTES: usize = 1 << 20;
const INTERVAL_BYTES: usize = 512;
/// How many groups a summary names, and how much of their texts.
const GROUPS_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 64;

/// What a summary says about a call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RefusedCall {
    operation: String,
    result: &'static str,
    user: Option<String>,
    address: Option<IpAddr>,
}

impl RefusedCall {
    pub(crate) fn new(
        operation: &str,
        result: &'static str,
        user: Option<&str>,
        address: Option<IpAddr>,
    ) -> Self {
        let short = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        Self { operation: short(operation), result, user: user.map(short), address }
    }
}

/// The allowances, and the calls since the last summary.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// For callers without and with a verified user, so that the first cannot hide the second.
    spent_bytes: [usize; 2],
    count: u64,
    groups: BTreeMap<RefusedCall, u64>,
}

impl Refusals {
    /// Whether a line of this size is written. If not, its call is counted.
    pub(crate) fn admit(&mut self, call: RefusedCall, line_bytes: usize) -> bool {
        let spent = &mut self.spent_bytes[usize::from(call.user.is_some())];
        if *spent + line_bytes <= BURST_BYTES {
            *spent += line_bytes;
            return true;
        }
        self.count += 1;
        if self.groups.len() < GROUPS_MAX || self.groups.contains_key(&call) {
            *self.groups.entry(call).or_default() += 1;
        }
        false
    }

    /// Ends an interval. Returns the fields of its summary, if calls were counted.
    pub(crate) fn end_interval(&mut self) -> Option<String> {
        self.spent_bytes = self.spent_bytes.map(|spent| spent.saturating_sub(INTERVAL_BYTES));
        let (count, groups) = (std::mem::take(&mut self.count), std::mem::take(&mut self.groups));
        if count == 0 {
            return None;
        }
        let mut fields = format!(r#","operation":"CallsSummarized","count":{count},"calls":["#);
        for (at, (call, count)) in groups.into_iter().enumerate() {
            let _ = write!(fields, r#"{}{{"count":{count}"#, if at == 0 { "" } else { "," });
            let address = call.address.map(|address| address.to_string());
            for (name, text) in [
                ("operation", Some(call.operation.as_str())),
                ("result", Some(call.result)),
                ("user", call.user.as_deref()),
                ("address", address.as_deref()),
            ] {
                if let Some(text) = text {
                    push_name(&mut fields, name);
                    push_string(&mut fields, text.as_bytes());
                }
            }
            fields.push('}');
        }
        Some(fields + "]")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn calls_beyond_the_allowance_are_counted_once() {
        let call = |user, host: u8| RefusedCall::new("Range", "denied", user, Some([10, 0, 0, host].into()));
        let mut refusals = Refusals::default();
        assert!(refusals.admit(call(None, 0), BURST_BYTES));
        assert!((0..100).all(|number| !refusals.admit(call(None, number % 20), 300)));
        assert!(refusals.admit(call(Some("ana"), 0), 300), "users have their own allowance");

        let fields = refusals.end_interval().expect("calls were counted");
        let summary: Value = serde_json::from_str(&format!(r#"{{"time":0{fields}}}"#)).expect("JSON");
        assert_eq!(
            (&summary["count"], summary["calls"].as_array().map(Vec::len)),
            (&json!(100), Some(GROUPS_MAX))
        );
        assert_eq!(
            summary["calls"][0],
            json!({"count": 5, "operation": "Range", "result": "denied", "address": "10.0.0.0"})
        );
        assert!(refusals.admit(call(None, 0), INTERVAL_BYTES));
        assert_eq!(refusals.end_interval(), None);
    }
}
