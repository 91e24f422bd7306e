//! The rows of the machines suite: their conditions and their loads.

use std::time::Duration;

use testbed::small_machine::MachineLimits;

use super::bulk_load::BulkData;
use super::distance::ROUND_TRIP;
use super::memory::UpdateLoad;
use crate::compare::conditions::Conditions;

/// This row takes minutes, so it runs only if it is named.
const LARGE_DATABASE: &str = "large-database";
const LARGE_DATABASE_KEYS: u64 = 100_000;

/// The sizes that flags can change. Each row has its own default for those that are not set.
#[derive(Clone, Copy, Default)]
pub(crate) struct RowSizes {
    /// The duration of the writes to slow volumes.
    pub(crate) duration: Option<Duration>,
    /// The passes of updates, a list and a compaction under a memory limit.
    pub(crate) passes: Option<u64>,
    /// The data of the large database.
    pub(crate) megabytes: u64,
}

/// What the clients of a row do.
#[derive(Clone, Copy)]
pub(super) enum Load {
    /// Updates, paged lists and compactions.
    Updates(UpdateLoad),
    /// Writes of 1 MB/s for this time.
    SteadyWrites(Duration),
    /// A physical compaction, beside such writes for at least this time.
    Compaction(Duration),
    /// This many puts of 1.4 MB at once.
    LargePuts(u64),
    /// A bulk load.
    Bulk(BulkData),
    /// A bulk load, lists, a snapshot and its restore.
    BulkAndBackup(BulkData),
    /// Passes that overwrite a small part of the data, and compact.
    Overwrites(BulkData),
}

/// One row of the table.
pub(super) struct Row {
    /// Its name on the command line.
    pub(super) name: &'static str,
    pub(super) title: String,
    pub(super) members: usize,
    pub(super) conditions: Conditions,
    pub(super) load: Load,
}

/// The names of the rows, for the command line.
pub(crate) fn row_names() -> Vec<&'static str> {
    basic_rows(RowSizes::default()).into_iter().chain(bulk_rows()).map(|row| row.name).collect()
}

/// The rows with these `names`, or the usual ones if there are none.
pub(super) fn selected_rows(names: &[String], sizes: RowSizes) -> Vec<Row> {
    let is_selected = |row: &Row| {
        if names.is_empty() { row.name != LARGE_DATABASE } else { names.iter().any(|name| name == row.name) }
    };
    let bulk = bulk_rows().into_iter().filter(|_| !names.is_empty());
    basic_rows(sizes).into_iter().chain(bulk).filter(is_selected).collect()
}

/// These take minutes and gigabytes, so they run only if they are named.
fn bulk_rows() -> [Row; 4] {
    let row = |name, mebibytes: Option<u64>, megabytes, value_bytes, load: fn(BulkData) -> Load| Row {
        name,
        title: format!(
            "{}, {megabytes} MB in values of {value_bytes} bytes",
            mebibytes.map_or("three members on one disk".to_owned(), |limit| format!(
                "{limit} MiB limit, volume of 125 MB/s"
            ))
        ),
        members: if mebibytes.is_some() { 1 } else { 3 },
        conditions: Conditions {
            limits: MachineLimits {
                memory_bytes: mebibytes.map(|limit| limit << 20),
                disk_bytes_per_second: mebibytes.and(Some(125_000_000)),
            },
            ..Conditions::default()
        },
        load: load(BulkData { megabytes, value_bytes }),
    };
    [
        row("bulk-load", Some(1024), 2000, 6000, Load::BulkAndBackup),
        row("bulk-overwrites", Some(2048), 600, 6000, Load::Overwrites),
        row("bulk-small-member", Some(256), 1800, 60_000, Load::Bulk),
        row("bulk-cluster", None, 5000, 60_000, Load::Bulk),
    ]
}

fn basic_rows(sizes: RowSizes) -> [Row; 8] {
    let memory_row = |name, mebibytes: u64, keys: u64, value_bytes: u64, passes: u64| Row {
        name,
        title: format!("{mebibytes} MiB limit, {} MB in {keys} keys", keys * value_bytes / 1_000_000),
        members: 1,
        conditions: Conditions {
            limits: MachineLimits { memory_bytes: Some(mebibytes << 20), disk_bytes_per_second: None },
            ..Conditions::default()
        },
        load: Load::Updates(UpdateLoad {
            keys,
            value_bytes: value_bytes as usize,
            passes: sizes.passes.unwrap_or(passes),
        }),
    };
    let disk_row = |name, what: &str, members, seconds, load: fn(Duration) -> Load| {
        let duration = sizes.duration.unwrap_or(Duration::from_secs(seconds));
        Row {
            name,
            title: format!("{what}, writes of 1 MB/s for {} s", duration.as_secs_f64()),
            members,
            conditions: Conditions {
                limits: MachineLimits { memory_bytes: None, disk_bytes_per_second: Some(10_000_000) },
                ..Conditions::default()
            },
            load: load(duration),
        }
    };
    [
        memory_row("small-memory", 128, 6250, 1600, 12),
        memory_row(
            LARGE_DATABASE,
            128,
            LARGE_DATABASE_KEYS,
            sizes.megabytes * 1_000_000 / LARGE_DATABASE_KEYS,
            2,
        ),
        memory_row("medium-memory", 512, 12_500, 1600, 12),
        disk_row("slow-disk", "volume of 10 MB/s", 1, 45, Load::SteadyWrites),
        disk_row("compaction", "volume of 10 MB/s, a compaction with 60 MB live", 1, 15, Load::Compaction),
        disk_row("elections", "three members on volumes of 10 MB/s", 3, 90, Load::SteadyWrites),
        Row {
            name: "distant-client",
            title: "put of 1.4 MB from 100 ms away".to_owned(),
            members: 1,
            conditions: Conditions { client_delay: Some(ROUND_TRIP), ..Conditions::default() },
            load: Load::LargePuts(1),
        },
        Row {
            name: "distant-members",
            title: "16 puts of 1.4 MB at once, three members 100 ms apart".to_owned(),
            members: 3,
            conditions: Conditions { peer_delay: Some(ROUND_TRIP), ..Conditions::default() },
            load: Load::LargePuts(16),
        },
    ]
}
