//! Who a request belongs to, for fair shares.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// The verified user of a request if there is one, and otherwise where it comes from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientIdentity {
    /// A user of v3.
    User(Arc<str>),
    /// A user of v2.
    V2User(Arc<str>),
    /// An address, as far as it tells clients apart.
    Address(IpAddr),
    /// A Unix socket.
    Local,
}

impl fmt::Display for ClientIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {}", name.escape_debug()),
            Self::V2User(name) => write!(f, "v2 user {}", name.escape_debug()),
            Self::Address(address) => address.fmt(f),
            Self::Local => f.write_str("Unix socket"),
        }
    }
}

/// The requests of one client on one connection.
#[derive(Clone, Debug)]
pub(crate) struct Flow {
    pub(crate) client: ClientIdentity,
    pub(crate) connection: u64,
    /// For the memory of a response, the position of the request on its connection.
    pub(crate) order: Option<u64>,
}
