//! Parses what the steps `inspect`, `probe` and `version` print, and a member's list of members.
//!
//! Each fact is a line that begins with its tag. Other lines, such as the greeting of a login's shell, are ignored.

use deploy::{Process, Restored};
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::super::spec::Variables;
use crate::commands::support::metrics::Metrics;

/// The format of [`Image::parse`], for `docker image inspect`.
pub(super) const IMAGE_FORMAT: &str = "image {{.Id}} {{.Architecture}} {{.Created}}";
/// The ending of the record of a restore, until the member is started.
pub(super) const NOT_STARTED: &str = " not-started";

fn tagged<'a>(text: &'a str, tag: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| {
        let (own, rest) = line.split_once(' ').unwrap_or((line, ""));
        (own == tag).then_some(rest)
    })
}

#[derive(Clone, Debug)]
pub(super) struct Image {
    pub(super) id: String,
    pub(super) architecture: String,
    pub(super) created: Option<OffsetDateTime>,
}

impl Image {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut words = tagged(text, "image").next()?.split(' ');
        Some(Self {
            id: words.next()?.to_owned(),
            architecture: words.next()?.to_owned(),
            created: words.next().and_then(|time| OffsetDateTime::parse(time, &Rfc3339).ok()),
        })
    }
}

/// The member that has last served on a machine.
#[derive(Clone, Debug)]
pub(super) struct Owner {
    pub(super) cluster: String,
    pub(super) name: String,
    pub(super) host: String,
}

/// What a machine has.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub(super) struct Inspection {
    pub(super) addresses: Vec<String>,
    /// The addresses of the described host, as the machine resolves it.
    pub(super) resolved: Vec<String>,
    pub(super) architecture: String,
    pub(super) image: Option<Image>,
    /// Whether the package is installed, and the described one is unpacked.
    pub(super) has_package: bool,
    pub(super) has_other_program: bool,
    pub(super) has_folder: bool,
    /// The digest of the folder whose certificates are installed.
    pub(super) installed: String,
    pub(super) is_running: bool,
    pub(super) has_previous: bool,
    pub(super) has_data: bool,
    pub(super) is_fenced: bool,
    pub(super) owner: Option<Owner>,
    /// The client URLs that the member had when it last began to serve. They outlast its container.
    pub(super) served_urls: Option<String>,
    pub(super) restored: Option<Restored>,
    /// The digest of the files with which Prometheus runs.
    pub(super) monitoring: Option<String>,
    /// The variables of the member, and then those of a container that waits beside it. Empty if there is no member.
    pub(super) settings: Vec<Variables>,
    /// The variables in the package's own file.
    pub(super) package_settings: Variables,
}

impl Inspection {
    pub(super) fn parse(text: &str) -> Self {
        let first = |tag: &'static str| tagged(text, tag).next();
        let all = |tag| tagged(text, tag).map(str::to_owned).collect::<Vec<_>>();
        let file =
            |tag| stdx::parse_environment_file(&all(tag).join("\n")).into_iter().collect::<Variables>();
        let mut containers: Vec<_> = tagged(text, "container").filter_map(parse_container).collect();
        containers.sort_by_key(|(is_running, ..)| !is_running);
        let (image, member_image) =
            (Image::parse(text), containers.first().map(|(_, image, _)| image.clone()));
        let package_settings = file("kvorum.conf");
        let unit = first("cluster.conf")
            .map(|_| package_settings.clone().into_iter().chain(file("cluster.conf")).collect());
        let owner = first("member").and_then(|record| {
            let mut words = record.split(' ').map(str::to_owned);
            Some(Owner { cluster: words.next()?, name: words.next()?, host: words.next()? })
        });
        let restored = first("restored").and_then(|record| {
            let identity = record.split_whitespace().next()?.to_owned();
            Some(Restored { identity, is_started: !record.ends_with(NOT_STARTED) })
        });
        Self {
            addresses: all("address"),
            resolved: all("resolved"),
            architecture: first("architecture").unwrap_or_default().to_owned(),
            has_package: first("program").is_some(),
            has_other_program: unit.is_some() && first("other-program").is_some()
                || member_image
                    .as_ref()
                    .is_some_and(|own| image.as_ref().is_none_or(|image| image.id != *own)),
            has_folder: first("folder").is_some(),
            installed: first("installed").unwrap_or_default().to_owned(),
            is_running: first("running").is_some() || containers.iter().any(|(is_running, ..)| *is_running),
            has_previous: first("previous").is_some() || containers.len() > 1,
            has_data: first("data").is_some(),
            is_fenced: first("fenced").is_some(),
            monitoring: first("monitoring").map(str::to_owned),
            settings: unit
                .into_iter()
                .chain(containers.into_iter().map(|(.., variables)| variables))
                .collect(),
            image,
            owner,
            served_urls: first("served")
                .and_then(|record| record.split_whitespace().last())
                .map(str::to_owned),
            restored,
            package_settings,
        }
    }
}

/// The cause of a failure. The lines of an inspection before it can have the member's secrets.
pub(super) fn last_line(text: &str) -> String {
    let is_fact =
        |line: &&str| ["container ", "cluster.conf ", "kvorum.conf "].iter().any(|tag| line.starts_with(tag));
    text.lines().rfind(|line| !line.is_empty() && !is_fact(line)).unwrap_or("it gives no reason").to_owned()
}

/// Whether it runs, its image, and its variables.
fn parse_container(line: &str) -> Option<(bool, String, Variables)> {
    let mut words = line.splitn(3, ' ');
    let (status, image) = (words.next()?, words.next()?);
    let list: Vec<String> = serde_json::from_str(words.next()?).ok()?;
    let pairs = list.iter().filter_map(|pair| pair.split_once('='));
    Some((
        status == "running",
        image.to_owned(),
        pairs.map(|(name, value)| (name.into(), value.into())).collect(),
    ))
}

/// What a member's port for probes says.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    /// `None` until it has data.
    pub(super) id: Option<u64>,
    pub(super) process: Process,
    /// It tells one process from the next.
    pub(super) start_time: u64,
    pub(super) has_other_history: bool,
    pub(super) is_leader: bool,
    pub(super) is_learner: bool,
    pub(super) cluster_level: Option<u32>,
    pub(super) size_bytes: u64,
    pub(super) quota_bytes: u64,
}

impl Probe {
    pub(super) fn parse(text: &str) -> Self {
        let metrics = Metrics::parse(text);
        let number = |name| metrics.sum(name).unwrap_or_default();
        let labelled = |name, label: &str| {
            let values = metrics.values_with_labels(name);
            values.iter().filter(|(labels, _)| labels.contains(label)).map(|(_, value)| value).sum::<f64>()
        };
        let ids = metrics.values_with_labels("etcd_server_id");
        let is_learner = number("etcd_server_is_learner") > 0.0;
        // /readyz fails for a learner.
        let is_learner_serving = is_learner
            && number("etcd_server_has_leader") > 0.0
            && labelled("kvorum_member_state", "state=\"serving\"") > 0.0;
        let health =
            tagged(text, "health").find_map(|json| serde_json::from_str::<serde_json::Value>(json).ok());
        let health = health.unwrap_or_default();
        let process =
            match (health["state"].as_str(), health["detail"].as_str().or(health["reason"].as_str())) {
                _ if is_learner_serving || tagged(text, "ready").next().is_some() => Process::Serving,
                (Some("starting"), _) | (_, None | Some("")) => Process::Starting,
                (_, Some(reason)) => Process::Waiting(reason.replace(char::is_control, " ")),
            };
        let quota = number("etcd_server_quota_backend_bytes");
        Self {
            id: ids.iter().find_map(|(labels, _)| u64::from_str_radix(labels.split('"').nth(1)?, 16).ok()),
            process,
            start_time: number("process_start_time_seconds") as u64,
            has_other_history: health["next_step"] == "choose-history",
            is_leader: number("etcd_server_is_leader") > 0.0,
            is_learner,
            cluster_level: Some(number("kvorum_cluster_level") as u32).filter(|level| *level > 0),
            size_bytes: (labelled("kvorum_limit_used_ratio", "limit=\"quota\"") * quota)
                .max(number("etcd_mvcc_db_total_size_in_bytes")) as u64,
            quota_bytes: if quota > 0.0 { quota as u64 } else { u64::MAX },
        }
    }
}

/// An entry of `/members` on the peer port.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct ListedMember {
    pub(super) id: u64,
    #[serde(default)]
    pub(super) name: String,
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", default)]
    pub(super) client_urls: Vec<String>,
    #[serde(rename = "isLearner", default)]
    pub(super) is_learner: bool,
}

pub(super) fn parse_members(text: &str) -> Option<Vec<ListedMember>> {
    text.lines().find_map(|line| serde_json::from_str(line).ok().filter(|list: &Vec<_>| !list.is_empty()))
}

/// The highest level that a program supports, from the output of `kvorum version`. `None` before 0.10.0.
pub(super) fn parse_level(text: &str) -> Option<u32> {
    tagged(text, "Level:").find_map(|level| level.parse().ok())
}
