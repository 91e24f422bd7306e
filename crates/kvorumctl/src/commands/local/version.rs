//! `version`: prints the versions of the program and of the API.

use clap::Args;

use crate::error::CliResult;
use crate::output::print_line;

/// The version of etcd with the same API and commands.
const ETCD_VERSION: &str = "3.7.1";
const API_VERSION: &str = "3.7";

#[derive(Debug, Args)]
pub(crate) struct VersionArgs {}

impl VersionArgs {
    pub(crate) fn run(name: &str) -> CliResult {
        print_line(&format!("{name} version: {}", version_for_program(name)))?;
        print_line(&format!("API version: {API_VERSION}"))
    }
}

/// The version for a program name. With the name of an etcd tool, this is the compatible version of etcd, which scripts
/// expect.
pub(crate) fn version_for_program(name: &str) -> &'static str {
    if name == "kvorumctl" { env!("CARGO_PKG_VERSION") } else { ETCD_VERSION }
}
