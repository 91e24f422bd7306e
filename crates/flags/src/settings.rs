//! The values of all settings and where they come from: flags override variables, variables override the file, and the
//! file overrides what a package sets. `precedence` has the exceptions.
//!
//! INVARIANT: each value has passed the check of its flag's kind.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use crate::precedence::file_overrides_env_var;
use crate::{Effect, Flag, Kind};

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The flag's default.
    Default,
    /// A variable of a package or container image, such as `KVORUM_DEFAULT_DATA_DIR`.
    Package(String),
    /// The configuration file.
    File {
        /// The path of the file.
        path: String,
        /// The key, with the name of its block.
        key: String,
    },
    /// An environment variable.
    Variable(String),
    /// A command line flag.
    Flag,
}

impl Origin {
    /// Higher values take precedence.
    fn precedence_rank(&self) -> u8 {
        match self {
            Self::Default => 0,
            Self::Package(_) => 1,
            Self::File { .. } => 2,
            Self::Variable(_) => 3,
            Self::Flag => 4,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => out.write_str("default"),
            Self::File { path, key } => write!(out, "file {path}, {key}"),
            Self::Package(name) | Self::Variable(name) => write!(out, "variable {name}"),
            Self::Flag => out.write_str("flag"),
        }
    }
}

/// A message for the log, kept until the log is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A variable set a flag.
    VariableUsed {
        /// The name.
        name: String,
        /// The value.
        value: String,
    },
    /// A variable begins with `ETCD_` and is not known.
    VariableUnknown {
        /// The name.
        name: String,
    },
    /// A value has no effect because another source overrides it.
    Overruled {
        /// The flag.
        name: &'static str,
        /// The source without effect.
        loser: Origin,
        /// The source that is used.
        winner: Origin,
    },
    /// A flag is set that has no effect here.
    FlagIgnored {
        /// The flag.
        name: &'static str,
        /// Why that is harmless.
        reason: &'static str,
    },
    /// An obsolete flag that etcd also ignores.
    FlagForgotten {
        /// The flag.
        name: &'static str,
    },
    /// A flag is set by its old name.
    OlderName {
        /// The old name.
        name: &'static str,
        /// The new name.
        newer: &'static str,
    },
}

/// All settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Settings {
    value_and_origin: BTreeMap<&'static str, (String, Origin)>,
    /// Messages for the log.
    pub notices: Vec<Notice>,
}

fn is_default(flag: &str, value: &str) -> bool {
    Flag::named(flag).is_some_and(|flag| flag.default == value)
}

impl Settings {
    /// The value of a setting, or its default.
    pub fn value(&self, name: &str) -> &str {
        let default = || Flag::named(name).map_or("", |flag| flag.default);
        self.value_and_origin(name).map_or_else(default, |(value, _)| value)
    }

    /// The value of a setting as a path, unless it is empty.
    pub fn path_value(&self, name: &str) -> Option<PathBuf> {
        Some(self.value(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    /// The items of a comma-separated setting.
    pub fn list_value(&self, name: &str) -> Vec<String> {
        self.value(name)
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// Whether any source sets this setting.
    pub fn is_set(&self, name: &str) -> bool {
        self.value_and_origin(name).is_some()
    }

    /// Where the value of a setting comes from.
    pub fn origin(&self, name: &str) -> &Origin {
        self.value_and_origin(name).map_or(&Origin::Default, |(_, origin)| origin)
    }

    /// A setting that is given under two names by the same kind of source: the old name and the new one.
    pub fn duplicate_names(&self) -> Option<(&'static str, &'static str)> {
        self.value_and_origin.iter().find_map(|(older, (value, origin))| match Flag::named(older)?.effect {
            Effect::Older(newer) => {
                let (other_value, other) = self.value_and_origin.get(newer)?;
                // etcd 3.3 took both names of the CA file.
                let is_same_file = older.ends_with("ca-file") && value == other_value;
                // Only for its experimental names does etcd look at which flags are given, and not at their values.
                let is_unused = !older.starts_with("experimental-")
                    && (is_default(older, value) || is_default(newer, other_value));
                (origin.precedence_rank() == other.precedence_rank() && !is_same_file && !is_unused)
                    .then_some((*older, newer))
            }
            _ => None,
        })
    }

    /// The value under this name or an old one, from the source with the highest precedence. Within one source, a default counts last.
    fn value_and_origin(&self, name: &str) -> Option<&(String, Origin)> {
        let older = Flag::all().filter(|flag| matches!(flag.effect, Effect::Older(newer) if newer == name));
        let names = older.map(|flag| flag.name).chain([name]);
        names
            .filter_map(|name| self.value_and_origin.get_key_value(name))
            .max_by_key(|(name, (value, origin))| (origin.precedence_rank(), !is_default(name, value)))
            .map(|(_, given)| given)
    }

    /// A copy without what the environment's `ETCD_` variables have set.
    pub(crate) fn without_env_vars(&self) -> Self {
        let mut value_and_origin = self.value_and_origin.clone();
        value_and_origin.retain(|_, (_, origin)| !matches!(origin, Origin::Variable(_)));
        Self { value_and_origin, notices: Vec::new() }
    }

    /// Takes back each variable against which the file at `path` wins. `file` has the settings without variables.
    pub(crate) fn drop_env_vars_overridden_by_file(&mut self, file: &Self, path: &str) {
        let current_name = |name| match Flag::named(name).map(|flag| flag.effect) {
            Some(Effect::Older(newer)) => newer,
            _ => name,
        };
        let variables =
            self.value_and_origin.iter().filter(|(_, (_, origin))| matches!(origin, Origin::Variable(_)));
        let dropped = variables.filter(|(name, _)| file_overrides_env_var(current_name(**name), file, self));
        let dropped: Vec<_> = dropped.map(|(name, (_, origin))| (*name, origin.clone())).collect();
        for (name, loser) in dropped {
            match file.value_and_origin.get(name) {
                Some(given) => self.value_and_origin.insert(name, given.clone()),
                None => self.value_and_origin.remove(name),
            };
            self.notices.retain(|notice| match notice {
                Notice::Overruled { winner, .. } => *winner != loser,
                Notice::VariableUsed { name, .. } => Origin::Variable(name.clone()) != loser,
                _ => true,
            });
            let winner = match file.origin(current_name(name)) {
                origin @ Origin::File { .. } => origin.clone(),
                _ => {
                    Origin::File { path: path.to_owned(), key: format!("which leaves {name} at its default") }
                }
            };
            self.notices.push(Notice::Overruled { name, loser, winner });
        }
    }

    /// Forgets a setting that has no old name.
    pub fn unset(&mut self, name: &str) {
        self.value_and_origin.remove(name);
    }

    /// Sets a value that has passed its check, unless a source with a higher precedence has set one.
    pub fn set(&mut self, flag: &'static Flag, value: String, origin: Origin) {
        let value = match self.value_and_origin.get(flag.name) {
            // As in etcd, repeated feature gates add up.
            Some((known, Origin::Flag)) if flag.kind == Kind::Gates && origin == Origin::Flag => {
                format!("{known},{value}")
            }
            _ if flag.is_alias_for_default(&value) => flag.default.to_owned(),
            _ => value,
        };
        if let Some((known, winner)) = self.value_and_origin.get(flag.name)
            && winner.precedence_rank() > origin.precedence_rank()
        {
            // A package cannot know what its user sets.
            if *known != value && !matches!(origin, Origin::Package(_)) {
                let (loser, winner) = (origin, winner.clone());
                self.notices.push(Notice::Overruled { name: flag.name, loser, winner });
            }
            return;
        }
        if !self.value_and_origin.contains_key(flag.name) {
            match flag.effect {
                // A value that equals the default needs no warning.
                Effect::Ignored(reason) if value != flag.default => {
                    self.notices.push(Notice::FlagIgnored { name: flag.name, reason });
                }
                Effect::Older(newer) => self.notices.push(Notice::OlderName { name: flag.name, newer }),
                _ => {}
            }
        }
        self.value_and_origin.insert(flag.name, (value, origin));
    }
}
