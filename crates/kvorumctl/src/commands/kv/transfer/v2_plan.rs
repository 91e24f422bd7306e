//! Decides what an import does with each v2 node, from the trees of the source and of the cluster.
//!
//! INVARIANT: a directory is deleted only if all that it is known to hold is deleted too.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::content::V2Coverage;
use super::remaining_ttl;
use super::report::Outcome;
use super::v2_tree::{Node, Tree, ancestors, directory_of, twin_name};

/// What the decisions depend on.
pub(super) struct Comparison<'a> {
    /// With the names that the nodes get in the cluster.
    pub(super) source: &'a Tree,
    pub(super) cluster: &'a Tree,
    /// Where the nodes that the source lacks are deleted.
    pub(super) deletion: Option<&'a V2Coverage>,
    /// The index of v2 when the import began.
    pub(super) start_index: u64,
    /// The names that the cluster had then, as far as they are known.
    pub(super) start_names: &'a HashSet<String>,
    pub(super) with_leases: bool,
    pub(super) now: i64,
}

/// The decision about one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step<'a> {
    pub(super) name: &'a str,
    pub(super) outcome: Outcome,
    pub(super) wanted: Option<&'a Node>,
    pub(super) current: Option<&'a Node>,
    /// For a new node: the end of its own TTL.
    pub(super) expiration: Option<i64>,
    /// For a new node: when it ends, which may be with a directory above it.
    pub(super) end: Option<i64>,
}

impl<'a> Comparison<'a> {
    /// The steps in the order of their names.
    pub(super) fn plan(&self) -> Vec<Step<'a>> {
        let surplus = self.deletion.map_or_default(|deletion| self.plan_deletions(deletion));
        let wanted = self.source.nodes().iter().map(|(name, node)| self.plan_node(name, node, &surplus));
        let mut steps: Vec<_> = wanted.chain(surplus.values().copied()).collect();
        steps.sort_by_key(|step| step.name);
        steps
    }

    fn plan_node(&self, name: &'a str, wanted: &'a Node, surplus: &BTreeMap<&str, Step<'_>>) -> Step<'a> {
        let current = self.cluster.nodes().get(name);
        let (source_end, cluster_end) = (self.source.end_of(name), self.cluster.end_of(name));
        let end = source_end.into_iter().chain(cluster_end).min();
        let leased = if source_end.is_some() { Outcome::Leased } else { Outcome::LeasedNow };
        let outcome = match current {
            Some(current)
                if current.value == wanted.value && source_end.is_some() == cluster_end.is_some() =>
            {
                Outcome::Same
            }
            Some(_) if end.is_some() => leased,
            Some(current) if current.modified_index > self.start_index => Outcome::ChangedMeanwhile,
            Some(_) => Outcome::Update,
            None if end.is_some_and(|end| !self.with_leases || remaining_ttl(end, self.now).is_none()) => {
                leased
            }
            None if self.was_deleted_meanwhile(name) => Outcome::ChangedMeanwhile,
            None => match self.outcome_of_missing(name, surplus) {
                Outcome::Leased | Outcome::LeasedNow => leased,
                outcome => outcome,
            },
        };
        // A directory that has lost its TTL would keep the node for ever.
        let lost_ttls = ancestors(name).filter(|above| {
            self.cluster.nodes().contains_key(*above) && self.cluster.end_of(above).is_none()
        });
        let inherited = lost_ttls.filter_map(|above| self.source.nodes().get(above)?.expiration);
        let expiration = inherited.chain(wanted.expiration).min();
        Step { name, outcome, wanted: Some(wanted), current, expiration, end }
    }

    /// Whether another client has deleted this node, or a directory above it, since the import began.
    fn was_deleted_meanwhile(&self, name: &str) -> bool {
        let is_gone =
            |name: &str| self.start_names.contains(name) && !self.cluster.nodes().contains_key(name);
        ancestors(name).chain([name]).any(is_gone)
    }

    fn outcome_of_missing(&self, name: &str, surplus: &BTreeMap<&str, Step<'_>>) -> Outcome {
        let twin = twin_name(name);
        let directory = Some(twin.as_str()).filter(|twin| self.cluster.nodes().contains_key(*twin));
        let Some(obstacle) = self.cluster.file_in_place_of_directory(name).or(directory) else {
            return Outcome::Create;
        };
        match surplus.get(obstacle).map(|step| step.outcome) {
            Some(Outcome::Delete) => Outcome::Create,
            Some(kept) => kept,
            None if self.cluster.end_of(obstacle).is_some() => Outcome::LeasedNow,
            None => Outcome::Blocked,
        }
    }

    /// The steps for the nodes that only the cluster has.
    fn plan_deletions(&self, deletion: &V2Coverage) -> BTreeMap<&'a str, Step<'a>> {
        let (mut steps, mut needed) = (BTreeMap::new(), BTreeSet::<&str>::new());
        // The content of a directory comes before it.
        for (name, current) in self.cluster.nodes().iter().rev() {
            let outcome = if needed.contains(name.as_str()) || !self.is_surplus(name, deletion) {
                None
            } else if self.cluster.end_of(name).is_some() {
                Some(Outcome::LeasedNow)
            } else if self.source.end_of(&twin_name(name)).is_some() {
                Some(Outcome::Leased)
            } else if current.modified_index > self.start_index {
                Some(Outcome::ChangedMeanwhile)
            } else {
                Some(Outcome::Delete)
            };
            if outcome != Some(Outcome::Delete) {
                needed.extend(ancestors(name).next_back());
            }
            if let Some(outcome) = outcome {
                let step =
                    Step { name, outcome, wanted: None, current: Some(current), expiration: None, end: None };
                steps.insert(step.name, step);
            }
        }
        steps
    }

    /// Whether the source shows that this node of the cluster did not exist.
    fn is_surplus(&self, name: &str, deletion: &V2Coverage) -> bool {
        let is_in_source = if name.ends_with('/') {
            self.source.has_names_with(name)
        } else {
            self.source.nodes().contains_key(name)
        };
        if !name.starts_with(&deletion.prefix) {
            // The file /a, where the source has the directory /a/.
            return twin_name(name) == deletion.prefix && self.source.has_names_with(&deletion.prefix);
        }
        let below = &name[directory_of(&deletion.prefix).len()..];
        let is_unknown = !deletion.includes_hidden && below.split('/').any(|part| part.starts_with('_'))
            || ancestors(name).any(|above| deletion.unlisted.contains(above));
        !is_in_source && !is_unknown
    }
}

#[cfg(test)]
mod tests {
    use super::super::NANOS_PER_SECOND;
    use super::super::v2_tree::tests::tree;
    use super::*;

    /// The steps at second 10. `flags` has words for the options.
    fn plan(source: &str, cluster: &str, flags: &str) -> String {
        let (source, cluster) = (tree(source).expect("valid"), tree(cluster).expect("valid"));
        let deletion = V2Coverage {
            prefix: "/a/".to_owned(),
            includes_hidden: !flags.contains("visible"),
            unlisted: flags.contains("unlisted").then(|| "/a/d/".to_owned()).into_iter().collect(),
        };
        let start_names = flags.contains("gone").then(|| "/a/d/".to_owned()).into_iter().collect();
        let comparison = Comparison {
            start_names: &start_names,
            source: &source,
            cluster: &cluster,
            deletion: flags.contains("delete").then_some(&deletion),
            start_index: if flags.contains("late") { 4 } else { 5 },
            with_leases: flags.contains("leases"),
            now: 10 * NANOS_PER_SECOND,
        };
        let describe = |step: Step<'_>| {
            let own_ttl = step.expiration.filter(|_| step.outcome == Outcome::Create);
            let own_ttl = own_ttl.map_or_default(|end| format!("@{}", end / NANOS_PER_SECOND));
            format!("{:?} {}{own_ttl}", step.outcome, step.name)
        };
        let steps = comparison.plan().into_iter().filter(|step| step.outcome != Outcome::Same);
        steps.map(describe).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn each_node_gets_its_outcome() {
        for (source, cluster, flags, expected) in [
            ("/a/ /a/x=1 /a/y=1 /a/z=1", "/a/ /a/w=1 /a/x=1 /a/y=2", "", "Update /a/y, Create /a/z"),
            (
                "/a/ /a/y=1",
                "/a/ /a/w=1 /a/y=2",
                "delete late",
                "ChangedMeanwhile /a/w, ChangedMeanwhile /a/y",
            ),
            ("", "/a/ /a/d/ /a/d/x=1 /ab=1", "delete", "Delete /a/, Delete /a/d/, Delete /a/d/x"),
            ("/a/d/x=1", "/a/ /a/d/", "delete", "Create /a/d/x"),
            (
                "/a/d/ /a/d/x=1 /a/y=1",
                "/a/",
                "gone",
                "ChangedMeanwhile /a/d/, ChangedMeanwhile /a/d/x, Create /a/y",
            ),
            // Leases and TTLs.
            (
                "/a/ /a/x=1@60 /a/y=1 /a/z=1@60",
                "/a/ /a/x=2 /a/y=2@60",
                "",
                "Leased /a/x, LeasedNow /a/y, Leased /a/z",
            ),
            (
                "/a/ /a/x=1@60 /a/y=1@9 /a/z=1@60",
                "/a/ /a/z=2@60",
                "leases",
                "Create /a/x@60, Leased /a/y, Leased /a/z",
            ),
            ("", "/a/ /a/d/ /a/d/lock=1@60 /a/x=1", "delete", "LeasedNow /a/d/lock, Delete /a/x"),
            ("/a/ /a/x=1", "/a/@60 /a/y=1", "delete", "LeasedNow /a/, LeasedNow /a/x, LeasedNow /a/y"),
            ("/a/@60", "/a/@60 /a/y=1", "delete", "LeasedNow /a/y"),
            ("/a/ /a/x=1", "/a/ /a/x=1@60", "", "LeasedNow /a/x"),
            ("/a/@60 /a/x=1", "", "leases", "Create /a/@60, Create /a/x"),
            ("/a/@60 /a/x=1", "/a/", "leases", "Leased /a/, Create /a/x@60"),
            // A file and a directory at one path.
            ("/a/ /a/x=1", "/a=1", "", "Blocked /a/, Blocked /a/x"),
            ("/a/ /a/x=1", "/a=1", "delete", "Delete /a, Create /a/, Create /a/x"),
            ("/a/ /a/d=1", "/a/ /a/d/ /a/d/x=1", "delete", "Create /a/d, Delete /a/d/, Delete /a/d/x"),
            ("/a/ /a/d=1", "/a/ /a/d/ /a/d/x=1@60", "delete", "Blocked /a/d, LeasedNow /a/d/x"),
            ("/a/ /a/d/@60", "/a/ /a/d=1", "delete", "Leased /a/d, Leased /a/d/"),
            // What the source cannot show.
            ("/a/", "/a/ /a/_h=1 /a/d/ /a/d/_h/ /a/d/_h/x=1 /a/d/x=1", "delete visible", "Delete /a/d/x"),
            ("/a/ /a/d/", "/a/ /a/d/ /a/d/x=1 /a/x=1", "delete unlisted", "Delete /a/x"),
        ] {
            assert_eq!(plan(source, cluster, flags), expected, "{source} into {cluster} with {flags}");
        }
    }
}
