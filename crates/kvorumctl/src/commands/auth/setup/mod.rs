//! `user setup`: gives an application a user, and a role of the same name with rights to one prefix.
//!
//! Each API gets the role, then its rights, and then the user. The command continues from any state that this order can
//! leave behind, and refuses all others. It looks at both APIs before it changes one.
//!
//! INVARIANT: no password is replaced, no right is revoked, and no other user gains a right.

mod v2;
mod v3;

use clap::{Args, ValueEnum};
use types::v2auth::{GUEST, ROOT};

use self::v2::V2Accounts;
use self::v3::V3Accounts;
use super::user::{PasswordInputArgs, read_password};
use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, print_line};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "It creates a role NAME and a user NAME, and can be repeated. It never changes an existing password.\n\n\
                        Examples:\n  kvorumctl user setup flannel --prefix=/coreos.com/network\n  \
                        kvorumctl user setup viewer --prefix=/app/ --api=v3 --read-only"
)]
pub(crate) struct SetupUserArgs {
    #[arg(value_name = "NAME[:PASSWORD]")]
    name: String,
    /// The user gets all keys that begin with this text: /app includes /apple, and /app/ does not.
    #[arg(long, value_name = "PREFIX")]
    prefix: String,
    /// The API that gets the user; v2 and v3 have separate users.
    #[arg(long, default_value = "both", value_name = "v2|v3|both", hide_possible_values = true)]
    api: Api,
    /// Allow reads and watches, but no writes.
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    input: PasswordInputArgs,
    /// Password of the new user.
    #[arg(long, value_name = "PASSWORD")]
    new_user_password: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Api {
    V2,
    V3,
    Both,
}

/// The user and the role that the command should leave behind.
struct Application {
    name: String,
    password: String,
    prefix: String,
    is_read_only: bool,
}

/// How the role with the application's name compares with the wanted one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RoleState {
    Missing,
    Empty,
    Complete,
    Different,
}

/// The application's user and role in one API.
trait Accounts {
    const API: &'static str;

    async fn role_state(&self) -> Result<RoleState, CliError>;
    /// `None` if there is no such user.
    async fn roles_of_user(&self) -> Result<Option<Vec<String>>, CliError>;
    /// Any user who has the role.
    async fn user_with_role(&self) -> Result<Option<String>, CliError>;
    /// A member checks no password while authentication is off.
    async fn is_login_refused(&self) -> Result<bool, CliError>;
    async fn is_auth_off(&self) -> bool;
    async fn add_role(&self) -> CliResult;
    async fn grant_rights(&self) -> CliResult;
    /// Fails if the user exists.
    async fn add_user_with_role(&self) -> CliResult;
    async fn grant_role(&self) -> CliResult;
    /// The text with which the application's keys begin.
    fn prefix(&self) -> &str;
}

/// What an earlier run has left behind in one API.
struct Progress {
    role: RoleState,
    roles_of_user: Option<Vec<String>>,
}

impl SetupUserArgs {
    pub(super) async fn run(self, session: &Session) -> CliResult {
        let api = self.api;
        let application = self.into_application()?;
        let v3 = V3Accounts::new(session, &application);
        let v2 = V2Accounts::new(session, &application);
        let v3_progress = if api == Api::V2 { None } else { Some(inspect(&v3, &application.name).await?) };
        let v2_progress = if api == Api::V3 { None } else { Some(inspect(&v2, &application.name).await?) };
        if let Some(progress) = v3_progress {
            complete(&v3, &application, progress).await?;
        }
        if let Some(progress) = v2_progress {
            complete(&v2, &application, progress).await?;
            if let Some(directory) = v2.directory() {
                print_line(&format!(
                    "v2: a recursive request for {directory} itself needs the last slash: {directory}/"
                ))?;
            }
        }
        Ok(())
    }

    fn into_application(self) -> Result<Application, CliError> {
        let (name, password) = match (self.name.split_once(':'), self.new_user_password) {
            (Some(_), Some(_)) => {
                return Err(CliError::bad_arguments(
                    "the password is given both after the name and with --new-user-password",
                ));
            }
            (Some((name, password)), None) => (name, Some(password.to_owned())),
            (None, password) => (self.name.as_str(), password),
        };
        check_names(name, &self.prefix, self.api).map_err(CliError::bad_arguments)?;
        let password = password.map_or_else(|| read_password(name, &self.input), Ok)?;
        if password.is_empty() {
            return Err(CliError::bad_arguments("empty password"));
        }
        Ok(Application { name: name.to_owned(), password, prefix: self.prefix, is_read_only: self.read_only })
    }
}

fn check_names(name: &str, prefix: &str, api: Api) -> Result<(), String> {
    if name.is_empty() {
        Err("empty user name is not allowed".to_owned())
    } else if [ROOT, GUEST].contains(&name) {
        Err(format!("the role {name} is built in, so choose another name for an application"))
    } else if prefix.is_empty() {
        Err("--prefix is empty. For all keys that begin with a slash, use --prefix=/".to_owned())
    } else if prefix.ends_with('*') {
        Err("--prefix is no pattern, so write it without the *".to_owned())
    } else if api == Api::V3 {
        Ok(())
    } else {
        v2::check_names(name, prefix)
    }
}

async fn inspect<A: Accounts>(accounts: &A, name: &str) -> Result<Progress, CliError> {
    let (role, roles_of_user) = (accounts.role_state().await?, accounts.roles_of_user().await?);
    if role == RoleState::Different {
        return Err(name_in_use::<A>(&format!("the role {name} exists with other rights")));
    }
    if let Some(roles) = &roles_of_user {
        if let Some(other) = roles.iter().find(|role| *role != name) {
            return Err(name_in_use::<A>(&format!("the user {name} exists, and has the role {other}")));
        } else if role != RoleState::Complete {
            return Err(name_in_use::<A>(&format!("the user {name} exists without these rights")));
        } else if accounts.is_login_refused().await? {
            return Err(name_in_use::<A>(&format!("the user {name} exists, and this password is refused")));
        }
    }
    if role == RoleState::Empty {
        require_unused_role(accounts, name).await?;
    }
    Ok(Progress { role, roles_of_user })
}

async fn require_unused_role<A: Accounts>(accounts: &A, name: &str) -> CliResult {
    match accounts.user_with_role().await? {
        Some(user) => Err(name_in_use::<A>(&format!("the user {user} has the role {name}"))),
        None => Ok(()),
    }
}

fn name_in_use<A: Accounts>(reason: &str) -> CliError {
    let hint = "hint: choose another name, or delete that user and role first. `user passwd` changes a password, and `role` the \
                rights. For v2, set ETCDCTL_API=2";
    CliError {
        details: vec![hint.to_owned()],
        ..CliError::general(format!("the name is in use in {}: {reason}", A::API))
    }
}

async fn complete<A: Accounts>(accounts: &A, application: &Application, progress: Progress) -> CliResult {
    let (api, name) = (A::API, &application.name);
    if progress.role == RoleState::Missing {
        accounts.add_role().await?;
    }
    if progress.role != RoleState::Complete {
        accounts.grant_rights().await?;
    }
    match progress.roles_of_user.as_deref() {
        None => accounts.add_user_with_role().await?,
        Some([]) => accounts.grant_role().await?,
        Some(_) => {}
    }
    let user = if progress.roles_of_user.is_some() { "exists, keeps its password," } else { "was created," };
    let rights = if application.is_read_only { "read" } else { "read and write" };
    print_line(&format!(
        "{api}: user {name} {user} and may {rights} the keys that begin with {}",
        accounts.prefix()
    ))?;
    if accounts.is_auth_off().await {
        eprint_line(&format!(
            "warning: authentication is off in {api}, so every client can still read and write all its keys"
        ));
    }
    Ok(())
}
