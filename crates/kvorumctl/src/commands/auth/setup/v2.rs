//! The calls of `user setup` to a v2 that has its own users. They use the endpoints and the credentials of the session for v3.

use std::collections::BTreeSet;

use client::{HttpRequest, HttpResponse, Method};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use types::v2::Path;

use super::{Accounts, Application, RoleState, already_writable, require_unused_role};
use crate::commands::support::v2_auth::{authorization_of, basic_authorization, status_error};
use crate::error::{CliError, CliResult};
use crate::session::Session;

const PATH_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');
const UNAUTHORIZED: u16 = 401;
const NOT_FOUND: u16 = 404;

pub(super) struct V2Accounts<'a> {
    session: &'a Session,
    application: &'a Application,
    prefix: String,
}

/// Every key of v2 begins with a slash, whether or not its client writes one.
fn absolute(prefix: &str) -> String {
    format!("/{}", prefix.strip_prefix('/').unwrap_or(prefix))
}

pub(super) fn check_names(name: &str, prefix: &str) -> Result<(), String> {
    let prefix = absolute(prefix);
    let clean = Path::clean(&prefix);
    // A name is a part of a path, and the list of users omits those that begin with `_`.
    if name.contains('/') || name.starts_with(['_', '.']) {
        Err(format!("{name:?} has a slash, or begins with _ or a dot. Choose another name, or use --api=v3"))
    } else if prefix == "//"
        || ![Some(prefix.as_str()), prefix.strip_suffix('/')].contains(&Some(clean.as_str()))
    {
        Err(format!("no key of v2 begins with {prefix:?}. Write it without //, . and .., or use --api=v3"))
    } else {
        Ok(())
    }
}

impl<'a> V2Accounts<'a> {
    pub(super) fn new(session: &'a Session, application: &'a Application) -> Self {
        Self { session, application, prefix: absolute(&application.prefix) }
    }

    /// For the prefix `/app/`, this is `/app`, as most clients name that directory. It gets a pattern of its own.
    /// Only `/app*` would allow recursive requests for it, and that includes `/apple`.
    pub(super) fn directory(&self) -> Option<&str> {
        self.prefix.strip_suffix('/').filter(|directory| !directory.is_empty())
    }

    /// The patterns for reads and for writes.
    fn patterns(&self) -> [BTreeSet<String>; 2] {
        let read: BTreeSet<String> =
            self.directory().map(str::to_owned).into_iter().chain([format!("{}*", self.prefix)]).collect();
        let write = if self.application.is_read_only { BTreeSet::new() } else { read.clone() };
        [read, write]
    }

    fn path(&self, kind: &str) -> String {
        format!("/v2/auth/{kind}/{}", utf8_percent_encode(&self.application.name, PATH_ESCAPES))
    }

    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, CliError> {
        request.authorization =
            request.authorization.or_else(|| self.session.credentials.as_ref().map(authorization_of));
        Ok(self.session.client.http_request(&request, self.session.timeout()).await?)
    }

    async fn put(&self, kind: &str, body: Value) -> CliResult {
        let request = HttpRequest {
            method: Method::PUT,
            content_type: Some("application/json"),
            body: body.to_string().into(),
            ..HttpRequest::get(&self.path(kind))
        };
        parse(&self.send(request).await?).map(drop)
    }

    /// The patterns that the role has for reads and for writes. `None` if it does not exist.
    async fn granted_patterns(&self) -> Result<Option<[BTreeSet<String>; 2]>, CliError> {
        let response = self.send(HttpRequest::get(&self.path("roles"))).await?;
        if response.status == NOT_FOUND {
            return Ok(None);
        }
        let role = parse(&response)?;
        Ok(Some(
            ["read", "write"].map(|access| items(&role["permissions"]["kv"][access]).map(text).collect()),
        ))
    }

    /// Adds the prefix to the role, which may be missing, or have other patterns.
    pub(super) async fn extend_role(&self) -> CliResult {
        let name = &self.application.name;
        let [read, write] = self.patterns();
        let Some([may_read, may_write]) = self.granted_patterns().await? else {
            return self
                .put("roles", json!({"role": name, "permissions": {"kv": {"read": read, "write": write}}}))
                .await;
        };
        if self.application.is_read_only && !may_write.is_disjoint(&read) {
            return Err(already_writable(name, &self.prefix, "ETCDCTL_API=2 kvorumctl role revoke"));
        }
        // v2 refuses a pattern that the role already has.
        let (read, write) = (&read - &may_read, &write - &may_write);
        if read.is_empty() && write.is_empty() {
            return Ok(());
        }
        self.put("roles", json!({"role": name, "grant": {"kv": {"read": read, "write": write}}})).await
    }

    /// All users, each with those of its roles that exist.
    async fn users(&self) -> Result<Vec<(String, Vec<String>)>, CliError> {
        let list = parse(&self.send(HttpRequest::get("/v2/auth/users")).await?)?;
        let roles = |user: &Value| items(&user["roles"]).map(|role| text(&role["role"])).collect();
        Ok(items(&list["users"]).map(|user| (text(&user["user"]), roles(user))).collect())
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn parse(response: &HttpResponse) -> Result<Value, CliError> {
    let hint = match response.status {
        200..300 => return Ok(serde_json::from_slice(&response.body).unwrap_or_default()),
        UNAUTHORIZED => {
            "hint: --user must name a root of v2. If its password differs from v3's, run the command with --api=v2 and with --api=v3"
        }
        _ => "hint: when that is corrected, repeat the command",
    };
    Err(status_error(response, hint))
}

impl Accounts for V2Accounts<'_> {
    const API: &'static str = "v2";

    async fn role_state(&self) -> Result<RoleState, CliError> {
        let Some(patterns) = self.granted_patterns().await? else { return Ok(RoleState::Missing) };
        Ok(if patterns.iter().all(BTreeSet::is_empty) {
            RoleState::Empty
        } else if patterns == self.patterns() {
            RoleState::Complete
        } else {
            RoleState::Different
        })
    }

    async fn roles_of_user(&self) -> Result<Option<Vec<String>>, CliError> {
        let users = self.users().await?;
        Ok(users.into_iter().find(|(name, _)| *name == self.application.name).map(|(_, roles)| roles))
    }

    async fn user_with_role(&self) -> Result<Option<String>, CliError> {
        let users = self.users().await?;
        Ok(users.into_iter().find(|(_, roles)| roles.contains(&self.application.name)).map(|(name, _)| name))
    }

    async fn is_login_refused(&self) -> Result<bool, CliError> {
        let Application { name, password, .. } = self.application;
        // v2 has no login, so the user reads a key that it is allowed to read, and that is unlikely to be a large one.
        let key = format!("{}_user-setup", self.prefix);
        let request = HttpRequest {
            authorization: Some(basic_authorization(&format!("{name}:{password}"))),
            ..HttpRequest::get(&format!("/v2/keys{}", utf8_percent_encode(&key, PATH_ESCAPES)))
        };
        let response = self.send(request).await?;
        if response.status >= 500 {
            parse(&response)?;
        }
        Ok(response.status == UNAUTHORIZED)
    }

    async fn add_role(&self) -> CliResult {
        let name = &self.application.name;
        self.put("roles", json!({"role": name})).await?;
        // A user of v2 keeps a role that was deleted, which shows only now.
        require_unused_role(self, name).await
    }

    async fn grant_rights(&self) -> CliResult {
        let [read, write] = self.patterns();
        let rights = json!({"kv": {"read": read, "write": write}});
        self.put("roles", json!({"role": self.application.name, "grant": rights})).await
    }

    async fn add_user_with_role(&self) -> CliResult {
        let Application { name, password, .. } = self.application;
        // Without roles, this request would replace the password of an existing user.
        self.put("users", json!({"user": name, "password": password, "roles": [name]})).await
    }

    async fn grant_role(&self) -> CliResult {
        let name = &self.application.name;
        self.put("users", json!({"user": name, "grant": [name]})).await
    }

    fn prefix(&self) -> &str {
        &self.prefix
    }
}
