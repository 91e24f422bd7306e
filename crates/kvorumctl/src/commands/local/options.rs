//! `options`: prints the flags that all commands share.

use clap::{Args, Command};

use crate::error::CliResult;
use crate::flags::{GlobalFlags, with_go_bool_flags};
use crate::help::strip_bool_values;
use crate::output::print;
use crate::session::Session;

const ENV_HELP: &str = "Each can also be set by an\nenvironment variable: --endpoints by ETCDCTL_ENDPOINTS or KVORUMCTL_ENDPOINTS.";

#[derive(Debug, Args)]
pub(crate) struct OptionsArgs {}

impl OptionsArgs {
    pub(crate) fn run(session: &Session) -> CliResult {
        let options = GlobalFlags::augment_args(Command::new("options").disable_help_flag(true));
        let template =
            format!("All commands of {} share these flags. {ENV_HELP}\n\n{{options}}", session.name);
        let mut options = with_go_bool_flags(options).help_template(template);
        print(strip_bool_values(&options.render_help().to_string()).as_bytes())
    }
}
