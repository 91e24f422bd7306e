//! The built program. `cargo test` builds it only if this package has an integration test, and the package `tests` needs it.

use std::process::Command;

#[test]
fn version_is_that_of_the_package() {
    let output =
        Command::new(env!("CARGO_BIN_EXE_kvorumctl")).env_clear().arg("version").output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    let expected = concat!("kvorumctl version: ", env!("CARGO_PKG_VERSION"));
    assert_eq!(String::from_utf8_lossy(&output.stdout).lines().next(), Some(expected));
}
