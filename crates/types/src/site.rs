//! Sites: which member is in which, which one has the votes, and how current its members are.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Index, MemberId, MemberRecord};

/// The longest name of a site, in bytes.
const NAME_BYTES_MAX: usize = 63;
/// A learner that is further behind gets no vote.
const LAG_MAX: Duration = Duration::from_secs(1);

/// The name of a site. It needs no quoting in a shell, a label or a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct SiteName(String);

/// A text is not a [`SiteName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the name of a site has 1 to 63 letters, digits, '-', '_' or '.', and begins with a letter or digit")]
pub struct SiteNameError;

impl TryFrom<String> for SiteName {
    type Error = SiteNameError;

    fn try_from(name: String) -> Result<Self, SiteNameError> {
        let is_valid = name.len() <= NAME_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
        if is_valid { Ok(Self(name)) } else { Err(SiteNameError) }
    }
}

impl std::fmt::Display for SiteName {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// What a member with `--site` publishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberSite {
    /// Its site.
    pub name: SiteName,
    /// Whether it could take part in a bootstrap after the loss of its data.
    pub may_bootstrap: bool,
}

impl MemberSite {
    /// A member of the site `name`.
    pub fn new(name: SiteName, may_bootstrap: bool) -> Self {
        Self { name, may_bootstrap }
    }
}

/// The replicated record of the sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sites {
    /// The site that has the votes, or is getting them.
    pub active: Option<SiteName>,
    /// The members that have a site.
    pub members: BTreeMap<MemberId, MemberSite>,
}

impl Sites {
    /// The site of a member.
    pub fn site_of(&self, member: MemberId) -> Option<&SiteName> {
        self.members.get(&member).map(|site| &site.name)
    }

    /// The other members of its site.
    pub fn site_peers(&self, member: MemberId) -> impl Iterator<Item = MemberId> {
        self.members
            .keys()
            .copied()
            .filter(move |other| *other != member && self.site_of(*other) == self.site_of(member))
    }

    /// Whether the member is in another site than the active one.
    pub fn is_standby(&self, member: MemberId) -> bool {
        self.site_of(member).zip(self.active.as_ref()).is_some_and(|(own, active)| own != active)
    }
}

/// What a member answers when it is asked how it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberHealth {
    /// The last entry that it has applied.
    pub applied: Index,
    /// How far it is behind the leader. Zero for a voter, except in a switchover. `None` if it has not caught up since its start.
    pub lag: Option<Duration>,
    /// Whether it is over its quota, its disk is almost full, or it has too little memory for the data of the voters.
    pub is_full: bool,
    /// Whether it has the CORRUPT alarm.
    pub is_corrupt: bool,
    /// Whether its `--site` has no effect, because that would cost a vote which the cluster needs.
    pub ignores_site: bool,
    /// A member of its own site to which it has no connection.
    pub unreached: Option<MemberId>,
}

/// The sites, and the answers of their members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteSurvey {
    /// All members.
    pub members: Vec<MemberRecord>,
    /// Their sites.
    pub sites: Sites,
    /// The members that have answered.
    pub health: BTreeMap<MemberId, MemberHealth>,
}

impl SiteSurvey {
    /// The members of a site, or those without one.
    pub fn members_of(&self, site: Option<&SiteName>) -> Vec<&MemberRecord> {
        self.members.iter().filter(|member| self.sites.site_of(member.id) == site).collect()
    }

    /// Whether a voter is outside of the active site.
    pub fn is_switching(&self) -> bool {
        self.members.iter().any(|member| !member.learner && self.sites.is_standby(member.id))
    }

    /// How many seconds of writes a failover to `site` would lose: it continues from the best intact member.
    pub fn lag_of(&self, site: &SiteName) -> Option<Duration> {
        let answers = self.members_of(Some(site)).into_iter().filter_map(|one| self.health.get(&one.id));
        answers.filter(|health| !health.is_corrupt).filter_map(|health| health.lag).min()
    }

    /// Why a member should not get a vote now, as the rest of a sentence about it.
    pub fn problem_of(&self, member: MemberId) -> Option<String> {
        let Some(health) = self.health.get(&member) else { return Some("does not answer".to_owned()) };
        // One that does not answer either has the problem itself.
        let is_unreached =
            |other: &&MemberRecord| health.unreached == Some(other.id) && self.health.contains_key(&other.id);
        let unreached = self.members.iter().find(is_unreached);
        health.problem().or(unreached.map(|other| format!("cannot reach the peer port of {}", other.name)))
    }
}

impl MemberHealth {
    /// See [`SiteSurvey::problem_of`].
    pub fn problem(&self) -> Option<String> {
        Some(match self.lag {
            _ if self.is_corrupt => "has data that differs from the voters'".to_owned(),
            _ if self.is_full => "has a full quota or disk".to_owned(),
            None => "lags: it has not caught up since its start".to_owned(),
            Some(lag) if lag > LAG_MAX => format!("lags by {:.1} s", lag.as_secs_f64()),
            Some(_) => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_words_are_site_names() {
        let is_valid = |name: &str| SiteName::try_from(name.to_owned()).is_ok();
        assert!(["a", "eu-west_1.B", "7", &"n".repeat(63)].into_iter().all(is_valid));
        assert!(!["", "-a", "a b", "a,b", "a\"", "ä", "a\n", &"n".repeat(64)].into_iter().any(is_valid));
    }
}
