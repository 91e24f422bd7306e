//! Finds the programs that cargo has built for the tests.
//!
//! Cargo puts all programs of a profile into one folder, such as `target/debug`. Where it puts a test is its internal
//! matter: that depends on its version, and with `build.build-dir` it is not even below that folder.

use std::env;
use std::path::PathBuf;

use anyhow::Context as _;

/// The path of a program of the workspace, in the profile of the running test.
pub(crate) fn built_program(name: &str) -> anyhow::Result<PathBuf> {
    // Cargo and nextest add that folder to the library path. `CARGO_BIN_EXE_*` names no program of another package.
    let library_path = env::var_os("LD_LIBRARY_PATH").unwrap_or_default();
    // A test that was started directly has only its own path to go by.
    let test = env::current_exe().context("where this test is")?;
    env::split_paths(&library_path)
        .filter(|dir| dir.is_absolute())
        .chain(test.ancestors().skip(1).map(PathBuf::from))
        .map(|dir| dir.join(name))
        .find(|path| path.is_file())
        .with_context(|| {
            format!("there is no {name} for {}; run `make test`, which builds it first", test.display())
        })
}
