//! Generates the requests of an administrator: users, roles, alarms and maintenance.
//!
//! Changes of the membership are left out, because a cluster has to remember each removed id.

use serde_json::{Value, json};

use super::draft::Draft;
use super::request::Request;

/// A user who may use only the keys of the cycles.
pub(super) const USER: &str = "worker";
pub(super) const PASSWORD: &str = "secret";

pub(super) fn enable_authentication() -> Vec<Request> {
    let mut requests = Vec::new();
    for name in ["root", USER] {
        requests.extend([
            v3("auth/role/add", &json!({"name": name})),
            v3("auth/user/add", &json!({"name": name, "password": PASSWORD})),
            v3("auth/user/grant", &json!({"user": name, "role": name})),
        ]);
    }
    requests.extend([
        v3("auth/role/grant", &json!({"name": USER, "perm": {"permType": "READWRITE", "key": "</soak>", "range_end": "</soal>"}})),
        v3("auth/enable", &json!({})),
        v2_put("user", "root", json!({"password": PASSWORD})),
        v2_put("role", USER, json!({"permissions": v2_permissions("/soak*")})),
        v2_put("user", USER, json!({"password": PASSWORD, "roles": [USER]})),
        Request::v2("PUT", "auth/enable", "").by_root(),
    ]);
    requests
}

pub(super) fn authenticate(name: &str) -> Request {
    v3("auth/authenticate", &json!({"name": name, "password": PASSWORD}))
}

/// Flushes the database, and merges its files.
pub(super) fn defragment() -> Request {
    v3("maintenance/defragment", &json!({}))
}

pub(super) fn snapshot() -> Request {
    v3("maintenance/snapshot", &json!({}))
}

/// It creates no user, because v2 ignores `--bcrypt-cost`: one hash takes as long as hundreds of requests.
pub(super) fn generate_v2(draft: &mut Draft, user: Option<&str>) {
    let role = draft.name("role");
    let permissions = v2_permissions(&draft.name("/path"));
    draft.push(v2_put("role", &role, json!({"permissions": permissions})));
    if let Some(user) = user {
        draft.push(v2_put("user", user, json!({"grant": [role]})));
        draft.push(v2_put("user", user, json!({"revoke": [role]})));
    }
    if draft.one_in(2) {
        draft.push(v2_put("role", &role, json!({"revoke": permissions})));
    }
    draft.push(Request::v2("DELETE", &format!("auth/roles/{role}"), "").by_root());
}

pub(super) fn generate_v3(draft: &mut Draft, user: Option<&str>) {
    match (draft.below(4), user) {
        (0, Some(user)) => draft.push(authenticate(user)),
        (1, _) => {
            let path = draft.pick(&["maintenance/status", "cluster/member/list", "lease/leases"]);
            draft.push(v3(path, &json!({})).capturing("member_id", "member"));
            for action in ["ACTIVATE", "DEACTIVATE"] {
                draft.push(v3(
                    "maintenance/alarm",
                    &json!({"action": action, "memberID": "$member", "alarm": "NOSPACE"}),
                ));
            }
        }
        _ => generate_v3_user(draft),
    }
}

fn generate_v3_user(draft: &mut Draft) {
    let (role, user, key) = (draft.name("role"), draft.name("user"), format!("<{}>", draft.name("/key")));
    draft.requests.extend([
        v3("auth/role/add", &json!({"name": role})),
        v3("auth/role/grant", &json!({"name": role, "perm": {"permType": "READ", "key": key}})),
        v3("auth/user/add", &json!({"name": user, "options": {"no_password": true}})),
        v3("auth/user/grant", &json!({"user": user, "role": role})),
    ]);
    if draft.one_in(2) {
        draft.push(v3("auth/role/revoke", &json!({"role": role, "key": key})));
        draft.push(v3("auth/user/revoke", &json!({"name": user, "role": role})));
    }
    let mut deletes =
        [v3("auth/role/delete", &json!({"role": role})), v3("auth/user/delete", &json!({"name": user}))];
    deletes.rotate_left(draft.below(2));
    draft.requests.extend(deletes);
}

fn v3(path: &str, body: &Value) -> Request {
    Request::v3(path, body).by_root()
}

/// Creates or changes a `user` or a `role`.
fn v2_put(kind: &str, name: &str, mut body: Value) -> Request {
    body[kind] = name.into();
    Request::v2("PUT", &format!("auth/{kind}s/{name}"), &body.to_string()).by_root()
}

fn v2_permissions(pattern: &str) -> Value {
    json!({"kv": {"read": [pattern], "write": [pattern]}})
}
