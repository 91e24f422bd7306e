//! The rehearsal's own options, which stand among etcd's flags.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use client::{Credentials, Endpoint, EndpointError};
use flags::Flag;
use flags::arguments::{Argument, split_arguments};

use crate::help::REHEARSE_OPTIONS;

/// The options that etcdctl's variables can set. Not the endpoint: a shell may have that of another cluster.
const FROM_VARIABLES: [&str; 5] = ["cacert", "cert", "key", "user", "password"];

#[derive(Debug)]
pub(super) struct Options {
    /// The directory in which the scratch directory is created.
    pub(super) scratch_dir: Option<PathBuf>,
    pub(super) endpoint: Option<Endpoint>,
    pub(super) cacert: Option<PathBuf>,
    /// The client certificate and its key.
    pub(super) pair: Option<(PathBuf, PathBuf)>,
    pub(super) credentials: Option<Credentials>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum OptionsError {
    #[error("flag needs an argument: --{0}")]
    NoValue(&'static str),
    #[error("--{0} and --{1} must be given together")]
    Unpaired(&'static str, &'static str),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    QuotedPath(#[from] stdx::QuotedPathError),
}

pub(super) fn usage() -> String {
    let mut text = "usage: kvorum rehearse [options] [etcd's flags]\n\n\
        Converts a snapshot of a running etcd, verifies the result, checks this machine, and estimates the pause of a swap.\n\
        Give it the flags, ETCD_ variables or --config-file of the etcd on this machine. etcd is only read.\n\
        Exit status 0: ready, 1: not ready, 2: incomplete.\n\n"
        .to_owned();
    for (name, value, help) in REHEARSE_OPTIONS {
        let _ = writeln!(text, "  --{name} {value}\n    {help}");
    }
    text
}

impl Options {
    /// Removes the options from `arguments`.
    pub(super) fn extract_from_arguments(
        arguments: &mut Vec<String>,
        environment: &[(String, String)],
    ) -> Result<Self, OptionsError> {
        let mut given = BTreeMap::new();
        let own = |name: &str| REHEARSE_OPTIONS.iter().map(|(known, ..)| *known).find(|known| *known == name);
        let takes_value =
            |name: &str| own(name).is_some() || Flag::named(name).is_some_and(Flag::takes_value);
        for Argument { words, name, value } in split_arguments(&std::mem::take(arguments), takes_value) {
            if let Some(name) = name.and_then(own) {
                given.insert(name, value.ok_or(OptionsError::NoValue(name))?.to_owned());
            } else if words != ["--"] {
                arguments.extend_from_slice(words);
            }
            if matches!(name, Some("h" | "help")) {
                // The help needs no options, so incomplete ones must not prevent it.
                return Self::extract_from_arguments(&mut Vec::new(), &[]);
            }
        }
        let variable = |name: &str| {
            let name = format!("ETCDCTL_{}", name.to_ascii_uppercase());
            environment.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone())
        };
        let value = |name: &str| {
            let value = given
                .get(name)
                .cloned()
                .or_else(|| variable(name).filter(|_| FROM_VARIABLES.contains(&name)));
            value.filter(|value| !value.is_empty())
        };
        for name in ["scratch-dir", "cacert", "cert", "key"] {
            stdx::check_unquoted_path(format_args!("--{name}"), &value(name).unwrap_or_default())?;
        }
        let pair = match (value("cert"), value("key")) {
            (Some(cert), Some(key)) => Some((cert.into(), key.into())),
            (None, None) => None,
            _ => return Err(OptionsError::Unpaired("cert", "key")),
        };
        let alone = OptionsError::Unpaired("user", "password");
        let credentials = match (value("user"), value("password")) {
            (Some(name), Some(password)) => Some(Credentials { name, password }),
            (Some(user), None) => {
                let (name, password) = user.split_once(':').ok_or(alone)?;
                Some(Credentials { name: name.to_owned(), password: password.to_owned() })
            }
            (None, Some(_)) => return Err(alone),
            (None, None) => None,
        };
        Ok(Self {
            scratch_dir: value("scratch-dir").map(PathBuf::from),
            endpoint: value("endpoint").as_deref().map(Endpoint::parse).transpose()?,
            cacert: value("cacert").map(PathBuf::from),
            pair,
            credentials,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_options_are_extracted_and_etcd_flags_stay() {
        let line = "--user root -- etcd --name --key --debug -endpoint=a:1 --scratch-dir /s --data-dir=d";
        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let environment = [("ETCDCTL_PASSWORD".to_owned(), "a:b".to_owned())];
        let options = Options::extract_from_arguments(&mut words, &environment).expect("valid");
        assert_eq!(words.join(" "), "etcd --name --key --debug --data-dir=d");
        assert_eq!(options.credentials, Some(Credentials { name: "root".into(), password: "a:b".into() }));
        assert_eq!((options.scratch_dir, options.endpoint), (Some("/s".into()), Endpoint::parse("a:1").ok()));
        for wrong in ["--cert=c", "--user=root", "--password=p", "--endpoint", "--endpoint=ftp://a"] {
            assert!(Options::extract_from_arguments(&mut vec![wrong.to_owned()], &[]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn no_option_has_the_name_of_a_member_flag() {
        assert!(REHEARSE_OPTIONS.iter().all(|(name, ..)| Flag::named(name).is_none()));
    }
}
