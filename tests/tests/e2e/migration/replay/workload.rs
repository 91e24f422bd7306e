//! Random requests of all kinds, on so few names that they often meet, and often fail.
//!
//! It leaves out the two kinds that docs/reference/migration.md names: transactions that only some patch releases deny,
//! and those that fail because of an outermost read.

use ::tests::json::base64;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::api::{JsonClient, PASSWORDS, json_i64_or_zero};

const KEYS: [&str; 6] = ["a", "b", "b/1", "c", "d", "e"];
const USERS: [&str; 2] = ["ana", "bob"];
const ROLES: [&str; 2] = ["red", "blue"];
const V2_PATHS: [&str; 7] = ["a", "b", "dir", "dir/a", "dir/b/c", "queue", "_hidden/a"];

pub(super) struct RandomWorkload {
    pub(super) random: StdRng,
    /// Leaves out what makes etcd's own members differ after a crash: alarms, and leases that are used before their
    /// grant.
    is_crash_safe: bool,
    revision: i64,
    v2_index: i64,
    lease: i64,
    alarms: Vec<Value>,
    /// Whether the transaction that is being built deletes a range without an end.
    has_open_delete: bool,
}

impl RandomWorkload {
    pub(super) fn new(seed: u64, is_crash_safe: bool) -> Self {
        let random = StdRng::seed_from_u64(seed);
        Self {
            random,
            is_crash_safe,
            revision: 1,
            v2_index: 1,
            lease: 0,
            alarms: Vec::new(),
            has_open_delete: false,
        }
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.random.random_range(0..items.len())]
    }

    fn chance_one_in(&mut self, count: u32) -> bool {
        self.random.random_ratio(1, count)
    }

    /// Creates users and roles with a few permissions.
    pub(super) fn create_users_and_roles(&mut self, api: &mut JsonClient) -> anyhow::Result<()> {
        api.add_root()?;
        for (user, role) in USERS.into_iter().zip(ROLES) {
            api.call_v3_ok("auth/user/add", &json!({"name": user, "password": PASSWORDS[0]}))?;
            api.call_v3_ok("auth/role/add", &json!({"name": role}))?;
            api.call_v3_ok("auth/user/grant", &json!({"user": user, "role": role}))?;
            for _ in 0..3 {
                api.call_v3_ok("auth/role/grant", &json!({"name": role, "perm": self.random_permission()}))?;
            }
        }
        if self.chance_one_in(2) {
            api.call_v3_ok("auth/enable", &json!({}))?;
        }
        Ok(())
    }

    pub(super) fn run(&mut self, api: &mut JsonClient, count: usize) -> anyhow::Result<()> {
        (0..count).try_for_each(|_| {
            if self.chance_one_in(4) { self.send_v2_request(api) } else { self.send_v3_request(api) }
        })
    }

    fn send_v3_request(&mut self, api: &mut JsonClient) -> anyhow::Result<()> {
        let user = self.pick(&["root", "root", "root", "root", "ana", "ana", "bob", "nobody"]);
        api.log_in(user)?;
        self.has_open_delete = false;
        let (path, body) = match self.random.random_range(0..100) {
            0..22 => ("kv/put", self.random_put(true)),
            22..29 => ("kv/deleterange", self.random_delete()),
            29..51 => ("kv/txn", self.random_txn(user == "root", 0)),
            51..53 => ("kv/compaction", json!({"revision": self.random_recent_revision()})),
            53..61 => {
                self.lease += i64::from(!self.chance_one_in(5));
                ("lease/grant", json!({"ID": self.lease.max(1), "TTL": self.random.random_range(1000..2000)}))
            }
            61..66 => ("lease/revoke", json!({"ID": self.random_lease_id()})),
            66..84 => self.random_auth_request(),
            // Both are refused when they are applied.
            84 => ("cluster/member/remove", json!({"ID": 1})),
            85 => {
                let members = api.call_v3("cluster/member/list", &json!({}))?;
                let Some(urls) = members["members"][0].get("peerURLs") else { return Ok(()) };
                ("cluster/member/add", json!({"peerURLs": urls, "isLearner": true}))
            }
            _ if self.is_crash_safe => ("lease/grant", json!({"TTL": self.pick(&[0, 1, 3])})),
            _ => ("maintenance/alarm", self.random_alarm_request()),
        };
        let reply = api.call_v3(path, &body)?;
        self.revision = self.revision.max(json_i64_or_zero(&reply["header"]["revision"]));
        Ok(())
    }

    fn random_recent_revision(&mut self) -> i64 {
        self.revision - self.random.random_range(-1..12)
    }

    fn random_lease_id(&mut self) -> i64 {
        (self.lease - self.random.random_range(-i64::from(!self.is_crash_safe)..3)).max(0)
    }

    fn random_range(&mut self) -> Value {
        let at = self.random.random_range(0..KEYS.len());
        let later = KEYS.get(at + self.random.random_range(1..4)).copied().unwrap_or("\0");
        json!({"key": base64(KEYS[at]), "range_end": base64(self.pick(&["", later]))})
    }

    fn random_put(&mut self, has_options: bool) -> Value {
        let mut put = json!({"key": base64(self.pick(&KEYS)), "value": base64(self.pick(&["", "x", "y"]))});
        if has_options {
            put["prev_kv"] = json!(self.chance_one_in(4));
            match self.random.random_range(0..8) {
                0..3 => put["lease"] = json!(self.random_lease_id()),
                // etcd overlooks that such a delete overlaps a later put, and panics if that needs the deleted key.
                _ if self.has_open_delete => {}
                3 => put["ignore_lease"] = json!(true),
                4 => (put["ignore_value"], put["value"]) = (json!(true), json!("")),
                _ => {}
            }
        }
        put
    }

    fn random_delete(&mut self) -> Value {
        let mut delete = self.random_range();
        self.has_open_delete |= delete["range_end"] == base64("\0");
        delete["prev_kv"] = json!(self.chance_one_in(4));
        delete
    }

    fn random_txn(&mut self, is_root: bool, depth: usize) -> Value {
        let mut compare = self.random_range();
        compare["result"] = json!(self.pick(&["EQUAL", "NOT_EQUAL", "GREATER", "LESS"]));
        let (target, field, value) = match self.random.random_range(0..5) {
            0 => ("VERSION", "version", json!(self.pick(&[0, 1, 2]))),
            1 => ("CREATE", "create_revision", json!(self.random_recent_revision())),
            2 => ("MOD", "mod_revision", json!(self.random_recent_revision())),
            3 => ("LEASE", "lease", json!(self.random_lease_id())),
            _ => ("VALUE", "value", json!(base64("x"))),
        };
        (compare["target"], compare[field]) = (json!(target), value);
        let mut branch = || -> Vec<Value> {
            (0..self.random.random_range(1..3)).map(|_| self.random_txn_op(is_root, depth)).collect()
        };
        json!({"compare": [compare], "success": branch(), "failure": branch()})
    }

    fn random_txn_op(&mut self, is_root: bool, depth: usize) -> Value {
        match self.random.random_range(0..10) {
            0..3 if is_root && depth < 2 => json!({"request_txn": self.random_txn(is_root, depth + 1)}),
            3 if is_root => {
                let mut range = self.random_range();
                range["revision"] = json!(if depth > 0 { self.random_recent_revision().max(-1) } else { 0 });
                json!({"request_range": range})
            }
            4..6 => json!({"request_delete_range": self.random_delete()}),
            _ => json!({"request_put": self.random_put(is_root)}),
        }
    }

    fn random_permission(&mut self) -> Value {
        let (key, end) = self.pick(&[("a", ""), ("a", "c"), ("a", "\0"), ("b", ""), ("b", "d"), ("c", "\0")]);
        let access = self.pick(&["READ", "WRITE", "READWRITE", "READWRITE"]);
        json!({"key": base64(key), "range_end": base64(end), "permType": access})
    }

    fn random_auth_request(&mut self) -> (&'static str, Value) {
        let (user, role, password) = (self.pick(&USERS), self.pick(&ROLES), self.pick(&PASSWORDS));
        match self.random.random_range(0..20) {
            0..2 => {
                let options = json!({"no_password": self.chance_one_in(4)});
                ("auth/user/add", json!({"name": user, "password": password, "options": options}))
            }
            2 => ("auth/user/delete", json!({"name": user})),
            3..5 => ("auth/user/changepw", json!({"name": user, "password": password})),
            5..8 => {
                ("auth/user/grant", json!({"user": user, "role": self.pick(&[role, role, role, "root"])}))
            }
            8 => ("auth/user/revoke", json!({"name": user, "role": self.pick(&[role, "root"])})),
            9 => ("auth/role/add", json!({"name": role})),
            10 => ("auth/role/delete", json!({"role": role})),
            11..15 => ("auth/role/grant", json!({"name": role, "perm": self.random_permission()})),
            15..17 => {
                let range = self.random_permission();
                (
                    "auth/role/revoke",
                    json!({"role": role, "key": range["key"], "range_end": range["range_end"]}),
                )
            }
            17 => ("auth/disable", json!({})),
            _ => ("auth/enable", json!({})),
        }
    }

    /// Disarms more often than it raises, so that about half of a history has no alarm.
    fn random_alarm_request(&mut self) -> Value {
        if !self.alarms.is_empty() && !self.chance_one_in(4) {
            let mut alarm = self.alarms.swap_remove(self.random.random_range(0..self.alarms.len()));
            alarm["action"] = json!("DEACTIVATE");
            return alarm;
        }
        let kind = self.pick(&["NOSPACE", "NOSPACE", "CORRUPT"]);
        let alarm = json!({"action": "ACTIVATE", "alarm": kind, "memberID": self.pick(&[1, 2])});
        self.alarms.push(alarm.clone());
        alarm
    }

    fn send_v2_request(&mut self, api: &mut JsonClient) -> anyhow::Result<()> {
        let method = self.pick(&["PUT", "PUT", "PUT", "PUT", "POST", "DELETE"]);
        let index = format!("prevIndex={}", (self.v2_index - self.random.random_range(0..3)).max(1));
        let condition = self.pick(&["", "", "", "prevExist=true", "prevExist=false", "prevValue=x", &index]);
        let content = match method {
            "DELETE" => self.pick(&["", "dir=true", "recursive=true"]),
            _ => self.pick(&["value=x", "value=x", "value=y", "dir=true", "refresh=true"]),
        };
        // After a crash, these depend on the time of the restart, or on the age of the snapshot.
        let (short, bytes) = if self.is_crash_safe { ("ttl=1", "value=%F0%9F%FF") } else { ("", content) };
        let (ttl, content) = (self.pick(&["", short, "ttl=5000"]), self.pick(&[content, content, bytes]));
        let reply =
            api.call_v2(method, &format!("keys/{}?{condition}&{content}&{ttl}", self.pick(&V2_PATHS)), "")?;
        self.v2_index = self.v2_index.max(json_i64_or_zero(&reply["node"]["modifiedIndex"]));
        Ok(())
    }

    /// Changes v2 users and roles. This is slow, because etcd's bcrypt cost is fixed for them.
    pub(super) fn send_v2_auth_request(&mut self, api: &mut JsonClient) -> anyhow::Result<()> {
        let role = json!({"role": "red", "permissions": {"kv": {"read": ["/dir/*"], "write": ["/a"]}}});
        let revoke = json!({"role": "red", "revoke": {"kv": {"write": ["/a"]}}});
        for (method, path, body) in [
            ("PUT", "roles/red", role.to_string()),
            ("PUT", "users/root", json!({"user": "root", "password": PASSWORDS[0]}).to_string()),
            ("PUT", "users/ana", json!({"user": "ana", "password": "word", "roles": ["red"]}).to_string()),
            ("PUT", "roles/red", revoke.to_string()),
            ("PUT", "enable", String::new()),
            ("DELETE", "roles/guest", String::new()),
            ("DELETE", self.pick(&["users/ana", "roles/red", "enable"]), String::new()),
        ] {
            if !self.chance_one_in(5) {
                api.call_v2_as_root(method, &format!("auth/{path}"), &body)?;
            }
        }
        Ok(())
    }
}
