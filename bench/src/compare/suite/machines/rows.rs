//! The rows of the machines suite: their conditions and their loads.

use std::time::Duration;

use super::distance::ROUND_TRIP;
use super::memory::UpdateLoad;
use crate::compare::conditions::Conditions;
use crate::small_machine::MachineLimits;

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
pub(crate) fn row_names() -> [&'static str; 8] {
    all_rows(RowSizes::default()).map(|row| row.name)
}

/// The rows with these `names`, or the usual ones if there are none.
pub(super) fn selected_rows(names: &[String], sizes: RowSizes) -> Vec<Row> {
    let is_selected = |row: &Row| {
        if names.is_empty() { row.name != LARGE_DATABASE } else { names.iter().any(|name| name == row.name) }
    };
    all_rows(sizes).into_iter().filter(is_selected).collect()
}

fn all_rows(sizes: RowSizes) -> [Row; 8] {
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
