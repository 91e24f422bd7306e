//! `user setup`: gives an application a user, and a role of the same name with rights to one prefix.
//!
//! They are created in v3, and also in v2 if that has its own users. Each API gets the role, then its rights, and then the user.
//! The command continues from any state that this order can leave behind, and refuses all others. It looks at both APIs before
//! it changes one. With `--anonymous`, it only adds the prefix to the role of v2's clients without a password.
//!
//! INVARIANT: no password is replaced, no right is revoked, and no other user gains a right.

mod v2;
mod v3;

use clap::{Args, ValueEnum};
use types::V2_ANONYMOUS_ROLE;
use types::v2auth::{GUEST, ROOT};

use self::v2::V2Accounts;
use self::v3::V3Accounts;
use super::user::{PasswordInputArgs, read_password};
use crate::commands::support::v2_auth::V2Auth;
use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, print_line};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "It creates a role NAME and a user NAME, and can be repeated. It never changes an existing password.\n\
                  The user works in v3 and v2. With --v2-bridge-prefix, PREFIX must name the bridged keys, unless v2\n\
                  has its own users.\n\n\
                  Examples:\n  kvorumctl user setup flannel --prefix=/coreos.com/network\n  \
                  kvorumctl user setup viewer --prefix=/app/ --read-only\n  \
                  kvorumctl user setup --anonymous --prefix=/coreos.com/network"
)]
pub(crate) struct SetupUserArgs {
    #[arg(value_name = "NAME[:PASSWORD]", required_unless_present = "anonymous")]
    name: Option<String>,
    /// The user gets all keys that begin with this text: /app includes /apple, and /app/ does not.
    #[arg(long, value_name = "PREFIX")]
    prefix: String,
    /// Create no user, but open the prefix to v2 clients without a password.
    #[arg(long)]
    anonymous: bool,
    /// The API that gets the user, if v2 has its own users. Otherwise one user must serve both.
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

impl Application {
    fn rights(&self) -> &'static str {
        if self.is_read_only { "read" } else { "read and write" }
    }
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
        self.check_arguments().map_err(CliError::bad_arguments)?;
        let fetched = V2Auth::fetch_with_bridge_prefix(&session.client, session.timeout()).await;
        let (v2_auth, bridge_prefix) = match fetched {
            Err(_) if self.api == Api::V3 => (V2Auth::Unserved, None),
            Ok((V2Auth::Unserved, _)) if self.anonymous || self.api == Api::V2 => {
                return Err(CliError::general(
                    "the endpoint does not serve v2, so nothing was set up for its clients",
                ));
            }
            fetched => fetched?,
        };
        if self.anonymous {
            self.open_prefix(session, v2_auth).await
        } else {
            self.check_api(v2_auth, bridge_prefix.is_some())?;
            self.set_up_user(session, v2_auth).await
        }
    }

    /// Fails if the user would get keys of the API that `--api` leaves out. A bridge has no keys apart from those of v3.
    fn check_api(&self, v2_auth: V2Auth, has_bridge: bool) -> CliResult {
        let (given, other) = match (self.api, v2_auth) {
            (Api::V2, V2Auth::Off | V2Auth::FollowsV3) => ("v2", "v3"),
            (Api::V3, V2Auth::FollowsV3) if !has_bridge && self.prefix.starts_with('/') => ("v3", "v2"),
            _ => return Ok(()),
        };
        let hint = "hint: leave out --api to give the user this prefix in both APIs. To keep them apart, see \
                    docs/operations/users.md#give-v2-its-own-users";
        Err(CliError {
            details: vec![hint.to_owned()],
            ..CliError::general(format!(
                "v2 does not use its own users, so a user for --api={given} would get the keys of {other} too. Nothing was set up"
            ))
        })
    }

    fn check_arguments(&self) -> Result<(), &'static str> {
        let has_user = self.name.is_some() || self.new_user_password.is_some();
        if self.prefix.is_empty() {
            Err("--prefix is empty. For all keys that begin with a slash, use --prefix=/")
        } else if self.prefix.ends_with('*') {
            Err("--prefix is no pattern, so write it without the *")
        } else if self.anonymous && has_user {
            Err("--anonymous creates no user, so leave out the name and the password")
        } else if self.anonymous && self.api == Api::V3 {
            Err("--anonymous is only for v2 clients, so leave out --api=v3")
        } else {
            Ok(())
        }
    }

    async fn set_up_user(self, session: &Session, v2_auth: V2Auth) -> CliResult {
        let api = self.api;
        let (is_in_v3, is_in_v2) =
            if v2_auth == V2Auth::Own { (api != Api::V2, api != Api::V3) } else { (true, false) };
        let application = self.into_application(is_in_v2)?;
        let v3 = V3Accounts::new(session, &application);
        let v2 = V2Accounts::new(session, &application);
        let v3_progress = if is_in_v3 { Some(inspect(&v3, &application.name).await?) } else { None };
        let v2_progress = if is_in_v2 { Some(inspect(&v2, &application.name).await?) } else { None };
        if let Some(progress) = v3_progress {
            complete(&v3, &application, progress).await?;
            if v2_auth == V2Auth::FollowsV3 {
                print_line(
                    "v2: the same user counts there. A path is the key of the same name, or the bridged key",
                )?;
            }
            if api != Api::V3 {
                warn_of_relative_prefix(&application.prefix, v2_auth);
            }
            warn_of_open_api(&v3, v2_auth).await;
        }
        if let Some(progress) = v2_progress {
            complete(&v2, &application, progress).await?;
            print_directory_rule(&v2)?;
        }
        Ok(())
    }

    async fn open_prefix(self, session: &Session, v2_auth: V2Auth) -> CliResult {
        let role = if v2_auth == V2Auth::Own { GUEST } else { V2_ANONYMOUS_ROLE };
        let application = Application {
            name: role.to_owned(),
            password: String::new(),
            prefix: self.prefix,
            is_read_only: self.read_only,
        };
        let report = |prefix: &str| {
            let rights = application.rights();
            print_line(&format!(
                "v2: through the role {role}, clients without a password may {rights} the keys that begin with {prefix}"
            ))
        };
        if v2_auth == V2Auth::Own {
            v2::check_names(role, &application.prefix).map_err(CliError::bad_arguments)?;
            let v2 = V2Accounts::new(session, &application);
            v2.extend_role().await?;
            report(v2.prefix())?;
            print_directory_rule(&v2)
        } else {
            let v3 = V3Accounts::new(session, &application);
            v3.extend_role().await?;
            report(v3.prefix())?;
            warn_of_relative_prefix(&application.prefix, v2_auth);
            warn_of_open_api(&v3, v2_auth).await;
            Ok(())
        }
    }

    fn into_application(self, is_in_v2: bool) -> Result<Application, CliError> {
        let given = self.name.unwrap_or_default();
        let (name, password) = match (given.split_once(':'), self.new_user_password) {
            (Some(_), Some(_)) => {
                return Err(CliError::bad_arguments(
                    "the password is given both after the name and with --new-user-password",
                ));
            }
            (Some((name, password)), None) => (name, Some(password.to_owned())),
            (None, password) => (given.as_str(), password),
        };
        check_name(name).map_err(CliError::bad_arguments)?;
        if is_in_v2 {
            v2::check_names(name, &self.prefix).map_err(CliError::bad_arguments)?;
        }
        let password = password.map_or_else(|| read_password(name, &self.input), Ok)?;
        if password.is_empty() {
            return Err(CliError::bad_arguments("empty password"));
        }
        Ok(Application { name: name.to_owned(), password, prefix: self.prefix, is_read_only: self.read_only })
    }
}

fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() {
        Err("empty user name is not allowed".to_owned())
    } else if [ROOT, GUEST, V2_ANONYMOUS_ROLE].contains(&name) {
        Err(format!("the role {name} is built in, so choose another name for an application"))
    } else {
        Ok(())
    }
}

fn print_directory_rule(v2: &V2Accounts<'_>) -> CliResult {
    let Some(directory) = v2.directory() else { return Ok(()) };
    print_line(&format!("v2: a recursive request for {directory} itself needs the last slash: {directory}/"))
}

fn warn_of_relative_prefix(prefix: &str, v2_auth: V2Auth) {
    if matches!(v2_auth, V2Auth::Off | V2Auth::FollowsV3) && !prefix.starts_with('/') {
        eprint_line(&format!(
            "warning: every path of v2 begins with a slash, so {prefix} includes none, unless it names bridged keys"
        ));
    }
}

/// Warns if the rights that were set up in v3 do not count yet.
async fn warn_of_open_api(v3: &V3Accounts<'_>, v2_auth: V2Auth) {
    let open = match (v3.is_auth_off().await, v2_auth == V2Auth::Off) {
        (true, true) => "v3 and v2",
        (true, false) => "v3",
        (false, true) => "v2",
        (false, false) => return,
    };
    eprint_line(&format!(
        "warning: authentication is off in {open}, so every client can still read and write all keys there"
    ));
}

/// The error of `--anonymous --read-only` for a prefix that is open to writes.
fn already_writable(role: &str, prefix: &str, revoke_command: &str) -> CliError {
    CliError {
        details: vec![format!("hint: `user setup` revokes nothing. First use `{revoke_command}`")],
        ..CliError::general(format!("the role {role} may already write the keys that begin with {prefix}"))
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
                rights. For v2's own users, set ETCDCTL_API=2";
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
    print_line(&format!(
        "{api}: user {name} {user} and may {} the keys that begin with {}",
        application.rights(),
        accounts.prefix()
    ))
}
