//! The result of a check.

use std::fs;
use std::path::{Path, PathBuf};

use datadir::Generation;

use crate::{DAMAGES_MAX, DatabaseReport, WalReport};

/// The content of a data directory, and its damage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// The data directory.
    pub folder: PathBuf,
    /// The WAL, if it is readable.
    pub log: Option<WalReport>,
    /// The database, if it is readable.
    pub database: Option<DatabaseReport>,
    /// The damage that was found.
    pub damages: Vec<Damage>,
    /// Whether there is more damage than in `damages`.
    pub is_more: bool,
    /// Remarks that are not about damage.
    pub notes: Vec<String>,
}

/// A damaged part of the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The component.
    pub part: Component,
    /// The file, relative to the data directory, or a directory if the file is unknown.
    pub file: PathBuf,
    /// The offset of the damage in the file, if known.
    pub offset: Option<u64>,
    /// What is wrong.
    pub what: String,
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, in {}", self.what, self.file.display())?;
        self.offset.map_or(Ok(()), |offset| write!(f, " at byte {offset}"))
    }
}

/// The components of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    /// The files that store the format and the current database.
    Folder,
    /// The WAL.
    Log,
    /// The database.
    Database,
}

impl Component {
    /// The name in the output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Folder => "folder",
            Self::Log => "log",
            Self::Database => "database",
        }
    }
}

impl VerifyReport {
    pub(crate) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), ..Self::default() }
    }

    /// Whether there is no damage.
    pub fn is_intact(&self) -> bool {
        self.damages.is_empty()
    }

    /// Whether a component is damaged.
    pub fn is_damaged(&self, part: Component) -> bool {
        self.damages.iter().any(|damage| damage.part == part)
    }

    /// Adds a damage, unless it is already known: several readers may encounter the same damaged block.
    pub(crate) fn add_damage(
        &mut self,
        part: Component,
        file: PathBuf,
        offset: Option<u64>,
        what: impl Into<String>,
    ) {
        let damage = Damage { part, file, offset, what: what.into() };
        let is_known = |known: &Damage| {
            known.part == part
                && known.file == damage.file
                && known.offset == offset
                && known.what == damage.what
        };
        if self.damages.iter().any(is_known) {
            return;
        }
        if self.damages.len() < DAMAGES_MAX {
            self.damages.push(damage);
        } else {
            self.is_more = true;
        }
    }

    /// Adds remarks about files that the next start will remove.
    pub(crate) fn note_leftover_files(&mut self, member: &Path, live: Option<&Generation>) {
        let names = |folder: &Path| -> Vec<PathBuf> {
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
            paths.sort();
            paths
        };
        let is_dead = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            (name == "db" || name.starts_with("db-")) && live.is_some_and(|live| live.path != *path)
        };
        let dead = names(member).into_iter().filter(is_dead).chain(
            names(&member.join("snap")).into_iter().filter(|path| !path.ends_with(datadir::ETCD_DATABASE)),
        );
        for path in dead {
            let name = path.strip_prefix(&self.folder).unwrap_or(&path).display();
            self.notes.push(format!(
                "{name} is left over and was not checked; the next start removes or replaces it"
            ));
        }
    }
}
