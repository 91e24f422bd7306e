//! `user`: manages the own users of v2, which count only after v2's `auth enable`.

use clap::{Args, Subcommand};
use client::Method;
use serde_json::{Value, json};

use super::error::{plain_error, refuse_extra_args};
use super::output::str_field;
use super::session::{RequestBody, V2Reply, V2Session, resource_path, string_list};
use crate::error::{CliError, CliResult};
use crate::output::{print, print_line};
use crate::password;

const USERS_PATH: &str = "/v2/auth/users";

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Add a user.
    Add(NameArgs),
    /// Show the roles of a user.
    Get(NameArgs),
    /// List all users.
    List,
    /// Remove a user.
    Remove(NameArgs),
    /// Grant roles to a user.
    Grant(UserRolesArgs),
    /// Revoke roles from a user.
    Revoke(UserRolesArgs),
    /// Change the password of a user.
    Passwd(NameArgs),
}

#[derive(Debug, Args)]
pub(super) struct NameArgs {
    #[arg(value_name = "NAME")]
    pub(super) args: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct UserRolesArgs {
    #[arg(value_name = "NAME")]
    args: Vec<String>,
    /// Names of the roles.
    #[arg(long, value_name = "ROLE")]
    roles: Vec<String>,
}

impl UserCommand {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        match self {
            Self::Add(words) => {
                let given = user_arg(&words.args)?;
                let (name, password) = match given.split_once(':') {
                    Some((name, password)) => (name.to_owned(), password.to_owned()),
                    None => (given.clone(), password::prompt_new()?),
                };
                put_user(session, &name, json!({"user": name, "password": password})).await?;
                print_line(&format!("User {name} created"))
            }
            Self::Get(words) => {
                let name = user_arg(&words.args)?;
                let reply = check_reply(
                    session.send(Method::GET, &resource_path(USERS_PATH, &name), RequestBody::Empty).await?,
                )?;
                let roles: String = role_names(&reply.body["roles"])
                    .iter()
                    .map(|role| format!(" {role}"))
                    .collect::<Vec<_>>()
                    .concat();
                print_line(&format!("User: {}\nRoles: {roles}", str_field(&reply.body, "user")))
            }
            Self::List => {
                let reply = check_reply(session.send(Method::GET, USERS_PATH, RequestBody::Empty).await?)?;
                let users = reply.body["users"].as_array().cloned().unwrap_or_default();
                let lines = users
                    .iter()
                    .map(|user| format!("{}\n", user.as_str().unwrap_or_else(|| str_field(user, "user"))));
                print(lines.collect::<String>().as_bytes())
            }
            Self::Remove(words) => {
                let name = user_arg(&words.args)?;
                check_reply(
                    session
                        .send(Method::DELETE, &resource_path(USERS_PATH, &name), RequestBody::Empty)
                        .await?,
                )?;
                print_line(&format!("User {name} removed"))
            }
            Self::Grant(verb) => verb.grant_or_revoke(session, "grant").await,
            Self::Revoke(verb) => verb.grant_or_revoke(session, "revoke").await,
            Self::Passwd(words) => {
                let name = user_arg(&words.args)?;
                let reply =
                    session.send(Method::GET, &resource_path(USERS_PATH, &name), RequestBody::Empty).await?;
                check_reply(reply)?;
                let password = password::require_non_empty(password::prompt_new()?)?;
                put_user(session, &name, json!({"user": name, "password": password})).await?;
                print_line("Password updated")
            }
        }
    }
}

impl UserRolesArgs {
    async fn grant_or_revoke(self, session: &V2Session, how: &str) -> CliResult {
        let name = user_arg(&self.args)?;
        if self.roles.is_empty() {
            return Err(plain_error("No roles specified; please use `--roles`"));
        }
        put_user(session, &name, json!({"user": name, how: self.roles})).await?;
        print_line(&format!("User {name} updated"))
    }
}

fn user_arg(args: &[String]) -> Result<String, CliError> {
    refuse_extra_args(args, 1)?;
    args.first().cloned().ok_or_else(|| plain_error("Please provide a username"))
}

async fn put_user(session: &V2Session, name: &str, body: Value) -> Result<V2Reply, CliError> {
    check_reply(session.send(Method::PUT, &resource_path(USERS_PATH, name), RequestBody::Json(body)).await?)
}

/// Returns the response, or a failure with the message of the member.
pub(super) fn check_reply(reply: V2Reply) -> Result<V2Reply, CliError> {
    match (reply.status, reply.body["message"].as_str()) {
        (200..300, _) => Ok(reply),
        (_, Some(message)) => Err(plain_error(message)),
        (status, None) => Err(plain_error(format!("unexpected status code {status}"))),
    }
}

/// The names in a list, which contains either names or objects.
fn role_names(list: &Value) -> Vec<String> {
    let of_objects = list.as_array().into_iter().flatten().filter_map(|one| one["role"].as_str());
    let mut names = string_list(list);
    names.extend(of_objects.map(str::to_owned));
    names
}
