//! The users and roles of v2: checking permissions, listing and changing users and roles.

use std::net::IpAddr;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use types::Secret;
use types::v2_access::{Grant, KeyRequest, Principal, V2Author};
use types::v2auth::{Access, Change, ChangeResult, Role, User, V2AuthError};

use crate::{ApiError, Caller};

/// The credentials of a v2 request.
#[derive(Clone, Debug, Default)]
pub enum V2Caller {
    /// The request has no credentials.
    #[default]
    Guest,
    /// A name and a password.
    Password {
        /// The name.
        name: String,
        /// The password.
        password: Secret,
        /// Where the request comes from, if known.
        address: Option<IpAddr>,
    },
    /// The common name of a verified certificate. If there is no such user, the caller is a guest.
    Certificate(String),
    /// The token of a v3 login, which the console sends while v2 follows v3.
    Token(Secret),
    /// The credentials are malformed.
    Unreadable,
}

/// The client of a v2 write.
#[derive(Clone, Debug, Default)]
pub struct V2Writer {
    /// What the log gets.
    pub author: V2Author,
    /// The credentials. They are verified again if the users have changed before the write is applied.
    pub caller: V2Caller,
}

/// What a response is going to copy.
#[derive(Clone, Copy, Debug)]
pub enum V2AuthRead<'a> {
    /// All users, and their roles.
    Users,
    /// A user, and the roles of that user.
    User(&'a str),
    /// All roles.
    Roles,
    /// A role.
    Role(&'a str),
}

/// Users and roles of v2. Reads and checks use what this member has applied.
#[async_trait]
pub trait V2Auth: Send + Sync {
    /// Whether v2 has authentication, its own or that of v3.
    fn is_enabled(&self) -> bool;

    /// Whether the users of v3 count, because only v3 has authentication.
    fn follows_v3(&self) -> bool;

    /// Waits until this member has applied every change of users that was acknowledged before the call.
    async fn catch_up(&self) -> Result<(), ApiError>;

    /// Who `caller` is, and what the request may do. `None` if it is not permitted, whatever is at its path. It costs as much as
    /// [`V2Auth::permits`].
    async fn authorize(
        &self,
        caller: V2Caller,
        request: &KeyRequest,
    ) -> Result<Option<(Principal, Grant)>, ApiError>;

    /// A number that changes after each change of the users or roles of either API.
    fn revision(&self) -> u64;

    /// Waits until [`V2Auth::revision`] differs from `seen`.
    async fn wait_for_change(&self, seen: u64);

    /// Whether [`V2Auth::permits`] must be asked even while authentication is disabled, because it then refuses everybody.
    fn is_required(&self) -> bool;

    /// Whether `caller` is allowed to do `access`. A password check takes a while the first time, and fails if too many
    /// checks are in progress.
    async fn permits(&self, caller: V2Caller, access: Access) -> Result<bool, ApiError>;

    /// Whether `caller` has proven to be a user, whatever that user may do. It costs as much as [`V2Auth::permits`].
    async fn is_user(&self, caller: V2Caller) -> Result<bool, ApiError>;

    /// Waits for the memory of a response, before its users and roles are read.
    async fn reserve_response(&self, read: V2AuthRead<'_>) -> Result<(), ApiError>;

    /// All visible users.
    fn users(&self) -> Vec<User>;

    /// A user.
    fn user(&self, name: &str) -> Option<User>;

    /// All visible roles.
    fn roles(&self) -> Vec<Role>;

    /// A role.
    fn role(&self, name: &str) -> Option<Role>;

    /// Executes a change. If it sets a password, `password` has it. It is hashed before the change is replicated.
    /// It fails with [`ApiError::PermissionDenied`] if `caller` is no root when the change is applied.
    async fn change(
        &self,
        caller: V2Caller,
        change: Change,
        password: Option<Secret>,
    ) -> Result<Result<ChangeResult, V2AuthError>, ApiError>;
}

impl V2Caller {
    /// The caller that has sent this header `Authorization`, as parsed by Go.
    pub fn from_authorization(header: &[u8], address: Option<IpAddr>) -> Self {
        parse_basic(header, address).unwrap_or(Self::Unreadable)
    }

    /// The name and the password of v2 that a v3 client has sent in the place of a token.
    pub fn from_v3_password(caller: &Caller) -> Option<Self> {
        parse_basic(caller.token.as_ref()?.expose(), caller.address)
    }
}

fn parse_basic(header: &[u8], address: Option<IpAddr>) -> Option<V2Caller> {
    let (scheme, encoded) = header.split_at_checked(b"Basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }
    let decoded = Secret::new(STANDARD.decode(encoded).ok()?);
    let colon = decoded.expose().iter().position(|byte| *byte == b':')?;
    let (name, password) = decoded.expose().split_at(colon);
    let name = std::str::from_utf8(name).ok()?.to_owned();
    Some(V2Caller::Password { name, password: Secret::new(password.get(1..)?), address })
}
