//! Generates v3 requests: a random walk over a model of keys and leases, and then removals in random order until it is empty.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::draft::Draft;
use super::request::{Expectation, Request};

const ROOT: &str = "/soak/v3";
/// A key and its lease that stay.
const KEPT: &str = "/soak/kept-v3";
const KEPT_LEASE: &str = "1";
/// A TTL that does not end during a run.
const LONG_TTL: u64 = 864_000;

struct Walk<'a> {
    draft: &'a mut Draft,
    /// What this round has created below [`ROOT`], and the lease of each key. All have the same value.
    keys: BTreeMap<String, Option<String>>,
    leases: Vec<String>,
}

pub(super) fn setup() -> Vec<Request> {
    vec![Request::v3("lease/grant", &json!({"ID": KEPT_LEASE, "TTL": LONG_TTL})), next_revision()]
}

/// Compacts the whole history.
pub(super) fn compaction(is_physical: bool) -> [Request; 2] {
    let body = json!({"revision": "$revision", "physical": is_physical});
    [next_revision(), Request::v3("kv/compaction", &body).by_root()]
}

/// A watch of all keys, also those of the bridge.
pub(super) fn stream(draft: &mut Draft) -> Request {
    let mut watch = with_options(draft, prefix("/soak"), &["prev_kv", "fragment", "progress_notify"]);
    if draft.one_in(3) {
        watch["filters"] = json!([draft.pick(&["NOPUT", "NODELETE"])]);
    }
    Request::v3("watch", &json!({"create_request": watch}))
}

pub(super) fn generate(draft: &mut Draft, has_watches: bool) {
    let mut walk = Walk { draft, keys: BTreeMap::new(), leases: Vec::new() };
    if walk.draft.one_in(2) {
        walk.grant();
    }
    walk.send_with("kv/put", Walk::create);
    for _ in 0..2 + walk.draft.below(6) {
        match walk.draft.below(if has_watches { 22 } else { 19 }) {
            0..=2 => walk.send_with("kv/put", Walk::create),
            3 | 4 => walk.send_with("kv/put", Walk::update),
            5 | 6 => walk.send_with("kv/range", Walk::range),
            7..=9 => walk.send_with("kv/txn", Walk::txn),
            10 => walk.remove(),
            11 => walk.grant(),
            12 | 13 => walk.use_lease(),
            14 => walk.lock(),
            15 => walk.campaign(),
            16 => walk.read_history(),
            17 => walk.fail(),
            18 => walk.expire(),
            _ => walk.watch(),
        }
    }
    while !walk.keys.is_empty() || !walk.leases.is_empty() {
        walk.remove();
    }
}

/// A write that changes no value, and sets `$revision`.
fn next_revision() -> Request {
    let put = json!({"key": bytes(KEPT), "value": "<$value>", "lease": KEPT_LEASE});
    Request::v3("kv/put", &put).capturing("revision", "revision")
}

fn bytes(text: &str) -> String {
    format!("<{text}>")
}

fn prefix(directory: &str) -> Value {
    json!({"key": format!("<{directory}/>"), "range_end": format!("<{directory}0>")})
}

/// Turns some of the options on.
fn with_options(draft: &mut Draft, mut body: Value, options: &[&str]) -> Value {
    for option in options {
        if draft.one_in(3) {
            body[option] = true.into();
        }
    }
    body
}

impl Walk<'_> {
    fn send(&mut self, path: &str, body: &Value) {
        self.draft.push(Request::v3(path, body));
    }

    fn send_with(&mut self, path: &str, body: fn(&mut Self) -> Value) {
        let body = body(self);
        self.send(path, &body);
    }

    fn pick_key(&mut self) -> String {
        self.draft.pick_if_any(self.keys.keys()).unwrap_or_else(|| KEPT.to_owned())
    }

    fn pick_lease(&mut self) -> String {
        self.draft.pick_if_any(self.leases.iter()).unwrap_or_else(|| KEPT_LEASE.to_owned())
    }

    /// [`ROOT`], or a longer part of a key before a slash.
    fn pick_directory(&mut self) -> String {
        let Some(key) = self.draft.pick_if_any(self.keys.keys()) else { return ROOT.to_owned() };
        let ends: Vec<usize> =
            key.match_indices('/').map(|(at, _)| at).filter(|at| *at >= ROOT.len()).collect();
        key[..self.draft.pick(&ends)].to_owned()
    }

    fn create(&mut self) -> Value {
        let mut key = self.pick_directory();
        if self.draft.one_in(2) {
            key = format!("{key}/{}", self.draft.name("d"));
        }
        // The puts of one transaction need different keys.
        let name = self.draft.name(&format!("k{}.", self.keys.len()));
        self.put(format!("{key}/{name}"), json!({"value": "<$value>"}))
    }

    fn update(&mut self) -> Value {
        let key = self.pick_key();
        let mut put = self.draft.pick(&[json!({"value": "<$value>"}), json!({"ignore_value": true})]);
        if key == KEPT || self.draft.one_in(3) {
            put["ignore_lease"] = true.into();
        }
        self.put(key, put)
    }

    fn put(&mut self, key: String, mut put: Value) -> Value {
        put["key"] = bytes(&key).into();
        if put.get("ignore_lease").is_none() {
            let lease = self.draft.one_in(2).then(|| self.pick_lease());
            if let Some(lease) = &lease {
                put["lease"] = lease.as_str().into();
            }
            self.keys.insert(key, lease);
        }
        with_options(self.draft, put, &["prev_kv"])
    }

    fn key_or_prefix(&mut self) -> Value {
        if self.draft.one_in(3) {
            json!({"key": bytes(&self.pick_key())})
        } else {
            prefix(&self.pick_directory())
        }
    }

    fn range(&mut self) -> Value {
        let mut range = self.key_or_prefix();
        if self.draft.one_in(3) {
            range["limit"] = 1.into();
        }
        if self.draft.one_in(3) {
            range["sort_order"] = self.draft.pick(&["ASCEND", "DESCEND"]).into();
            range["sort_target"] = self.draft.pick(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"]).into();
        }
        if self.draft.one_in(3) {
            let filters =
                ["min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"];
            range[self.draft.pick(&filters)] = 2.into();
        }
        with_options(self.draft, range, &["serializable", "keys_only", "count_only"])
    }

    fn delete(&mut self) -> Value {
        let key = self.pick_key();
        let range = if key != KEPT && self.draft.one_in(2) {
            self.keys.remove(&key);
            json!({"key": bytes(&key)})
        } else {
            let directory = self.pick_directory();
            self.keys.retain(|key, _| !key.starts_with(&format!("{directory}/")));
            prefix(&directory)
        };
        with_options(self.draft, range, &["prev_kv"])
    }

    /// Its operations are in the branch that is taken. They are of one kind, because a key may be written only once.
    fn txn(&mut self) -> Value {
        let mut compare =
            if self.keys.is_empty() { json!({"key": bytes(KEPT)}) } else { self.key_or_prefix() };
        let (target, field, other) = self.draft.pick(&[
            ("VERSION", "version", "0"),
            ("CREATE", "create_revision", "0"),
            ("MOD", "mod_revision", "0"),
            ("VALUE", "value", "<a>"),
            ("LEASE", "lease", "-1"),
        ]);
        let (result, branch) = self.draft.pick(&[
            ("GREATER", "success"),
            ("NOT_EQUAL", "success"),
            ("EQUAL", "failure"),
            ("LESS", "failure"),
        ]);
        compare["target"] = target.into();
        compare[field] = other.into();
        compare["result"] = result.into();
        let count = 1 + self.draft.below(4);
        let mut operations = match self.draft.below(6) {
            0 | 1 => (0..count).map(|_| json!({"request_put": self.create()})).collect(),
            2 => (0..count).map(|_| json!({"request_delete_range": self.delete()})).collect(),
            3 => vec![json!({"request_put": self.update()})],
            4 => vec![json!({"request_txn": self.txn()})],
            _ => Vec::new(),
        };
        if self.draft.one_in(2) {
            operations.push(json!({"request_range": self.range()}));
        }
        json!({"compare": [compare], branch: operations})
    }

    fn remove(&mut self) {
        if self.leases.is_empty() || !self.keys.is_empty() && self.draft.one_in(2) {
            return self.send_with("kv/deleterange", Self::delete);
        }
        let lease = self.leases.swap_remove(self.draft.below(self.leases.len()));
        self.keys.retain(|_, attached| attached.as_ref() != Some(&lease));
        self.send("lease/revoke", &json!({"ID": lease}));
    }

    /// The id is the member's choice, the same in each round, or fresh.
    fn grant(&mut self) {
        let (variable, fixed) = (self.draft.unique("lease"), self.draft.unique("2"));
        let id = self.draft.pick(&["0".to_owned(), format!("{fixed}$round"), fixed]);
        self.draft
            .push(Request::v3("lease/grant", &json!({"ID": id, "TTL": LONG_TTL})).capturing("ID", &variable));
        self.leases.push(format!("${variable}"));
    }

    fn use_lease(&mut self) {
        let lease = json!({"ID": self.pick_lease()});
        if self.draft.one_in(3) {
            let body = with_options(self.draft, lease, &["keys"]);
            self.send("lease/timetolive", &body);
        } else {
            self.send("lease/keepalive", &lease);
        }
    }

    fn lock(&mut self) {
        let lock = json!({"name": bytes(&self.draft.name("/soak/lock")), "lease": self.pick_lease()});
        self.draft.push(Request::v3("lock/lock", &lock).capturing("key", "owner"));
        // Otherwise the end of the lease releases it.
        if lock["lease"] == KEPT_LEASE || self.draft.one_in(2) {
            self.send("lock/unlock", &json!({"key": "$owner"}));
        }
    }

    fn campaign(&mut self) {
        let (name, lease) = (bytes(&self.draft.name("/soak/election")), self.pick_lease());
        let campaign =
            Request::v3("election/campaign", &json!({"name": name, "lease": lease, "value": "<$value>"}));
        self.draft.push(campaign.capturing("key", "owner").capturing("rev", "revision"));
        let leader = json!({"name": name, "key": "$owner", "rev": "$revision", "lease": lease});
        match self.draft.below(3) {
            0 => self.send("election/proclaim", &json!({"leader": leader, "value": "<$round>"})),
            1 => self.send("election/leader", &json!({"name": name})),
            _ => self.draft.push(
                Request::v3("election/observe", &json!({"name": name})).expecting(Expectation::Lines(1)),
            ),
        }
        self.send("election/resign", &json!({"leader": leader}));
    }

    fn read_history(&mut self) {
        self.draft.push(next_revision());
        self.send_with("kv/put", Self::create);
        let mut range = self.range();
        range["revision"] = "$revision".into();
        self.send("kv/range", &range);
    }

    fn fail(&mut self) {
        let key = bytes(&self.draft.name("/soak/missing"));
        let unknown_lease = json!({"key": key, "lease": "9$round"});
        let (path, body) = match self.draft.below(5) {
            0 => ("kv/put", unknown_lease),
            1 => ("kv/put", json!({"key": key, "ignore_value": true})),
            2 => (
                "kv/txn",
                json!({"success": [{"request_delete_range": prefix(ROOT)}, {"request_put": unknown_lease}]}),
            ),
            3 => ("lease/grant", json!({"ID": KEPT_LEASE, "TTL": LONG_TTL})),
            _ => ("lease/revoke", json!({"ID": "9$round"})),
        };
        self.draft.push(Request::v3(path, &body).expecting(Expectation::ClientError));
    }

    /// Leaves a key to the end of its lease. It is outside [`ROOT`], so that ranges do not depend on the speed.
    fn expire(&mut self) {
        self.draft.push(Request::v3("lease/grant", &json!({"TTL": 1})).capturing("ID", "expiring"));
        let key = bytes(&self.draft.name("/soak-leased"));
        let put = Request::v3("kv/put", &json!({"key": key, "value": "<$value>", "lease": "$expiring"}));
        self.draft.push(put.expecting(Expectation::SuccessOrClientError));
    }

    /// A watch that is abandoned, either at once or after an event from the history.
    fn watch(&mut self) {
        let (watch, lines) = if self.draft.one_in(2) {
            (self.key_or_prefix(), 1)
        } else {
            self.draft.push(next_revision());
            let mut watch = prefix("/soak");
            watch["start_revision"] = "$revision".into();
            (watch, 2)
        };
        let body = json!({"create_request": with_options(self.draft, watch, &["prev_kv", "fragment", "progress_notify"])});
        self.draft.push(Request::v3("watch", &body).expecting(Expectation::Lines(lines)));
    }
}
