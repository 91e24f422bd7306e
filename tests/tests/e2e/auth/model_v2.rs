//! v2 users next to v3 users: key patterns, the guest role, and root.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ::tests::http1;
use anyhow::ensure;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::json;

use crate::auth::model::{AuthOutcome, basic_auth};
use crate::auth::user_client::TIMEOUT;

const USERS: [&str; 2] = ["ann", "bea"];

/// The patterns of a role: either one key, or a prefix followed by `*`.
type KeyPatterns = Vec<String>;

#[derive(Clone, Debug, Default)]
struct Role {
    read: KeyPatterns,
    write: KeyPatterns,
}

/// A member with v2 users.
pub(crate) struct TestMember {
    connection: http1::Connection,
    guest: Role,
    users: Vec<(&'static str, Role)>,
}

/// A path with up to three components.
fn random_path(rng: &mut StdRng) -> String {
    (0..=rng.random_range(0..2)).map(|_| *["/a", "/b", "/ab"].choose(rng).expect("not empty")).collect()
}

fn random_patterns(rng: &mut StdRng) -> KeyPatterns {
    let some: BTreeSet<String> = (0..rng.random_range(0..3))
        .map(|_| random_path(rng) + *["", "*", "/*"].choose(rng).expect("not empty"))
        .collect();
    some.into_iter().collect()
}

impl Role {
    fn random(rng: &mut StdRng) -> Self {
        Self { read: random_patterns(rng), write: random_patterns(rng) }
    }

    fn permits(&self, write: bool, recursive: bool, key: &str) -> bool {
        let patterns = if write { &self.write } else { &self.read };
        patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(begin) => key.starts_with(begin),
            None => !recursive && pattern == key,
        })
    }
}

impl TestMember {
    pub(crate) fn set_up(address: SocketAddr) -> anyhow::Result<Self> {
        let connection = http1::Connection::new(address, TIMEOUT);
        let mut member = Self { connection, guest: Role::default(), users: Vec::new() };
        member.put_as_root("users/root", &json!({"user": "root", "password": "root"}).to_string())?;
        for name in USERS {
            member.put_as_root(
                &format!("users/{name}"),
                &json!({"user": name, "password": name}).to_string(),
            )?;
        }
        member.put_as_root("roles/guest", &json!({"role": "guest"}).to_string())?;
        member.put_as_root("enable", "")?;
        Ok(member)
    }

    fn put_as_root(&mut self, path: &str, body: &str) -> anyhow::Result<()> {
        let request = http1::encode_request(
            "PUT",
            &format!("/v2/auth/{path}"),
            &basic_auth("root", "root"),
            Some(body.as_bytes()),
        );
        let reply = self.connection.send_request(&request)?;
        ensure!(reply.status < 300, "PUT {path} {body}: {} {}", reply.status, reply.body_text());
        Ok(())
    }

    /// Gives all users new roles.
    pub(crate) fn assign_roles(&mut self, rng: &mut StdRng, round: usize) -> anyhow::Result<()> {
        let old = std::mem::take(&mut self.guest);
        self.guest = Role::random(rng);
        let taken = json!({"kv": {"read": old.read, "write": old.write}});
        let given = json!({"kv": {"read": self.guest.read, "write": self.guest.write}});
        self.change_role("guest", "revoke", &taken)?;
        self.change_role("guest", "grant", &given)?;
        self.users.clear();
        for name in USERS {
            let role = Role::random(rng);
            let own = format!("{name}{round}");
            let made = json!({"role": own, "permissions": {"kv": {"read": role.read, "write": role.write}}});
            self.put_as_root(&format!("roles/{own}"), &made.to_string())?;
            let mut user = json!({"user": name, "grant": [own]});
            if round > 0 {
                user["revoke"] = json!([format!("{name}{}", round - 1)]);
            }
            self.put_as_root(&format!("users/{name}"), &user.to_string())?;
            self.users.push((name, role));
        }
        Ok(())
    }

    fn change_role(&mut self, role: &str, what: &str, permissions: &serde_json::Value) -> anyhow::Result<()> {
        let body = json!({"role": role, what: permissions});
        let is_empty = ["read", "write"].iter().all(|kind| permissions["kv"][kind] == json!([]));
        if is_empty { Ok(()) } else { self.put_as_root(&format!("roles/{role}"), &body.to_string()) }
    }

    /// Makes a random request, and checks whether it was denied.
    pub(crate) fn check_random_request(&mut self, rng: &mut StdRng) -> anyhow::Result<AuthOutcome> {
        let (who, role, credentials, verdict) = match rng.random_range(0..8) {
            0 => ("root", None, basic_auth("root", "root"), AuthOutcome::Served),
            1 => ("a stranger", None, basic_auth("ann", "wrong"), AuthOutcome::BadToken),
            2 | 3 => ("a guest", Some(self.guest.clone()), Vec::new(), AuthOutcome::NoName),
            _ => {
                let (name, role) = self.users.choose(rng).expect("not empty").clone();
                (name, Some(role), basic_auth(name, name), AuthOutcome::Denied)
            }
        };
        let (write, recursive) = (rng.random_ratio(1, 2), rng.random_ratio(1, 3));
        let key = random_path(rng);
        let (method, body) = match (write, rng.random_range(0..3)) {
            (false, _) => ("GET", None),
            (true, 0) => ("DELETE", None),
            (true, 1) => ("POST", Some(&b"value=1"[..])),
            (true, _) => ("PUT", Some(&b"value=1"[..])),
        };
        let query = if recursive { "?recursive=true" } else { "" };
        let may = who == "root" || role.as_ref().is_some_and(|role| role.permits(write, recursive, &key));
        let request = http1::encode_request(method, &format!("/v2/keys{key}{query}"), &credentials, body);
        let reply = self.connection.send_request(&request)?;
        ensure!(
            (reply.status != 401) == may,
            "{method} {key}{query} as {who}: {} {}; the role is {role:?}",
            reply.status,
            reply.body_text()
        );
        Ok(if may { AuthOutcome::Served } else { verdict })
    }
}
