//! The changes of sites, and their encoding. They need level 6.

use types::{MemberId, MemberSite, SiteName};

use crate::DecodeError;
use crate::record::SiteRecord;

/// A change of the sites, or one that follows from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SiteChange {
    /// Sets or clears the site of a member.
    Set(MemberId, Option<MemberSite>),
    /// Makes the first site the active one, if the second still is.
    Activate(SiteName, Option<SiteName>),
    /// Makes a voter of a standby site a learner.
    Demote(MemberId),
}

impl SiteChange {
    pub(crate) fn to_record(&self) -> SiteRecord {
        let (kind, member, site, previous, may_bootstrap) = match self {
            Self::Set(id, None) => (1, id.0, None, None, false),
            Self::Set(id, Some(site)) => (1, id.0, Some(&site.name), None, site.may_bootstrap),
            Self::Activate(site, previous) => (2, 0, Some(site), previous.as_ref(), false),
            Self::Demote(id) => (3, id.0, None, None, false),
        };
        let [site, previous] = [site, previous].map(|name| name.map(SiteName::to_string));
        SiteRecord { kind, member, site, previous, may_bootstrap }
    }

    pub(crate) fn from_record(record: SiteRecord) -> Result<Self, DecodeError> {
        let [site, previous] = [record.site, record.previous]
            .map(|name| name.map(SiteName::try_from).transpose().map_err(|_| DecodeError::Unknown("site")));
        let (id, may_bootstrap) = (MemberId(record.member), record.may_bootstrap);
        match (record.kind, site?, previous?) {
            (1, site, None) => Ok(Self::Set(id, site.map(|name| MemberSite::new(name, may_bootstrap)))),
            (2, Some(site), previous) => Ok(Self::Activate(site, previous)),
            (3, None, None) => Ok(Self::Demote(id)),
            _ => Err(DecodeError::Unknown("site")),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::Author;

    use super::*;
    use crate::{Command, CommandWithAuthor, decode_commands};

    #[test]
    fn site_changes_keep_their_encoding() {
        let name = |name: &str| SiteName::try_from(name.to_owned()).expect("valid");
        let id = MemberId(7);
        for (change, bytes) in [
            (SiteChange::Set(id, None), &b"\x08\x01\x11\x07\0\0\0\0\0\0\0"[..]),
            (
                SiteChange::Set(id, Some(MemberSite::new(name("e"), true))),
                b"\x08\x01\x11\x07\0\0\0\0\0\0\0\x1a\x01e\x28\x01",
            ),
            (SiteChange::Activate(name("w"), None), b"\x08\x02\x1a\x01w"),
            (SiteChange::Activate(name("w"), Some(name("e"))), b"\x08\x02\x1a\x01w\x22\x01e"),
            (SiteChange::Demote(id), b"\x08\x03\x11\x07\0\0\0\0\0\0\0"),
        ] {
            let command = Command::Site(change);
            let (encoded, length) = (command.encode(&Author::Nobody), bytes.len() as u8);
            assert_eq!(encoded, [&[length + 3, 0xca, 1, length], bytes].concat(), "{command:?}");
            assert_eq!(
                decode_commands(encoded).expect("valid"),
                [CommandWithAuthor { author: Author::Nobody, command }]
            );
        }
    }

    #[test]
    fn unknown_kind_and_invalid_name_are_not_decoded() {
        let decode = |kind, site: &str| {
            SiteChange::from_record(SiteRecord { kind, site: Some(site.to_owned()), ..SiteRecord::default() })
        };
        assert!(decode(2, "a").is_ok() && decode(4, "a").is_err() && decode(2, "a b").is_err());
    }
}
