//! The command-line client, with the commands, flags, output and exit codes of etcdctl, so that scripts only have to
//! change the program name.
//!
//! Each command is a file in `commands/`, with its flags, its implementation and its output. Data is written to stdout,
//! messages to stderr. Only `program` reads the arguments and the environment.

mod arg_order;
mod command_line;
mod commands;
mod contexts;
mod environment;
mod error;
mod etcdutl;
mod flags;
mod go;
mod help;
mod invocation;
mod output;
mod password;
pub mod program;
mod quoted_paths;
mod session;
mod terminal;
mod usage;
mod v2;
