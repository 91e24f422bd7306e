//! `options`: prints the flags that all commands share.

use clap::Args;

use crate::command_line::globals;
use crate::error::CliResult;
use crate::output::print;
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct Options {}

impl Options {
    pub(crate) fn run(session: &Session) -> CliResult {
        let mut table = globals(session.name);
        print(table.render_help().to_string().as_bytes())
    }
}
