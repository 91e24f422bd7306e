//! Checks that a cycle leaves the live data unchanged.

use anyhow::Context as _;
use serde_json::{Value, json};
use tests::until;

use super::client::{Client, TIMEOUT};
use super::request::Request;

/// The fields that change although the data is the same. The bridge may renew a TTL with another lease.
const IGNORED_FIELDS: [&str; 10] = [
    "header",
    "create_revision",
    "mod_revision",
    "version",
    "lease",
    "ID",
    "createdIndex",
    "modifiedIndex",
    "ttl",
    "expiration",
];

/// The keys, leases, users and roles of both APIs.
pub(super) struct LiveData {
    /// Each listing, and its body before the first round.
    listings: Vec<(Request, String)>,
}

impl LiveData {
    pub(super) fn read(client: &mut Client) -> anyhow::Result<Self> {
        let requests = [
            Request::v2_key("GET", "/", &["recursive=true", "sorted=true"]),
            Request::v2("GET", "auth/users", ""),
            Request::v2("GET", "auth/roles", ""),
            Request::v3("kv/range", &json!({"key": "</>", "range_end": "<0>"})),
            Request::v3("lease/leases", &json!({})),
            Request::v3("auth/user/list", &json!({})),
            Request::v3("auth/role/list", &json!({})),
        ];
        let fetch = |request: Request| client.send(&request).map(|body| (request, body));
        Ok(Self {
            listings: requests.into_iter().map(Request::by_root).map(fetch).collect::<Result<_, _>>()?,
        })
    }

    /// Waits for the end of the short TTLs.
    pub(super) fn wait_unchanged(&self, client: &mut Client) -> anyhow::Result<()> {
        for (request, before) in &self.listings {
            let mut now = String::new();
            let mut is_unchanged = || -> anyhow::Result<bool> {
                now = client.send(request)?;
                // Hundreds of keys that are about to expire are not worth parsing.
                Ok(now.len() < 2 * before.len() && parse(&now)? == parse(before)?)
            };
            until(TIMEOUT, || is_unchanged().map(|is_done| is_done.then_some(())).transpose())
                .with_context(|| format!("the live data has changed from {before} to {now:.4000}"))??;
        }
        Ok(())
    }
}

fn parse(body: &str) -> serde_json::Result<Value> {
    serde_json::from_str(body).map(without_ignored_fields)
}

fn without_ignored_fields(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(without_ignored_fields).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(name, _)| !IGNORED_FIELDS.contains(&name.as_str()))
            .map(|(name, value)| (name, without_ignored_fields(value)))
            .collect(),
        other => other,
    }
}
