//! `version`: prints the versions of the program and of the API.

use clap::Args;

use crate::failure::Done;
use crate::output::print_line;

/// The version of etcd with the same API and commands.
const LEVEL: &str = "3.7.1";
const API: &str = "3.7";

#[derive(Debug, Args)]
pub(crate) struct Version {}

impl Version {
    pub(crate) fn run(name: &str) -> Done {
        print_line(&format!("{name} version: {}", of(name)))?;
        print_line(&format!("API version: {API}"))
    }
}

/// The version for a program name. With the name of an etcd tool, this is the compatible version of etcd, which scripts
/// expect.
pub(crate) fn of(name: &str) -> &'static str {
    if name == "kvorumctl" { env!("CARGO_PKG_VERSION") } else { LEVEL }
}
