//! Paths of earlier releases.

#[deprecated(note = "use `commands`")]
pub use crate::commands as program;
#[deprecated(note = "use `commands::config`")]
pub use crate::commands::config as config_command;
#[deprecated(note = "use `commands::health`")]
pub use crate::commands::health;
#[deprecated(note = "use `commands::verify`")]
pub use crate::commands::verify as verify_command;
#[deprecated(note = "use `config::tls`")]
pub use crate::config::tls as security;
#[deprecated(note = "use `config::tokens`")]
pub use crate::config::tokens;
#[deprecated(note = "use `config::traces`")]
pub use crate::config::traces;
#[deprecated(note = "use `flags::config_file`")]
pub use crate::flags::config_file;
#[deprecated(note = "use `flags::feature_gates`")]
pub use crate::flags::feature_gates as gates;
#[deprecated(note = "use `flags::help`")]
pub use crate::flags::help;
#[deprecated(note = "use `flags::parse`")]
pub use crate::flags::parse as command_line;
#[deprecated(note = "use `flags::settings`")]
pub use crate::flags::settings;
#[deprecated(note = "use `runtime::bootstrap_peer`")]
pub use crate::runtime::bootstrap_peer as peer;
#[deprecated(note = "use `runtime::launch`")]
pub use crate::runtime::launch as member;
#[deprecated(note = "use `runtime::listen`")]
pub use crate::runtime::listen;
#[deprecated(note = "use `runtime::systemd`")]
pub use crate::runtime::systemd as notify;
#[deprecated(note = "use `runtime::workers`")]
pub use crate::runtime::workers as lanes;
