//! The minor versions of etcd, which apply some entries differently. Its files do not name the patch release.

/// Why the data directory of a version cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    /// It is older than 3.4.
    #[error("etcd {0} is too old: upgrade it to 3.4 or later first")]
    TooOld(String),
    /// It is later than 3.7, or no version number. 3.8 writes no snapshot files.
    #[error(
        "Kvorum reads the data directories of etcd 3.4 to 3.7, and this is etcd {0}: move the data with a snapshot"
    )]
    Unknown(String),
}

/// Checks that the data directory of a running etcd with this version, such as `3.5.16`, can be imported.
pub fn check_version(text: &str) -> Result<(), VersionError> {
    match EtcdVersion::parse(text) {
        version if version == EtcdVersion::default() => Err(VersionError::Unknown(text.to_owned())),
        version if version < EtcdVersion::V3_4 => Err(VersionError::TooOld(text.to_owned())),
        version => version.check_not_newer(),
    }
}

/// A major and a minor version. The default, for an unknown one, is older than all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EtcdVersion(u32, u32);

impl EtcdVersion {
    pub(crate) const V3_4: Self = Self(3, 4);
    pub(crate) const V3_5: Self = Self(3, 5);
    pub(crate) const V3_6: Self = Self(3, 6);
    pub(crate) const V3_7: Self = Self(3, 7);

    /// Parses a text such as `3.5.0`.
    pub(crate) fn parse(text: &str) -> Self {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        let parsed = numbers.next().flatten().zip(numbers.next().flatten());
        parsed.map_or_else(Self::default, |(major, minor)| Self(major, minor))
    }

    /// Files can name an older version than their program's, so they have only this upper limit.
    pub(crate) fn check_not_newer(self) -> Result<(), VersionError> {
        if self > Self::V3_7 { Err(VersionError::Unknown(format!("{}.{}", self.0, self.1))) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_3_4_to_3_7_are_accepted() {
        for text in ["3.4.0", "3.5.33", "3.6.0-rc.1", "3.7.1"] {
            assert_eq!(check_version(text), Ok(()));
        }
        assert_eq!(check_version("3.3.27"), Err(VersionError::TooOld("3.3.27".to_owned())));
        for text in ["3.8.0-alpha.0", "3.10.0", "4.0.0", "devel", ""] {
            assert!(matches!(check_version(text), Err(VersionError::Unknown(_))), "{text}");
        }
    }
}
