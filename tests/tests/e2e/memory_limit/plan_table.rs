//! Generates the table of the memory plan in the manual.

use anyhow::Context as _;
use memory::{MemoryFlags, MemoryPlan};

fn size(bytes: usize) -> String {
    format!("{:.0} MiB", bytes as f64 / f64::from(1 << 20))
}

fn column(limit: usize) -> Vec<(&'static str, String)> {
    let plan = MemoryPlan::for_limit(Some(limit as u64));
    let keys = plan.keys.expect("there is a limit");
    let [program, database, log] = plan.budgets();
    let full = MemoryPlan::new(Some(limit as u64), MemoryFlags::default(), keys);
    let [_, shrunk, _] = full.budgets();
    let rest = limit - program - log;
    vec![
        ("memory limit", size(limit)),
        ("---", "---".to_owned()),
        ("**program**", size(program)),
        ("**log** entries in memory", size(log)),
        ("**keys** at most: the capacity", size(keys)),
        ("**database** without keys", size(database)),
        ("database at the capacity", size(shrunk)),
        ("**clients** without keys", size(rest - database)),
        ("clients at the capacity", size(rest - shrunk - keys)),
        ("client connections", plan.connections.to_string()),
        ("watches", plan.watches.to_string()),
        ("one page of a range request with a `limit`", size(plan.page)),
        ("that page at the capacity", size(full.page)),
        ("the response to a write", size(plan.outcomes.min(256 << 20))),
        ("that response at the capacity", size(full.outcomes.min(256 << 20))),
        ("previous values in the events of v2", size(plan.v2_history.min(64 << 20))),
    ]
}

#[test]
fn manual_has_the_current_plan() -> anyhow::Result<()> {
    let columns = [128, 256, 512, 1024, 4096].map(|mib| column(mib << 20));
    let rows = columns[0].iter().enumerate().map(|(row, (name, _))| {
        format!("| {name} | {} |", columns.each_ref().map(|column| column[row].1.as_str()).join(" | "))
    });
    let (name, start) = ("operations/limits.md", "<!-- memory plan -->");
    let mut page = std::fs::read_to_string(::tests::repository_root().join("docs").join(name))?;
    let (from, to) =
        page.find(start).zip(page.find("<!-- end of memory plan -->")).context("the marks are missing")?;
    page.replace_range(from..to, &format!("{start}\n\n{}\n\n", rows.collect::<Vec<_>>().join("\n")));
    crate::manual::check_generated_page(name, &page)
}
