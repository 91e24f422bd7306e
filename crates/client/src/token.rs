//! The authentication token. It is requested on first use, and again when a member no longer accepts it.

use parking_lot::Mutex;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Status};

/// The key of the metadata entry with the token.
pub(crate) const METADATA_KEY: &str = "token";

/// The response to credentials if authentication is disabled. This is not an error.
const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

/// The response to a token that is older than the last change of users or roles.
const OLD_REVISION: &str = "etcdserver: revision of auth store is old";

/// The response to a token that has expired. The lock and election services report it with another code.
const INVALID: &str = "etcdserver: invalid auth token";

/// The response to a request without a token. Authentication was enabled after this client had started.
const NO_USER: &str = "etcdserver: user name is empty";

/// The methods that need a root of v2 while only v2 has users. No other call carries the password.
const V2_ROOT_METHODS: [&str; 20] = [
    "Snapshot",
    "Usage",
    "SitePromote",
    "MoveLeader",
    "Alarm",
    "MemberAdd",
    "MemberRemove",
    "MemberUpdate",
    "MemberPromote",
    "AuthEnable",
    "AuthDisable",
    "UserAdd",
    "UserDelete",
    "UserChangePassword",
    "UserGrantRole",
    "UserRevokeRole",
    "RoleAdd",
    "RoleDelete",
    "RoleGrantPermission",
    "RoleRevokePermission",
];

/// The state of the authentication.
#[derive(Clone, Debug, Default)]
pub(crate) enum TokenState {
    /// A token must be requested.
    #[default]
    Missing,
    /// Authentication is disabled.
    AuthDisabled,
    /// The token.
    Valid(MetadataValue<Ascii>),
}

/// The authentication state shared by all clones of a client.
#[derive(Debug, Default)]
pub(crate) struct SharedAuthToken {
    state: Mutex<TokenState>,
    /// Held while a token is requested, so that other calls wait for it.
    pub(crate) request_lock: tokio::sync::Mutex<()>,
}

impl SharedAuthToken {
    pub(crate) fn state(&self) -> TokenState {
        self.state.lock().clone()
    }

    pub(crate) fn set(&self, state: TokenState) {
        *self.state.lock() = state;
    }
}

/// What takes the place of the token if only v2 may have users, for the calls that then need its root.
pub(crate) fn for_v2_root(path: &str, user: &crate::config::Credentials) -> Option<MetadataValue<Ascii>> {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    let (_, method) = path.rsplit_once('/')?;
    V2_ROOT_METHODS.contains(&method).then_some(())?;
    format!("Basic {}", BASE64_STANDARD.encode(format!("{}:{}", user.name, user.password))).parse().ok()
}

/// Whether authentication is disabled.
pub(crate) fn is_auth_disabled(status: &Status) -> bool {
    status.message() == NOT_ENABLED
}

/// Whether the token was rejected or is missing, and the request itself was not rejected.
pub(crate) fn is_token_error(status: &Status) -> bool {
    // The reason of a canceled watch has the code in front of the message.
    let names_token = |text| status.message().ends_with(text);
    status.code() == Code::Unauthenticated || [OLD_REVISION, INVALID, NO_USER].into_iter().any(names_token)
}
