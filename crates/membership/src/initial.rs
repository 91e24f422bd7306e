//! `--initial-cluster`: the names and peer URLs of the initial members.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use types::{MemberId, MemberRecord, MemberUrl, UrlError, parse_urls};

use crate::{cluster_id, member_id};

/// The initial members: for each name, its sorted peer URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    urls: BTreeMap<String, Vec<MemberUrl>>,
}

/// Why the initial cluster is not valid. The texts are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InitialClusterError {
    /// A URL is not valid.
    #[error("error setting up initial cluster: {0}")]
    Url(UrlError),
    /// The starting member is not listed.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    LocalName(String),
    /// The flag lists URLs for this member that it does not advertise.
    #[error(
        "--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={advertised} ({difference})"
    )]
    NotAdvertised {
        /// Each missing URL as `name=url`.
        missing: String,
        /// The advertised URLs.
        advertised: String,
        /// The difference between the two lists.
        difference: String,
    },
    /// This member advertises URLs that the flag does not list.
    #[error("--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={expected}")]
    NotInCluster {
        /// The missing URLs.
        missing: String,
        /// The expected entries of this member.
        expected: String,
    },
    /// A URL is listed twice.
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(String),
    /// Two members would have the same id, or one would have the id 0, which means "no member".
    #[error("cannot use {0} as member id of {1:?}")]
    Id(MemberId, String),
}

impl InitialCluster {
    /// Parses `a=http://h1:2380,b=http://h2:2380`. A repeated name adds a URL. Empty parts between commas are ignored.
    pub fn parse(text: &str) -> Result<Self, InitialClusterError> {
        let mut texts = BTreeMap::<&str, Vec<&str>>::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
            texts.entry(name).or_default().push(url);
        }
        let mut urls = BTreeMap::new();
        for (name, texts) in texts {
            let parsed = parse_urls(texts).map_err(InitialClusterError::Url)?;
            urls.insert(name.to_owned(), parsed);
        }
        Ok(Self { urls })
    }

    /// The sorted peer URLs of a member.
    pub fn peer_urls(&self, name: &str) -> Option<&[MemberUrl]> {
        self.urls.get(name).map(Vec::as_slice)
    }

    /// Checks whether the member `name` can join a running cluster with these members.
    pub fn check_joiner(&self, name: &str) -> Result<(), InitialClusterError> {
        self.peer_urls(name).ok_or_else(|| InitialClusterError::LocalName(name.to_owned()))?;
        self.check_duplicates()
    }

    /// Checks whether the member `name`, which advertises these peer URLs, can be an initial member. URLs are compared
    /// as text. (etcd also considers URLs equal if their host names resolve to the same addresses.)
    pub fn check_bootstrap(&self, name: &str, advertised: &[MemberUrl]) -> Result<(), InitialClusterError> {
        let own = self.peer_urls(name).ok_or_else(|| InitialClusterError::LocalName(name.to_owned()))?;
        let (own, advertised): (BTreeSet<_>, BTreeSet<_>) =
            (own.iter().collect(), advertised.iter().collect());
        let pair = |url: &&MemberUrl| format!("{name}={url}");
        let missing: Vec<String> = own.difference(&advertised).map(pair).collect();
        if !missing.is_empty() {
            let advertised: Vec<&str> = advertised.iter().map(|url| url.as_str()).collect();
            let own: Vec<&str> = own.iter().map(|url| url.as_str()).collect();
            let difference = describe_url_difference(&advertised, &own);
            let (missing, advertised) = (missing.join(","), advertised.join(","));
            return Err(InitialClusterError::NotAdvertised { missing, advertised, difference });
        }
        let missing: Vec<&str> = advertised.difference(&own).map(|url| url.as_str()).collect();
        if !missing.is_empty() {
            let expected: Vec<String> = advertised.iter().map(pair).collect();
            let (missing, expected) = (missing.join(","), expected.join(","));
            return Err(InitialClusterError::NotInCluster { missing, expected });
        }
        self.check_duplicates()
    }

    /// The initial members with their ids, sorted by id. A cluster learns the name of a member only when it starts, but
    /// etcd lists the names of initial members from the beginning.
    pub fn members(&self, token: &str) -> Result<Vec<MemberRecord>, InitialClusterError> {
        let mut members = BTreeMap::new();
        for (name, urls) in &self.urls {
            let peer_urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
            let id = member_id(&peer_urls, token);
            let record =
                MemberRecord { id, name: name.clone(), peer_urls, client_urls: Vec::new(), learner: false };
            if id.0 == 0 || members.insert(id, record).is_some() {
                return Err(InitialClusterError::Id(id, name.clone()));
            }
        }
        Ok(members.into_values().collect())
    }

    /// The id of the cluster.
    pub fn cluster_id(&self, token: &str) -> Result<types::ClusterId, InitialClusterError> {
        let ids: Vec<MemberId> = self.members(token)?.iter().map(|member| member.id).collect();
        Ok(cluster_id(&ids))
    }

    /// The names of all members, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.urls.keys().map(String::as_str)
    }

    /// Checks that no URL is listed twice.
    pub fn check_duplicates(&self) -> Result<(), InitialClusterError> {
        let mut seen = BTreeSet::new();
        if self.urls.values().flatten().all(|url| seen.insert(url)) {
            Ok(())
        } else {
            Err(InitialClusterError::DuplicateUrl(self.to_string()))
        }
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs =
            self.urls.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
        let mut pairs: Vec<String> = pairs.collect();
        // etcd sorts the pairs, not the names: `a-b=…` comes before `a=…`.
        pairs.sort_unstable();
        f.write_str(&pairs.join(","))
    }
}

/// The difference between two sorted lists of URLs, in etcd's format, which includes the name that was resolved.
fn describe_url_difference(advertised: &[&str], own: &[&str]) -> String {
    let first = advertised.iter().zip(own).find(|(one, other)| one != other);
    match first {
        Some((one, other)) if advertised.len() == own.len() => {
            format!("{one:?}(resolved from {one:?}) != {other:?}(resolved from {other:?})")
        }
        _ => {
            let list =
                |urls: &[&str]| urls.iter().map(|url| format!("{url:?}")).collect::<Vec<_>>().join(" ");
            format!("len([{}]) != len([{}])", list(advertised), list(own))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the result for a member `default` that advertises `advertised`.
    fn assert_bootstrap_result(cluster: &str, advertised: &str, expect: &str) {
        let advertised = parse_urls(advertised.split(',')).expect("well-formed");
        let checked = InitialCluster::parse(cluster).and_then(|parsed| {
            parsed.check_bootstrap("default", &advertised)?;
            Ok(parsed.to_string())
        });
        assert_eq!(checked.unwrap_or_else(|error| error.to_string()), expect, "{cluster}");
    }

    const SCHEME: &str = "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ";
    const NO_NAME: &str = "couldn't find local name \"default\" in the initial cluster configuration";

    #[test]
    fn initial_cluster_errors_match_etcd_messages() {
        assert_bootstrap_result("default=http://a:1", "http://a:1", "default=http://a:1");
        assert_bootstrap_result(",,default= http://a:1,,", "http://a:1", "default=http://a:1");
        assert_bootstrap_result(
            "default=http://b:1,c=http://c:1,default=http://a:1",
            "http://a:1,http://b:1",
            "c=http://c:1,default=http://a:1,default=http://b:1",
        );
        assert_bootstrap_result("default", "http://a:1", SCHEME);
        assert_bootstrap_result("default=", "http://a:1", SCHEME);
        assert_bootstrap_result("a=http://a:1,b=ftp://x:1", "http://a:1", &format!("{SCHEME}ftp://x:1"));
        assert_bootstrap_result("", "http://a:1", NO_NAME);
        assert_bootstrap_result("=http://a:1", "http://a:1", NO_NAME);
        assert_bootstrap_result(" default=http://a:1", "http://a:1", NO_NAME);
        assert_bootstrap_result(
            "default=http://a:1,b=http://a:1",
            "http://a:1",
            "initial cluster b=http://a:1,default=http://a:1 has duplicate url",
        );
        assert_bootstrap_result(
            "default=http://a:1,default=http://b:1",
            "http://a:1",
            "--initial-cluster has default=http://b:1 but missing from --initial-advertise-peer-urls=http://a:1 \
             (len([\"http://a:1\"]) != len([\"http://a:1\" \"http://b:1\"]))",
        );
        assert_bootstrap_result(
            "default=http://127.0.0.1:1,default=http://127.0.0.1:4",
            "http://127.0.0.1:3,http://127.0.0.1:1",
            "--initial-cluster has default=http://127.0.0.1:4 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:1,http://127.0.0.1:3 \
             (\"http://127.0.0.1:3\"(resolved from \"http://127.0.0.1:3\") != \
             \"http://127.0.0.1:4\"(resolved from \"http://127.0.0.1:4\"))",
        );
        assert_bootstrap_result(
            "default=http://a:1",
            "http://a:1,http://b:1",
            "--initial-advertise-peer-urls has http://b:1 but missing from \
             --initial-cluster=default=http://a:1,default=http://b:1",
        );
    }

    /// The ids that etcd 3.4.23 logged when it started as `default` of this cluster.
    #[test]
    fn initial_cluster_of_three_gets_the_ids_of_etcd() {
        let text =
            "b=http://127.0.0.1:7,default=http://127.0.0.1:32580,c=http://127.0.0.1:9,b=http://127.0.0.1:8";
        let cluster = InitialCluster::parse(text).expect("well-formed");
        let members = cluster.members("tok").expect("different ids");
        assert!(members.is_sorted_by_key(|member| member.id));
        let local = members.iter().find(|member| member.name == "default").expect("it is one of them");
        assert_eq!(local.id.to_string(), "81aa092991119423");
        assert_eq!(cluster.cluster_id("tok").expect("different ids").to_string(), "1fd196d7df3d7b44");
    }

    #[test]
    fn two_names_with_the_same_urls_are_rejected() {
        let cluster = InitialCluster::parse("a=http://a:1,b=http://a:1").expect("well-formed");
        assert!(matches!(cluster.members("t"), Err(InitialClusterError::Id(_, name)) if name == "b"));
    }
}
