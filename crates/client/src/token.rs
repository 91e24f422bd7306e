//! The authentication token. It is requested on first use, and again when a member no longer accepts it.

use std::sync::atomic::AtomicBool;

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
    /// Whether a member without authentication in v3 has denied a call, which a root of v2 may make.
    pub(crate) sends_v2_password: AtomicBool,
}

impl SharedAuthToken {
    pub(crate) fn state(&self) -> TokenState {
        self.state.lock().clone()
    }

    pub(crate) fn set(&self, state: TokenState) {
        *self.state.lock() = state;
    }
}

/// What takes the place of the token if only v2 has users. etcd 3.4 takes it for an invalid token, so a call has it only after
/// a member has denied one.
pub(crate) fn basic_authorization(user: &crate::config::Credentials) -> Option<MetadataValue<Ascii>> {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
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
