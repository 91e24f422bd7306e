//! v2 users and roles, which etcd stores as JSON in a separate part of the v2 tree.

use std::collections::BTreeMap;

use backend::Batch;
use serde::Deserialize;
use types::v2auth::{Change, GUEST, Rights, Role};
use v2auth::{ChangedRows, V2Auth};

use crate::messages::V2Request;

/// The part of the v2 tree below `/2`: values by path.
#[derive(Debug, Default)]
pub(crate) struct V2AuthTree {
    nodes: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
struct UserJson {
    #[serde(default)]
    password: String,
    #[serde(default)]
    roles: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
struct RoleJson {
    #[serde(default)]
    permissions: PermissionsJson,
}

#[derive(Debug, Default, Deserialize)]
struct PermissionsJson {
    #[serde(default)]
    kv: ReadWritePathsJson,
}

#[derive(Debug, Default, Deserialize)]
struct ReadWritePathsJson {
    #[serde(default)]
    read: Option<Vec<String>>,
    #[serde(default)]
    write: Option<Vec<String>>,
}

impl V2AuthTree {
    pub(crate) fn put(&mut self, path: &str, value: String) {
        self.nodes.insert(path.to_owned(), value);
    }

    /// The paths and values of users, roles, and the flag that enables them.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&String, &String)> {
        self.nodes.iter()
    }

    /// Applies a request, as far as etcd uses such requests here. Returns whether anything changed.
    pub(crate) fn apply(&mut self, path: &str, request: &V2Request) -> bool {
        let is_there = self.nodes.contains_key(path);
        match request.method.as_str() {
            "PUT" if request.prev_exists.is_some_and(|expected| expected != is_there) => false,
            "PUT" => {
                self.put(path, String::from_utf8_lossy(&request.value).into_owned());
                true
            }
            "DELETE" => self.nodes.remove(path).is_some(),
            _ => false,
        }
    }

    /// Stages all users and roles. On failure, returns the path of the invalid one.
    pub(crate) fn stage_users_and_roles(&self, auth: &V2Auth, batch: &mut Batch<'_>) -> Result<(), String> {
        let mut changed = ChangedRows::default();
        for (path, value) in &self.nodes {
            let change = if let Some(name) = path.strip_prefix("/roles/") {
                let role: RoleJson = serde_json::from_str(value).map_err(|_| path.clone())?;
                let ReadWritePathsJson { read, write } = role.permissions.kv;
                Change::CreateRole(Role { name: name.to_owned(), rights: Rights { read, write } })
            } else if let Some(name) = path.strip_prefix("/users/") {
                let user: UserJson = serde_json::from_str(value).map_err(|_| path.clone())?;
                let (name, hash) = (name.to_owned(), Some(user.password));
                match user.roles {
                    Some(roles) => Change::CreateUser { name, hash, roles },
                    None => Change::PutUser { name, hash, listed: false },
                }
            } else {
                continue;
            };
            auth.apply(&change, &mut changed).result.map_err(|_| path.clone())?;
        }
        if self.nodes.get("/enabled").is_some_and(|enabled| enabled == "true") {
            auth.apply(&Change::Enable, &mut changed).result.map_err(|_| "/enabled".to_owned())?;
            // Enabling creates this role with all rights.
            let guest = format!("/roles/{GUEST}");
            if !self.nodes.contains_key(&guest) {
                auth.apply(&Change::DeleteRole(GUEST.to_owned()), &mut changed).result.map_err(|_| guest)?;
            }
        }
        auth.stage(&changed, batch);
        Ok(())
    }
}
