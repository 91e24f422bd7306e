//! The allowed differences from etcd, read from a table in tests/scenarios/DIFFERENCES.md.
//!
//! INVARIANT: a difference is allowed only if a row contains its request, its part, and both values.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, bail, ensure};

use crate::markdown::{Table, table_after};
use crate::text;

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedDifference {
    /// Its name in reports.
    pub id: String,
    request: String,
    part: String,
    etcd: String,
    ours: String,
}

/// A difference between two responses.
#[derive(Clone, Copy, Debug)]
pub struct Difference<'a> {
    /// The scenario, a colon, a space, and the first line of the request.
    pub request: &'a str,
    /// The part of the response that differs.
    pub part: &'a str,
    /// etcd's value.
    pub etcd: &'a str,
    /// Our value.
    pub ours: &'a str,
}

impl AllowedDifference {
    fn covers(&self, difference: Difference<'_>) -> bool {
        text::pattern_matches(&self.part, difference.part)
            && text::pattern_matches(&self.request, difference.request)
            && text::both_patterns_match((&self.etcd, &self.ours), (difference.etcd, difference.ours))
    }
}

/// Reads the rows of the table below `heading` (including the `##`) in tests/scenarios/DIFFERENCES.md.
pub fn load(heading: &str) -> anyhow::Result<Vec<AllowedDifference>> {
    let document = crate::repository_root().join("tests/scenarios/DIFFERENCES.md");
    let document = fs::read_to_string(&document).with_context(|| format!("read {}", document.display()))?;
    parse(&document, heading)
}

/// Returns the ids of rows that covered no difference. `used` counts how often each row was used.
pub fn unused_row_ids<'a>(rows: &'a [AllowedDifference], used: &BTreeMap<usize, usize>) -> Vec<&'a str> {
    let unused = rows.iter().enumerate().filter(|(at, _)| !used.contains_key(at));
    unused.map(|(_, row)| row.id.as_str()).collect()
}

fn parse(document: &str, heading: &str) -> anyhow::Result<Vec<AllowedDifference>> {
    let Table { rows } =
        table_after(document, heading).with_context(|| format!("no table below `{heading}`"))?;
    let rows: Vec<AllowedDifference> =
        rows.iter().map(|row| parse_row(row)).collect::<anyhow::Result<_>>()?;
    for (at, row) in (1..).zip(&rows) {
        ensure!(rows.iter().skip(at).all(|other| other.id != row.id), "{} is there twice", row.id);
    }
    Ok(rows)
}

/// The first row that covers a difference.
pub fn find_matching_row(rows: &[AllowedDifference], difference: Difference<'_>) -> Option<usize> {
    rows.iter().position(|row| row.covers(difference))
}

fn parse_row(row: &[String]) -> anyhow::Result<AllowedDifference> {
    let [id, request, part, etcd, ours, reason] = row else {
        bail!("a row has six cells: id, request, part, etcd, Kvorum, reason; this one does not: {row:?}")
    };
    ensure!(!reason.is_empty(), "{id} has no reason");
    ensure!(etcd != "`*`" || ours != "`*`", "{id} allows any two values");
    let code = |cell: &str| -> anyhow::Result<String> {
        let inner = cell.strip_prefix('`').and_then(|cell| cell.strip_suffix('`'));
        // A line feed is written as `\n` in a cell.
        Ok(inner.with_context(|| format!("`{cell}` of {id} is not in back-ticks"))?.replace("\\n", "\n"))
    };
    Ok(AllowedDifference {
        id: id.clone(),
        request: code(request)?,
        part: code(part)?,
        etcd: code(etcd)?,
        ours: code(ours)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_is_allowed_only_if_a_row_matches() {
        let document = "## Allowed differences\n\n| id | request | part | etcd | Kvorum | reason |\n|---|---|---|---|---|---|\n\
            | a | `*: POST /v3/*` | `status` | `412` | `400` | newer |\n";
        let rows = parse(document, "## Allowed differences").expect("well-formed");
        let difference = |request, part, etcd, ours| Difference { request, part, etcd, ours };
        assert_eq!(
            find_matching_row(&rows, difference("s: POST /v3/kv/put", "status", "412", "400")),
            Some(0)
        );
        assert_eq!(find_matching_row(&rows, difference("s: POST /v3/kv/put", "status", "412", "500")), None);
        assert_eq!(find_matching_row(&rows, difference("s: POST /v3/kv/put", "body", "412", "400")), None);
        assert_eq!(find_matching_row(&rows, difference("s: GET /v2/keys", "status", "412", "400")), None);
        let heading = "## Allowed differences";
        assert!(parse("# nothing", heading).is_err());
        assert!(parse(&document.replace(" newer ", " "), heading).is_err(), "a reason is needed");
        assert!(
            parse(&document.replace("`412` | `400`", "`*` | `*`"), heading).is_err(),
            "a value is needed"
        );
    }
}
