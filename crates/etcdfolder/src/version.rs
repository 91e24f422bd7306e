//! The minor versions of etcd, which apply some entries differently. Its files do not name the patch release.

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
}
