//! What the commands of v3 find out about v2's keys.
//!
//! INVARIANT: none of this makes a command fail. What cannot be shown is explained in a note.

use std::time::Duration;

use client::Client;
use serde_json::Value;

use crate::commands::support::metrics::Metrics;
use crate::commands::support::v2_auth::{authorization_of, basic_authorization};
use crate::session::Session;

/// Whether the cluster has keys that v3 does not show, as far as the endpoint tells.
pub(crate) async fn has_v2_keys(client: &Client, timeout: Option<Duration>) -> bool {
    let get = |path| client.http_get(path, None, timeout);
    let Ok(metrics) = get("/metrics").await else { return false };
    if let Some(keys) = Metrics::parse(&String::from_utf8_lossy(&metrics.body)).sum("kvorum_v2_keys") {
        return keys > 0.0;
    }
    // etcd does not count them.
    let Ok(root) = get("/v2/keys/?limit=1").await else { return false };
    let body: Value = serde_json::from_slice(&root.body).unwrap_or_default();
    body["node"]["nodes"].is_array() || body["errorCode"].is_number()
}

enum StatsError {
    /// etcd, an older member, a gRPC proxy, or a member without a v2 tree of its own.
    Unserved,
    Denied,
    Failed(String),
}

/// Reads the routes below `/v2/stats/` that name keys.
pub(crate) struct V2Stats {
    pub(crate) client: Client,
    timeout: Option<Duration>,
    authorization: Option<String>,
    /// The credentials of `--user`, which may be meant for v3 only. They are tried once, and only if v2 needs some.
    untried: Option<String>,
    /// What the last answer lacks, and why.
    pub(crate) note: Option<String>,
}

impl V2Stats {
    pub(crate) fn new(session: &Session, v2_user: Option<&str>) -> Self {
        let user = session.credentials.as_ref().filter(|_| v2_user.is_none());
        let untried = user.map(authorization_of);
        Self {
            client: session.client.clone(),
            timeout: session.timeout(),
            authorization: v2_user.map(basic_authorization),
            untried,
            note: None,
        }
    }

    /// `route` includes the query.
    pub(crate) async fn fetch(&mut self, route: &str) -> Option<Value> {
        let mut answer = self.request(route, self.authorization.as_deref()).await;
        let needs_user = match &answer {
            Ok(body) => body["includesHidden"] == false,
            Err(error) => matches!(error, StatsError::Denied),
        };
        if needs_user
            && let Some(user) = self.untried.take()
            && let Ok(body) = self.request(route, Some(&user)).await
        {
            (answer, self.authorization) = (Ok(body), Some(user));
        }
        self.note = match &answer {
            Ok(body) if body["includesHidden"] == true => None,
            Ok(_) => Some(
                "note: hidden v2 keys are left out; pass a root with --user, or a root of v2 with --v2-user"
                    .to_owned(),
            ),
            Err(_) if !has_v2_keys(&self.client, self.timeout).await => None,
            Err(StatsError::Denied) => Some(
                "note: v2 keys are left out; pass a user who may read them all with --user or --v2-user"
                    .to_owned(),
            ),
            Err(StatsError::Unserved) => {
                Some("note: v2 keys are left out, because this endpoint does not report them".to_owned())
            }
            Err(StatsError::Failed(cause)) => Some(format!("note: v2 keys are left out: {cause}")),
        };
        answer.ok()
    }

    async fn request(&self, route: &str, authorization: Option<&str>) -> Result<Value, StatsError> {
        let path = format!("/v2/stats/{route}");
        let page = self.client.http_get(&path, authorization, self.timeout).await;
        let page = page.map_err(|error| StatsError::Failed(error.to_string()))?;
        let body: Value = serde_json::from_slice(&page.body).unwrap_or_default();
        match (page.status, body["cause"].as_str()) {
            (200, _) if body["groups"].is_array() => Ok(body),
            (200 | 404, _) => Err(StatsError::Unserved),
            (401, _) => Err(StatsError::Denied),
            (status, cause) => {
                Err(StatsError::Failed(cause.map_or_else(|| format!("status {status}"), str::to_owned)))
            }
        }
    }
}
