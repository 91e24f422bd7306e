//! `/v2/stats/sizes` and `/v2/stats/changes`: the largest and the busiest directories. etcd has neither.
//!
//! INVARIANT: a caller learns only of nodes that a recursive listing would show to that caller. Hidden ones need v2's root.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::ApiError;
use http::{Method, Request, Response, StatusCode};
use serde_json::{Value, json};
use types::v2auth::Access;
use types::{V2Size, V2SizesQuery};

use crate::body::{Body, text};
use crate::context::{Connection, GatewayState};
use crate::v2::basic_auth::is_request_permitted;
use crate::v2::error::json_response;
use crate::v2::form::Form;
use crate::v2::params::{RequestError, parse_number};

/// The default number of groups, which is also the maximum for changes.
const GROUPS: usize = 30;
const GROUPS_MAX: usize = 1000;

/// What a request asks for.
#[derive(Clone, Copy)]
pub(crate) enum Statistic {
    Sizes,
    Changes,
}

pub(crate) async fn handle(
    shared: &GatewayState,
    statistic: Statistic,
    request: &Request<()>,
    connection: &Connection,
) -> Response<Body> {
    if !shared.member.v2_enabled() {
        return text::not_found();
    }
    if request.method() != Method::GET {
        return text::method_not_allowed("GET");
    }
    let response = match parse(request.uri().query().unwrap_or_default(), shared) {
        Ok((query, after)) => answer(shared, statistic, query, after, request, connection).await,
        Err(invalid) => Ok(super::error_response(shared, invalid)),
    };
    response.unwrap_or_else(|error| {
        super::response::api_error_response(shared.member.header().cluster, &error, false)
    })
}

/// The nodes that are meant, and the index after which changes count.
fn parse(text: &str, shared: &GatewayState) -> Result<(V2SizesQuery, u64), RequestError> {
    let (form, error) = Form::parse(text.as_bytes());
    if let Some(cause) = error {
        return Err(RequestError::new(210, cause));
    }
    super::ignored::check_read(&form, &["prefix", "depth", "limit", "afterIndex"], &shared.strictness)?;
    let prefix = form.get_first("prefix").map_or(Ok(""), |prefix| std::str::from_utf8(prefix));
    let mut query = V2SizesQuery::new(prefix.map_err(|_| RequestError::new(209, "the key is not UTF-8"))?);
    let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    query.depth = parse_number(&form, "depth", 209)?.map_or(1, count);
    query.limit = parse_number(&form, "limit", 209)?.map_or(GROUPS, count).min(GROUPS_MAX);
    Ok((query, parse_number(&form, "afterIndex", 209)?.unwrap_or(u64::MAX)))
}

async fn answer(
    shared: &GatewayState,
    statistic: Statistic,
    mut query: V2SizesQuery,
    after: u64,
    request: &Request<()>,
    connection: &Connection,
) -> Result<Response<Body>, ApiError> {
    audit::with_current(|entry| entry.add_v2_path(query.directory.as_str()));
    let listing = || Access::Key { path: query.prefix(), write: false, recursive: true };
    if !is_request_permitted(shared, request.headers(), connection, listing).await? {
        return Ok(super::insufficient_credentials(shared, connection));
    }
    let is_root = is_request_permitted(shared, request.headers(), connection, || Access::Root).await?;
    query.includes_hidden = is_root;
    let body = match statistic {
        Statistic::Changes => changes_json(shared, &query, after),
        Statistic::Sizes => {
            let prefix = query.prefix();
            shared.member.v2_sizes(query).await?.map(|sizes| {
                let groups: Value = sizes.groups.into_iter().map(size_json).collect();
                json!({"all": size_json((prefix, sizes.all)), "groups": groups, "includesHidden": is_root})
            })
        }
    };
    Ok(body.map_or_else(text::not_found, |body| json_response(StatusCode::OK, body.to_string())))
}

fn size_json((prefix, size): (String, V2Size)) -> Value {
    json!({
        "prefix": prefix,
        "keys": size.keys,
        "directories": size.directories,
        "keyBytes": size.key_bytes,
        "valueBytes": size.value_bytes,
    })
}

/// Every change takes one index. If the history has lost some of them, those that it has are a sample of all.
fn changes_json(shared: &GatewayState, query: &V2SizesQuery, after: u64) -> Option<Value> {
    let (index, events) = shared.member.v2_recent_events(after)?;
    let prefix = query.prefix();
    let start = prefix.len() - query.name_prefix.len();
    let mut counts = BTreeMap::<&str, u64>::new();
    for key in events.iter().map(|event| event.node.key.as_str()).filter(|key| key.starts_with(&prefix)) {
        // The changes of users and roles have the key of the root.
        if key != "/" && (query.includes_hidden || !key[start - 1..].contains("/_")) {
            let slash = key[start..].match_indices('/').take(query.depth.max(1)).last();
            *counts.entry(slash.map_or(key, |(at, _)| &key[..=start + at])).or_default() += 1;
        }
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let groups = counts.into_iter().take(query.limit.min(GROUPS)).map(|(prefix, count)| {
        json!({"prefix": prefix, "changes": count.saturating_mul(index.saturating_sub(after)) / events.len() as u64})
    });
    Some(
        json!({"index": index, "groups": groups.collect::<Value>(), "includesHidden": query.includes_hidden}),
    )
}
