//! The file of lines, and the cases that it describes: each line through each of its interfaces, on each input.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde::Deserialize;

use super::step::Script;
use super::variables::{Input, Variables};

/// The lines that are measured unless `--lines` names another file.
pub(super) const BUILT_IN: &str = include_str!("../../../../features.toml");

/// The input that `--scale` leaves as it is.
const SMALL_INPUT: &str = "small";

/// A file of lines.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Catalog {
    group: Vec<Group>,
}

/// Lines that share their servers. `bench/README.md` explains the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Group {
    name: String,
    inputs: BTreeMap<String, Input>,
    #[serde(default)]
    via: Vec<Interface>,
    pub(super) members: Option<usize>,
    #[serde(default)]
    pub(super) tls: bool,
    pub(super) proxy: Option<String>,
    #[serde(default)]
    pub(super) setup: Script,
    #[serde(default)]
    ignore: Vec<String>,
    #[serde(default)]
    meters: Vec<Meter>,
    line: Vec<Line>,
}

/// One operation. `bench/README.md` explains the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Line {
    name: String,
    via: Option<Vec<Interface>>,
    inputs: Option<Vec<String>>,
    pub(super) setup: Script,
    pub(super) before: Script,
    pub(super) run: Script,
    pub(super) check: Script,
    ignore: Vec<String>,
    pub(super) unordered: Vec<String>,
    meters: Vec<Meter>,
    pub(super) operations: Option<u32>,
    pub(super) follower: bool,
    pub(super) together: bool,
    pub(super) deliberate: Option<String>,
}

/// How the requests of a line reach the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum Interface {
    /// v3 calls use gRPC.
    #[serde(rename = "gRPC")]
    Grpc,
    /// v3 calls use JSON over HTTP/1.1.
    #[serde(rename = "JSON")]
    Json,
    /// The v2 API on its own keys.
    #[serde(rename = "v2")]
    V2,
    /// Kvorum runs with the v2 bridge, beside etcd's ordinary v2.
    #[serde(rename = "bridge")]
    Bridge,
}

/// What counts as the cost of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Meter {
    /// The CPU time of all members, and of the proxy.
    Server,
    /// The CPU time of the proxy.
    Proxy,
    /// The CPU time of the command-line programs.
    Client,
    /// The CPU time of the servers and the command-line programs.
    Total,
    /// The elapsed time.
    Wall,
    /// The bytes that the members pass to `write` and its relatives.
    Written,
}

/// A line through one interface, on one input.
#[derive(Clone)]
pub(super) struct Case<'a> {
    pub(super) name: String,
    pub(super) group: &'a Group,
    pub(super) line: &'a Line,
    pub(super) interface: Option<Interface>,
    pub(super) input_name: &'a str,
}

impl Catalog {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let catalog: Self = toml::from_str(text)?;
        for group in &catalog.group {
            for line in &group.line {
                ensure!(
                    !line.name.is_empty() && !line.run.0.is_empty(),
                    "a line of {} lacks its name or run",
                    group.name
                );
                for input in line.inputs.iter().flatten() {
                    ensure!(
                        group.inputs.contains_key(input),
                        "the group {} has no input {input}",
                        group.name
                    );
                }
            }
        }
        Ok(catalog)
    }

    /// All cases. Those that share their servers follow each other, in the order of the file.
    pub(super) fn cases(&self, scale: f64) -> Result<Vec<Case<'_>>> {
        let mut cases: Vec<Case<'_>> = Vec::new();
        for group in &self.group {
            for input_name in group.inputs.keys() {
                let first = cases.len();
                for line in &group.line {
                    if line.inputs.as_ref().is_some_and(|names| !names.contains(input_name)) {
                        continue;
                    }
                    let via = line.via.as_ref().unwrap_or(&group.via);
                    for interface in via.iter().copied().map(Some).chain(via.is_empty().then_some(None)) {
                        let mut case = Case { name: String::new(), group, line, interface, input_name };
                        case.name = case.title(scale)?;
                        ensure!(
                            cases.iter().all(|other| other.name != case.name),
                            "two lines are named {}",
                            case.name
                        );
                        cases.push(case);
                    }
                }
                cases[first..].sort_by_key(Case::is_bridged);
            }
        }
        Ok(cases)
    }
}

impl Case<'_> {
    fn title(&self, scale: f64) -> Result<String> {
        let interface = match self.interface {
            Some(Interface::Grpc) => "gRPC ",
            Some(Interface::Json) => "JSON ",
            Some(Interface::Bridge) => "bridge ",
            Some(Interface::V2) | None => "",
        };
        let title = format!("{}: {interface}{} ({})", self.group.name, self.line.name, self.input_name);
        Variables::of_numbers(&self.input(scale)).expand(&title)
    }

    /// Its numbers at this `scale`, before the seed varies them.
    pub(super) fn input(&self, scale: f64) -> Input {
        self.group.inputs[self.input_name].scaled(if self.is_small() { 1.0 } else { scale })
    }

    pub(super) fn is_small(&self) -> bool {
        self.input_name == SMALL_INPUT
    }

    pub(super) fn is_bridged(&self) -> bool {
        self.interface == Some(Interface::Bridge)
    }

    pub(super) fn shares_servers_with(&self, other: &Self) -> bool {
        std::ptr::eq(self.group, other.group)
            && (self.input_name, self.is_bridged()) == (other.input_name, other.is_bridged())
    }

    /// Whether its name contains all words of one of the `filters`, or there is none.
    pub(super) fn matches(&self, filters: &[String]) -> bool {
        let has_all_words = |filter: &String| filter.split_whitespace().all(|word| self.name.contains(word));
        filters.is_empty() || filters.iter().any(has_all_words)
    }

    pub(super) fn meters(&self) -> &[Meter] {
        [&self.line.meters[..], &self.group.meters]
            .into_iter()
            .find(|meters| !meters.is_empty())
            .unwrap_or(&[Meter::Server])
    }

    /// The fields of its answers that may differ.
    pub(super) fn ignored_fields(&self) -> Vec<String> {
        [&self.group.ignore[..], &self.line.ignore].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
        [[group]]
        name = "v2"
        via = ["bridge", "v2"]
        inputs = { small = { keys = 2 }, large = { keys = 50 } }
        line = [
          { name = "list $keys keys", run = "GET /v2/keys" },
          { name = "version", via = [], inputs = ["small"], run = "GET /version" },
        ]"#;

    fn names(scale: f64, filters: &[&str]) -> Vec<String> {
        let filters: Vec<String> = filters.iter().map(|&filter| filter.to_owned()).collect();
        let catalog = Catalog::parse(FILE).expect("a valid file");
        let cases = catalog.cases(scale).expect("valid names");
        cases.into_iter().filter(|case| case.matches(&filters)).map(|case| case.name).collect()
    }

    #[test]
    fn cases_that_share_servers_follow_each_other() {
        let expected = [
            "v2: list 50 keys (large)",
            "v2: bridge list 50 keys (large)",
            "v2: list 2 keys (small)",
            "v2: version (small)",
            "v2: bridge list 2 keys (small)",
        ];
        assert_eq!(names(1.0, &[]), expected);
    }

    #[test]
    fn filter_needs_all_its_words_and_scale_spares_the_small_input() {
        assert_eq!(
            names(10.0, &["bridge large", "version"]),
            ["v2: bridge list 500 keys (large)", "v2: version (small)"]
        );
        assert_eq!(names(10.0, &["bridge small"]), ["v2: bridge list 2 keys (small)"]);
    }

    #[test]
    fn mistakes_in_a_file_are_refused() {
        for (right, wrong) in
            [("run = \"GET /version\"", "rnu = \"\""), ("[\"small\"]", "[\"tiny\"]"), ("GET /version", "get")]
        {
            assert!(Catalog::parse(&FILE.replace(right, wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn built_in_lines_are_valid() {
        let catalog = Catalog::parse(BUILT_IN).expect("a valid file");
        assert!(catalog.cases(1.0).expect("valid and distinct names").len() > 154);
    }
}
