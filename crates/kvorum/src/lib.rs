//! The server program: reads flags, environment variables and defaults into a [`config::Config`], and runs a member
//! with its listeners.
//!
//! Only `main` accesses the arguments and the environment of the process, and passes them on.

pub mod commands;
pub mod config;
mod demo;
mod help;
mod proxy;
pub mod runtime;
