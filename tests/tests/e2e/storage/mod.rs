//! Stored data through damage, mistakes with directories, and upgrades.

mod corrupt_check;
mod damage;
mod directories;
mod disk_errors;
mod fixtures;
mod write_stall;

use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(1);
