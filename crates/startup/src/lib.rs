//! The start of a member, up to the moment at which it opens its data.
//!
//! [`Startup`] collects the inputs of [`lifecycle::decision::decide`], which are the directory, the peers' answers and the
//! backups, and does what that says. It answers the other members meanwhile.
//!
//! INVARIANT: while it waits, the data directory is neither locked nor changed, so a volume can still be mounted or restored.

mod backups;
mod directory;
mod error;
pub mod peer_port;
mod run;
mod settings;
mod v3_discovery;
mod writable;

pub use error::StartupError;
pub use run::{StartMode, Startup, check_backups, check_locally};
pub use settings::{StartupSettings, V3DiscoverySettings};
pub use writable::{check_writable, check_writable_dir};
