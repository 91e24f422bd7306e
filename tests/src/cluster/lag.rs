//! A small preloaded library that delays syncs, reads, lookups and writes to stderr, and sets the wall clock ahead by
//! `TESTS_CLOCK_AHEAD_S`. Reads and syncs of paths that contain `TESTS_FAILED_READS` or `TESTS_FAILED_SYNCS` fail with EIO.
//! So do Rust's calls to open paths that contain `TESTS_FAILED_OPENS`. It is compiled with `cc`, which the build needs too.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::MemberConfig;

const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long variable(const char *name) {
    const char *text = getenv(name);
    return text ? atol(text) : 0;
}

// Sleeps for `ms` and for the milliseconds in the file `name` of the working directory. Then counts the delay, as one
// byte in the file `name.count`.
static void lag(const char *name, long ms) {
    char text[32] = { 0 };
    int file = open(name, O_RDONLY);
    if (file >= 0 && read(file, text, sizeof text - 1) > 0) ms += atol(text);
    if (file >= 0) close(file);
    struct timespec time = { ms / 1000, ms % 1000 * 1000000 };
    if (ms <= 0) return;
    // Reason to sleep: this is the fault.
    nanosleep(&time, NULL);
    snprintf(text, sizeof text, "%s.count", name);
    file = open(text, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (file >= 0) syscall(SYS_write, file, "x", 1), close(file);
}

static int fails(const char *name, int file) {
    char link[32], path[1024] = { 0 };
    const char *part = getenv(name);
    if (!part) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part) && (errno = EIO);
}

int open64(const char *path, int flags, ...) {
    const char *part = getenv("TESTS_FAILED_OPENS");
    va_list rest;
    va_start(rest, flags);
    int mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    va_end(rest);
    return part && strstr(path, part) && (errno = EIO) ? -1 : openat64(AT_FDCWD, path, flags, mode);
}

ssize_t pread64(int file, void *bytes, size_t length, off64_t offset) {
    return fails("TESTS_FAILED_READS", file) ? -1 : syscall(SYS_pread64, file, bytes, length, offset);
}

// The sync of a file that matches TESTS_HELD_SYNCS waits while the file `held` exists. Any sync then fails if `full` does.
// TESTS_HELD_THREAD limits that to the threads of this name, and TESTS_HELD_BYTES_MIN to the files that are written this far.
static int hold_sync(int file) {
    char thread[16] = { 0 };
    const char *only = getenv("TESTS_HELD_THREAD");
    if (!getenv("TESTS_HELD_SYNCS") || (only && !prctl(PR_GET_NAME, thread) && strcmp(thread, only))) return 0;
    if (getenv("TESTS_HELD_BYTES_MIN") && lseek(file, 0, SEEK_CUR) < variable("TESTS_HELD_BYTES_MIN")) return 0;
    while (fails("TESTS_HELD_SYNCS", file) && !access("held", F_OK)) lag("held", 10);
    return !access("full", F_OK) && (errno = ENOSPC);
}

int fsync(int file) { lag("SyncLag", variable("TESTS_SYNC_LAG_MS")); return fails("TESTS_FAILED_SYNCS", file) ? -1 : (int) syscall(SYS_fsync, file); }
int fdatasync(int file) { if (hold_sync(file)) return -1; lag("SyncLag", variable("TESTS_SYNC_LAG_MS")); return fails("TESTS_FAILED_SYNCS", file) ? -1 : (int) syscall(SYS_fdatasync, file); }

ssize_t pread(int file, void *bytes, size_t length, off_t offset) {
    lag("ReadLag", 0);
    return pread64(file, bytes, length, offset);
}

ssize_t write(int file, const void *bytes, size_t length) {
    if (file == 2) lag("LogLag", 0);
    return syscall(SYS_write, file, bytes, length);
}

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    lag("LookupLag", 0);
    return ((typeof(getaddrinfo) *) dlsym(RTLD_NEXT, "getaddrinfo"))(host, service, hints, found);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    static typeof(clock_gettime) *next;
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    int result = next(clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += variable("TESTS_CLOCK_AHEAD_S");
    return result;
}
"#;

/// What [`super::Member::inject_lag`] delays.
#[derive(Clone, Copy, Debug)]
pub enum LagKind {
    /// Each sync.
    SyncLag,
    /// Each read from a file of the database.
    ReadLag,
    /// Each lookup of a name.
    LookupLag,
    /// Each line of the log.
    LogLag,
}

/// The compiled library.
#[derive(Debug)]
pub struct LagInjector(PathBuf);

impl LagInjector {
    /// Compiles the library in `dir`.
    pub fn compile_library(dir: &Path) -> anyhow::Result<Self> {
        let (source, library) = (dir.join("lag.c"), dir.join("lag.so"));
        fs::write(&source, SOURCE).context("write the source of the library")?;
        let mut compiler = Command::new("cc");
        let output =
            compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source).arg("-ldl").output();
        let output = output.context("this test needs a C compiler, cc")?;
        ensure!(output.status.success(), "cc failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(Self(library))
    }

    /// Loads the library into this member at its next start.
    pub fn set_ld_preload(&self, setup: &mut MemberConfig) {
        setup.environment.push(("LD_PRELOAD".to_owned(), self.0.to_string_lossy().into_owned()));
    }

    /// Delays each sync of this member by `by`, from its next start.
    pub fn delay_syncs(&self, setup: &mut MemberConfig, by: Duration) {
        self.set_ld_preload(setup);
        setup.environment.push(("TESTS_SYNC_LAG_MS".to_owned(), by.as_millis().to_string()));
    }
}
