//! `user`: manages users, passwords and roles.

use clap::{Args, Subcommand};
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};
use types::{PasswordLine, ROOT};

use crate::commands::auth::role::RoleOutput;
use crate::commands::auth::setup::SetupUserArgs;
use crate::commands::support::common::{NoArguments, TextReply, single_arg};
use crate::commands::support::v2_auth::{V2Auth, has_v2_user};
use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, print_line};
use crate::password;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user.
    Add(AddUserArgs),
    /// Give an application a user with rights to one prefix, or open one to v2 clients.
    Setup(SetupUserArgs),
    /// Delete a user.
    Delete(UserArgs),
    /// Show the roles of a user.
    Get(GetUserArgs),
    /// List all users.
    List(NoArguments),
    /// Change the password of a user.
    Passwd(PasswdArgs),
    /// Grant a role to a user.
    GrantRole(UserRoleArgs),
    /// Revoke a role from a user.
    RevokeRole(UserRoleArgs),
}

#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    #[arg(value_name = "NAME")]
    args: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UserRoleArgs {
    #[arg(value_name = "USER ROLE")]
    args: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvorumctl user add ana\n  kvorumctl user add batch --no-password")]
pub(crate) struct AddUserArgs {
    #[arg(value_name = "NAME[:PASSWORD]")]
    args: Vec<String>,
    #[command(flatten)]
    input: PasswordInputArgs,
    /// Password of the new user.
    #[arg(long, value_name = "PASSWORD")]
    new_user_password: Option<String>,
    /// Create a user without a password, who authenticates by a client certificate.
    #[arg(long)]
    no_password: bool,
    /// Succeed if the user exists, and leave it as it is.
    #[arg(long)]
    if_not_exists: bool,
}

#[derive(Debug, Args)]
pub(crate) struct GetUserArgs {
    #[arg(value_name = "NAME")]
    args: Vec<String>,
    /// Show the permissions of the roles, too.
    #[arg(long)]
    detail: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PasswdArgs {
    #[arg(value_name = "NAME")]
    args: Vec<String>,
    #[command(flatten)]
    input: PasswordInputArgs,
}

#[derive(Debug, Args)]
pub(super) struct PasswordInputArgs {
    /// Ask for the password on the terminal; =false reads one line from stdin.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true, value_name = "true|false")]
    interactive: bool,
}

impl UserCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Add(flags) => add_user(session, flags).await,
            Self::Setup(flags) => Box::pin(flags.run(session)).await,
            Self::Delete(UserArgs { args }) => {
                let name = single_arg(&args, "user delete command requires user name as its argument")?;
                let reply = session.call(AuthUserDeleteRequest { name: name.clone() }).await?;
                let kind = "etcdserverpb.AuthUserDeleteResponse";
                session.show(&TextReply::new(format!("User {name} deleted"), kind, reply.header, &reply))?;
                warn_of_v2_user(session, &name, "can still log in. To delete that too", "remove").await;
                Ok(())
            }
            Self::Get(flags) => get_user(session, &flags).await,
            Self::List(NoArguments { args }) => {
                if !args.is_empty() {
                    return Err(CliError::bad_arguments("user list command requires no arguments"));
                }
                let reply = session.call(AuthUserListRequest {}).await?;
                let kind = "etcdserverpb.AuthUserListResponse";
                let output = TextReply::new(reply.users.join("\n"), kind, reply.header, &reply);
                session.show(&output.with_fields("User", names_to_bytes(&reply.users)))
            }
            Self::Passwd(flags) => {
                let name = single_arg(&flags.args, "user passwd command requires user name as its argument")?;
                let password = read_password(&name, &flags.input)?;
                let request =
                    AuthUserChangePasswordRequest { name: name.clone(), password, ..Default::default() };
                let reply = session.call(request).await?;
                let kind = "etcdserverpb.AuthUserChangePasswordResponse";
                session.show(&TextReply::new("Password updated", kind, reply.header, &reply))?;
                warn_of_v2_user(session, &name, "keeps the old password. To change that too", "passwd").await;
                Ok(())
            }
            Self::GrantRole(UserRoleArgs { args }) => {
                let [user, role] = args.as_slice() else {
                    let text = "user grant command requires user name and role name as its argument";
                    return Err(CliError::bad_arguments(text));
                };
                let request = AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
                let reply = session.call(request).await?;
                let kind = "etcdserverpb.AuthUserGrantRoleResponse";
                let sentence = format!("Role {role} is granted to user {user}");
                session.show(&TextReply::new(sentence, kind, reply.header, &reply))
            }
            Self::RevokeRole(UserRoleArgs { args }) => {
                let [user, role] = args.as_slice() else {
                    let text = "user revoke-role requires user name and role name as its argument";
                    return Err(CliError::bad_arguments(text));
                };
                let request = AuthUserRevokeRoleRequest { name: user.clone(), role: role.clone() };
                let reply = session.call(request).await?;
                let kind = "etcdserverpb.AuthUserRevokeRoleResponse";
                let sentence = format!("Role {role} is revoked from user {user}");
                session.show(&TextReply::new(sentence, kind, reply.header, &reply))
            }
        }
    }
}

async fn add_user(session: &Session, flags: AddUserArgs) -> CliResult {
    let given = single_arg(&flags.args, "user add command requires user name as its argument")?;
    let (name, password) = if flags.no_password {
        (given, String::new())
    } else if let Some(password) = flags.new_user_password.filter(|password| !password.is_empty()) {
        if given == ROOT
            && let Some(cause) = unmeant_password_cause(&password)
        {
            // An existing root may have this password, and the chart repeats the command at each upgrade.
            if flags.if_not_exists && session.call(AuthUserListRequest {}).await?.users.contains(&given) {
                return Ok(());
            }
            return Err(CliError::general(format!(
                "root was not added, because --new-user-password seems to come from a file with more than the password: {cause}"
            )));
        }
        (given, password)
    } else if let Some((name, password)) = given.split_once(':') {
        if name.is_empty() {
            return Err(CliError::bad_arguments("empty user name is not allowed"));
        }
        (name.to_owned(), password::require_non_empty(password.to_owned())?)
    } else {
        let password = read_password(&given, &flags.input)?;
        (given, password)
    };
    let options = Some(UserAddOptions { no_password: flags.no_password });
    let request = AuthUserAddRequest { name: name.clone(), password, options, ..Default::default() };
    let Some(reply) = session.add(request, flags.if_not_exists).await? else { return Ok(()) };
    let kind = "etcdserverpb.AuthUserAddResponse";
    session.show(&TextReply::new(format!("User {name} created"), kind, reply.header, &reply))
}

/// Says so if the old password of `name` may still open v2, and names the `command` of v2 that ends that.
async fn warn_of_v2_user(session: &Session, name: &str, effect: &str, command: &str) {
    let (client, timeout) = (&session.client, session.timeout());
    if V2Auth::fetch(client, timeout).await != Ok(V2Auth::Own) {
        return;
    }
    // v2's own authentication cannot be on without root.
    let exists = if name == ROOT {
        Some(true)
    } else {
        has_v2_user(client, session.credentials.as_ref(), name, timeout).await
    };
    let doubt = match exists {
        Some(true) => "",
        Some(false) => return,
        None => ", if there is one,",
    };
    eprint_line(&format!(
        "warning: v2 has its own users, and its user {name}{doubt} {effect}, run: ETCDCTL_API=2 kvorumctl -u root user {command} {}",
        stdx::shell_quote(name)
    ));
}

/// The Helm chart passes root's secret unchanged, and that is often made from a file.
fn unmeant_password_cause(text: &str) -> Option<String> {
    match PasswordLine::parse(text) {
        _ if text.contains(['\r', '\n']) => Some("it has a line break".to_owned()),
        Ok(PasswordLine::Plain(_)) => None,
        Ok(PasswordLine::Hash(_)) => Some("it is a hash".to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

/// The password of a user: typed twice, or a line from stdin.
pub(super) fn read_password(name: &str, input: &PasswordInputArgs) -> Result<String, CliError> {
    if !input.interactive {
        return password::read_line()
            .map_err(|error| CliError::io(format!("cannot read the password: {error}")))
            .and_then(password::require_non_empty);
    }
    let first = password::require_non_empty(password::prompt(&format!("Password of {name}: "))?)?;
    let second = password::prompt(&format!("Type password of {name} again for confirmation: "))?;
    if first == second { Ok(first) } else { Err(CliError::bad_arguments("given passwords are different.")) }
}

async fn get_user(session: &Session, flags: &GetUserArgs) -> CliResult {
    let name = single_arg(&flags.args, "user get command requires user name as its argument")?;
    let reply = session.call(AuthUserGetRequest { name: name.clone() }).await?;
    if flags.detail {
        print_line(&format!("User: {name}"))?;
        for role in &reply.roles {
            print_line("")?;
            let perms = session.call(AuthRoleGetRequest { role: role.clone() }).await?;
            session.show(&RoleOutput { role: role.clone(), response: perms })?;
        }
        return Ok(());
    }
    let roles: Vec<String> = reply.roles.iter().map(|role| format!(" {role}")).collect();
    let roles = roles.concat();
    let kind = "etcdserverpb.AuthUserGetResponse";
    let text = TextReply::new(format!("User: {name}\nRoles:{roles}"), kind, reply.header, &reply);
    session.show(&text.with_fields("Role", names_to_bytes(&reply.roles)))
}

/// Converts strings to bytes.
fn names_to_bytes(names: &[String]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.clone().into_bytes()).collect()
}
