//! Simulates a slow disk for processes that use the system's C library: a small preloaded library delays each `fsync`
//! and `fdatasync`. It needs a C compiler, so the name of a test that uses it ends in `_needs_cc`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::Setup;

const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static void lag(void) {
    const char *text = getenv("TESTS_SYNC_LAG_MS");
    long ms = text ? atol(text) : 0;
    struct timespec time = { ms / 1000, ms % 1000 * 1000000 };
    // Reason to sleep: this simulates the slow disk.
    nanosleep(&time, NULL);
}

int fsync(int file) { lag(); return (int) syscall(SYS_fsync, file); }
int fdatasync(int file) { lag(); return (int) syscall(SYS_fdatasync, file); }
"#;

/// The compiled library.
#[derive(Debug)]
pub struct Lag(PathBuf);

impl Lag {
    /// Compiles the library in `folder`.
    pub fn build(folder: &Path) -> anyhow::Result<Self> {
        let (source, library) = (folder.join("lag.c"), folder.join("lag.so"));
        fs::write(&source, SOURCE).context("write the source of the slow disk")?;
        let mut compiler = Command::new("cc");
        let output = compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source).output();
        let output = output.context("this test needs a C compiler, cc")?;
        ensure!(output.status.success(), "cc failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(Self(library))
    }

    /// Delays each sync of this member by `by`, from its next start.
    pub fn slow_down(&self, setup: &mut Setup, by: Duration) {
        let text = self.0.to_string_lossy().into_owned();
        setup.environment.push(("LD_PRELOAD".to_owned(), text));
        setup.environment.push(("TESTS_SYNC_LAG_MS".to_owned(), by.as_millis().to_string()));
    }
}
