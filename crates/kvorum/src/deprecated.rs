//! Paths and methods of earlier releases. An old name inside a public module is a hidden alias at the end of that module.

use std::time::Duration;

use crate::flags::Flag;
use crate::flags::config_file::FileError;
use crate::flags::feature_gates::Gates;
use crate::flags::settings::Settings;
use crate::runtime::launch::RunningMember;
use crate::runtime::systemd::Manager;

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

#[doc(hidden)]
impl Gates {
    #[deprecated(note = "use `is_enabled`")]
    pub fn is_open(&self, name: &str) -> bool {
        self.is_enabled(name)
    }

    #[deprecated(note = "use `is_set_explicitly`")]
    pub fn is_given(&self, name: &str) -> bool {
        self.is_set_explicitly(name)
    }
}

#[doc(hidden)]
impl Manager {
    #[deprecated(note = "use `from_env`")]
    pub fn named(environment: &[(String, String)]) -> Self {
        Self::from_env(environment)
    }

    #[deprecated(note = "use `ping_interval`")]
    pub fn pulse(&self) -> Option<Duration> {
        self.ping_interval()
    }

    #[deprecated(note = "use `ping_watchdog`")]
    pub fn alive(&self) {
        self.ping_watchdog();
    }

    #[deprecated(note = "use `notify_ready`")]
    pub fn ready(&self, text: &str) {
        self.notify_ready(text);
    }

    #[deprecated(note = "use `notify_status`")]
    pub fn status(&self, text: &str) {
        self.notify_status(text);
    }

    #[deprecated(note = "use `notify_stopping`")]
    pub fn stopping(&self, text: &str) {
        self.notify_stopping(text);
    }
}

#[doc(hidden)]
impl Settings {
    #[deprecated(note = "use `apply_file`")]
    pub fn take_file(&mut self, path: &str, text: &str) -> Result<(), FileError> {
        self.apply_file(path, text)
    }

    #[deprecated(note = "use `duplicate_names`")]
    pub fn twice(&self) -> Option<(&'static str, &'static str)> {
        self.duplicate_names()
    }

    #[deprecated(note = "use `is_set`")]
    pub fn is_given(&self, name: &str) -> bool {
        self.is_set(name)
    }
}

#[doc(hidden)]
impl RunningMember {
    #[deprecated(since = "0.3.0", note = "`launch` serves them")]
    pub fn serve_monitors(&mut self) {}
}

#[doc(hidden)]
impl Flag {
    #[deprecated(note = "use `env_var_name`")]
    pub fn variable(&self) -> String {
        self.env_var_name()
    }
}
