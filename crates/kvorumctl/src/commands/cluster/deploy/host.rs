//! The host name or address of a machine.

use std::fmt;
use std::net::IpAddr;

const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A host in its canonical spelling, so that two spellings of one host are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Host {
    Address(IpAddr),
    Name(String),
}

impl Host {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = bare.parse() {
            return Ok(Self::Address(address));
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        // Such a name is a mistyped address.
        let ends_in_number =
            name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
        if name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label) && !ends_in_number {
            Ok(Self::Name(name))
        } else {
            Err(format!("{text:?} is not a host name or an IP address. Write it without a scheme and a port"))
        }
    }

    /// Whether other machines cannot reach a machine by it.
    pub(super) fn is_local(&self) -> bool {
        match self {
            Self::Address(address) => address.is_loopback() || address.is_unspecified(),
            Self::Name(name) => name == "localhost",
        }
    }

    pub(super) fn in_url(&self) -> String {
        match self {
            Self::Address(IpAddr::V6(address)) => format!("[{address}]"),
            _ => self.to_string(),
        }
    }

    pub(super) fn client_url(&self) -> String {
        format!("https://{}:2379", self.in_url())
    }

    pub(super) fn peer_url(&self) -> String {
        format!("https://{}:2380", self.in_url())
    }

    /// The reverse of [`Self::peer_url`].
    pub(super) fn of_peer_url(url: &str) -> Option<Self> {
        let host = url.strip_prefix("https://")?.strip_suffix(":2380")?;
        Self::parse(host).ok().filter(|_| host.trim() == host)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(formatter),
            Self::Name(name) => name.fmt(formatter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_host_give_one_url() {
        for (text, url) in [
            (" DB1.Example.com. ", "https://db1.example.com:2380"),
            ("10.0.0.1", "https://10.0.0.1:2380"),
            ("FD00:0::1", "https://[fd00::1]:2380"),
            ("[fd00::1]", "https://[fd00::1]:2380"),
        ] {
            let host = Host::parse(text).expect("a host");
            assert_eq!((host.peer_url().as_str(), Host::of_peer_url(url)), (url, Some(host)));
        }
    }

    #[test]
    fn text_that_is_no_host_is_refused() {
        for text in
            ["", "10.0.0.256", "10.0.1", "a:2379", "https://a", "a b", "-oProxyCommand", "$(id)", "a..b"]
        {
            assert!(Host::parse(text).is_err(), "{text}");
        }
    }
}
