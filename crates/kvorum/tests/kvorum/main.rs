//! The `kvorum` program: its command line, its configuration file, and its process.

mod command_line;
mod compose;
mod config_file;
mod process;
mod quotes;
