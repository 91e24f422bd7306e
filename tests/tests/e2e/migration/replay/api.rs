//! Requests in JSON that etcd and Kvorum both understand, and the state that they show.

use std::net::SocketAddr;

use ::tests::http1::{self, Connection};
use ::tests::json::base64;
use ::tests::until;
use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::migration::TIMEOUT;

/// The password of root is always the first one.
pub(super) const PASSWORDS: [&str; 3] = ["first", "second", ""];

/// A client of one member. Only a missing response is an error: a refusal is a response.
pub(super) struct JsonClient {
    connection: Connection,
    token: Option<String>,
}

pub(super) fn json_i64_or_zero(value: &Value) -> i64 {
    value.as_i64().or_else(|| value.as_str()?.parse().ok()).unwrap_or_default()
}

fn json_array_or_empty(value: &Value) -> Vec<Value> {
    value.as_array().cloned().unwrap_or_default()
}

fn sorted_strings(value: &Value) -> Vec<String> {
    let mut items: Vec<_> = json_array_or_empty(value).iter().map(Value::to_string).collect();
    items.sort();
    items
}

impl JsonClient {
    pub(super) fn new(address: SocketAddr) -> Self {
        Self { connection: Connection::new(address, TIMEOUT), token: None }
    }

    /// Waits until the member has applied its log, and logs in as root. Alarms keep `/health` from telling that.
    pub(super) fn wait_ready(address: SocketAddr) -> anyhow::Result<Self> {
        let ready = until(TIMEOUT, || {
            let mut api = Self::new(address);
            api.log_in("root").ok()?;
            api.call_v3_ok("maintenance/alarm", &json!({})).ok()?;
            // etcd has no v2 users until it knows the cluster's version.
            api.call_v2("GET", "auth/enable", "").ok()?.get("enabled").map(|_| api)
        });
        ready.context("the member does not answer")
    }

    fn send(
        &mut self,
        method: &str,
        target: &str,
        login: Option<String>,
        body: &str,
    ) -> anyhow::Result<Value> {
        let mut headers: Vec<_> =
            login.into_iter().map(|login| ("Authorization".to_owned(), login)).collect();
        if body.starts_with('{') {
            headers.push(("Content-Type".to_owned(), "application/json".to_owned()));
        }
        let reply = self.connection.send_request(&http1::encode_request(
            method,
            target,
            &headers,
            Some(body.as_bytes()),
        ));
        let reply = reply.with_context(|| format!("{method} {target} {body}"))?;
        Ok(serde_json::from_slice(&reply.body).unwrap_or_default())
    }

    pub(super) fn call_v3(&mut self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.send("POST", &format!("/v3/{path}"), self.token.clone(), &body.to_string())
    }

    /// Like [`Self::call_v3`], but a refusal is an error.
    pub(super) fn call_v3_ok(&mut self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let reply = self.call_v3(path, body)?;
        ensure!(reply.is_object() && reply.get("code").is_none(), "{path} {body}: {reply}");
        Ok(reply)
    }

    pub(super) fn call_v2(&mut self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        self.send(method, &format!("/v2/{path}"), None, body)
    }

    pub(super) fn call_v2_as_root(&mut self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        let login = format!("Basic {}", base64(&format!("root:{}", PASSWORDS[0])));
        self.send(method, &format!("/v2/{path}"), Some(login), body)
    }

    /// Returns the password that works. Without one, later requests have no user.
    pub(super) fn log_in(&mut self, user: &str) -> anyhow::Result<Option<&'static str>> {
        self.token = None;
        for password in PASSWORDS {
            let reply = self.call_v3("auth/authenticate", &json!({"name": user, "password": password}))?;
            if let Some(token) = reply["token"].as_str() {
                self.token = Some(token.to_owned());
                return Ok(Some(password));
            }
            if reply.to_string().contains("not enabled") {
                break;
            }
        }
        Ok(None)
    }

    pub(super) fn add_root(&mut self) -> anyhow::Result<()> {
        self.call_v3_ok("auth/user/add", &json!({"name": "root", "password": PASSWORDS[0]}))?;
        self.call_v3_ok("auth/user/grant", &json!({"user": "root", "role": "root"})).map(drop)
    }

    /// Everything that clients can see, one item per line. To see it, this disarms alarms and enables authentication.
    pub(super) fn dump_state(&mut self) -> anyhow::Result<Vec<String>> {
        let mut lines = vec![format!("authentication: {}", self.log_in("root")?.is_some())];
        let alarms = self.call_v3_ok("maintenance/alarm", &json!({}))?;
        lines.push(format!("alarms: {:?}", sorted_strings(&alarms["alarms"])));
        for mut alarm in json_array_or_empty(&alarms["alarms"]) {
            alarm["action"] = json!("DEACTIVATE");
            self.call_v3_ok("maintenance/alarm", &alarm)?;
        }
        lines.extend(self.dump_history()?);

        let mut leases: Vec<_> = json_array_or_empty(&self.call_v3_ok("lease/leases", &json!({}))?["leases"])
            .iter()
            .map(|one| json_i64_or_zero(&one["ID"]))
            .collect();
        leases.sort_unstable();
        for id in leases {
            let lease = self.call_v3_ok("lease/timetolive", &json!({"ID": id, "keys": true}))?;
            lines.push(format!("lease {id}: {} {:?}", lease["grantedTTL"], sorted_strings(&lease["keys"])));
        }

        for role in json_array_or_empty(&self.call_v3_ok("auth/role/list", &json!({}))?["roles"]) {
            let found = self.call_v3_ok("auth/role/get", &json!({"role": role}))?;
            lines.push(format!("role {role}: {:?}", sorted_strings(&found["perm"])));
        }
        let users = json_array_or_empty(&self.call_v3_ok("auth/user/list", &json!({}))?["users"]);
        for user in &users {
            lines.push(format!(
                "user {user}: {}",
                self.call_v3_ok("auth/user/get", &json!({"name": user}))?["roles"]
            ));
        }
        self.call_v3_ok("auth/enable", &json!({}))?;
        for user in users.iter().filter_map(Value::as_str) {
            lines.push(format!("password of {user}: {:?}", self.log_in(user)?));
        }

        for path in ["keys/?recursive=true&sorted=true", "keys/_hidden?recursive=true&sorted=true"] {
            dump_v2_nodes(&self.call_v2_as_root("GET", path, "")?["node"], &mut lines);
        }
        // Without authentication of its own, Kvorum's v2 follows that of v3.
        let v2 = self.call_v2("GET", "auth/enable", "")?;
        lines.push(format!("v2 authentication: {}", v2["enabled"] == true && v2["users"] != "v3"));
        for path in ["auth/users", "auth/roles"] {
            lines.push(format!("v2 {path}: {}", self.call_v2_as_root("GET", path, "")?));
        }
        Ok(lines)
    }

    /// All keys at every revision that is not compacted.
    pub(super) fn dump_history(&mut self) -> anyhow::Result<Vec<String>> {
        let all = |revision| json!({"key": base64("\0"), "range_end": base64("\0"), "revision": revision});
        let newest = json_i64_or_zero(&self.call_v3_ok("kv/range", &all(0))?["header"]["revision"]);
        let mut lines = Vec::new();
        for revision in (1..=newest).rev() {
            let reply = self.call_v3("kv/range", &all(revision))?;
            if reply.get("code").is_some() {
                ensure!(reply.to_string().contains("compacted"), "{reply}");
                break;
            }
            lines.push(format!("revision {revision}: {}", reply["kvs"]));
        }
        Ok(lines)
    }
}

fn dump_v2_nodes(node: &Value, lines: &mut Vec<String>) {
    let fields = ["key", "value", "dir", "expiration", "createdIndex", "modifiedIndex"];
    lines.push(format!("v2 node: {}", fields.map(|field| node[field].to_string()).join(" ")));
    for child in json_array_or_empty(&node["nodes"]) {
        dump_v2_nodes(&child, lines);
    }
}
