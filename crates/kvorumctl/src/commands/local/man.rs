//! `man`: generates the manual pages from the definition of the command line.

use std::fs;
use std::path::PathBuf;

use clap::{Args, Command};

use crate::error::{CliError, CliResult};
use crate::output::{print, print_line};

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  kvorumctl man | man -l -\n  kvorumctl man --dir /usr/local/share/man/man1"
)]
pub(crate) struct ManArgs {
    /// Write one page for every command to this directory. Default: the main page to stdout.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl ManArgs {
    pub(crate) fn run(self, mut root: Command, name: &str) -> CliResult {
        root.build();
        let Some(dir) = self.dir else { return print(&render_page(&root, name)?) };
        let failed = |error: std::io::Error| CliError::io(format!("{}: {error}", dir.display()));
        fs::create_dir_all(&dir).map_err(failed)?;
        let mut pages = Vec::new();
        collect_pages(&root, name, &mut pages)?;
        for (name, page) in &pages {
            fs::write(dir.join(format!("{name}.1")), page).map_err(failed)?;
        }
        print_line(&format!("{} pages written to {}", pages.len(), dir.display()))
    }
}

/// Collects the pages of a command and its subcommands.
fn collect_pages(command: &Command, name: &str, pages: &mut Vec<(String, Vec<u8>)>) -> CliResult {
    pages.push((name.to_owned(), render_page(command, name)?));
    for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help" && !inner.is_hide_set())
    {
        collect_pages(inner, &format!("{name}-{}", inner.get_name()), pages)?;
    }
    Ok(())
}

fn render_page(command: &Command, name: &str) -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    let named = command.clone().display_name(name.to_owned());
    let page = clap_mangen::Man::new(named).title(name.to_uppercase());
    page.render(&mut bytes).map_err(|error| CliError::io(error.to_string()))?;
    Ok(bytes)
}
