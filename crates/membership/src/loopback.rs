//! Finds voters that could not reach each other, because one has only peer URLs on loopback, and the other is on another host.
//!
//! Members on one machine may mix loopback with its other addresses. So the member that checks a change says where each voter is.

use std::net::IpAddr;

use types::{MemberId, MemberRecord, MemberUrl, parse_urls};

use crate::rules::Change;

/// Whether the host of `url` stands for all addresses, as `0.0.0.0` does. Whoever dials it reaches its own machine.
pub fn is_wildcard(url: &MemberUrl) -> bool {
    address_of(url).is_some_and(|address| address.is_unspecified())
}

/// Whether `url` always leads to the machine of whoever dials it.
pub fn is_loopback(url: &MemberUrl) -> bool {
    let host = url.host().trim_end_matches('.').to_ascii_lowercase();
    url.scheme().is_file()
        || host.rsplit('.').next() == Some("localhost")
        || is_wildcard(url)
        || address_of(url).is_some_and(|address| address.is_loopback())
}

fn address_of(url: &MemberUrl) -> Option<IpAddr> {
    Some(url.host().parse::<IpAddr>().ok()?.to_canonical())
}

/// The peer URLs of a member that another host could use.
pub fn routable_urls(member: &MemberRecord) -> Vec<MemberUrl> {
    let mut urls = parse_urls(member.peer_urls.iter().map(String::as_str)).unwrap_or_default();
    urls.retain(|url| !is_loopback(url));
    urls
}

/// The voter that `change` adds or moves, as it would be afterwards.
pub fn changed_voter(members: &[MemberRecord], change: &Change) -> Option<MemberRecord> {
    let find = |id: &MemberId| members.iter().find(|member| member.id == *id).cloned();
    let changed = match change {
        Change::Add(member) => member.clone(),
        Change::Promote(id) => MemberRecord { learner: false, ..find(id)? },
        Change::Update { id, peer_urls } => MemberRecord { peer_urls: peer_urls.clone(), ..find(id)? },
        Change::Remove(_) => return None,
    };
    (!changed.learner).then_some(changed)
}

/// Where a member is, as the checking member sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// All its peer URLs are on loopback.
    Loopback,
    /// It has another address of this machine.
    ThisHost,
    /// It has none.
    OtherHost,
}

/// Two voters of which `remote` could not reach `loopback`. Its text follows that of the refusal.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoopbackConflict {
    /// A member has to get another URL first.
    #[error(
        "{remote} is not an address of this machine, and member {id:x} has only {loopback}. First run \
         `etcdctl member update {id:x} --peer-urls=URL` with an address that other hosts reach, and restart that member with \
         this URL in --listen-peer-urls and --initial-advertise-peer-urls"
    )]
    Existing {
        /// The member on loopback.
        id: u64,
        /// Its peer URLs.
        loopback: String,
        /// Those of the changed voter.
        remote: String,
    },
    /// The only voter has to listen at its peer URL first.
    #[error(
        "the only voter listens for peers only on loopback, and does not answer at its peer URL {advertised}. First restart it \
         with that address in --listen-peer-urls"
    )]
    Listener {
        /// Its peer URLs that are not on loopback.
        advertised: String,
    },
    /// The request has to name another URL.
    #[error(
        "the member at {remote} could not reach {loopback}. Give the member a peer URL with an address that other hosts reach"
    )]
    Requested {
        /// The peer URLs of the changed voter.
        loopback: String,
        /// Those of a voter on another host.
        remote: String,
    },
}

/// Checks the `changed` voter against the current `voters`, which include its old record if it moves.
pub fn check_loopback(
    (changed, location): &(MemberRecord, Location),
    voters: &[(MemberRecord, Location)],
) -> Result<(), LoopbackConflict> {
    let has = |wanted| voters.iter().any(|(_, location)| *location == wanted);
    // A list that has this conflict already can only be repaired one member at a time.
    if voters.iter().any(|(voter, _)| voter.id == changed.id)
        && has(Location::Loopback)
        && has(Location::OtherHost)
    {
        return Ok(());
    }
    let other_at = |wanted| voters.iter().find(|(voter, at)| voter.id != changed.id && *at == wanted);
    let urls = |member: &MemberRecord| member.peer_urls.join(",");
    match location {
        Location::OtherHost if let Some((other, _)) = other_at(Location::Loopback) => {
            Err(LoopbackConflict::Existing { id: other.id.0, loopback: urls(other), remote: urls(changed) })
        }
        Location::Loopback if let Some((other, _)) = other_at(Location::OtherHost) => {
            Err(LoopbackConflict::Requested { loopback: urls(changed), remote: urls(other) })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_has_many_spellings() {
        let check = |url: &str| is_loopback(&MemberUrl::parse(url).expect("a URL"));
        for host in [
            "localhost",
            "LocalHost.",
            "a.localhost",
            "127.3.0.1",
            "[::1]",
            "[::ffff:127.0.0.1]",
            "0.0.0.0",
            "[::]",
        ] {
            assert!(check(&format!("http://{host}:2380")), "{host}");
        }
        assert!(check("unix://m1:2380"));
        assert!(!check("http://10.0.0.1:2380") && !check("http://localhost.example:2380"));
    }

    #[test]
    fn only_a_new_conflict_is_refused() {
        let voter = |id, letter| {
            let location = match letter {
                'l' => Location::Loopback,
                't' => Location::ThisHost,
                _ => Location::OtherHost,
            };
            let (id, name) = (MemberId(id), String::new());
            (MemberRecord { id, name, peer_urls: vec![], client_urls: vec![], learner: false }, location)
        };
        // The ids count from 1, so 1 moves the first voter, and 9 adds one.
        for (voters, id, to, is_allowed) in [
            ("l", 9, 'l', true),
            ("l", 9, 't', true),
            ("l", 9, 'o', false),
            ("tl", 9, 'o', false),
            ("t", 9, 'l', true),
            ("to", 9, 'o', true),
            ("to", 9, 'l', false),
            ("l", 1, 'o', true),
            ("ll", 1, 't', true),
            ("ll", 1, 'o', false),
            ("to", 1, 'l', false),
            ("llto", 1, 'o', true),
        ] {
            let current: Vec<_> = (1..).zip(voters.chars()).map(|(id, letter)| voter(id, letter)).collect();
            assert_eq!(check_loopback(&voter(id, to), &current).is_ok(), is_allowed, "{voters} {id} {to}");
        }
    }
}
