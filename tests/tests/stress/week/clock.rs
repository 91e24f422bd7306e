//! The clock of the members and the proxies, which the test sets ahead. `clock.c` is their side of it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

pub(super) struct SteppedClock {
    file: File,
    began: Instant,
    offset: Duration,
    /// The variables that make a process use it.
    pub(super) environment: Vec<(String, String)>,
}

impl SteppedClock {
    pub(super) fn create(dir: &Path) -> anyhow::Result<Self> {
        fs::write(dir.join("clock.c"), include_str!("clock.c"))?;
        let flags =
            ["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror", "-o", "clock.so", "clock.c", "-ldl"];
        let output = Command::new("cc").args(flags).current_dir(dir).output().context("run cc")?;
        ensure!(output.status.success(), "cc failed: {}", String::from_utf8_lossy(&output.stderr));
        let environment = [("LD_PRELOAD", "clock.so"), ("TESTS_CLOCK_FILE", "clock")]
            .map(|(name, file)| (name.to_owned(), dir.join(file).display().to_string()));
        let mut clock = Self {
            file: File::create(dir.join("clock"))?,
            began: Instant::now(),
            offset: Duration::ZERO,
            environment: environment.into(),
        };
        clock.advance(Duration::ZERO, 1)?;
        Ok(clock)
    }

    /// The time that has passed for the processes.
    pub(super) fn now(&self) -> Duration {
        self.began.elapsed() + self.offset
    }

    /// With a `speed` above 1, waiting threads look at the clock that much more often.
    pub(super) fn advance(&mut self, step: Duration, speed: u64) -> anyhow::Result<()> {
        self.offset += step;
        let words = [u64::try_from(self.offset.as_nanos())?, speed].map(u64::to_ne_bytes);
        Ok(self.file.write_all_at(words.as_flattened(), 0)?)
    }
}
