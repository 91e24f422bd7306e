//! Gives cargo's own commands the RocksDB that `make` uses, which is compiled once for all profiles and checkouts. The
//! crate librocksdb-sys would take several times as long, and repeat that for each of them.

#![allow(clippy::print_stdout, reason = "build scripts pass instructions to cargo on stdout")]

use std::env;
use std::error::Error;
use std::process::{Command, Stdio};

/// The value of `ROCKSDB_LIB_DIR` in .cargo/config.toml. With any other, or none, librocksdb-sys provides the library.
const FROM_CACHE: &str = "kvorum-cache";

fn main() {
    if let Err(error) = link_cached_rocksdb() {
        println!("cargo::error={error}");
    }
}

fn link_cached_rocksdb() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if env::var("CARGO_CFG_TARGET_OS")? != "linux" {
        return Err("Kvorum builds only on Linux. On other systems, run it in containers: docker compose up -d --build".into());
    }
    if env::var_os("ROCKSDB_LIB_DIR").is_none_or(|folder| folder != FROM_CACHE) {
        return Ok(());
    }
    if env::var("TARGET")? != env::var("HOST")? {
        return Err("to build for another platform, set ROCKSDB_LIB_DIR to a RocksDB for it, or to nothing with ROCKSDB_COMPILE=1".into());
    }
    let prepared = Command::new("../../.ci/prepare").arg("rocksdb").stderr(Stdio::inherit()).output()?;
    if !prepared.status.success() {
        return Err("RocksDB could not be compiled; run `.ci/prepare rocksdb` to see why".into());
    }
    let folder = str::from_utf8(&prepared.stdout)?.trim_end();
    println!("cargo::rustc-link-search=native={folder}");
    println!("cargo::rerun-if-changed={folder}/librocksdb.a");
    println!("cargo::rerun-if-changed=../../.ci/rocksdb");
    // They name RocksDB's version and features.
    println!("cargo::rerun-if-changed=../../Cargo.lock");
    println!("cargo::rerun-if-changed=../../Cargo.toml");
    Ok(())
}
