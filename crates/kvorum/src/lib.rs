//! The server program: reads flags, environment variables and defaults into a [`config::Config`], and runs a member
//! with its listeners.
//!
//! Only `main` accesses the arguments and the environment of the process, and passes them on.

pub mod program;

pub mod config_command;
pub mod health;
mod reload;
pub mod verify_command;

mod advertised;
pub mod command_line;
pub mod config;
pub mod config_file;
mod descriptors;
mod failpoint;
pub mod flags;
pub mod gates;
pub mod help;
mod precedence;
pub mod security;
pub mod settings;
mod space;
mod values;

pub mod lanes;
pub mod listen;
pub mod member;
pub mod notify;
pub mod peer;
pub mod tokens;
pub mod traces;
