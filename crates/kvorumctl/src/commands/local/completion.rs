//! `completion`: prints completion scripts for shells.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::error::CliResult;
use crate::output::print;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  source <(kvorumctl completion bash)")]
pub(crate) struct CompletionArgs {
    /// Shell to write the script for.
    shell: Shell,
    /// Accepted for etcdctl; has no effect.
    #[arg(long)]
    no_descriptions: bool,
}

impl CompletionArgs {
    /// Prints the script for a command line.
    pub(crate) fn run(self, mut root: Command) -> CliResult {
        let (mut script, name) = (Vec::new(), root.get_name().to_owned());
        clap_complete::generate(self.shell, &mut root, name, &mut script);
        print(&script)
    }
}
