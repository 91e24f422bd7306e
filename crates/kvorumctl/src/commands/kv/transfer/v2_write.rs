//! Carries out the steps of an import in v2, several at a time.
//!
//! INVARIANT: each write has a condition, and no deletion is recursive, so nothing that another client writes meanwhile is lost.
//! INVARIANT: the jobs of a queue are created in their order, because its consumers take them as they appear.

use std::cell::RefCell;
use std::collections::BTreeMap;

use client::{KeptConnection, Method};
use futures_util::future::try_join_all;
use indicatif::ProgressBar;
use types::v2::code;

use super::report::{Change, Outcome, Reporter};
use super::v2_api::V2Api;
use super::v2_plan::Step;
use super::v2_tree::{ancestors, queue_index};
use super::{Api, now, remaining_ttl};
use crate::error::{CliError, CliResult};

/// The maximum number of concurrent writes, each of which has its own connection.
const WRITERS_MAX: usize = 16;

/// The errors that say that a node is no longer what the import has seen.
const CONFLICTS: [u16; 6] = [
    code::KEY_NOT_FOUND,
    code::COMPARE_FAILED,
    code::NOT_A_FILE,
    code::NOT_A_DIRECTORY,
    code::KEY_EXISTS,
    code::DIRECTORY_NOT_EMPTY,
];

/// Writes to the v2 tree of the cluster.
pub(super) struct V2Writer<'a> {
    api: &'a V2Api<'a>,
    reporter: &'a Reporter,
    bar: &'a ProgressBar,
    /// Whether the plan knows the cluster's hidden nodes.
    knows_hidden: bool,
    /// The directories that could not be created, with the outcome for their content. A write below one would create it, without its TTL.
    missing: RefCell<BTreeMap<String, Outcome>>,
}

/// The steps of one stage do not depend on each other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    DeleteFiles,
    DeleteDirectories(std::cmp::Reverse<usize>),
    /// By depth.
    Write(usize),
}

impl<'a> V2Writer<'a> {
    pub(super) fn new(
        api: &'a V2Api<'a>,
        reporter: &'a Reporter,
        bar: &'a ProgressBar,
        knows_hidden: bool,
    ) -> Self {
        Self { api, reporter, bar, knows_hidden, missing: RefCell::default() }
    }

    /// `steps` are in the order of their names.
    pub(super) async fn run(&self, steps: &[Step<'_>]) -> CliResult {
        // In each stage, the steps by the queue that they belong to, or else by their own name.
        let mut stages = BTreeMap::<Stage, BTreeMap<&str, Vec<&Step<'_>>>>::new();
        for step in steps {
            if self.reporter.is_dry_run() || !step.outcome.is_write() {
                self.record(step, step.outcome)?;
                continue;
            }
            let depth = ancestors(step.name).count();
            let stage = match step.outcome {
                Outcome::Delete if step.name.ends_with('/') => {
                    Stage::DeleteDirectories(std::cmp::Reverse(depth))
                }
                Outcome::Delete => Stage::DeleteFiles,
                _ => Stage::Write(depth),
            };
            let is_job = step.outcome == Outcome::Create && queue_index(step.name).is_some();
            let series = if is_job { ancestors(step.name).next_back().unwrap_or("/") } else { step.name };
            stages.entry(stage).or_default().entry(series).or_default().push(step);
        }
        let mut connections: [KeptConnection; WRITERS_MAX] = Default::default();
        for stage in stages.into_values() {
            let waiting = &RefCell::new(stage.into_values());
            let take = || waiting.borrow_mut().next();
            try_join_all(connections.iter_mut().map(|connection| async move {
                while let Some(series) = take() {
                    for step in series {
                        self.run_step(step, connection).await?;
                    }
                }
                CliResult::Ok(())
            }))
            .await?;
        }
        Ok(())
    }

    async fn run_step(&self, step: &Step<'_>, connection: &mut KeptConnection) -> CliResult {
        let of_orphan = ancestors(step.name).find_map(|above| self.missing.borrow().get(above).copied());
        let outcome = if step.end.is_some_and(|end| remaining_ttl(end, now()).is_none()) {
            Some(Outcome::Leased)
        } else if of_orphan.is_some() {
            of_orphan
        } else {
            self.write(step, connection).await?
        };
        let is_there = matches!(outcome, Some(Outcome::Create | Outcome::Same));
        if step.outcome == Outcome::Create && step.name.ends_with('/') && !is_there {
            let of_content =
                outcome.filter(|outcome| *outcome == Outcome::TooLarge).unwrap_or(Outcome::ChangedMeanwhile);
            self.missing.borrow_mut().insert(step.name.to_owned(), of_content);
        }
        outcome.map_or(Ok(()), |outcome| self.record(step, outcome))
    }

    /// `None` for a directory that stays because of hidden nodes.
    async fn write(
        &self,
        step: &Step<'_>,
        connection: &mut KeptConnection,
    ) -> Result<Option<Outcome>, CliError> {
        let is_directory = step.name.ends_with('/');
        let mut query = match step.current {
            None if is_directory => "prevExist=false&dir=true".to_owned(),
            None => "prevExist=false".to_owned(),
            Some(_) if is_directory => "dir=true".to_owned(),
            Some(current) => format!("prevIndex={}", current.modified_index),
        };
        if let Some(expiration) = step.expiration {
            let Some(ttl) = remaining_ttl(expiration, now()) else { return Ok(Some(Outcome::Leased)) };
            query = format!("{query}&ttl={ttl}");
        }
        let (method, value) = match step.wanted {
            Some(node) => (Method::PUT, node.value.clone().map(|value| ("value", value))),
            None => (Method::DELETE, None),
        };
        let answer = self.api.send(connection, method, step.name, &query, value).await?;
        Ok(match answer.error_code() {
            None => Some(step.outcome),
            Some(code::DIRECTORY_NOT_EMPTY) if !self.knows_hidden => None,
            // Another client has written below it, which creates it too.
            Some(code::KEY_EXISTS | code::NOT_A_FILE) if is_directory && step.outcome == Outcome::Create => {
                let found = self.api.find_node(connection, step.name).await?;
                let is_same = found
                    .is_some_and(|(name, node)| name == step.name && node.expiration.or(step.end).is_none());
                Some(if is_same { Outcome::Same } else { Outcome::ChangedMeanwhile })
            }
            Some(code) if CONFLICTS.contains(&code) => Some(Outcome::ChangedMeanwhile),
            Some(_) if answer.exceeds_limit(step.name) => Some(Outcome::TooLarge),
            Some(_) => return Err(answer.to_error(step.name)),
        })
    }

    fn record(&self, step: &Step<'_>, outcome: Outcome) -> CliResult {
        self.bar.inc(1);
        let [value, current] = [step.wanted, step.current].map(|node| node?.value.as_deref());
        self.reporter.record(Change { api: Api::V2, key: step.name.as_bytes(), outcome, value, current })
    }
}
