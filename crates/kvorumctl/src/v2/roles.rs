//! `role` and `auth`: the permissions of v2 users, and whether authentication is enabled.

use clap::{Args, Subcommand};
use client::Method;
use serde_json::{Value, json};

use super::error::{plain_error, refuse_extra_args};
use super::output::str_field;
use super::session::{RequestBody, V2Session, resource_path, string_list};
use super::users::{NameArgs, check_reply};
use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, print, print_line};

const ROLES_PATH: &str = "/v2/auth/roles";

#[derive(Debug, Subcommand)]
pub(super) enum RoleCommand {
    /// Add a role.
    Add(NameArgs),
    /// Show the permissions of a role.
    Get(NameArgs),
    /// List all roles.
    List,
    /// Remove a role.
    Remove(NameArgs),
    /// Grant permissions on a path.
    Grant(PermissionArgs),
    /// Revoke permissions on a path.
    Revoke(PermissionArgs),
}

#[derive(Debug, Args)]
pub(super) struct PermissionArgs {
    #[arg(value_name = "ROLE")]
    args: Vec<String>,
    /// Path; with * at the end, every path that begins like it.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PATH")]
    path: String,
    /// Read access.
    #[arg(long)]
    read: bool,
    /// Write access.
    #[arg(long)]
    write: bool,
    /// Read and write access.
    #[arg(long, visible_alias = "rw")]
    readwrite: bool,
}

/// Whether authentication is required.
#[derive(Debug, Subcommand)]
pub(super) enum AuthCommand {
    /// Use v2's own users and roles, in place of those of v3.
    Enable,
    /// Stop using v2's own users. Those of v3 then count, if v3 has authentication.
    Disable,
}

impl RoleCommand {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        match self {
            Self::Add(words) => {
                let name = role_arg(&words.args)?;
                let path = resource_path(ROLES_PATH, &name);
                if session.send(Method::GET, &path, RequestBody::Empty).await?.status == 200 {
                    return Err(plain_error(format!("Role {name} already exists")));
                }
                let nothing = json!({"kv": {"read": null, "write": null}});
                let body = RequestBody::Json(json!({"role": name, "permissions": nothing}));
                check_reply(session.send(Method::PUT, &path, body).await?)?;
                print_line(&format!("Role {name} created"))
            }
            Self::Get(words) => {
                let name = role_arg(&words.args)?;
                let reply = check_reply(
                    session.send(Method::GET, &resource_path(ROLES_PATH, &name), RequestBody::Empty).await?,
                )?;
                let kv = &reply.body["permissions"]["kv"];
                let paths = |field: &str| -> String {
                    string_list(&kv[field])
                        .iter()
                        .map(|path| format!("\t{path}\n"))
                        .collect::<Vec<_>>()
                        .concat()
                };
                let role = str_field(&reply.body, "role");
                let text = format!("Role: {role}\nKV Read:\n{}KV Write:\n{}", paths("read"), paths("write"));
                print(text.as_bytes())
            }
            Self::List => {
                let reply = session.send(Method::GET, ROLES_PATH, RequestBody::Empty).await?;
                if reply.status != 200 {
                    return Err(plain_error(format!("unexpected status code {}", reply.status)));
                }
                let roles = reply.body["roles"].as_array().cloned().unwrap_or_default();
                let lines = roles
                    .iter()
                    .map(|role| format!("{}\n", role.as_str().unwrap_or_else(|| str_field(role, "role"))));
                print(lines.collect::<String>().as_bytes())
            }
            Self::Remove(words) => {
                let name = role_arg(&words.args)?;
                check_reply(
                    session
                        .send(Method::DELETE, &resource_path(ROLES_PATH, &name), RequestBody::Empty)
                        .await?,
                )?;
                print_line(&format!("Role {name} removed"))
            }
            Self::Grant(verb) => verb.grant_or_revoke(session, "grant").await,
            Self::Revoke(verb) => verb.grant_or_revoke(session, "revoke").await,
        }
    }
}

impl PermissionArgs {
    async fn grant_or_revoke(self, session: &V2Session, how: &str) -> CliResult {
        let name = role_arg(&self.args)?;
        if self.path.is_empty() {
            return Err(plain_error("No path specified; please use `--path`"));
        }
        let paths = |is_meant: bool| if is_meant { json!([self.path]) } else { Value::Null };
        let (read, write) = match (self.read, self.write, self.readwrite) {
            (true, false, false) => (true, false),
            (false, true, false) => (false, true),
            (false, false, true) => (true, true),
            _ => return Err(plain_error("Please specify exactly one of --read, --write or --readwrite")),
        };
        let kv = json!({"kv": {"read": paths(read), "write": paths(write)}});
        let nothing = json!({"kv": {"read": null, "write": null}});
        let body = RequestBody::Json(json!({"role": name, "permissions": nothing, how: kv}));
        check_reply(session.send(Method::PUT, &resource_path(ROLES_PATH, &name), body).await?)?;
        print_line(&format!("Role {name} updated"))
    }
}

fn role_arg(args: &[String]) -> Result<String, CliError> {
    refuse_extra_args(args, 1)?;
    args.first().cloned().ok_or_else(|| plain_error("Please provide a role name"))
}

impl AuthCommand {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        let (method, sentence) = match self {
            Self::Enable => (Method::PUT, "Authentication Enabled"),
            Self::Disable => (Method::DELETE, "Authentication Disabled"),
        };
        let leaves_v3_users = method == Method::PUT && session.follows_v3().await;
        check_reply(session.send(method, "/v2/auth/enable", RequestBody::Empty).await?)?;
        if leaves_v3_users {
            eprint_line(
                "note: the users of v3, and the prefixes of its role v2-anonymous, no longer count in v2. `auth disable` returns to them",
            );
        }
        print_line(sentence)
    }
}
